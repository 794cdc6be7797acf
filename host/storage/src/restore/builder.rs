//! Builds the files of a restored member from the rows of a backup.
//!
//! The rows are written in the snapshot format, and converted to a state file when the directory is
//! first opened. A restore therefore waits only until the rows are validated and durable, not for a
//! B-tree to be built. Values are compressed as in the state file, because both files must fit on the volume.
//!
//! The directory is renamed into place once the rows and the log are durable (`create_data_dir`).

use std::path::{Path, PathBuf};

use super::file::{RestoredFile, RowWriter};
use crate::data_dir::{self, DataDirError, Identity, RESTORED};
use crate::limits;
use crate::state::rows::chunk::Chunk;
use crate::state::snapshot::{self, Version};
use crate::tables::{TableId, TableSpec};
use crate::{AppliedState, Log, LogBatch, StorageError, files};

/// Writes the rows and the log of a new data directory.
pub struct RestoreBuilder {
    directory: PathBuf,
    log: Log,
    /// The revision and the digest are filled in by `finish`.
    applied_state: AppliedState,
    tables: Vec<TableSpec>,
    rows: u64,
    last_table: TableId,
    chunk: Chunk,
    /// `None` after a failure.
    writer: Option<RowWriter>,
}

impl RestoreBuilder {
    /// `applied_state` lacks only the revision and the digest; `tables` are the durable tables.
    fn create(
        directory: &Path,
        applied_state: AppliedState,
        tables: Vec<TableSpec>,
    ) -> Result<Self, StorageError> {
        let (log, _) = Log::open(directory, &files())?;
        let version = Version::newest_for(&applied_state);
        let head_bytes = snapshot::head(version, &applied_state, &tables).len() as u64;
        let writer = Some(RowWriter::start(&directory.join(RESTORED), version, head_bytes)?);
        let chunk = Chunk::default();
        let directory = directory.to_owned();
        Ok(Self { directory, log, applied_state, tables, rows: 0, last_table: 0, chunk, writer })
    }

    /// Stores the new cluster's initial state machine.
    pub fn keep_first_machine(&self, component: &[u8]) -> Result<(), DataDirError> {
        data_dir::keep_first_machine(&self.directory, component)
    }

    /// Appends a row. Rows must ascend by table and key.
    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        check_size(key, value)?;
        if table < std::mem::replace(&mut self.last_table, table) {
            return Err(StorageError::io(
                RESTORED,
                format!("rows of table {table} are out of order"),
            ));
        }
        self.chunk.push(table, key, value);
        self.rows += 1;
        if self.chunk.bytes().len() < limits::ROW_CHUNK_BYTES { Ok(()) } else { self.flush_chunk() }
    }

    fn flush_chunk(&mut self) -> Result<(), StorageError> {
        let chunk = std::mem::take(&mut self.chunk);
        match self.writer.as_ref().and_then(|writer| writer.write(chunk)) {
            Some(emptied) => self.chunk = emptied,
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
        let applied_state = AppliedState { revision, digest: file.digest(), ..self.applied_state };
        file.finish(|sum| {
            let head =
                snapshot::head(Version::newest_for(&applied_state), &applied_state, &self.tables);
            let end = snapshot::end(sum, &head, rows);
            (head, end)
        })?;
        self.log.write(log)
    }
}

/// A larger row could not be sent in a snapshot.
pub(super) fn check_size(key: &[u8], value: &[u8]) -> Result<(), StorageError> {
    let (longest, most) = (key.len().max(value.len()), limits::SNAPSHOT_FIELD_BYTES);
    if longest > most {
        let reason = format!("a key or value has {longest} bytes, but the limit is {most}");
        return Err(StorageError::io(RESTORED, reason));
    }
    Ok(())
}

/// Atomically creates a data directory from the rows that `fill` provides. The directory must not
/// contain a member. `applied_state` lacks only the revision and the digest; `tables` are the
/// durable tables.
pub fn create_data_dir(
    path: &Path,
    identity: &Identity,
    (applied_state, tables): (AppliedState, Vec<TableSpec>),
    fill: impl FnOnce(RestoreBuilder) -> Result<(), DataDirError>,
) -> Result<(), DataDirError> {
    data_dir::create_atomically(path, identity, |member| {
        fill(RestoreBuilder::create(member, applied_state, tables)?)
    })
}
