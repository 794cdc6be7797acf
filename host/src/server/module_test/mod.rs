//! Runs a module for its own tests, outside of any cluster: `instarctl module test` starts this program so.
//!
//! A test says in a line of JSON what a call is to see, and reads in another what came of it ([`wire`]). Each call has an
//! instance and a state of its own, made of that line alone, so whatever the module keeps elsewhere is gone with it. All
//! else is as in an entry: the engine, the limits, the keys, which the machine reads, and what that costs.

mod wire;

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::limits::{LOG_LINES_PER_CALL, MODULE_FUEL};
use instar_storage::host_table::{HOST_TABLE, with_host_tables};
use instar_storage::{AppliedState, State, in_memory};
use prost::Message;
use serde::Serialize;
use thiserror::Error;

use self::wire::{Answer, Done, Export, Request};
use crate::apply::{MachineKeys, row_prefix};
use crate::runtime::{
    Access, BUILT_IN, CallError, LocalFailure, Machine, Module, Runtime, RuntimeError, StepError,
    Telemetry, Written,
};

/// The machine's table of keys, which is etcd's bucket of that name.
const KEYS: &str = "key";

/// Why a module cannot be run for its tests any further.
#[derive(Debug, Error)]
pub enum ModuleTestError {
    #[error("cannot read {path}: {error}; `instarctl module test` makes it")]
    File { path: String, error: io::Error },
    #[error(transparent)]
    Module(#[from] RuntimeError),
    #[error(
        "the tests ask for what this program does not know: {0}; take the SDK and the programs from one release"
    )]
    Request(#[from] serde_json::Error),
    #[error("what the call is to see cannot be put in place: {0}")]
    State(#[from] StepError),
    #[error(transparent)]
    Local(#[from] LocalFailure),
    #[error("the tests cannot be talked to: {0}")]
    Talk(#[from] io::Error),
}

/// Answers requests until there are no more. The first line that it writes is before any of them: the module's name, or why
/// it cannot be run.
///
/// # Errors
/// It goes no further.
pub fn test_module(
    component: &Path,
    requests: impl BufRead,
    mut answers: impl Write,
) -> Result<(), ModuleTestError> {
    let trial = Trial::new(component);
    let name = trial.as_ref().map(Trial::name).map_err(ToString::to_string);
    tell(&mut answers, &name)?;
    let trial = trial?;
    for request in requests.lines() {
        let request = serde_json::from_str(&request?)?;
        tell(&mut answers, &trial.run(request)?)?;
    }
    Ok(())
}

fn tell(answers: &mut impl Write, answer: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(answer)?;
    line.push(b'\n');
    answers.write_all(&line)?;
    answers.flush()
}

/// A module, and the machine that reads keys for it.
struct Trial {
    machine: Machine,
    module: Module,
    journal: Arc<Telemetry>,
}

impl Trial {
    /// What is compiled is kept beside the component: each program of tests starts a process of this one, and the machine
    /// takes a second.
    fn new(component: &Path) -> Result<Self, ModuleTestError> {
        let runtime = Runtime::new(Some(component.with_extension("compiled")))?;
        let component = fs::read(component).map_err(|error| {
            let path = component.display().to_string();
            ModuleTestError::File { path, error }
        })?;
        let journal = Arc::<Telemetry>::default();
        let module = runtime.load_module(&component, &journal)?;
        let machine = runtime.load(BUILT_IN)?;
        runtime.sweep(|digest| [machine.digest(), module.digest()].contains(digest));
        Ok(Self { machine, module, journal })
    }

    fn name(&self) -> &str {
        &self.module.description().name
    }

    fn run(&self, request: Request) -> Result<Answer, ModuleTestError> {
        let Request { export, moment, grants, keys, rows } = request;
        let state = self.state(keys, &rows)?;
        let access = Access {
            prefixes: grants.into_iter().map(Bytes::from).collect(),
            keys: Box::new(MachineKeys { view: state.view(), reader: self.machine.reader() }),
            view: state.view(),
            table: HOST_TABLE,
            row_prefix: row_prefix(self.name()),
        };
        let (module, moment, mut fuel) = (&self.module, moment.into(), MODULE_FUEL);
        let first_line = self.journal.tail(self.name(), 0);
        let done = match export {
            Export::Call(procedure, argument) => {
                module.call(access, (procedure, &*argument), moment, &mut fuel)
            }
            Export::Admit(operations) => {
                let operations = operations.into_iter().map(Into::into).collect();
                let admitted = module.admit(access, operations, moment, &mut fuel);
                admitted.map(|answer| (answer.map(|()| Bytes::new()), Written::default()))
            }
            Export::React(events) => {
                let events = events.into_iter().map(Into::into).collect();
                let written = module.react(access, events, moment, &mut fuel);
                written.map(|written| (Ok(Bytes::new()), written))
            }
        };
        let ended = match done {
            Ok((answer, written)) => Ok(Done::new(answer, written)),
            Err(CallError::Fault(fault)) => Err(fault.to_string()),
            Err(CallError::Local(failure)) => return Err(failure.into()),
        };
        let logged = self.journal.lines(self.name(), first_line, LOG_LINES_PER_CALL as usize);
        let log = logged.lines.into_iter().map(|line| line.text).collect();
        Ok(Answer { ended, log, fuel: MODULE_FUEL - fuel })
    }

    /// A state with nothing in it but what a call is to see.
    fn state(
        &self,
        keys: Vec<wire::KeyValue>,
        rows: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<State, StepError> {
        let tables = with_host_tables(&self.machine.description().tables);
        let mut state = State::open(Path::new(""), &in_memory(), &tables)?;
        let mut overlay = state.overlay();
        let table = state.view().table_named(KEYS).unwrap_or_default();
        for (place, kv) in keys.into_iter().enumerate() {
            // Keys of one revision have different places in it; which ones, no call can see.
            let (revision, place) = (kv.mod_revision.to_be_bytes(), (place as u64).to_be_bytes());
            let row_key = [&revision[..], b"_", &place].concat();
            overlay.put(table, &row_key, &proto::mvccpb::KeyValue::from(kv).encode_to_vec())?;
        }
        let prefix = row_prefix(self.name());
        for (key, row) in rows {
            overlay.put(HOST_TABLE, &[&*prefix, key].concat(), row)?;
        }
        state.commit(overlay.into_writes(), AppliedState::default())?;
        state.rebuild(|tables| self.machine.rebuild(tables))?;
        Ok(state)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Asks a module one request after the other, and gives what it answers behind its name.
    fn answers(component: &[u8], requests: &[Value]) -> Vec<Value> {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("module.wasm");
        fs::write(&file, component).expect("a file");
        let requests: Vec<String> = requests.iter().map(ToString::to_string).collect();
        let mut answers = Vec::new();
        let ended = test_module(&file, requests.join("\n").as_bytes(), &mut answers);
        ended.expect("it ends with what it is asked");
        let answers = String::from_utf8(answers).expect("text");
        answers.lines().skip(1).map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    fn call(procedure: &str, argument: &str) -> Value {
        let kv = |key: &str, value: &str| {
            json!({
                "key": key.as_bytes(), "value": value.as_bytes(),
                "create_revision": 2, "mod_revision": 3, "version": 2, "lease": 0,
            })
        };
        json!({
            "export": { "Call": [procedure, argument.as_bytes()] },
            "moment": { "index": 7, "time_ms": 1_000, "revision": 3 },
            "grants": ["/hostile/".as_bytes(), "/queue/".as_bytes()],
            "keys": [kv("/queue/jobs/2", "b"), kv("/queue/jobs/1", "a")],
            "rows": [["half".as_bytes(), "of it".as_bytes()]],
        })
    }

    /// The tests of a module ran in one process: what it kept in a `static` was there in the next call, and no call took too
    /// long, or too much memory. On a cluster it was another module.
    #[test]
    fn a_module_is_tested_by_the_rules_of_a_cluster() {
        let asked = ["remember", "remember", "half", "write-and-reject"];
        let ended = ["loop", "memory", "huge-answer", "panic"];
        let requests: Vec<Value> = asked.iter().chain(&ended).map(|it| call(it, "")).collect();
        let answers = answers(::modules::HOSTILE, &requests);
        let done = |at: usize| &answers[at]["ended"]["Ok"];
        for (at, answer) in ["0", "0", "of it"].into_iter().enumerate() {
            assert_eq!(done(at)["answer"]["Ok"], json!(answer.as_bytes()), "{}", asked[at]);
        }
        assert_eq!(done(3)["answer"]["Err"], json!([9, "after writing"]));
        let written = json!([["/hostile/half".as_bytes(), ["done".as_bytes(), 0]]]);
        assert_eq!(done(3)["keys"], written);
        assert_eq!(done(3)["rows"], json!([["half".as_bytes(), "done".as_bytes()]]));
        for (answer, how) in answers[asked.len()..].iter().zip(ended) {
            assert!(answer["ended"]["Err"].is_string(), "{how}: {answer}");
        }
        assert_eq!(answers[asked.len()]["fuel"], MODULE_FUEL);
        let panic = answers.last().expect("an answer")["log"].to_string();
        assert!(panic.contains("on demand"), "{panic}");
    }

    #[test]
    fn a_tested_module_reads_the_keys_that_it_is_shown() {
        let take = call("take", r#"{"queue":"jobs","for_ms":1000}"#);
        let answers = answers(::modules::FENCED_QUEUE, &[take]);
        let taken = r#"{"id":"1","item":"a","token":7}"#;
        assert_eq!(answers[0]["ended"]["Ok"]["answer"]["Ok"], json!(taken.as_bytes()));
        assert!(answers[0]["fuel"].as_u64().is_some_and(|fuel| fuel > 0));
    }

    #[test]
    fn what_is_no_module_is_named_so() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("module.wasm");
        fs::write(&file, "no module").expect("a file");
        let mut answers = Vec::new();
        let error = test_module(&file, &b""[..], &mut answers).expect_err("it is no module");
        let told: Result<String, String> = serde_json::from_slice(&answers).expect("JSON");
        assert_eq!(told, Err(error.to_string()));
    }
}
