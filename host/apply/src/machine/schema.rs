//! Schema versions: which machines can run on the stored rows, and how the rows move to a newer
//! schema.
//!
//! The rows have one schema, recorded in `Slots`. Until `finalise`, a machine with a higher schema
//! works on the rows as they are. Its new tables are locked: they exist, are empty, and writing
//! them is a fault. The previous machine can therefore always take over again. `finalise` raises
//! the schema and gives up the rollback. The rows are then migrated in steps, one per log entry. A
//! table that is still locked when another machine is activated never had a row, and is forgotten.
//!
//! Everything here depends only on the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{Description, Migrated};
use instar_storage::{Overlay, StorageError, TableId, TableKind};
use proto::instar::log as pb;

use super::{environment, whole_state};
use crate::command::{CommandContext, FAILED_PRECONDITION, Failed, expect_active, reject};
use crate::host_table::{slots, write_slots};
use crate::limits;

/// Why a machine cannot be activated. The texts become rejections, so they must not change.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Incompatible {
    #[error("it is named {own:?}, and the machine that runs {other:?}")]
    Name { own: String, other: String },
    #[error(
        "it has schema {own}, and the rows have schema {rows} since a machine of that schema was finalised: there is \
         no way back"
    )]
    OlderSchema { own: u32, rows: u32 },
    #[error(
        "it has schema {own}, and the rows are still being brought to schema {rows}: wait until `instarctl machine \
         list` shows no migration"
    )]
    MigrationInProgress { own: u32, rows: u32 },
    #[error(
        "it has other derived tables than the machine that runs, and they are not made anew at a switch"
    )]
    DerivedTables,
    #[error("it lacks table {id} ({name}), which has rows")]
    MissingTable { id: TableId, name: String },
    #[error(
        "it has table {id} ({name}), and the state has table {other_id} ({other}): number and name go together"
    )]
    ConflictingTable { id: TableId, name: String, other_id: TableId, other: String },
    #[error(
        "it has table {id} ({name}), which schema {schema} does not: build it with a higher schema version"
    )]
    TableNotInSchema { id: TableId, name: String, schema: u32 },
    #[error("the state would have more tables than it may")]
    TooManyTables,
    #[error(
        "member {member:x} has not rehearsed this machine since the rows have schema {rows}: wait for it with `instarctl machine \
         prepare`"
    )]
    StaleDryRun { member: u64, rows: u32 },
    #[error(
        "members {other:x} and {own:x} came to different answers or rows when they rehearsed it on the same state: \
         compare them with `instarctl endpoint hashkv --cluster`, and put another machine"
    )]
    DryRunsDiffer { other: u64, own: u64 },
}

/// A machine's tables, in the form of a readiness report.
pub fn tables_of(description: &Description) -> Vec<pb::Table> {
    let table = |spec: &instar_storage::TableSpec| pb::Table {
        id: spec.id,
        name: spec.name.clone(),
        derived: spec.kind == TableKind::Derived,
        locked: false,
    };
    description.tables.iter().map(table).collect()
}

/// Fills in the schema and tables, which the slots lack before the first activation, from the
/// active machine.
fn with_defaults(slots: &pb::Slots, active: &Description) -> pb::Slots {
    let mut slots = slots.clone();
    if slots.schema_version == 0 {
        slots.schema_version = active.schema_version;
        slots.tables = tables_of(active);
        slots.tables.retain(|table| !table.derived);
    }
    slots
}

/// The slots that another machine finds.
fn for_successor(slots: &pb::Slots, active: &Description) -> pb::Slots {
    let mut slots = with_defaults(slots, active);
    if is_guarded(&slots) {
        slots.tables.retain(|table| !table.locked);
    }
    slots
}

fn is_guarded(slots: &pb::Slots) -> bool {
    environment::of(slots).rules().guards_probation
}

/// The schema of the rows.
pub fn of_rows(slots: &pb::Slots, active: &Description) -> u32 {
    with_defaults(slots, active).schema_version
}

