//! Builds a member's state file directly from rows, for a take-over.
//!
//! A restore writes the rows to a file first, so that its command ends early. Clients wait for all of a
//! take-over, so it saves that pass.
//!
//! Invariant: the state and its digest are those that a restore of the same rows would give.

use std::fs::File;
use std::path::Path;

use xxhash_rust::xxh3::Xxh3;

use crate::data_dir::{self, DataDirError, Identity, STATE};
use crate::state::copies::new_file::NewStateFile;
use crate::state::rows::chunk::Chunk;
use crate::tables::{TableId, TableSpec};
use crate::{AppliedState, Log, LogBatch, StorageError, files, limits};

/// Takes the rows of a new state.
pub struct ConvertedRows {
    file: NewStateFile,
    chunk: Chunk,
    sum: Xxh3,
}

impl ConvertedRows {
    /// Appends a row. Rows must ascend by table and key.
    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        super::builder::check_size(key, value)?;
        self.chunk.push(table, key, value);
        if self.chunk.bytes().len() < limits::ROW_CHUNK_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.sum.update(self.chunk.bytes());
        self.file.append(&self.chunk)?;
        self.chunk.clear();
        Ok(())
    }
}

/// Atomically creates a data directory with an empty log. `fill` provides the rows and returns their revision.
/// `applied_state` lacks only the revision and the digest; `tables` are the durable tables.
pub fn create_converted_dir(
    path: &Path,
    identity: &Identity,
    (applied_state, tables): (AppliedState, Vec<TableSpec>),
    fill: impl FnOnce(&mut ConvertedRows) -> Result<u64, DataDirError>,
) -> Result<(), DataDirError> {
    data_dir::create_atomically(path, identity, |member| {
        let path = member.join(STATE);
        let file = NewStateFile::create(&path, applied_state.format)?;
        let mut rows = ConvertedRows { file, chunk: Chunk::default(), sum: Xxh3::new() };
        let revision = fill(&mut rows)?;
        rows.flush()?;
        let digest = rows.sum.digest128();
        rows.file.finish(&tables, &AppliedState { revision, digest, ..applied_state })?;
        let synced = File::open(&path).and_then(|file| instar_env::file::sync_all(&file));
        synced.map_err(|error| DataDirError::Io { path, error })?;
        Ok(Log::open(member, &files())?.0.write(&LogBatch::default())?)
    })
}
