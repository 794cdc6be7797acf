//! Executes requests on a view with the code that applies entries, and discards the result.
//!
//! It changes nothing: no key, no module's failure count, and no module's log.

use std::sync::Arc;

use bytes::Bytes;
use instar_raft::clock::wall_time_ms;
use instar_raft::types::Command;
use instar_runtime::{ComponentRegistry, LocalFailure, QueryError, Rejection};
use instar_storage::View;

use super::active::ActiveModules;
use super::batch::execute_entry;
use super::draft::Draft;
use crate::failure::ApplyFailure;
use crate::host_table;
use crate::machine::context::{Base, MachineContext};
use crate::machine::load;

/// Blocks while the requests run. `time_ms` is the replicated time. Returns the modules that could not be asked.
///
/// # Errors
/// [`QueryError::Rejected`] with the first rejection.
pub fn try_writes(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    requests: Vec<Bytes>,
    time_ms: u64,
) -> Result<Vec<String>, QueryError> {
    let tried = execute(view, registry, requests, time_ms);
    Ok(tried.map_err(|failure| LocalFailure::Resources(failure.to_string()))??)
}

fn execute(
    view: &Arc<View>,
    registry: &Arc<ComponentRegistry>,
    requests: Vec<Bytes>,
    time_ms: u64,
) -> Result<Result<Vec<String>, Rejection>, ApplyFailure> {
    let applied = view.applied_state();
    let slots = &host_table::slots(&**view)?;
    let machine = registry.compiled(&applied.machine).unwrap_or_else(|| registry.active());
    let machine = &load::runnable(slots, &machine)?;
    let (modules, unchecked) = ActiveModules::for_dry_run(view, registry)?;
    let mut draft =
        Draft::new(MachineContext { base: Base::DryRun(view), machine, slots, registry });
    let (time_ms, wall_time_ms) = (time_ms.max(applied.time_ms), wall_time_ms());
    for (request, index) in requests.into_iter().zip(applied.applied_index() + 1..) {
        let entry = instar_runtime::Entry { index, time_ms, command: request.clone() };
        let command = Command { request, time_ms, wall_time_ms, ..Command::default() };
        let outcome = match modules.work_of_command(&command) {
            Some(work) => execute_entry(&mut draft, &modules, &entry, &command, &work)?.outcome,
            None => {
                draft.run_machine(&[entry])?;
                draft.steps.pop().ok_or(LocalFailure::Broken)?
            }
        };
        if let Err(rejection) = outcome.response {
            return Ok(Err(rejection));
        }
    }
    Ok(Ok(unchecked))
}
