//! The file's own rows: the applied state, the table list and the totals.

use std::path::Path;
use std::sync::Arc;

use redb::{Database, Durability, ReadableDatabase, ReadableTable};

use super::blocks::Packing;
use super::catalog;
use super::row_writer::{Contents, PACKING, ROWS_BYTES};
use crate::state::file::catch_panic::guarded;
use crate::state::file::database::{FILE, META, failed, open_unchanged};
use crate::state::file::size::Totals;
use crate::tables::TableSpec;
use crate::{AppliedState, FileOpener, StorageError};

const APPLIED_STATE: &str = "mark";
const UNSUPPORTED: &str = "its applied state has an unsupported version (if a later release has \
    run on this directory, nothing is damaged: start that release again)";
pub(crate) const PEAK_BYTES: &str = "peak_bytes";

/// Reads the applied state of an existing file, which is never modified.
pub(crate) fn peek_applied_state(
    path: &Path,
    opener: &FileOpener,
) -> Result<AppliedState, StorageError> {
    let io = |error| StorageError::path(path, error);
    if std::fs::metadata(path).map_err(io)?.len() == 0 {
        return Err(StorageError::corrupt(FILE, "it is empty"));
    }
    let database = open_unchanged(path, opener)?;
    guarded(FILE, || {
        let meta = match database.begin_read().map_err(failed)?.open_table(META) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(AppliedState::default()),
            meta => meta.map_err(failed)?,
        };
        Ok(meta_row(&meta, APPLIED_STATE, AppliedState::decode, UNSUPPORTED)?.unwrap_or_default())
    })
}

/// The initial values of an opened state.
pub(crate) struct Prepared {
    pub(crate) applied_state: AppliedState,
    pub(crate) contents: Contents,
    pub(crate) peak_bytes: u64,
    /// The requested tables, plus those recorded in the file.
    pub(crate) specs: Arc<[TableSpec]>,
    /// Whether the file records a table list.
    pub(crate) are_recorded: bool,
}

/// Reads the applied state and the table list, and creates missing tables.
pub(crate) fn prepare(database: &Database, specs: &[TableSpec]) -> Result<Prepared, StorageError> {
    guarded(FILE, || prepare_tables(database, specs))
}

fn prepare_tables(database: &Database, specs: &[TableSpec]) -> Result<Prepared, StorageError> {
    let mut transaction = database.begin_write().map_err(failed)?;
    transaction.set_durability(Durability::None).map_err(failed)?;
    let meta = transaction.open_table(META).map_err(failed)?;
    let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
    let applied_state = meta_row(&meta, APPLIED_STATE, AppliedState::decode, UNSUPPORTED)?;
    let bytes = meta_row(&meta, ROWS_BYTES, number, "its total row size is malformed")?;
    let peak_bytes = meta_row(&meta, PEAK_BYTES, number, "its peak row size is malformed")?;
    let packing = meta_row(&meta, PACKING, Packing::decode, "its block position is malformed")?;
    let recorded = catalog::recorded(&meta)?;
    drop(meta);
    let are_recorded = !recorded.is_empty();
    let specs: Arc<[TableSpec]> = catalog::joined(specs, recorded)?.into();
    let totals = Totals { rows: catalog::create(&transaction, &specs)?, bytes: bytes.unwrap_or(0) };
    transaction.commit().map_err(failed)?;
    Ok(Prepared {
        applied_state: applied_state.unwrap_or_default(),
        contents: Contents { totals, packing },
        peak_bytes: peak_bytes.max(bytes).unwrap_or(0),
        specs,
        are_recorded,
    })
}

/// Decodes a row of `META`, if it exists.
fn meta_row<T>(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
    decode: impl FnOnce(&[u8]) -> Option<T>,
    problem: &str,
) -> Result<Option<T>, StorageError> {
    let row = meta.get(key).map_err(failed)?;
    row.map(|row| decode(row.value()).ok_or_else(|| StorageError::corrupt(FILE, problem)))
        .transpose()
}

pub(crate) fn write_applied_state(
    transaction: &redb::WriteTransaction,
    applied_state: &AppliedState,
) -> Result<(), StorageError> {
    let mut meta = transaction.open_table(META).map_err(failed)?;
    meta.insert(APPLIED_STATE, applied_state.encode().as_slice()).map(drop).map_err(failed)
}
