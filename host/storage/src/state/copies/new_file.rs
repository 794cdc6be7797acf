//! Fills a new state file with ascending rows, from a snapshot or from a restore.

use std::fs;
use std::io::Read;
use std::path::Path;

use redb::{Durability, WriteTransaction};

use super::snapshot::SnapshotReader;
use crate::file::{remove_if_exists, unsynced_files};
use crate::state::file::catch_panic::{GuardedDatabase, guarded};
use crate::state::file::database::{FILE, failed, open_fresh};
use crate::state::rows::catalog;
use crate::state::rows::chunk::Chunk;
use crate::state::rows::meta::write_applied_state;
use crate::state::rows::row_writer::{Contents, RowWriter};
use crate::tables::TableSpec;
use crate::{AppliedState, FileOpener, StateFormat, StorageError, limits};

/// Builds a new state file from a snapshot. The snapshot's checksum is verified before the last
/// transaction, which alone writes the applied state. Every chunk is synced, because one large fsync
/// would delay those of the log.
fn build(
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
    let tables = durable_tables(reader)?;
    let mut filling = Filling::new(reader.applied_state().format, Contents::default());
    let mut chunk = Chunk::default();
    while reader.next_rows(&mut chunk, limits::ROW_CHUNK_BYTES)? {
        filling.append(database, &chunk)?;
    }
    filling.finish(database, &tables, reader.applied_state())
}

/// The durable tables in a snapshot's header.
pub(crate) fn durable_tables(
    reader: &SnapshotReader<impl Read>,
) -> Result<Vec<TableSpec>, StorageError> {
    let tables = reader.tables().iter().map(|(id, name)| catalog::spec(*id, name));
    catalog::joined(&[], tables).map_err(|error| match error {
        // The header's checksum is not verified yet, so this may be damage to the snapshot.
        StorageError::Corrupt { reason, .. } => reader.bad(&reason),
        error => error,
    })
}

/// The progress of a new file that is filled with ascending rows.
pub(crate) struct Filling {
    format: StateFormat,
    contents: Contents,
}

impl Filling {
    pub(crate) fn new(format: StateFormat, contents: Contents) -> Self {
        Self { format, contents }
    }

    fn append(&mut self, database: &GuardedDatabase, chunk: &Chunk) -> Result<(), StorageError> {
        self.begin(database, |_, writer| chunk.append_to(writer))?.commit().map_err(failed)
    }

    fn finish(
        &mut self,
        database: &GuardedDatabase,
        tables: &[TableSpec],
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
        seal(database, self.begin(database, |_, _| Ok(()))?, tables, applied_state)
    }

    /// Begins a durable transaction, and lets `write` add rows to it.
    pub(crate) fn begin(
        &mut self,
        database: &GuardedDatabase,
        write: impl FnOnce(&WriteTransaction, &mut RowWriter<'_>) -> Result<(), StorageError>,
    ) -> Result<WriteTransaction, StorageError> {
        database.file().wait_for_room().map_err(failed)?;
        let mut transaction = database.begin_write().map_err(failed)?;
        transaction.set_durability(Durability::Immediate).map_err(failed)?;
        let mut writer = RowWriter::new(&transaction, self.contents, self.format)?;
        write(&transaction, &mut writer)?;
        self.contents = writer.finish()?;
        Ok(transaction)
    }
}

/// Commits the last transaction of a new file, which makes it a state, and waits for the disk.
pub(crate) fn seal(
    database: &GuardedDatabase,
    mut transaction: WriteTransaction,
    tables: &[TableSpec],
    applied_state: &AppliedState,
) -> Result<(), StorageError> {
    transaction.set_quick_repair(true);
    // It may have tables that the initial state machine lacks. Without the list, a snapshot or a
    // defragmentation could omit them.
    catalog::record(&transaction, tables)?;
    write_applied_state(&transaction, applied_state)?;
    transaction.commit().map_err(failed)?;
    database.file().wait_until_done().map_err(failed)
}

/// A new state file that takes its rows from the caller, without a snapshot in between.
pub(crate) struct NewStateFile {
    database: GuardedDatabase,
    filling: Filling,
}

impl NewStateFile {
    pub(crate) fn create(path: &Path, format: StateFormat) -> Result<Self, StorageError> {
        let filling = Filling::new(format, Contents::default());
        Ok(Self { database: open_fresh(path, &unsynced_files())?, filling })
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
