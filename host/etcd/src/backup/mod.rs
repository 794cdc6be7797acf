//! Reads and validates an etcd database file for restore. The file is untrusted.
//!
//! `bolt` validates each page as it is read. This module validates the rows: it rejects those that
//! the state machine could not decode (`guest_kv::check_row`) and those that etcd would never
//! write. An error names the bucket, row and page. Rows are emitted one by one, so the caller must
//! discard all of them if the restore fails.
//!
//! Instar's own backups have extra buckets with modules and state machines (`extra`). The server
//! makes the same checks on single rows of its state (`state_rows`).
//!
//! This module knows nothing of data directories or command lines. It keeps only lease IDs and
//! orphaned keys in memory.

mod error;
mod extra;
mod file;
mod key_rows;
mod revision;
pub(crate) mod rows;
pub mod state_rows;
#[cfg(test)]
mod tests;

pub use error::{BackupError, ExtraFault, RowFault};
pub use extra::{Extra, ExtraSelection};
pub use file::{Authentication, Backup, Restored};
use guest_kv::tables::{DESCRIPTIONS, TableKind};
use instar_storage::{TableKind as StoredKind, TableSpec};
pub use key_rows::OrphanedKey;
pub use revision::Revision;

/// An error from the row sink.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Receives a row: its table, key and value.
pub type RowSink<'a> =
    &'a mut dyn FnMut(guest_kv::tables::Table, &[u8], &[u8]) -> Result<(), BoxError>;

/// The durable tables of the built-in state machine, ordered by ID.
pub fn tables() -> Vec<TableSpec> {
    let durable = DESCRIPTIONS.iter().filter(|table| table.kind == TableKind::Durable);
    let kind = StoredKind::Durable;
    durable.map(|table| TableSpec { id: table.table, name: table.name.to_owned(), kind }).collect()
}
