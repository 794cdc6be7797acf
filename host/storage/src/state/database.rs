//! The redb file of the state: opening it, preparing its tables, and filling a new one from a
//! snapshot.
//!
//! `docs/on-disk-format.md` describes its content.

use std::convert::Infallible;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use instar_env::mpsc::SyncSender;
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use super::blocks::Packing;
use super::catalog;
use super::catch_panic::{GuardedDatabase, guarded, without_report};
use super::chunk::Chunk;
use super::pages::VerifiedFile;
use super::removals::Removals;
use super::revocable::RevocableFile;
use super::row_writer::{Contents, PACKING, ROWS_BYTES, RowWriter};
use super::size::Totals;
use super::snapshot::SnapshotReader;
use super::view::Stored;
use super::write_behind::WriteBehindFile;
use crate::file::{remove_if_exists, unsynced_files};
use crate::limits;
use crate::tables::{TableId, TableSpec};
use crate::{AppliedState, DiskBudget, FileOpener, StateFormat, StorageError};

pub(crate) const FILE: &str = crate::file::STATE_FILE;
pub(super) const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("instar");
const APPLIED_STATE: &str = "mark";
const UNSUPPORTED: &str = "its applied state has an unsupported version (if a later release has \
    run on this directory, nothing is damaged: start that release again)";
pub(super) const PEAK_BYTES: &str = "peak_bytes";

pub(super) fn failed(error: impl std::fmt::Display) -> StorageError {
    StorageError::io(FILE, error)
}

/// The name of the redb table for a durable table.
pub(super) fn table_name(id: TableId) -> String {
    format!("durable-{id}")
}

/// Checks that a state file can be opened. The file is never modified.
pub(super) fn check_database(path: &Path, opener: &FileOpener) -> Result<(), StorageError> {
    let io = |error| StorageError::path(path, error);
    let backend = WriteBehindFile::holding_back(opener(path).map_err(io)?).map_err(io)?;
    open_shielded(path, backend, 0).map(drop)
}

