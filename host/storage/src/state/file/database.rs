//! Opens the state's redb file, on top of the backends that guard it.

use std::path::Path;

use redb::{Durability, TableDefinition};

use super::catch_panic::{GuardedDatabase, without_report};
use super::pages::VerifiedFile;
use super::revocable::RevocableFile;
use super::write_behind::WriteBehindFile;
use crate::file::remove_if_exists;
use crate::tables::TableId;
use crate::{FileOpener, StorageError, limits};

pub(crate) const FILE: &str = crate::file::STATE_FILE;
pub(crate) const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("instar");

pub(crate) fn failed(error: impl std::fmt::Display) -> StorageError {
    StorageError::io(FILE, error)
}

/// The name of the redb table for a durable table.
pub(crate) fn table_name(id: TableId) -> String {
    format!("durable-{id}")
}

/// Opens a state file in such a way that it is never modified.
pub(crate) fn open_unchanged(
    path: &Path,
    opener: &FileOpener,
) -> Result<GuardedDatabase, StorageError> {
    let io = |error| StorageError::path(path, error);
    let backend = WriteBehindFile::holding_back(opener(path).map_err(io)?).map_err(io)?;
    open_shielded(path, backend, 0)
}

/// Opens or creates a redb file. Rejects a file that is truncated or in another format.
pub(crate) fn open_database(
    path: &Path,
    opener: &FileOpener,
    cache_bytes: usize,
) -> Result<GuardedDatabase, StorageError> {
    let io = |error| StorageError::path(path, error);
    let backend = WriteBehindFile::holding_back(opener(path).map_err(io)?).map_err(io)?;
    let database = open_shielded(path, backend, cache_bytes)?;
    database.file().let_through().map_err(io)?;
    Ok(database)
}

/// Opens a state file, with write-behind enabled.
pub(crate) fn open_state(
    path: &Path,
    opener: &FileOpener,
    cache_bytes: usize,
) -> Result<GuardedDatabase, StorageError> {
    let database = open_database(path, opener, cache_bytes)?;
    let started = database.file().write_behind(queue_bytes(cache_bytes));
    started.map_err(|error| StorageError::path(path, error))?;
    Ok(database)
}

/// Takes a state file over from `earlier`, at its last checkpoint.
pub(crate) fn reopen(
    path: &Path,
    earlier: &GuardedDatabase,
    cache_bytes: usize,
) -> Result<GuardedDatabase, StorageError> {
    earlier.revoke_writes();
    earlier.file().set_queue_bytes(queue_bytes(cache_bytes));
    open_verified(path, FILE, earlier.pages(), cache_bytes)
}

/// A checkpoint queues all dirty pages, which take at most half of the cache.
fn queue_bytes(cache_bytes: usize) -> usize {
    instar_env::simulator::limit("STATE_QUEUE_BYTES", cache_bytes / 2)
}

/// Opens a file that is to be filled, in place of any earlier one. Its writes are queued, so that
/// they overlap with the work that produces them.
pub(crate) fn open_fresh(
    path: &Path,
    opener: &FileOpener,
) -> Result<GuardedDatabase, StorageError> {
    remove_if_exists(path)?;
    open_state(path, opener, limits::FRESH_STATE_CACHE_BYTES)
}

/// Opens a file whose backend is still holding back writes.
fn open_shielded(
    path: &Path,
    backend: WriteBehindFile,
    cache_bytes: usize,
) -> Result<GuardedDatabase, StorageError> {
    let file = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    open_verified(path, &file, &VerifiedFile::open(&file, backend)?, cache_bytes)
}

fn open_verified(
    path: &Path,
    file: &str,
    pages: &VerifiedFile,
    cache_bytes: usize,
) -> Result<GuardedDatabase, StorageError> {
    let backend = RevocableFile::new(pages.clone());
    let opened = without_report(|| {
        redb::Builder::new().set_cache_size(cache_bytes).create_with_backend(backend.clone())
    });
    if let Some(damage) = pages.damage() {
        return Err(damage.clone());
    }
    match opened {
        Ok(Ok(database)) => Ok(GuardedDatabase::new(database, backend)),
        Ok(Err(redb::DatabaseError::Storage(redb::StorageError::Io(error))))
            if error.kind() != std::io::ErrorKind::InvalidData
                && error.kind() != std::io::ErrorKind::UnexpectedEof =>
        {
            Err(StorageError::path(path, error))
        }
        Ok(Err(error)) => Err(StorageError::corrupt(file, error)),
        Err(_) => Err(StorageError::corrupt(file, "its content is inconsistent")),
    }
}

/// Creates and syncs an empty redb file, so that a later crash cannot leave a partial one.
pub(crate) fn create_database(path: &Path, opener: &FileOpener) -> Result<(), StorageError> {
    let database = open_database(path, opener, 0)?;
    let mut transaction = database.begin_write().map_err(failed)?;
    transaction.set_durability(Durability::Immediate).map_err(failed)?;
    transaction.commit().map_err(failed)
}
