//! Runs each case of `cases.wat` as a state machine, and as a module of each interface version.

use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{
    Access, CallError, Configured, Entry, Fault, Hook, Machine, Moment, QueryError, Runtime,
    RuntimeError,
};
use instar_storage::State;
use instar_storage::host_table::HOST_TABLE;

use super::{BUDGETS, RELEASED, Released, corpus, empty_state, least_fuel, query_runs_out, read};
use crate::{MachineReader, Origin, ReadMode, SharedQuerier};

const MODULE_FUEL: u64 = 40_000_000;
const MODULE_MEMORY_BYTES: usize = 8 << 20;

/// Puts the module fields of a case into one of the guests.
fn assemble(guest: &str, case: &str) -> Vec<u8> {
    let memory = if case.contains("(memory ") { "" } else { "(memory 1)" };
    let text = read(&corpus().join(guest)).replace(";; CASE", &format!("{memory} {case}"));
    wat::parse_str(text).unwrap_or_else(|error| panic!("{error}"))
}

/// The numbers that a guest returns.
fn numbers(body: &[u8]) -> String {
    let numbers = body.as_chunks().0.iter().map(|bytes| i64::from_le_bytes(*bytes));
    format!("ok={:?}", numbers.collect::<Vec<_>>())
}

struct Runner {
    released: Released,
    runtime: Runtime,
    /// A module needs a state and a machine to read it with, although no case does read it.
    machine: Machine,
    state: State,
}

impl Runner {
    fn new(released: Released) -> Self {
        let runtime = Runtime::with_budgets(None, BUDGETS).expect("an engine");
        let runtime = runtime.preferring(released.environment);
        let idle = assemble("machine.wat", "(func $case (result i64) (i64.const 0))");
        let machine = runtime.load(&idle).expect("a machine");
        Runner { released, runtime, state: empty_state(&machine), machine }
    }

    fn refusal(&self, error: &RuntimeError) -> String {
        assert!(!error.is_local(), "{error}");
        match error {
            RuntimeError::Call(CallError::Fault(fault)) => {
                format!("refused fault={:?}", fault.stored(self.released.environment))
            }
            _ => "refused".to_owned(),
        }
    }

    fn describe(
        &self,
        result: &Result<Bytes, Fault>,
        fuel: u64,
        least: impl FnOnce() -> u64,
    ) -> String {
        match result {
            Ok(body) => format!("{} fuel={fuel} least={}", numbers(body), least()),
            Err(fault) if fault.is_out_of_fuel() => {
                self.released.fault(fault, format!("fuel={fuel}"))
            }
            Err(fault) => self.released.fault(fault, format!("fuel={fuel} least={}", least())),
        }
    }

    fn run_machine(&self, component: &[u8]) -> Result<String, RuntimeError> {
        let machine = self.runtime.load(component)?.in_environment(self.released.environment);
        machine.compile()?;
        let entry = Entry { index: 1, time_ms: 0, command: Bytes::new() };
        let applied = machine.apply(self.state.overlay(), 0, &[entry]).expect("no local failure");
        let outcome = &applied.outcomes[0];
        let result = match &outcome.fault {
            Some(fault) => Err(fault.clone()),
            None => Ok(outcome.response.clone().expect("no case rejects")),
        };
        let runs_out = |fuel| query_runs_out(&machine, &self.state, b"", fuel);
        Ok(self.describe(&result, applied.cost.fuel, || least_fuel(BUDGETS.query.fuel, runs_out)))
    }

    fn run_module(&self, component: &[u8]) -> Result<String, RuntimeError> {
        let environment = self.released.environment;
        let module = self.runtime.load_module(component, &Arc::default())?;
        module.compile(environment)?;
        let module = match module.configure(&Bytes::new(), MODULE_MEMORY_BYTES, environment) {
            Ok(module) => module,
            Err(QueryError::Rejected(it)) => return Ok(format!("init rejected={}", it.code)),
            Err(QueryError::Failed(error)) => return Err(error.into()),
        };
        let mut left = MODULE_FUEL;
        let result = self.call(&module, &mut left);
        let runs_out =
            |mut fuel| self.call(&module, &mut fuel).is_err_and(|fault| fault.is_out_of_fuel());
        Ok(self.describe(&result, MODULE_FUEL - left, || least_fuel(MODULE_FUEL, runs_out)))
    }

    fn call(&self, module: &Configured, fuel: &mut u64) -> Result<Bytes, Fault> {
        let reader = MachineReader {
            tables: self.state.view(),
            querier: SharedQuerier::new(&self.machine),
            mode: ReadMode::Before(None),
            revision: 1,
            origin: Origin::Client(None),
            wall_time_ms: 0,
        };
        let access = Access {
            prefixes: Arc::default(),
            reader: Box::new(reader),
            tables: self.state.view(),
            table: HOST_TABLE,
            row_prefix: Bytes::new(),
            seed: 0,
            environment: self.released.environment,
        };
        let hook = Hook::Call { procedure: "", argument: b"" };
        match module.run(hook, access, Moment { index: 1, time_ms: 0, revision: 1 }, fuel) {
            Ok(finished) => Ok(finished.reply.expect("no case rejects").body),
            Err(CallError::Fault(fault)) => Err(fault),
            Err(CallError::Local(failure)) => panic!("{failure}"),
        }
    }
}

#[test]
fn small_cases_keep_their_fuel_and_faults() {
    let cases = read(&corpus().join("cases.wat"));
    for released in RELEASED {
        let runner = Runner::new(released);
        let mut results = Vec::new();
        for case in cases.split("\n;;; ").skip(1) {
            let (name, case) = case.split_once('\n').expect("a name and a case");
            let mut add = |guest: &str, result: Result<String, RuntimeError>| {
                let result = result.unwrap_or_else(|error| runner.refusal(&error));
                results.push(format!("{name} {guest}: {result}"));
            };
            add("machine", runner.run_machine(&assemble("machine.wat", case)));
            add("module-1", runner.run_module(&assemble("module-1.wat", case)));
            if released.runs_version_2_modules {
                add("module-2", runner.run_module(&assemble("module-2.wat", case)));
            }
        }
        released.expect("cases.txt", &results);
    }
}
