//! Finds and corrects the damage that a faulty state machine has left in the state: invalid rows,
//! which a restore would refuse, and derived rows that do not match the durable ones.
//!
//! One member searches for such rows, outside the log. The `Repair` entry only names them: each member decides from
//! its own state how to correct each row, so a late or repeated entry does no harm.
//!
//! The leader checks the derived tables after each rollback (`instar_node::rollback_check`). Durable rows
//! change only when an operator runs `machine repair`.

use std::ops::ControlFlow;

use bytes::Bytes;
use instar_etcd::backup::state_rows;
use instar_raft::types::Entry;
use instar_runtime::{Machine, Outcome, Rejection};
use instar_storage::{Overlay, Rebuild, StorageError, TableSpec, Tables, View};
use proto::instar::log as pb;

use super::context::MachineContext;
use super::readable;
use super::whole_state::{self, Progress, Unproven};
use crate::command::{FAILED_PRECONDITION, reject, unknown_command};
use crate::execution::Execution;
use crate::failure::ApplyFailure;
use crate::host_table::write_slots;
use crate::limits::{DESCRIBED_INVALID_ROWS, REPAIRED_KEY_BYTES, REPAIRED_ROWS};

/// The invalid rows of a state.
#[derive(Debug, Default)]
pub struct InvalidRows {
    pub count: u64,
    /// The first invalid rows, up to the number that one repair entry in the log may list.
    pub first: Vec<pb::repair::Row>,
    /// Describes the first few.
    pub examples: Vec<String>,
}

/// Reads all rows of the tables whose formats the host knows.
pub fn invalid_rows(view: &View) -> Result<InvalidRows, StorageError> {
    let mut found = InvalidRows::default();
    let mut key_bytes = 0;
    for table in view.durable_tables().iter().filter(|table| state_rows::is_known(table)) {
        view.scan(table.id, &[], &[], false, &mut |key, value| {
            let Err(fault) = state_rows::check(table.id, key, value) else {
                return ControlFlow::Continue(());
            };
            found.count += 1;
            if found.first.len() < REPAIRED_ROWS && key_bytes < REPAIRED_KEY_BYTES {
                key_bytes += key.len();
                found.first.push(pb::repair::Row { table: table.id, key: key.to_vec().into() });
            }
            if found.examples.len() < DESCRIBED_INVALID_ROWS {
                found.examples.push(format!("{}: {fault}", describe(table, key, value)));
            }
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}

fn describe(table: &TableSpec, key: &[u8], value: &[u8]) -> String {
    match state_rows::corrected(table.id, key, value) {
        Some(value) => format!("rewrite as {}", readable::row(&table.name, key, Some(&value))),
        None => format!("delete {}", readable::row_key(&table.name, key)),
    }
}

/// What a rebuild would correct, if anything.
pub fn derived_fault(
    machine: &Machine,
    view: &View,
    progress: Progress<'_>,
) -> Result<Option<String>, Unproven> {
    let revision = view.applied_state().revision;
    if !state_rows::reach(view, revision)? {
        return Ok(Some(format!("the store is at revision {revision}, and no row records that")));
    }
    match whole_state::check_rebuild(machine, view, progress) {
        Ok(()) => Ok(None),
        Err(Unproven::Failed(fault)) => Ok(Some(fault)),
        Err(other) => Err(other),
    }
}

/// Executes a `Repair` command.
pub(crate) fn execute(
    context: MachineContext<'_>,
    entry: &Entry,
    repair: &pb::Repair,
) -> Result<Execution, ApplyFailure> {
    let view = context.view();
    let revision = view.applied_state().revision;
    let mut overlay = Overlay::new(view.clone());
    let response = check(context, repair).map(|()| Bytes::new());
    let (mut switch, mut derived) = (None, None);
    if response.is_ok() {
        if repair.rebuilds {
            correct(context.machine, &mut overlay, &repair.rows)?;
            // Taking the writes of an overlay consumes it.
            let mut again = Overlay::new(view.clone());
            correct(context.machine, &mut again, &repair.rows)?;
            derived = rebuild(context.machine, &*view.with_writes(&again.into_writes())?)?;
        }
        if repair.rollback_index != 0 {
            let slots = pb::Slots { unchecked_rollback: 0, ..context.slots.clone() };
            write_slots(&mut overlay, &slots)?;
            switch = Some((context.machine.clone(), slots));
        }
    }
    let outcome = Outcome::from_host(response, &mut overlay, revision, context.environment());
    Ok(Execution { switch, derived, ..Execution::of_host(entry, overlay, outcome) })
}

fn check(context: MachineContext<'_>, repair: &pb::Repair) -> Result<(), Rejection> {
    if !context.environment().rules().guards_probation {
        return Err(unknown_command());
    }
    if context.slots.on_probation {
        let message = "a state machine is on probation: roll it back or finalise it first";
        return Err(reject(FAILED_PRECONDITION, message));
    }
    if ![0, context.slots.unchecked_rollback].contains(&repair.rollback_index) {
        return Err(reject(FAILED_PRECONDITION, "this rollback was checked already"));
    }
    Ok(())
}

fn correct(
    machine: &Machine,
    overlay: &mut Overlay,
    rows: &[pb::repair::Row],
) -> Result<(), StorageError> {
    let tables = machine.description().tables.iter().filter(|table| state_rows::is_known(table));
    let is_known = |row: &&pb::repair::Row| tables.clone().any(|table| table.id == row.table);
    for pb::repair::Row { table, key } in rows.iter().filter(is_known) {
        let mut correction = None;
        overlay.get(*table, key, &mut |value| {
            if state_rows::check(*table, key, value).is_err() {
                correction = Some(state_rows::corrected(*table, key, value));
            }
        })?;
        match correction {
            Some(Some(value)) => overlay.put(*table, key, &value)?,
            Some(None) => overlay.delete(*table, key)?,
            None => {}
        }
    }
    let revision = overlay.base().applied_state().revision;
    if !state_rows::reach(overlay, revision)? {
        let (table, key, value) = state_rows::revision_row(revision);
        overlay.put(table, &key, &value)?;
    }
    Ok(())
}

/// `None` if the machine fails, as it does while a later entry has more rows to correct. All members
/// then keep the derived tables that they have.
pub(crate) fn rebuild(machine: &Machine, view: &View) -> Result<Option<Rebuild>, ApplyFailure> {
    match whole_state::rebuild(machine, view, &mut |_, _| ControlFlow::Continue(())) {
        Ok(derived) => {
            tracing::info!("rebuilt the derived tables");
            Ok(Some(derived))
        }
        Err(Unproven::Local(failure)) => Err(failure.into()),
        Err(error) => {
            tracing::warn!("cannot rebuild the derived tables, so they stay as they are: {error}");
            Ok(None)
        }
    }
}
