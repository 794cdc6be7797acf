//! The list of durable tables that is recorded in the state file.
//!
//! A state machine that is activated at run time can add tables that the next caller of `State::open` does
//! not know, so the file must list them. An empty table is equivalent to a missing one. It may therefore be
//! dropped when another table needs its ID or name, as can happen after a rollback. A table with rows is
//! never dropped. A new file has no list as long as it has only the tables that it was opened with.

use redb::{ReadableTable, ReadableTableMetadata, Table, TableDefinition, WriteTransaction};

use crate::StorageError;
use crate::host_table::HOST_TABLE;
use crate::limits;
use crate::state::file::database::{FILE, META, failed, table_name};
use crate::tables::{TableId, TableKind, TableSpec, Tables};

const TABLES: &str = "tables";

/// Creates the missing durable tables. Returns the total row count of all durable tables.
pub(crate) fn create(
    transaction: &WriteTransaction,
    specs: &[TableSpec],
) -> Result<u64, StorageError> {
    let mut rows = 0;
    for spec in durable(specs) {
        let name = table_name(spec.id);
        let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
        rows += transaction.open_table(definition).map_err(failed)?.len().map_err(failed)?;
    }
    Ok(rows)
}

/// Like `create`, and records the table list in the file.
pub(crate) fn record(
    transaction: &WriteTransaction,
    specs: &[TableSpec],
) -> Result<(), StorageError> {
    create(transaction, specs)?;
    let mut meta = transaction.open_table(META).map_err(failed)?;
    meta.insert(TABLES, encode(specs).as_slice()).map_err(failed)?;
    Ok(())
}

/// The durable tables that are recorded in the file.
pub(crate) fn recorded(meta: &Table<'_, &str, &[u8]>) -> Result<Vec<TableSpec>, StorageError> {
    let row = meta.get(TABLES).map_err(failed)?.map(|row| row.value().to_vec());
    let decoded = decode(&row.unwrap_or_default());
    decoded.ok_or_else(|| StorageError::corrupt(FILE, "its table list is malformed"))
}

/// The union of two table lists. Fails if an ID or a name conflicts.
pub(crate) fn joined(
    specs: &[TableSpec],
    others: impl IntoIterator<Item = TableSpec>,
) -> Result<Vec<TableSpec>, StorageError> {
    let mut all = specs.to_vec();
    for other in others {
        match all.iter().find(|spec| spec.id == other.id || spec.name == other.name) {
            Some(same) if *same == other => {}
            Some(spec) => {
                let id = spec.id;
                let name = &spec.name;
                let other_id = other.id;
                let other_name = &other.name;
                let reason =
                    format!("table {id} ({name}) conflicts with table {other_id} ({other_name})");
                return Err(StorageError::corrupt(FILE, reason));
            }
            None => all.push(other),
        }
    }
    if all.len() > limits::STATE_TABLES {
        let reason = format!("{} tables exceed the limit for a state", all.len());
        return Err(StorageError::corrupt(FILE, reason));
    }
    Ok(all)
}

/// Returns `own`. If `wanted` conflicts with it, the empty durable tables that are not wanted are left out,
/// except for the host's table.
pub(crate) fn with_room_for(
    own: &[TableSpec],
    wanted: &[TableSpec],
    view: &impl Tables,
) -> Vec<TableSpec> {
    let mut kept = own.to_vec();
    if joined(own, wanted.iter().cloned()).is_err() {
        // A file that is too damaged to count is about to be replaced.
        let has_rows = |id| view.count_up_to(id, &[], &[], 0).is_ok_and(|rows| rows > 0);
        kept.retain(|spec| {
            let is_needed = spec.kind == TableKind::Derived || spec.id == HOST_TABLE;
            is_needed || wanted.contains(spec) || has_rows(spec.id)
        });
    }
    kept
}

/// Declares a durable table.
pub(crate) fn spec(id: TableId, name: &str) -> TableSpec {
    TableSpec { id, name: name.to_owned(), kind: TableKind::Durable }
}

fn durable(specs: &[TableSpec]) -> impl Iterator<Item = &TableSpec> {
    specs.iter().filter(|spec| spec.kind == TableKind::Durable)
}

fn encode(specs: &[TableSpec]) -> Vec<u8> {
    let mut row = Vec::new();
    for spec in durable(specs) {
        row.extend_from_slice(&spec.id.to_le_bytes());
        row.extend_from_slice(&(spec.name.len() as u32).to_le_bytes());
        row.extend_from_slice(spec.name.as_bytes());
    }
    row
}

fn decode(mut row: &[u8]) -> Option<Vec<TableSpec>> {
    let mut specs = Vec::new();
    while !row.is_empty() {
        let (id, rest) = row.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        specs.push(spec(u32::from_le_bytes(*id), std::str::from_utf8(name).ok()?));
        row = rest;
    }
    Some(specs)
}
