//! A temporary on-disk copy of the state, for a trial whose writes do not fit in memory.
//!
//! Invariant: the copy stays within the disk budget, and is deleted when it is dropped.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use instar_storage::budget::Purpose;
use instar_storage::snapshot::{self, READ_ONCE_EXTENSION};
use instar_storage::{
    AppliedState, Rebuild, State, StorageError, TableKind, TableSpec, View, Writes,
    create_private_directory, unsynced_files,
};

use crate::limits::FRESH_STATE_CACHE_BYTES;

#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

pub(super) struct DiskCopy {
    state: State,
    /// Dropped after the state.
    _directory: TemporaryDirectory,
}

impl DiskCopy {
    pub fn of(view: &View, tables: &[TableSpec], path: &Path) -> Result<Self, CopyError> {
        create_private_directory(path)?;
        let directory = TemporaryDirectory(path.to_owned());
        view.budget().make_room(view.size().needed_bytes())?;
        let rows = path.join("rows").with_extension(READ_ONCE_EXTENSION);
        snapshot::write(view, &rows)?;
        State::replace(path, &rows)?;
        fs::remove_file(rows)?;
        let derived =
            Vec::from_iter(tables.iter().filter(|it| it.kind == TableKind::Derived).cloned());
        let files = view.budget().opener(&unsynced_files(), Purpose::Optional);
        let mut state = State::open_with_cache(
            path,
            &files,
            &derived,
            FRESH_STATE_CACHE_BYTES..=FRESH_STATE_CACHE_BYTES,
        )?;
        state.declare(tables)?;
        state.rebuild(|_| Ok::<_, StorageError>(Rebuild::copied(view)))?;
        Ok(Self { state, _directory: directory })
    }

    pub fn view(&self) -> Arc<View> {
        self.state.view()
    }

    pub fn commit(
        &mut self,
        writes: Writes,
        applied_state: AppliedState,
    ) -> Result<Arc<View>, StorageError> {
        self.state.commit(writes, applied_state)?;
        self.state.keep_bounded()?;
        Ok(self.view())
    }
}

struct TemporaryDirectory(PathBuf);

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, path = ?self.0, "cannot remove the copy of a dry run");
            }
            _ => {}
        }
    }
}
