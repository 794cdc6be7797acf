//! The conformance checks of `instarctl machine test`, which starts the server binary in this mode.
//!
//! They run a state machine on the real engine and on in-memory states, outside any cluster:
//! - `semantics` compares it with the built-in state machine, request by request, on `scenarios`.
//! - `workload` records a pseudo-random log, on which `invariants` checks what every state machine
//!   owes the host, whatever its rules are.
//!
//! `data` then runs it on a restored backup, if there is one.
//!
//! The input is one JSON object of options. The output is one line of JSON per check, and lines of
//! progress between them.
//!
//! On the pseudo-random log, each check passes if:
//!
//! - `workload`: nothing traps, and the events match the written rows.
//! - `batching`, `query-memory`: results do not depend on the batch size or on the age of the instance.
//! - `rebuild`: `rebuild` recreates the derived tables exactly as `apply` left them.
//! - `self-check`: `check` and `figures` succeed.
//! - `rollback`: the tested state machine and the built-in one can each check, read and rebuild the other's rows.
//! - `migration`: with a newer schema, `migrate` finishes and the result passes `check`, also with requests during and
//!   after it.
//!
//! With `--from-backup` or `--from-archive`, each check passes if:
//!
//! - `data`: the backup can be restored, and the tested state machine can replace the one that is active in it.
//! - `data-active`: the `check` of that active state machine passes on all rows.
//! - `data-rebuild`, `data-check`: the tested state machine rebuilds the same derived rows, and its `check` passes.
//! - `data-migration`: the whole migration succeeds, and writes only valid rows.
//! - `migrated-rebuild`, `migrated-check`: the rebuild and the check pass on the migrated rows.
//! - `migrated-requests`: the migration also passes with requests, some for keys of the backup.
//! - `archive`: both state machines give the same results for the log entries of the `--since` period.
//! - `archive-migration`: the migration passes on the archive's last state, with its last requests.

mod data;
mod invariants;
mod replica;
mod scenarios;
mod semantics;
#[cfg(test)]
mod tests;
mod workload;

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use instar_apply::as_activated;
use instar_apply::machine::schema::check_description;
use instar_config::Environment;
use instar_runtime::{BUILT_IN, Budget, Budgets, BuiltInCode, Machine, Runtime, RuntimeError};
use proto::instar::log::Slots;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use self::replica::{Failed, Machines};
use self::workload::Workload;

/// The checks write under this prefix, for which no state machine is likely to have its own rules.
const PREFIX: &str = "/conformance/";
/// The budgets of probation, so that an infinite loop fails its check within a second.
const BUDGETS: Budgets = {
    let probation = Budgets::PINNED.probation;
    let shared = Budget { fuel: probation.fuel / 10, ..Budgets::PINNED.shared };
    Budgets { shared, alone: probation, query: probation, ..Budgets::PINNED }
};

/// Why the checks could not run. A failed check is not an error.
#[derive(Debug, Error)]
pub enum MachineTestError {
    #[error("cannot read {path}: {error}")]
    File { path: String, error: io::Error },
    #[error("invalid options: {0}; use instarctl and instar of the same release")]
    Options(#[from] serde_json::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("cannot report the results: {0}")]
    Io(#[from] io::Error),
}

#[derive(Deserialize)]
struct Options {
    /// Key prefixes with rules of their own. Only the workload writes there.
    prefixes: Vec<String>,
    /// A data directory that was restored for this run.
    #[serde(default)]
    data_dir: Option<PathBuf>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Line {
    Checked(Checked),
    /// How far a check has come, in rows.
    Progress {
        phase: &'static str,
        done: u64,
        total: u64,
    },
}

/// The result of one check.
#[derive(Debug, Serialize)]
struct Checked {
    name: &'static str,
    passed: bool,
    /// What was covered, or what failed. A failure may have several lines.
    detail: String,
}

impl Checked {
    fn new(name: &'static str, result: Result<String, Failed>) -> Self {
        Checked { name, passed: result.is_ok(), detail: result.unwrap_or_else(|failed| failed.0) }
    }
}

/// Checks the state machine in a file, and writes each result as soon as it is known.
///
/// # Errors
///
/// The file or the options cannot be read, or this host cannot run any state machine.
pub fn test_machine(
    component: &Path,
    options: impl Read,
    mut results: impl Write,
) -> Result<(), MachineTestError> {
    let component = fs::read(component).map_err(|error| {
        let path = component.display().to_string();
        MachineTestError::File { path, error }
    })?;
    let Options { prefixes, data_dir } = serde_json::from_reader(options)?;
    let mut send = |line: Line| {
        serde_json::to_writer(&mut results, &line)?;
        writeln!(results)?;
        results.flush()
    };
    Suite::new()?
        .run(&component, PREFIX, &prefixes, &mut |checked| send(Line::Checked(checked)))?;
    match data_dir {
        Some(data_dir) => Ok(data::run(&component, &data_dir, &prefixes, &mut send)?),
        None => Ok(()),
    }
}

struct Suite {
    runtime: Runtime,
    built_in: Machine,
}

impl Suite {
    fn new() -> Result<Self, RuntimeError> {
        let runtime =
            Runtime::with_budgets(None, BUDGETS)?.with_built_in(BuiltInCode::of_process());
        let built_in = runtime.load(BUILT_IN)?.in_environment(Environment::NEWEST);
        Ok(Suite { runtime, built_in })
    }

    /// Runs the checks in order. It ends early if a check fails that the later ones build on.
    fn run(
        &self,
        component: &[u8],
        prefix: &str,
        own_prefixes: &[String],
        report: &mut dyn FnMut(Checked) -> io::Result<()>,
    ) -> Result<(), MachineTestError> {
        let mut report = |name, result| report(Checked::new(name, result));
        let machines = match self.runtime.load_new(component) {
            Err(error) if error.is_local() => return Err(error.into()),
            loaded => loaded.map_err(Failed::from).and_then(|loaded| self.activated(&loaded)),
        };
        let machines = match machines {
            Ok(machines) => machines,
            Err(failed) => return Ok(report("load", Err(failed))?),
        };
        let it = machines.tested.description();
        report("load", Ok(format!("{} {}, schema {}", it.name, it.version, it.schema_version)))?;
        for (name, script) in scenarios::all(prefix) {
            report(name, semantics::compare(&machines, &script))?;
        }
        report("malformed-requests", semantics::malformed(&machines, prefix))?;
        let workload = match Workload::record(&machines, prefix, own_prefixes) {
            Ok(workload) => workload,
            Err(failed) => return Ok(report("workload", Err(failed))?),
        };
        report("workload", Ok(format!("{} entries without a trap", workload.entries.len())))?;
        for (name, check) in invariants::ALL {
            report(name, check(&machines, &workload))?;
        }
        Ok(())
    }

    /// Sets a state machine up as it runs after it has replaced the built-in one.
    fn activated(&self, loaded: &Machine) -> Result<Machines, Failed> {
        let active = self.built_in.description();
        check_description(&Slots::default(), active, loaded.description()).map_err(|why| {
            Failed(format!("it cannot replace the built-in state machine: {why}"))
        })?;
        let tested = as_activated(&Slots::default(), active, loaded);
        let tested = tested.in_environment(Environment::NEWEST);
        Ok(Machines { tested, built_in: self.built_in.clone() })
    }
}
