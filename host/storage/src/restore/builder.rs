//! Builds the files of a restored member from the rows of a backup.
//!
//! The rows are written in the snapshot format, and converted to a state file when the directory is
//! first opened. A restore therefore waits only until the rows are validated and durable, not for a
//! B-tree to be built.
//!
//! The directory is renamed into place once the rows and the log are durable (`DataDir::create`).

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use instar_config::limits;

use super::file::{RestoredFile, RowWriter};
use crate::chunk::Portion;
use crate::data_dir::{self, DataDirError};
use crate::snapshot::{self, SnapshotReader};
use crate::state_file::{FILE, fill, open_database, remove_if_there, sync_directory};
use crate::tables::{TableId, TableSpec};
use crate::{AppliedState, Log, LogBatch, StorageError, catalog, files, unsynced_files};

/// The restored rows. The file is removed once the state has been built from it.
pub(crate) const RESTORED: &str = "state.restored";

/// Writes the rows and the log of a new data directory.
pub struct RestoreBuilder {
    directory: PathBuf,
    log: Log,
    /// The revision and the digest are filled in by `finish`.
    mark: AppliedState,
    tables: Vec<TableSpec>,
    rows: u64,
    last_table: TableId,
    portion: Portion,
    /// `None` after a failure.
    writer: Option<RowWriter>,
}

impl RestoreBuilder {
    /// `applied_state` lacks only the revision and the digest; `tables` are the durable tables.
    pub(crate) fn create(
        directory: &Path,
        mark: AppliedState,
        tables: Vec<TableSpec>,
    ) -> Result<Self, StorageError> {
        let (log, _) = Log::open(directory, &files())?;
        let head_bytes = snapshot::head(&mark, &tables).len() as u64;
        let writer = Some(RowWriter::start(&directory.join(RESTORED), head_bytes)?);
        let portion = Portion::default();
        let directory = directory.to_owned();
        Ok(Self { directory, log, mark, tables, rows: 0, last_table: 0, portion, writer })
    }

    /// Stores the new cluster's initial state machine.
    pub fn keep_first_machine(&self, component: &[u8]) -> Result<(), DataDirError> {
        data_dir::keep_first_machine(&self.directory, component)
    }

    /// Appends a row. Rows must ascend by table and key.
    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let longest = key.len().max(value.len());
        if longest > limits::SNAPSHOT_FIELD_BYTES {
            let most = limits::SNAPSHOT_FIELD_BYTES;
            let reason = format!("a key or value has {longest} bytes, but the limit is {most}");
            return Err(StorageError::io(RESTORED, reason));
        }
        if table < std::mem::replace(&mut self.last_table, table) {
            return Err(StorageError::io(
                RESTORED,
                format!("rows of table {table} are out of order"),
            ));
        }
        self.portion.push(table, key, value);
        self.rows += 1;
        match self.portion.bytes().len() < limits::SNAPSHOT_PORTION_BYTES {
            true => Ok(()),
            false => self.flush_chunk(),
        }
    }

    fn flush_chunk(&mut self) -> Result<(), StorageError> {
        let portion = std::mem::take(&mut self.portion);
        match self.writer.as_ref().and_then(|writer| writer.write(portion)) {
            Some(emptied) => self.portion = emptied,
            None => drop(self.written()?),
        }
        Ok(())
    }

    /// Waits until all rows are written, or returns the write error.
    fn written(&mut self) -> Result<RestoredFile, StorageError> {
        let failed_before = || StorageError::io(RESTORED, "an earlier write failed");
        self.writer.take().ok_or_else(failed_before)?.finish()
    }

    /// Syncs the rows and writes the log. The state digest is the hash of the rows, so all members
    /// of a cluster must be restored from the same rows.
    pub fn finish(mut self, revision: u64, log: &LogBatch) -> Result<(), StorageError> {
        self.flush_chunk()?;
        let (file, rows) = (self.written()?, self.rows);
        file.finish(|sum| {
            let mark = AppliedState { revision, digest: sum.digest128(), ..self.mark };
            let head = snapshot::head(&mark, &self.tables);
            let end = snapshot::end(sum, &head, rows);
            (head, end)
        })?;
        self.log.write(log)
    }
}

/// Builds the state of a restored member, if it has none yet. A failure leaves no partial state.
pub(crate) fn make_state(member: &Path) -> Result<(), StorageError> {
    let (restored, state) = (member.join(RESTORED), member.join(FILE));
    if !restored.exists() || state.exists() {
        return Ok(());
    }
    replace_from(&restored, &state)
}

/// Fills a new file from a snapshot, and renames it to `state`. The caller syncs the directory.
pub(crate) fn replace_from(snapshot: &Path, state: &Path) -> Result<(), StorageError> {
    let fresh = state.with_extension("new");
    let made = fill_from(snapshot, &fresh)
        .and_then(|()| fs::rename(&fresh, state).map_err(|error| StorageError::path(state, error)));
    made.inspect_err(|_| drop(remove_if_there(&fresh)))
}

fn fill_from(restored: &Path, fresh: &Path) -> Result<(), StorageError> {
    let mut reader = SnapshotReader::open(restored)?;
    let tables = reader.tables().iter().map(|(id, name)| catalog::spec(*id, name));
    let tables: Vec<TableSpec> = tables.collect();
    remove_if_there(fresh)?;
    let database = open_database(fresh, &unsynced_files(), limits::DEFRAGMENT_CACHE_BYTES)?;
    let file = File::open(fresh).map_err(|error| StorageError::path(fresh, error))?;
    // A backup may hold tables that the initial state machine lacks. Record them, or a snapshot or
    // a defragmentation could omit them.
    fill(&database, &mut reader, (&tables, true))?;
    drop(database);
    file.sync_all().map_err(|error| StorageError::path(fresh, error))
}

/// Removes the restored rows. Call it after checking the state file.
pub(crate) fn forget(member: &Path) -> Result<(), StorageError> {
    let restored = member.join(RESTORED);
    if !restored.exists() {
        return Ok(());
    }
    // The rename of the state file must be durable first.
    sync_directory(&restored).map_err(|error| StorageError::path(member, error))?;
    remove_if_there(&restored)
}
