//! The redb file of the state: opening it, preparing its tables, and filling a new one from a
//! snapshot.
//!
//! `docs/on-disk-format.md` describes its content.

use std::convert::Infallible;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;

use instar_config::limits;
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use super::catalog;
use super::catch_panic::{GuardedDatabase, guarded, without_report};
use super::chunk::Chunk;
use super::pages::VerifiedFile;
use super::snapshot::SnapshotReader;
use super::view::Stored;
use super::write_behind::WriteBehindFile;
use crate::file::{remove_if_exists, unsynced_files};
use crate::tables::{TableId, TableSpec};
use crate::{AppliedState, FileOpener, StorageError};

pub(crate) const FILE: &str = "state.redb";
pub(super) const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("instar");
const APPLIED_STATE: &str = "mark";
const ROWS_BYTES: &str = "rows_bytes";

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

/// Opens the live state file, with write-behind enabled.
pub(super) fn open_state(
    path: &Path,
    opener: &FileOpener,
) -> Result<GuardedDatabase, StorageError> {
    let database = open_database(path, opener, limits::STATE_CACHE_BYTES)?;
    database.file().write_behind().map_err(|error| StorageError::path(path, error))?;
    Ok(database)
}

/// Opens a file whose backend is still holding back writes.
fn open_shielded(
    path: &Path,
    backend: WriteBehindFile,
    cache_bytes: usize,
) -> Result<GuardedDatabase, StorageError> {
    let file = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let backend = VerifiedFile::open(&file, backend)?;
    let opened = without_report(|| {
        redb::Builder::new().set_cache_size(cache_bytes).create_with_backend(backend.clone())
    });
    if let Some(damage) = backend.damage() {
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
        Ok(Err(error)) => Err(StorageError::corrupt(&file, error)),
        Err(_) => Err(StorageError::corrupt(&file, "its content is inconsistent")),
    }
}

/// Creates and syncs an empty redb file, so that a later crash cannot leave a partial one.
pub(crate) fn create_database(path: &Path, opener: &FileOpener) -> Result<(), StorageError> {
    let database = open_database(path, opener, 0)?;
    let mut transaction = database.begin_write().map_err(failed)?;
    transaction.set_durability(Durability::Immediate).map_err(failed)?;
    transaction.commit().map_err(failed)
}

/// The size of the durable tables.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(super) rows: u64,
    /// The total size of keys and values.
    pub(crate) bytes: u64,
}

/// The initial values of an opened state.
pub(super) struct Prepared {
    pub(super) applied_state: AppliedState,
    pub(super) totals: Totals,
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
    let (applied_state, rows_bytes, recorded) = {
        let meta = transaction.open_table(META).map_err(failed)?;
        let applied_state =
            meta.get(APPLIED_STATE).map_err(failed)?.map(|row| row.value().to_vec());
        let bytes = meta.get(ROWS_BYTES).map_err(failed)?.map(|row| row.value().to_vec());
        (applied_state, bytes, catalog::recorded(&meta)?)
    };
    let are_recorded = !recorded.is_empty();
    let specs: Arc<[TableSpec]> = catalog::joined(specs, recorded)?.into();
    let rows = catalog::create(&transaction, &specs)?;
    transaction.commit().map_err(failed)?;
    let (Some(applied_state), Some(rows_bytes)) = (applied_state, rows_bytes) else {
        let totals = Totals { rows, bytes: 0 };
        return Ok(Prepared {
            applied_state: AppliedState::default(),
            totals,
            specs,
            are_recorded,
        });
    };
    let applied_state = AppliedState::decode(&applied_state).ok_or_else(|| {
        StorageError::corrupt(FILE, "its applied state has an unsupported version")
    })?;
    let rows_bytes = rows_bytes
        .try_into()
        .map_err(|_| StorageError::corrupt(FILE, "its total row size is malformed"))?;
    let totals = Totals { rows, bytes: u64::from_le_bytes(rows_bytes) };
    Ok(Prepared { applied_state, totals, specs, are_recorded })
}

pub(super) fn write_applied_state(
    transaction: &redb::WriteTransaction,
    applied_state: &AppliedState,
    rows_bytes: u64,
) -> Result<(), StorageError> {
    let mut meta = transaction.open_table(META).map_err(failed)?;
    meta.insert(APPLIED_STATE, applied_state.encode().as_slice()).map_err(failed)?;
    meta.insert(ROWS_BYTES, rows_bytes.to_le_bytes().as_slice()).map_err(failed)?;
    Ok(())
}

/// Starts a read transaction on the file's current content.
pub(super) fn read(
    database: &GuardedDatabase,
    specs: &[TableSpec],
    in_use: &Sender<Infallible>,
) -> Result<Arc<Stored>, StorageError> {
    let transaction = database.begin_read().map_err(failed)?;
    Ok(Arc::new(Stored::new(transaction, specs, database.pages().clone(), in_use.clone())))
}

