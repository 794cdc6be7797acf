//! Runs a module for its own tests, outside any cluster. `instarctl module test` starts the server
//! binary in this mode.
//!
//! A test sends one line of JSON with a call and the state that it sees, and reads one line with
//! the result ([`wire`]). Each call gets a state built from that line alone, so nothing carries
//! over between calls. Everything else is as in a cluster: the engine, `init`, the limits, and key
//! reads through the state machine with their fuel cost.

mod reader;
#[cfg(test)]
mod tests;
mod wire;

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{MachineReader, Origin, ReadMode, SharedQuerier, row_prefix};
use instar_config::Environment;
use instar_runtime::{
    Access, BUILT_IN, BuiltInCode, CallError, Configured, Fault, Hook, LocalFailure, Machine,
    Module, Moment, QueryError, Rejection, Reply, Runtime, RuntimeError, StepError, Telemetry,
    Written,
};
use instar_storage::host_table::{HOST_TABLE, with_host_tables};
use instar_storage::{AppliedState, State, in_memory};
use prost::Message;
use serde::Serialize;
use thiserror::Error;

use self::reader::{TestReader, keys_by_lease};
use self::wire::{Answer, Done, Export, Request};
use crate::limits::{
    LOG_LINES_PER_CALL, MODULE_DEFAULT_FUEL, MODULE_DEFAULT_MEMORY_BYTES,
    MODULE_DEFAULT_QUERY_FUEL, MODULE_MAX_FUEL, MODULE_MAX_MEMORY_BYTES, MODULE_MAX_QUERY_FUEL,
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
    #[error("the module is built for version 1 of the interface; build it with the current SDK")]
    Version1,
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
        let runtime = runtime.with_built_in(BuiltInCode::of_process());
        let component = fs::read(component).map_err(|error| {
            let path = component.display().to_string();
            ModuleTestError::File { path, error }
        })?;
        let telemetry = Arc::<Telemetry>::default();
        let module = runtime.load_new_module(&component, &telemetry)?;
        if module.description().interface == 1 {
            return Err(ModuleTestError::Version1);
        }
        let machine = runtime.load(BUILT_IN)?.in_environment(Environment::NEWEST);
        runtime.sweep(|digest| [machine.digest(), module.digest()].contains(digest));
        Ok(Self { machine, module, telemetry })
    }

    fn name(&self) -> &str {
        &self.module.description().name
    }

    fn run(&self, request: Request) -> Result<Answer, ModuleTestError> {
        let first_line = self.telemetry.tail(self.name(), 0);
        let (flag, budget) = Self::fuel_budget(&request);
        let mut fuel = budget;
        let ended = match self.configure(&request)? {
            Err(ended) => ended,
            Ok(module) => match self.run_hook(&module, request, &mut fuel)? {
                Ok(done) => Ok(done),
                Err(fault) => Err(fault.with_budget_advice(self.name(), flag, budget).to_string()),
            },
        };
        // `init` may have logged as well.
        let lines = 2 * LOG_LINES_PER_CALL as usize;
        let logged = self.telemetry.lines(self.name(), first_line, lines);
        let log = logged.lines.into_iter().map(|line| line.text).collect();
        Ok(Answer { ended, log, fuel: budget - fuel })
    }

    /// The call's fuel, and the flag with which an operator sets it.
    fn fuel_budget(request: &Request) -> (&'static str, u64) {
        match request.export {
            Export::Query(..) => (
                "--query-fuel",
                budget(request.fuel, MODULE_DEFAULT_QUERY_FUEL, MODULE_MAX_QUERY_FUEL),
            ),
            _ => ("--fuel", budget(request.fuel, MODULE_DEFAULT_FUEL, MODULE_MAX_FUEL)),
        }
    }

    /// Runs `init`, unless its result is cached. The inner error is the request's result if `init`
    /// rejects the configuration or fails.
    fn configure(
        &self,
        request: &Request,
    ) -> Result<Result<Configured, Result<Done, String>>, ModuleTestError> {
        let default = MODULE_DEFAULT_MEMORY_BYTES as u64;
        let maximum = MODULE_MAX_MEMORY_BYTES as u64;
        let memory_bytes = budget(request.memory_bytes, default, maximum) as usize;
        let config = request.config.clone().into();
        let rejection = match self.module.configure(&config, memory_bytes, Environment::NEWEST) {
            Ok(module) => return Ok(Ok(module)),
            Err(QueryError::Rejected(rejection)) => rejection,
            Err(QueryError::Failed(CallError::Fault(fault))) => {
                return Ok(Err(Err(fault.to_string())));
            }
            Err(QueryError::Failed(CallError::Local(failure))) => return Err(failure.into()),
        };
        // The test compares the module's own message, without the server's introduction.
        let introduction =
            format!("instar: the module {:?} rejects its configuration: ", self.name());
        Ok(Err(match rejection.message.strip_prefix(&introduction) {
            Some(message) => {
                let own = Rejection { code: rejection.code, message: message.to_owned() };
                Ok(Done::new(Err(own), Written::default(), 0))
            }
            None => Err(rejection.message),
        }))
    }

    fn run_hook(
        &self,
        module: &Configured,
        request: Request,
        fuel: &mut u64,
    ) -> Result<Result<Done, Fault>, ModuleTestError> {
        let Request { export, moment, grants, keys, rows, leases, caller, wall_time_ms, .. } =
            request;
        let (operations, events): (Vec<_>, Vec<_>);
        let hook = match export {
            Export::Init => return Ok(Ok(Done::new(Ok(Reply::default()), Written::default(), 0))),
            Export::Call(ref procedure, ref argument) => Hook::Call { procedure, argument },
            Export::Query(ref procedure, ref argument, ref cursor) => {
                Hook::Query { procedure, argument, cursor }
            }
            Export::Admit(given) => {
                operations = given.into_iter().map(Into::into).collect();
                Hook::Admit(&operations)
            }
            Export::React(given) => {
                events = given.into_iter().map(Into::into).collect();
                Hook::React(&events)
            }
            Export::Timer(ref name, ref payload) => Hook::Timer { name, payload },
        };
        let moment = Moment::from(moment);
        let leases = keys_by_lease(&leases, &keys);
        // The state has only these keys, so its revision can be lower than the test's.
        let revision = keys.iter().map(|kv| kv.mod_revision).fold(1, u64::max);
        let state = self.state(keys, &rows)?;
        let keys = MachineReader {
            tables: state.view(),
            querier: SharedQuerier::new(&self.machine),
            mode: ReadMode::Before(None),
            revision,
            origin: Origin::Client(None),
            wall_time_ms,
        };
        let access = Access {
            prefixes: grants.into_iter().map(Bytes::from).collect(),
            reader: Box::new(TestReader { keys, leases, caller: caller.into() }),
            tables: state.view(),
            table: HOST_TABLE,
            row_prefix: row_prefix(self.name()).into(),
            seed: moment.index.into(),
            environment: Environment::NEWEST,
        };
        match module.run(hook, access, moment, fuel) {
            Ok(finished) => Ok(Ok(Done::new(finished.reply, finished.written, moment.time_ms))),
            Err(CallError::Fault(fault)) => Ok(Err(fault)),
            Err(CallError::Local(failure)) => Err(failure.into()),
        }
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
            let revision = kv.mod_revision.to_be_bytes();
            let sub_revision = (sub_revision as u64).to_be_bytes();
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

/// The budget that a test has set, within what an operator may set.
fn budget(given: Option<u64>, default: u64, maximum: u64) -> u64 {
    given.filter(|given| *given != 0).unwrap_or(default).min(maximum)
}
