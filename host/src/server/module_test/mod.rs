//! Runs a module for its own tests, outside any cluster. `instarctl module test` starts the server
//! binary in this mode.
//!
//! A test sends one line of JSON with a call and the state that it sees, and reads one line with
//! the result ([`wire`]). Each call gets a fresh instance and a state built from that line alone,
//! so nothing carries over between calls. Everything else is as in a cluster: the engine, the
//! limits, and key reads through the state machine with their fuel cost.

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
use crate::apply::{MachineReader, Origin, ReadMode, SharedQuerier, row_prefix};
use crate::runtime::{
    Access, BUILT_IN, CallError, Hook, LocalFailure, Machine, Module, Runtime, RuntimeError, StepError,
    Telemetry,
};

/// The state machine's key table, named after etcd's bucket.
const KEYS: &str = "key";

/// A fatal error of the module test engine.
#[derive(Debug, Error)]
pub enum ModuleTestError {
    #[error("cannot read {path}: {error}; build it with `instarctl module test`")]
    File { path: String, error: io::Error },
    #[error(transparent)]
    Module(#[from] RuntimeError),
    #[error(
        "unsupported request from the tests: {0}; use the SDK and the binaries of the same \
         release"
    )]
    Request(#[from] serde_json::Error),
    #[error("cannot set up the state for the call: {0}")]
    State(#[from] StepError),
    #[error(transparent)]
    Local(#[from] LocalFailure),
    #[error("cannot communicate with the tests: {0}")]
    Io(#[from] io::Error),
}

/// Serves requests until end of input. The first line of output precedes all requests, and holds
/// the module's name or the reason why it cannot run.
///
/// # Errors
///
/// The module cannot be loaded, a request is invalid, or I/O fails.
pub fn test_module(
    component: &Path,
    requests: impl BufRead,
    mut responses: impl Write,
) -> Result<(), ModuleTestError> {
    let harness = Harness::new(component);
    let name = harness.as_ref().map(Harness::name).map_err(ToString::to_string);
    write_line(&mut responses, &name)?;
    let harness = harness?;
    for request in requests.lines() {
        let request = serde_json::from_str(&request?)?;
        write_line(&mut responses, &harness.run(request)?)?;
    }
    Ok(())
}

fn write_line(responses: &mut impl Write, answer: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(answer)?;
    line.push(b'\n');
    responses.write_all(&line)?;
    responses.flush()
}

/// A module, and the state machine that serves its key reads.
struct Harness {
    machine: Machine,
    module: Module,
    telemetry: Arc<Telemetry>,
}

impl Harness {
    /// Compiled code is cached next to the component, because each test binary starts its own
    /// process and compiling the state machine takes a second.
    fn new(component: &Path) -> Result<Self, ModuleTestError> {
        let runtime = Runtime::new(Some(component.with_extension("compiled")))?;
        let component = fs::read(component).map_err(|error| {
            let path = component.display().to_string();
            ModuleTestError::File { path, error }
        })?;
        let telemetry = Arc::<Telemetry>::default();
        let module = runtime.load_module(&component, &telemetry)?;
        let machine = runtime.load(BUILT_IN)?;
        runtime.sweep(|digest| [machine.digest(), module.digest()].contains(digest));
        Ok(Self { machine, module, telemetry })
    }

    fn name(&self) -> &str {
        &self.module.description().name
    }

    fn run(&self, request: Request) -> Result<Answer, ModuleTestError> {
        let Request { export, moment, grants, keys, rows } = request;
        let state = self.state(keys, &rows)?;
        let (moment, mut fuel): (crate::runtime::Moment, _) = (moment.into(), MODULE_FUEL);
        let reader = MachineReader {
            tables: state.view(),
            querier: SharedQuerier::new(&self.machine),
            mode: ReadMode::Metered,
            revision: moment.revision,
            origin: Origin::Client(None),
            wall_time_ms: 0,
        };
        let access = Access {
            prefixes: grants.into_iter().map(Bytes::from).collect(),
            reader: Box::new(reader),
            tables: state.view(),
            table: HOST_TABLE,
            row_prefix: row_prefix(self.name()).into(),
            seed: 0,
        };
        let first_line = self.telemetry.tail(self.name(), 0);
        let module = self.module.configure(&Bytes::new(), 64 << 20);
        let module = module.map_err(|error| RuntimeError::from(error.into_failure()))?;
        let run = |hook| module.run(hook, access, moment, &mut fuel);
        let (operations, events): (Vec<_>, Vec<_>);
        let done = match export {
            Export::Call(ref procedure, ref argument) => run(Hook::Call { procedure, argument }),
            Export::Admit(given) => {
                operations = given.into_iter().map(Into::into).collect();
                run(Hook::Admit(&operations))
            }
            Export::React(given) => {
                events = given.into_iter().map(Into::into).collect();
                run(Hook::React(&events))
            }
        };
        let ended = match done {
            Ok(finished) => Ok(Done::new(finished.reply.map(|it| it.body), finished.written)),
            Err(CallError::Fault(fault)) => Err(fault.to_string()),
            Err(CallError::Local(failure)) => return Err(failure.into()),
        };
        let logged = self.telemetry.lines(self.name(), first_line, LOG_LINES_PER_CALL as usize);
        let log = logged.lines.into_iter().map(|line| line.text).collect();
        Ok(Answer { ended, log, fuel: MODULE_FUEL - fuel })
    }

    /// Builds a state that holds only the given keys and rows.
    fn state(
        &self,
        keys: Vec<wire::KeyValue>,
        rows: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<State, StepError> {
        let tables = with_host_tables(&self.machine.description().tables);
        let mut state = State::open(Path::new(""), &in_memory(), &tables)?;
        let mut overlay = state.overlay();
        let table = state.view().table_named(KEYS).unwrap_or_default();
        for (sub_revision, kv) in keys.into_iter().enumerate() {
            // Keys of one revision need distinct sub-revisions. A module cannot observe them.
            let (revision, sub_revision) =
                (kv.mod_revision.to_be_bytes(), (sub_revision as u64).to_be_bytes());
            let row_key = [&revision[..], b"_", &sub_revision].concat();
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

    /// Sends the requests in order, and returns the responses without the initial name line.
    fn responses(component: &[u8], requests: &[Value]) -> Vec<Value> {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("module.wasm");
        fs::write(&file, component).expect("a file");
        let requests: Vec<String> = requests.iter().map(ToString::to_string).collect();
        let mut responses = Vec::new();
        let ended = test_module(&file, requests.join("\n").as_bytes(), &mut responses);
        ended.expect("all requests are served");
        let responses = String::from_utf8(responses).expect("text");
        responses.lines().skip(1).map(|line| serde_json::from_str(line).expect("JSON")).collect()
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

    /// As in a cluster, a `static` does not survive a call, and fuel and memory are limited.
    #[test]
    fn cluster_limits_and_isolation_apply() {
        let methods = ["remember", "remember", "half", "write-and-reject"];
        let ended = ["loop", "memory", "huge-answer", "panic"];
        let requests: Vec<Value> = methods.iter().chain(&ended).map(|it| call(it, "")).collect();
        let responses = responses(::modules::HOSTILE, &requests);
        let done = |at: usize| &responses[at]["ended"]["Ok"];
        for (at, answer) in ["0", "0", "of it"].into_iter().enumerate() {
            assert_eq!(done(at)["answer"]["Ok"], json!(answer.as_bytes()), "{}", methods[at]);
        }
        assert_eq!(done(3)["answer"]["Err"], json!([9, "after writing"]));
        let written = json!([["/hostile/half".as_bytes(), ["done".as_bytes(), 0]]]);
        assert_eq!(done(3)["keys"], written);
        assert_eq!(done(3)["rows"], json!([["half".as_bytes(), "done".as_bytes()]]));
        for (answer, how) in responses[methods.len()..].iter().zip(ended) {
            assert!(answer["ended"]["Err"].is_string(), "{how}: {answer}");
        }
        assert_eq!(responses[methods.len()]["fuel"], MODULE_FUEL);
        let panic = responses.last().expect("a response")["log"].to_string();
        assert!(panic.contains("on demand"), "{panic}");
    }

    #[test]
    fn module_reads_the_given_keys() {
        let take = call("take", r#"{"queue":"jobs","for_ms":1000}"#);
        let responses = responses(::modules::FENCED_QUEUE, &[take]);
        let taken = r#"{"id":"1","item":"a","token":7}"#;
        assert_eq!(responses[0]["ended"]["Ok"]["answer"]["Ok"], json!(taken.as_bytes()));
        assert!(responses[0]["fuel"].as_u64().is_some_and(|fuel| fuel > 0));
    }

    #[test]
    fn invalid_module_is_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("module.wasm");
        fs::write(&file, "no module").expect("a file");
        let mut responses = Vec::new();
        let error = test_module(&file, &b""[..], &mut responses).expect_err("an invalid module");
        let reported: Result<String, String> = serde_json::from_slice(&responses).expect("JSON");
        assert_eq!(reported, Err(error.to_string()));
    }
}
