//! Brings the rows to another schema while clients read and write: one bounded step an entry, until it is over.
//!
//! Where it stands is in the slots. The leader proposes the step that they name (`upkeep`); one that is proposed twice,
//! by two leaders, does something once. A step that the machine fails ends the migration until another machine of the
//! same schema is activated, which goes on from there.
//!
//! Before, while a machine is only prepared, every member takes the steps over its own state and keeps nothing of them. What it
//! tells the others of that names the schema that the rows had: once they have another one, it does so again (`machine_keeper`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_storage::{Overlay, View};
use proto::instar::log as pb;

use super::commands::{FAILED_PRECONDITION, refuse, write_slots};
use super::schema;
use crate::apply::Applier;
use crate::apply::active::as_activated;
use crate::apply::dispatch::Execution;
use crate::apply::stall::Hindrance;
use crate::node::prepare::replay::replay;
use crate::node::prepare::{MachineKeeper, Refusal};
use crate::raft::types::Entry;
use crate::runtime::{
    self, CallError, ComponentRegistry, Description, Fault, Machine, Outcome, RuntimeError,
    StepError,
};

/// How long each part of a rehearsal may go on: the migration and the machine's own checks, the last entries, these once more
/// together, and each time the rebuild. The view is held through all of them, and with it what is overwritten.
const REHEARSAL_TIME: Duration = Duration::from_secs(2);

impl Applier {
    pub(crate) fn execute_migration(
        &self,
        entry: &Entry,
        step: &pb::MigrateStep,
    ) -> Result<Execution, Hindrance> {
        let view = self.state.view();
        let revision = view.mark().revision;
        let due = self.slots.migration.as_ref();
        let due = due.filter(|_| schema::next_step(&self.slots).as_ref() == Some(step));
        let Some(migration) = due else {
            let message = "this step of the migration was taken already";
            let mut overlay = Overlay::new(view);
            let refused = Err(refuse(FAILED_PRECONDITION, message));
            let outcome = Outcome::of_host(refused, &mut overlay, revision, self.environment());
            return Ok(Execution::of_host(entry, overlay, outcome));
        };
        let (mut overlay, migrated) =
            self.machine.migrate_step(migration.from_schema, &migration.cursor, &view)?;
        let slots = schema::after_step(&self.slots, migrated);
        tell(&slots, migration);
        write_slots(&mut overlay, &slots)?;
        let mut outcome =
            Outcome::of_host(Ok(Bytes::new()), &mut overlay, revision, self.environment());
        outcome.task_pending = schema::next_step(&slots).is_some();
        let switch = Some((self.machine.clone(), slots));
        Ok(Execution { switch, ..Execution::of_host(entry, overlay, outcome) })
    }
}

impl MachineKeeper {
    /// Adds to what is said of a machine how the rows would come to its schema, or, where they have it, what it makes of
    /// some commands; or refuses it if they would not, if the machine finds fault with them, or members would disagree.
    pub(crate) async fn rehearse(
        &self,
        machine: Machine,
        view: Arc<View>,
        commands: Vec<runtime::Entry>,
        mut ready: pb::Ready,
    ) -> Result<pb::Ready, Refusal> {
        let Some((slots, before)) = standing(&self.machines, &view) else { return Ok(ready) };
        let schema_version = machine.description().schema_version;
        let from_schema = schema::of_rows(&slots, before.description());
        let succeeds = schema::check_successor(&slots, before.description(), &ready).is_ok();
        if !succeeds {
            return Ok(ready);
        }
        let rehearsing =
            move || rehearse(&machine, (&slots, before.description()), view, &commands);
        match tokio::task::spawn_blocking(rehearsing).await {
            Ok(Ok(rehearsal)) => ready.rehearsal = rehearsal,
            Ok(Err(StepError::Failed(CallError::Local(failure)))) => {
                return Err(RuntimeError::from(CallError::from(failure)).into());
            }
            Ok(Err(StepError::Unfit(reason))) => ready.refusal = reason,
            Ok(Err(error)) if schema_version == from_schema => {
                ready.refusal = format!("it finds the rows in disorder: {error}");
            }
            Ok(Err(error)) => {
                ready.refusal = format!("its migration from schema {from_schema} fails: {error}");
            }
            Err(error) => {
                let reason = format!("its rehearsal ended: {error}; it tries again by itself");
                return Err(Refusal { reason, is_of_this_member: true });
            }
        }
        Ok(ready)
    }
}

/// The slots of a state, and the machine that ran then: by now it may be another one, of another schema. None if that machine
/// is not here any more.
pub fn standing(machines: &ComponentRegistry, view: &View) -> Option<(pb::Slots, Machine)> {
    Some((crate::apply::slots(view).ok()?, machines.compiled(&view.mark().machine)?))
}

/// Runs a machine on a state that nobody keeps: on the rows as they are, and on what its migration makes of them. `slots` are
/// the state's, and `active` is the machine that ran then.
pub fn rehearse(
    machine: &Machine,
    (slots, active): (&pb::Slots, &Description),
    view: Arc<View>,
    commands: &[runtime::Entry],
) -> Result<Option<pb::Rehearsal>, StepError> {
    let from_schema = schema::of_rows(slots, active);
    let migrated = machine.rehearse(from_schema, view.clone(), REHEARSAL_TIME)?;
    let activated = as_activated(slots, active, machine);
    let replayed = replay(&activated, view.clone(), commands, REHEARSAL_TIME)?;
    if machine.description().schema_version == from_schema {
        return Ok(replayed);
    }
    let us = |time: Duration| time.as_micros() as u64;
    Ok(Some(pb::Rehearsal {
        steps: migrated.steps,
        took_us: us(migrated.took),
        longest_us: us(migrated.longest),
        is_whole: migrated.is_whole,
        index: view.mark().applied_index(),
        written: migrated.written,
        entries: 0,
        from_schema,
    }))
}

fn tell(slots: &pb::Slots, before: &pb::Migration) {
    let (from_schema, schema) = (before.from_schema, slots.schema_version);
    match &slots.migration {
        None => {
            let steps = before.steps + 1;
            tracing::info!(from_schema, schema, steps, "the rows are brought to another schema");
        }
        Some(migration) if !migration.failure.is_empty() => {
            let failure = Fault::explain(&migration.failure);
            tracing::error!(from_schema, schema, "the rows stay between two schemas: {failure}");
        }
        Some(_) => {}
    }
}