/// Checks that `successor` can run on the state of `active`.
pub fn check_successor(
    slots: &pb::Slots,
    active: &Description,
    successor: &pb::Ready,
) -> Result<(), Incompatible> {
    let slots = for_successor(slots, active);
    if successor.name != active.name {
        let (own, other) = (&successor.name, &active.name);
        return Err(Incompatible::Name { own: own.clone(), other: other.clone() });
    }
    let (own, rows) = (successor.schema_version, slots.schema_version);
    if own < rows {
        return Err(Incompatible::OlderSchema { own, rows });
    }
    if own > rows && slots.migration.is_some() {
        return Err(Incompatible::MigrationInProgress { own, rows });
    }
    check_tables(&slots, active, successor)
}

/// Like [`check_successor`], for a machine that is compiled here.
pub fn check_description(
    slots: &pb::Slots,
    active: &Description,
    own: &Description,
) -> Result<(), Incompatible> {
    let (name, schema_version) = (own.name.clone(), own.schema_version);
    let ready = pb::Ready { name, schema_version, tables: tables_of(own), ..Default::default() };
    check_successor(slots, active, &ready)
}

fn check_tables(
    slots: &pb::Slots,
    active: &Description,
    successor: &pb::Ready,
) -> Result<(), Incompatible> {
    let derived = |tables: &[pb::Table]| {
        let mut derived: Vec<_> =
            tables.iter().filter(|it| it.derived).map(|it| (it.id, it.name.clone())).collect();
        derived.sort();
        derived
    };
    if derived(&successor.tables) != derived(&tables_of(active)) {
        return Err(Incompatible::DerivedTables);
    }
    let durable = || successor.tables.iter().filter(|table| !table.derived);
    let is_same = |a: &pb::Table, b: &pb::Table| a.id == b.id && a.name == b.name;
    for table in slots.tables.iter().filter(|table| !table.locked) {
        if !durable().any(|own| is_same(own, table)) {
            let (id, name) = (table.id, &table.name);
            return Err(Incompatible::MissingTable { id, name: name.clone() });
        }
    }
    for own in durable() {
        let (id, name) = (own.id, &own.name);
        let known = slots.tables.iter().find(|it| it.id == own.id || it.name == own.name);
        match known {
            Some(known) if !is_same(own, known) => {
                let (other_id, other) = (known.id, &known.name);
                return Err(Incompatible::ConflictingTable {
                    id,
                    name: name.clone(),
                    other_id,
                    other: other.clone(),
                });
            }
            Some(known) if !known.locked => {}
            _ if successor.schema_version > slots.schema_version => {}
            _ => {
                let schema = slots.schema_version;
                return Err(Incompatible::TableNotInSchema { id, name: name.clone(), schema });
            }
        }
    }
    let new = durable().filter(|own| !slots.tables.iter().any(|it| it.id == own.id)).count();
    if slots.tables.len() + new > limits::MACHINE_TABLES {
        return Err(Incompatible::TooManyTables);
    }
    Ok(())
}

/// Checks that a member's dry run was made on rows of the current schema. Otherwise `finalise`,
/// which cannot be undone, would start an untested migration.
pub fn check_dry_runs(slots: &pb::Slots, ready: &pb::Ready) -> Result<(), Incompatible> {
    let (own, rows) = (ready.schema_version, slots.schema_version);
    // If the slots name no schema, the rows still have the first one. During a migration, only a
    // machine of the target schema can be activated, to resume it.
    if rows == 0 || slots.migration.is_some() || !ready.refusal.is_empty() {
        return Ok(());
    }
    let is_current = match &ready.rehearsal {
        None => own <= rows,
        Some(dry_run) => dry_run.entries > 0 || dry_run.from_schema == rows,
    };
    if is_current {
        return Ok(());
    }
    Err(Incompatible::StaleDryRun { member: ready.member_id, rows })
}

/// Checks that members whose dry runs started at the same index got the same result. On the same
/// state they all run the same thing: the migration, or the last entries.
pub fn compare_dry_runs<'a>(
    ready: impl Iterator<Item = &'a pb::Ready>,
) -> Result<(), Incompatible> {
    let mut first = BTreeMap::new();
    for ready in ready {
        let Some(dry_run) = ready.rehearsal.filter(|it| it.is_whole) else { continue };
        let own = (ready.member_id, dry_run.written);
        let (other, written) = *first.entry(dry_run.index).or_insert(own);
        if written != dry_run.written {
            let own = ready.member_id;
            return Err(Incompatible::DryRunsDiffer { other, own });
        }
    }
    Ok(())
}

