//! Access to the data directory of a stopped member.
//!
//! The state is that of the last checkpoint: entries that are only in the log are applied when the
//! server starts. The directory lock prevents a server from starting meanwhile.

use std::path::Path;
use std::sync::Arc;

use thiserror::Error;

use crate::host_table::with_host_tables;
use crate::{DataDir, DataDirError, Identity, State, StorageError, TableSpec, View, files};

/// Why a data directory cannot be opened offline.
#[derive(Debug, Error)]
pub enum OfflineError {
    #[error("{0} is not an Instar data directory")]
    Missing(String),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The state of a stopped member.
pub struct OfflineState {
    state: State,
    _data: DataDir,
}

impl OfflineState {
    /// Locks and opens the directory. `tables` are the state machine's durable tables.
    ///
    /// # Errors
    /// The directory is in use, damaged or missing.
    pub fn open(path: &Path, tables: &[TableSpec]) -> Result<Self, OfflineError> {
        if !DataDir::exists(path) {
            return Err(OfflineError::Missing(path.display().to_string()));
        }
        let any = Identity { cluster_id: 0, member_id: 0, incarnation: [0; 16] };
        let data = DataDir::open(path, any)?;
        State::check(data.files(), &files())?;
        let state = State::open(data.files(), &files(), &with_host_tables(tables))?;
        Ok(Self { state, _data: data })
    }

    /// A view of the stored rows.
    pub fn view(&self) -> Arc<View> {
        self.state.view()
    }

    /// Copies the rows to a new file, to release free space.
    ///
    /// # Errors
    /// On failure the old file is unchanged.
    pub fn defragment(mut self) -> Result<(), OfflineError> {
        let mut work = self.state.begin_defragment()?;
        work.copy()?;
        self.state.finish_defragment(work)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AppliedState, Tables};

    /// The records of state machines and modules are part of the state.
    #[test]
    fn defragmentation_keeps_the_host_table() {
        let directory = tempfile::tempdir().expect("create a directory");
        let identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
        let data = DataDir::open(directory.path(), identity).expect("a data directory");
        let tables = with_host_tables(&[]);
        let mut state = State::open(data.files(), &files(), &tables).expect("open the state");
        let mut overlay = state.overlay();
        overlay.put(tables[0].id, b"slots", b"a machine").expect("a row");
        state.commit(overlay.into_writes(), AppliedState::default()).expect("commit");
        state.persist().expect("write to disk");
        drop((state, data));
        let offline = OfflineState::open(directory.path(), &[]).expect("open the state");
        offline.defragment().expect("a new file");
        let offline = OfflineState::open(directory.path(), &[]).expect("open the state");
        assert_eq!(offline.view().get(tables[0].id, b"slots", &mut |_| ()), Ok(true));
    }
}
