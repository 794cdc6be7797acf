//! Online schema migration: one bounded step per entry, while clients keep reading and writing.
//!
//! The slots record the progress. The leader proposes the next step (`instar_node::leader_tasks`). If two
//! leaders propose the same step, it takes effect once. A failed step pauses the migration until
//! another machine of the same schema is activated, which resumes it.
//!
//! Every member dry-runs the migration before the machine is activated (`trial::migration`).

use std::sync::Arc;

use bytes::Bytes;
use instar_raft::types::Entry;
use instar_runtime::{CallError, Fault, Machine, Migrated, MigrationStep, Outcome, StepError};
use instar_storage::{Overlay, View};
use proto::instar::log as pb;

use super::context::MachineContext;
use super::probation::invalid_write;
use super::schema;
use crate::command::{FAILED_PRECONDITION, reject};
use crate::execution::Execution;
use crate::failure::ApplyFailure;
use crate::host_table::write_slots;

/// Executes a migration step, or rejects it if it is not the next one.
pub(crate) fn execute_step(
    context: MachineContext<'_>,
    entry: &Entry,
    step: &pb::MigrateStep,
) -> Result<Execution, ApplyFailure> {
    let view = context.view();
    let revision = view.applied_state().revision;
    let migration = match &context.slots.migration {
        Some(migration) if schema::next_step(context.slots).as_ref() == Some(step) => migration,
        _ => {
            let message = "this step of the migration was taken already";
            let mut overlay = Overlay::new(view);
            let rejected = Err(reject(FAILED_PRECONDITION, message));
            let outcome =
                Outcome::from_host(rejected, &mut overlay, revision, context.environment());
            return Ok(Execution::of_host(entry, overlay, outcome));
        }
    };
    let (mut overlay, migrated) = run_step(context, migration)?;
    let slots = schema::after_step(context.slots, migrated);
    log_progress(&slots, migration);
    write_slots(&mut overlay, &slots)?;
    let mut outcome =
        Outcome::from_host(Ok(Bytes::new()), &mut overlay, revision, context.environment());
    outcome.task_pending = schema::next_step(&slots).is_some();
    let switch = Some((context.machine.clone(), slots));
    Ok(Execution { switch, ..Execution::of_host(entry, overlay, outcome) })
}

/// Returns the step's writes, or no writes and the stored form of its failure.
fn run_step(
    context: MachineContext<'_>,
    migration: &pb::Migration,
) -> Result<(Overlay, Result<Migrated, String>), ApplyFailure> {
    let (machine, view) = (context.machine, context.view());
    let checks_rows = context.slots.on_probation && context.environment().rules().guards_probation;
    let failure = match step(machine, migration.from_schema, &migration.cursor, &view, checks_rows)
    {
        Ok(step) => return Ok((step.overlay, Ok(step.migrated))),
        Err(StepError::Rejected(reason)) => reason,
        Err(StepError::Failed(CallError::Fault(fault))) => {
            tracing::error!("the state machine failed on a migration step: {fault}");
            fault.stored(context.environment()).to_owned()
        }
        Err(local) => return Err(local.into()),
    };
    Ok((Overlay::new(view), Err(failure)))
}

/// Runs one step on a view. With `checks_rows`, an invalid row is a fault.
pub fn step(
    machine: &Machine,
    from_schema: u32,
    cursor: &[u8],
    view: &Arc<View>,
    checks_rows: bool,
) -> Result<MigrationStep, StepError> {
    let mut overlay = Overlay::new(view.clone());
    let before = overlay.savepoint();
    let step = machine.migrate_step(from_schema, cursor, overlay)?;
    let revision = view.applied_state().revision;
    if checks_rows
        && let Some(fault) =
            invalid_write(machine.description(), (&step.overlay, before), (revision, revision))?
    {
        return Err(CallError::Fault(fault).into());
    }
    Ok(step)
}

fn log_progress(slots: &pb::Slots, before: &pb::Migration) {
    let (from_schema, schema) = (before.from_schema, slots.schema_version);
    match &slots.migration {
        None => {
            let steps = before.steps + 1;
            tracing::info!(from_schema, schema, steps, "schema migration finished");
        }
        Some(migration) if !migration.failure.is_empty() => {
            let failure = Fault::explain(&migration.failure);
            tracing::error!(
                from_schema,
                schema,
                "schema migration failed; activate a fixed machine to resume it: {failure}"
            );
        }
        Some(_) => {}
    }
}
