//! Online schema migration: one bounded step per entry, while clients keep reading and writing.
//!
//! The slots record the progress. The leader proposes the next step (`node::leader_tasks`). If two
//! leaders propose the same step, it takes effect once. A failed step pauses the migration until
//! another machine of the same schema is activated, which resumes it.
//!
//! Every member dry-runs the migration before the machine is activated (`node::prepare`).

use bytes::Bytes;
use instar_storage::Overlay;
use proto::instar::log as pb;

use super::context::MachineContext;
use super::schema;
use crate::apply::command::{FAILED_PRECONDITION, reject};
use crate::apply::execution::Execution;
use crate::apply::failure::ApplyFailure;
use crate::apply::host_table::write_slots;
use crate::raft::types::Entry;
use crate::runtime::{Fault, Outcome};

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
    let (mut overlay, migrated) =
        context.machine.migrate_step(migration.from_schema, &migration.cursor, &view)?;
    let slots = schema::after_step(context.slots, migrated);
    log_progress(&slots, migration);
    write_slots(&mut overlay, &slots)?;
    let mut outcome =
        Outcome::from_host(Ok(Bytes::new()), &mut overlay, revision, context.environment());
    outcome.task_pending = schema::next_step(&slots).is_some();
    let switch = Some((context.machine.clone(), slots));
    Ok(Execution { switch, ..Execution::of_host(entry, overlay, outcome) })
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
