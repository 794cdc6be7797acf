//! A data directory whose state does not come from a log: made from rows that are handed in, when a backup is restored.
//!
//! The rows go to a file as snapshots are (`snapshot`), and the member makes its state of that when the directory is opened
//! first. So whoever restores waits for rows that are checked and on disk, and not for a database in which they are found.
//!
//! The directory gets its name when the file and the log are on disk (`DataDir::create`).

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

/// What the state is made of when the directory is opened; there no longer than that takes.
pub(crate) const RESTORED: &str = "state.restored";

/// The rows and the log of a new directory while they are written.
pub struct RestoreBuilder {
    directory: PathBuf,
    log: Log,
    /// Its revision and its digest are known at the end only.
    mark: AppliedState,
    tables: Vec<TableSpec>,
    rows: u64,
    last_table: TableId,
    portion: Portion,
    /// None after a failure.
    writer: Option<RowWriter>,
}

impl RestoreBuilder {
    /// `mark` is where the state will stand, but for its revision and its digest; `tables` are the durable ones.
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

    /// Makes this component the machine that the new cluster's log begins with.
    pub fn keep_first_machine(&self, component: &[u8]) -> Result<(), DataDirError> {
        data_dir::keep_first_machine(&self.directory, component)
    }

    /// Adds a row. It comes after those that are there: tables and keys ascend.
    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let longest = key.len().max(value.len());
        if longest > limits::SNAPSHOT_FIELD_BYTES {
            let most = limits::SNAPSHOT_FIELD_BYTES;
            let reason = format!("a key or a value has {longest} bytes, {most} at most are stored");
            return Err(StorageError::io(RESTORED, reason));
        }
        if table < std::mem::replace(&mut self.last_table, table) {
            return Err(StorageError::io(RESTORED, format!("rows of table {table} come too late")));
        }
        self.portion.push(table, key, value);
        self.rows += 1;
        match self.portion.bytes().len() < limits::SNAPSHOT_PORTION_BYTES {
            true => Ok(()),
            false => self.end_portion(),
        }
    }

    fn end_portion(&mut self) -> Result<(), StorageError> {
        let portion = std::mem::take(&mut self.portion);
        match self.writer.as_ref().and_then(|writer| writer.write(portion)) {
            Some(emptied) => self.portion = emptied,
            None => drop(self.written()?),
        }
        Ok(())
    }

    /// Waits for the rows, or says why they could not be written.
    fn written(&mut self) -> Result<RestoredFile, StorageError> {
        let failed_before = || StorageError::io(RESTORED, "writing has failed before");
        self.writer.take().ok_or_else(failed_before)?.finish()
    }

    /// Brings the rows to disk, and the log. The digest of the state is that of its rows: members that are to be one cluster
    /// must have the same.
    pub fn finish(mut self, revision: u64, log: &LogBatch) -> Result<(), StorageError> {
        self.end_portion()?;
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

/// Makes the state of a member whose directory was restored, if it has none yet. A failure leaves nothing of it.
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
    // A backup may hold tables that the first machine lacks: unless the file records them, a snapshot or a defragmentation
    // could leave them out.
    fill(&database, &mut reader, (&tables, true))?;
    drop(database);
    file.sync_all().map_err(|error| StorageError::path(fresh, error))
}

/// Removes what the state was made of. To be called when that has been looked at.
pub(crate) fn forget(member: &Path) -> Result<(), StorageError> {
    let restored = member.join(RESTORED);
    if !restored.exists() {
        return Ok(());
    }
    // Not before the state's name is on disk.
    sync_directory(&restored).map_err(|error| StorageError::path(member, error))?;
    remove_if_there(&restored)
}
