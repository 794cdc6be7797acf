//! Runs a machine's `rebuild` and `check` over a whole state, without changing that state.
//!
//! Invariant: both always terminate. A machine that asks for more steps than the number of rows can
//! justify has failed.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_runtime::{AfterStep, CallError, LocalFailure, Machine, StepError};
use instar_storage::{Rebuild, StorageError, TableId, TableKind, Tables, View};
use xxhash_rust::xxh3::Xxh3;

use crate::limits::{MACHINE_STEPS, MACHINE_STEPS_PER_ROW};

/// Why a run over the whole state has not passed.
#[derive(Debug, thiserror::Error)]
pub enum Unproven {
    /// The machine has failed, as it would on every member.
    #[error("{0}")]
    Failed(String),
    /// This host could not cover everything. That says nothing about the machine.
    #[error("{0}")]
    Incomplete(String),
    #[error("it was cancelled")]
    Cancelled,
    #[error(transparent)]
    Local(#[from] LocalFailure),
}

impl From<StorageError> for Unproven {
    fn from(error: StorageError) -> Self {
        LocalFailure::from(error).into()
    }
}

/// Gets the rows that were read so far, and an estimate of all. Decides whether to go on.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> ControlFlow<()>;

/// The rows of these tables. A missing table has none.
pub fn count_rows(
    tables: &impl Tables,
    ids: impl Iterator<Item = TableId>,
) -> Result<u64, StorageError> {
    ids.filter(|id| tables.kind(*id).is_some()).map(|id| tables.count(id, &[], &[])).sum()
}

/// The steps after which an operation on so many durable rows counts as endless.
pub fn step_limit(rows: u64) -> u64 {
    MACHINE_STEPS + MACHINE_STEPS_PER_ROW * rows
}

/// Runs an operation of `machine` on `view`, and ends it at the limit on its steps. `what` names it in
/// an error.
pub fn in_steps<T>(
    machine: &Machine,
    view: &View,
    what: &str,
    progress: Progress<'_>,
    operation: impl FnOnce(AfterStep<'_>) -> Result<T, StepError>,
) -> Result<T, Unproven> {
    let rows = count_rows(view, tables_of(machine, TableKind::Durable).map(|(id, _)| id))?;
    let (mut steps, mut rows_read) = (0, 0);
    let result = operation(&mut |page_rows| {
        steps += 1;
        rows_read += page_rows;
        if steps == step_limit(rows) {
            return ControlFlow::Break(());
        }
        progress(rows_read, rows.max(rows_read))
    });
    result.map_err(|error| match error {
        StepError::Interrupted if steps == step_limit(rows) => {
            Unproven::Failed(format!("{what} has not ended after {steps} steps on {rows} rows"))
        }
        StepError::Interrupted => Unproven::Cancelled,
        StepError::Failed(CallError::Local(failure)) => failure.into(),
        StepError::Failed(CallError::Fault(fault)) => {
            Unproven::Failed(format!("{what} fails: {fault}"))
        }
        StepError::Rejected(reason) => Unproven::Failed(format!("{what} fails: {reason}")),
    })
}

/// The derived tables that a member would have after a restore.
pub fn rebuild(
    machine: &Machine,
    view: &View,
    progress: Progress<'_>,
) -> Result<Rebuild, Unproven> {
    let what = "a restarted member could not run it: `rebuild`";
    in_steps(machine, view, what, progress, |it| machine.rebuild_while(Rebuild::empty(view), it))
}

/// Checks that `rebuild` produces the derived rows that the view has, as the other members do.
pub fn check_rebuild(
    machine: &Machine,
    view: &View,
    progress: Progress<'_>,
) -> Result<(), Unproven> {
    let rebuilt = rebuild(machine, view, progress)?;
    for (id, name) in tables_of(machine, TableKind::Derived) {
        if digest_of(&rebuilt, id)? != digest_of(view, id)? {
            return Err(Unproven::Failed(format!(
                "a restarted member would diverge: `rebuild` produces different rows in table {name}"
            )));
        }
    }
    Ok(())
}

/// Runs the machine's own consistency check.
pub fn check(machine: &Machine, view: &Arc<View>, progress: Progress<'_>) -> Result<(), Unproven> {
    in_steps(machine, view, "its consistency check", progress, |it| machine.check_while(view, it))
}

fn tables_of(machine: &Machine, kind: TableKind) -> impl Iterator<Item = (TableId, &str)> {
    let tables = machine.description().tables.iter().filter(move |table| table.kind == kind);
    tables.map(|table| (table.id, table.name.as_str()))
}

/// XXH3-128 of a table's rows.
fn digest_of(tables: &impl Tables, table: TableId) -> Result<u128, StorageError> {
    let mut rows = Xxh3::new();
    tables.scan(table, &[], &[], false, &mut |key, value| {
        for part in [key, value] {
            rows.update(&(part.len() as u64).to_le_bytes());
            rows.update(part);
        }
        ControlFlow::Continue(())
    })?;
    Ok(rows.digest128())
}
