//! Dry-runs a machine before it can be activated: its migration, its own checks, and a replay of
//! the last entries. All writes are discarded.
//!
//! The report names the schema that the rows had. If the schema changes, the `Preparer` repeats
//! the dry run.

use std::sync::Arc;
use std::time::Duration;

use instar_env::thread::spawn_blocking;
use instar_storage::View;
use proto::instar::log as pb;

use super::refusal::Refusal;
use super::replay::replay;
use crate::apply::as_activated;
use crate::apply::machine::schema;
use crate::runtime::{
    self, CallError, ComponentRegistry, Description, Machine, RuntimeError, StepError,
};

/// The time limit for each phase of a dry run: the migration and the machine's checks, the replay,
/// the replay in one instance, and each rebuild. The view is held throughout, which retains all
/// rows that are overwritten meanwhile.
const PHASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The slots of a view, and the machine that was active in it, which may no longer be active.
/// Returns `None` if that machine is no longer compiled here.
pub fn slots_and_machine(
    registry: &ComponentRegistry,
    view: &View,
) -> Option<(pb::Slots, Machine)> {
    Some((crate::apply::slots(view).ok()?, registry.compiled(&view.applied_state().machine)?))
}

/// Runs a machine on the current rows and on the migrated rows, and discards its writes. `slots`
/// and `active` are those of `view`.
pub fn dry_run(
    machine: &Machine,
    slots: &pb::Slots,
    active: &Description,
    view: Arc<View>,
    commands: &[runtime::Entry],
) -> Result<Option<pb::Rehearsal>, StepError> {
    let from_schema = schema::of_rows(slots, active);
    let migrated = machine.dry_run(from_schema, view.clone(), PHASE_TIMEOUT)?;
    let activated = as_activated(slots, active, machine);
    let replayed = replay(&activated, view.clone(), commands, PHASE_TIMEOUT)?;
    if machine.description().schema_version == from_schema {
        return Ok(replayed);
    }
    let us = |time: Duration| time.as_micros() as u64;
    Ok(Some(pb::Rehearsal {
        steps: migrated.steps,
        took_us: us(migrated.took),
        longest_us: us(migrated.longest),
        is_whole: migrated.is_whole,
        index: view.applied_state().applied_index(),
        written: migrated.written,
        entries: 0,
        from_schema,
    }))
}

/// Dry-runs a machine and adds the result to its readiness report: of the migration, or of
/// replaying `commands` if the schema stays the same. The report gets a refusal if the
/// migration or the machine's checks fail, or if the machine is nondeterministic.
pub(crate) async fn add_dry_run(
    registry: &ComponentRegistry,
    machine: Machine,
    view: Arc<View>,
    commands: Vec<runtime::Entry>,
    mut ready: pb::Ready,
) -> Result<pb::Ready, Refusal> {
    let Some((slots, before)) = slots_and_machine(registry, &view) else { return Ok(ready) };
    let schema_version = machine.description().schema_version;
    let from_schema = schema::of_rows(&slots, before.description());
    let is_compatible = schema::check_successor(&slots, before.description(), &ready).is_ok();
    if !is_compatible {
        return Ok(ready);
    }
    let run = move || dry_run(&machine, &slots, before.description(), view, &commands);
    match spawn_blocking(run).await {
        Ok(Ok(rehearsal)) => ready.rehearsal = rehearsal,
        Ok(Err(StepError::Failed(CallError::Local(failure)))) => {
            return Err(RuntimeError::from(CallError::from(failure)).into());
        }
        Ok(Err(StepError::Nondeterministic(reason))) => ready.refusal = reason,
        Ok(Err(error)) if schema_version == from_schema => {
            ready.refusal = format!("its consistency check fails: {error}");
        }
        Ok(Err(error)) => {
            ready.refusal = format!("its migration from schema {from_schema} fails: {error}");
        }
        Err(error) => {
            let reason =
                format!("its dry run was aborted: {error}; the member retries automatically");
            return Err(Refusal { reason, is_local: true });
        }
    }
    Ok(ready)
}