/// Adds the successor's new tables to the slots, locked. The successor must have passed
/// `check_successor`.
pub fn with_tables(slots: &pb::Slots, active: &Description, successor: &[pb::Table]) -> pb::Slots {
    let mut slots = for_successor(slots, active);
    for table in successor.iter().filter(|table| !table.derived) {
        if !slots.tables.iter().any(|known| known.id == table.id) {
            slots.tables.push(pb::Table { locked: true, ..table.clone() });
        }
    }
    slots.tables.sort_by_key(|table| table.id);
    slots
}

/// The tables that a machine must not write yet.
pub fn locked(slots: &pb::Slots, description: &Description) -> Vec<TableId> {
    let is_locked = |spec: &&instar_storage::TableSpec| {
        match slots.tables.iter().find(|table| table.id == spec.id) {
            Some(table) => table.locked,
            // It belongs to a rollback target from before the upgrade, which was never finalised.
            None => {
                spec.kind == TableKind::Durable && slots.schema_version != 0 && is_guarded(slots)
            }
        }
    };
    description.tables.iter().filter(is_locked).map(|spec| spec.id).collect()
}

/// Gives up the rollback, and starts the migration if the active machine has a higher schema.
/// Idempotent.
pub fn finalise(
    finalise: &pb::Finalise,
    overlay: &mut Overlay,
    context: &CommandContext<'_>,
) -> Result<(), Failed> {
    expect_active(&finalise.expected_active, context)?;
    let stored = slots(overlay)?;
    if stored.active.is_empty() {
        let message = "no machine was activated, so there is nothing to finalise";
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    let active = context.description;
    let mut slots = if is_guarded(&stored) {
        with_tables(&stored, active, &tables_of(active))
    } else {
        with_defaults(&stored, active)
    };
    let is_raised = active.schema_version > slots.schema_version;
    slots.previous = Bytes::new();
    slots.on_probation = false;
    slots.rolled_back = None;
    if is_raised {
        slots.migration =
            Some(pb::Migration { from_schema: slots.schema_version, ..Default::default() });
        slots.schema_version = active.schema_version;
        for table in &mut slots.tables {
            table.locked &= !active.tables.iter().any(|spec| spec.id == table.id);
        }
        resume_migration(&mut slots, overlay)?;
    }
    Ok(write_slots(overlay, &slots)?)
}

/// Lets the migration go on, if there is one, for as many steps as the rows can need.
pub fn resume_migration(slots: &mut pb::Slots, overlay: &Overlay) -> Result<(), StorageError> {
    let has_limit = is_guarded(slots);
    let Some(migration) = &mut slots.migration else { return Ok(()) };
    migration.failure.clear();
    if has_limit {
        let rows = whole_state::count_rows(overlay, slots.tables.iter().map(|table| table.id))?;
        migration.step_limit = migration.steps + whole_state::step_limit(rows);
    }
    Ok(())
}

/// The next migration step, unless no migration is in progress or it has failed.
pub fn next_step(slots: &pb::Slots) -> Option<pb::MigrateStep> {
    let migration = slots.migration.as_ref().filter(|migration| migration.failure.is_empty())?;
    Some(pb::MigrateStep { schema_version: slots.schema_version, number: migration.steps })
}

/// The slots after a step.
pub fn after_step(slots: &pb::Slots, migrated: Result<Migrated, String>) -> pb::Slots {
    let mut slots = slots.clone();
    match (migrated, &mut slots.migration) {
        (Ok(Migrated::Done), migration) => *migration = None,
        (Ok(Migrated::More(cursor)), Some(migration)) => {
            migration.cursor = cursor;
            migration.steps += 1;
            if migration.steps == migration.step_limit {
                migration.failure = format!("it has not ended after {} steps", migration.steps);
            }
        }
        (Err(mut failure), Some(migration)) => {
            failure.truncate(failure.floor_char_boundary(limits::REJECTION_MESSAGE_BYTES));
            migration.failure = failure;
        }
        (_, None) => {}
    }
    slots
}

#[cfg(test)]
mod tests;