/// The size of the state, like etcd's `dbSize` (with reclaimable space) and `dbSizeInUse`
/// (without). Neither includes redb's fixed overhead.
#[derive(Debug)]
pub(super) struct Size {
    on_disk_bytes: Arc<AtomicU64>,
    totals: Totals,
}

impl Size {
    /// The reported size of an empty state: four of etcd's pages. Sizes are rounded up to a page.
    const EMPTY_BYTES: u64 = 16 << 10;
    const PAGE_BYTES: u64 = 4 << 10;
    /// The overhead of a row in its page, measured with rows of 30 to 300 bytes.
    const ROW_BYTES: u64 = 13;

    pub(super) fn bytes(&self) -> u64 {
        let on_disk_bytes = self.on_disk_bytes.load(Ordering::Relaxed);
        on_disk_bytes.saturating_sub(limits::STATE_OVERHEAD_BYTES).max(self.in_use_bytes())
    }

    pub(super) fn in_use_bytes(&self) -> u64 {
        let used = self.totals.bytes + self.totals.rows * Self::ROW_BYTES;
        Self::EMPTY_BYTES + used.next_multiple_of(Self::PAGE_BYTES)
    }
}

/// The file's disk usage as of the last `read`. Clones share the value.
#[derive(Clone)]
pub(super) struct DiskUsage {
    path: Arc<Path>,
    on_disk_bytes: Arc<AtomicU64>,
}

impl DiskUsage {
    pub(super) fn new(path: &Path) -> Self {
        let disk_usage = Self { path: path.into(), on_disk_bytes: Arc::default() };
        disk_usage.read();
        disk_usage
    }

    /// Updates the value; call it after a write. It counts allocated blocks, because redb doubles
    /// the file's length in advance. An in-memory file counts as 0.
    pub(super) fn read(&self) {
        let bytes = fs::metadata(&self.path).map_or(0, |metadata| metadata.blocks() * 512);
        self.on_disk_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn size(&self, totals: Totals) -> Size {
        Size { on_disk_bytes: self.on_disk_bytes.clone(), totals }
    }
}

/// Fills a new file from a snapshot, and syncs it. The table list is recorded if the old file
/// recorded it, or if the snapshot adds tables. The snapshot's checksum is verified before the last
/// transaction, which is the only durable one.
pub(super) fn fill(
    database: &Database,
    reader: &mut SnapshotReader,
    known: (&[TableSpec], bool),
) -> Result<(), StorageError> {
    guarded("state.new", || fill_tables(database, reader, known))
}

fn fill_tables(
    database: &Database,
    reader: &mut SnapshotReader,
    (specs, are_recorded): (&[TableSpec], bool),
) -> Result<(), StorageError> {
    let tables = reader.tables().iter().map(|(id, name)| catalog::spec(*id, name));
    let joined = catalog::joined(specs, tables).map_err(|error| match error {
        // The header's checksum is not verified yet, so this may be damage to the snapshot.
        StorageError::Corrupt { reason, .. } => reader.bad(&reason),
        error => error,
    })?;
    let (mut rows_bytes, mut chunk) = (0, Chunk::default());
    loop {
        let last = !reader.next_rows(&mut chunk, limits::ROW_CHUNK_BYTES)?;
        let mut transaction = database.begin_write().map_err(failed)?;
        let durability = if last { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).map_err(failed)?;
        rows_bytes += chunk.append_to(&transaction)?;
        if last {
            transaction.set_quick_repair(true);
            if are_recorded || joined.len() > specs.len() {
                catalog::record(&transaction, &joined)?;
            }
            write_applied_state(&transaction, reader.applied_state(), rows_bytes)?;
        }
        transaction.commit().map_err(failed)?;
        if last {
            return Ok(());
        }
    }
}

/// Fills a new file from a snapshot, and renames it to `state`. The caller syncs the directory.
pub(crate) fn replace_from(snapshot: &Path, state: &Path) -> Result<(), StorageError> {
    let fresh = state.with_extension("new");
    let made = fill_from(snapshot, &fresh)
        .and_then(|()| fs::rename(&fresh, state).map_err(|error| StorageError::path(state, error)));
    made.inspect_err(|_| drop(remove_if_exists(&fresh)))
}

fn fill_from(snapshot: &Path, fresh: &Path) -> Result<(), StorageError> {
    let mut reader = SnapshotReader::open(snapshot)?;
    let tables = reader.tables().iter().map(|(id, name)| catalog::spec(*id, name));
    let tables: Vec<TableSpec> = tables.collect();
    remove_if_exists(fresh)?;
    let database = open_database(fresh, &unsynced_files(), limits::DEFRAGMENT_CACHE_BYTES)?;
    let file = fs::File::open(fresh).map_err(|error| StorageError::path(fresh, error))?;
    // A backup may hold tables that the initial state machine lacks. Record them, or a snapshot or
    // a defragmentation could omit them.
    fill(&database, &mut reader, (&tables, true))?;
    drop(database);
    file.sync_all().map_err(|error| StorageError::path(fresh, error))
}