/// Reads the applied state of an existing file, which is never modified.
pub(crate) fn peek_applied_state(
    path: &Path,
    opener: &FileOpener,
) -> Result<AppliedState, StorageError> {
    let io = |error| StorageError::path(path, error);
    if std::fs::metadata(path).map_err(io)?.len() == 0 {
        return Err(StorageError::corrupt(FILE, "it is empty"));
    }
    let backend = WriteBehindFile::holding_back(opener(path).map_err(io)?).map_err(io)?;
    let database = open_shielded(path, backend, 0)?;
    guarded(FILE, || {
        let meta = match database.begin_read().map_err(failed)?.open_table(META) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(AppliedState::default()),
            meta => meta.map_err(failed)?,
        };
        Ok(meta_row(&meta, APPLIED_STATE, AppliedState::decode, UNSUPPORTED)?.unwrap_or_default())
    })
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
pub(super) fn open_state(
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
pub(super) fn reopen(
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
pub(super) fn open_fresh(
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

/// The initial values of an opened state.
pub(super) struct Prepared {
    pub(super) applied_state: AppliedState,
    pub(super) contents: Contents,
    pub(super) peak_bytes: u64,
    /// The requested tables, plus those recorded in the file.
    pub(super) specs: Arc<[TableSpec]>,
    /// Whether the file records a table list.
    pub(super) are_recorded: bool,
}

/// Reads the applied state and the table list, and creates missing tables.
pub(super) fn prepare(database: &Database, specs: &[TableSpec]) -> Result<Prepared, StorageError> {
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

pub(super) fn write_applied_state(
    transaction: &redb::WriteTransaction,
    applied_state: &AppliedState,
) -> Result<(), StorageError> {
    let mut meta = transaction.open_table(META).map_err(failed)?;
    meta.insert(APPLIED_STATE, applied_state.encode().as_slice()).map(drop).map_err(failed)
}

/// Starts a read transaction on the file's current content. `removals` is `None` if they are not known yet.
pub(super) fn read(
    database: &GuardedDatabase,
    specs: &[TableSpec],
    contents: &Contents,
    removals: Option<Removals>,
    in_use: &SyncSender<Infallible>,
    budget: &DiskBudget,
) -> Result<Arc<Stored>, StorageError> {
    let transaction = database.begin_read().map_err(failed)?;
    let file = database.pages().clone();
    Stored::new(transaction, specs, contents, removals, file, in_use.clone(), budget.clone())
        .map(Arc::new)
}

/// Builds a new state file from a snapshot. The snapshot's checksum is verified before the last
/// transaction, which alone writes the applied state. Every chunk is synced, because one large fsync
/// would delay those of the log.
pub(super) fn build(
    reader: &mut SnapshotReader<impl Read>,
    path: &Path,
    opener: &FileOpener,
) -> Result<(), StorageError> {
    let database = open_fresh(path, opener)?;
    guarded("state.new", || fill(&database, reader))
}

fn fill(
    database: &GuardedDatabase,
    reader: &mut SnapshotReader<impl Read>,
) -> Result<(), StorageError> {
    let tables = reader.tables().iter().map(|(id, name)| catalog::spec(*id, name));
    let tables = catalog::joined(&[], tables).map_err(|error| match error {
        // The header's checksum is not verified yet, so this may be damage to the snapshot.
        StorageError::Corrupt { reason, .. } => reader.bad(&reason),
        error => error,
    })?;
    let mut filling = Filling::new(reader.applied_state().format);
    let mut chunk = Chunk::default();
    while reader.next_rows(&mut chunk, limits::ROW_CHUNK_BYTES)? {
        filling.append(database, &chunk)?;
    }
    filling.finish(database, &tables, reader.applied_state())
}

/// The progress of a new file that is filled with ascending rows.
struct Filling {
    format: StateFormat,
    contents: Contents,
}

impl Filling {
    fn new(format: StateFormat) -> Self {
        Self { format, contents: Contents::default() }
    }

    fn append(&mut self, database: &GuardedDatabase, chunk: &Chunk) -> Result<(), StorageError> {
        self.begin(database, chunk)?.commit().map_err(failed)
    }

    fn finish(
        &mut self,
        database: &GuardedDatabase,
        tables: &[TableSpec],
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
        let mut transaction = self.begin(database, &Chunk::default())?;
        transaction.set_quick_repair(true);
        // It may have tables that the initial state machine lacks. Without the list, a snapshot or a
        // defragmentation could omit them.
        catalog::record(&transaction, tables)?;
        write_applied_state(&transaction, applied_state)?;
        transaction.commit().map_err(failed)?;
        database.file().wait_until_done().map_err(failed)
    }

    fn begin(
        &mut self,
        database: &GuardedDatabase,
        chunk: &Chunk,
    ) -> Result<redb::WriteTransaction, StorageError> {
        database.file().wait_for_room().map_err(failed)?;
        let mut transaction = database.begin_write().map_err(failed)?;
        transaction.set_durability(Durability::Immediate).map_err(failed)?;
        let mut writer = RowWriter::new(&transaction, self.contents, self.format)?;
        chunk.append_to(&mut writer)?;
        self.contents = writer.finish()?;
        Ok(transaction)
    }
}

/// A new state file that takes its rows from the caller, without a snapshot in between.
pub(crate) struct NewStateFile {
    database: GuardedDatabase,
    filling: Filling,
}

impl NewStateFile {
    pub(crate) fn create(path: &Path, format: StateFormat) -> Result<Self, StorageError> {
        Ok(Self { database: open_fresh(path, &unsynced_files())?, filling: Filling::new(format) })
    }

    pub(crate) fn append(&mut self, chunk: &Chunk) -> Result<(), StorageError> {
        guarded(FILE, || self.filling.append(&self.database, chunk))
    }

    /// Closes the file, and does not sync it.
    pub(crate) fn finish(
        mut self,
        tables: &[TableSpec],
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
        let tables = catalog::joined(&[], tables.iter().map(|it| catalog::spec(it.id, &it.name)))?;
        guarded(FILE, || self.filling.finish(&self.database, &tables, applied_state))
    }
}

/// Fills a new file from a snapshot, and renames it to `state`. The caller syncs the directory.
pub(crate) fn replace_from(snapshot: &Path, state: &Path) -> Result<(), StorageError> {
    let fresh = state.with_extension("new");
    let made = fill_from(snapshot, &fresh)
        .and_then(|()| fs::rename(&fresh, state).map_err(|error| StorageError::path(state, error)));
    if made.is_err() {
        // If this fails too, the file is removed when the directory is next opened.
        drop(remove_if_exists(&fresh));
    }
    made
}

fn fill_from(snapshot: &Path, fresh: &Path) -> Result<(), StorageError> {
    build(&mut SnapshotReader::open(snapshot)?, fresh, &unsynced_files())?;
    let synced = fs::File::open(fresh).and_then(|file| instar_env::file::sync_all(&file));
    synced.map_err(|error| StorageError::path(fresh, error))
}
