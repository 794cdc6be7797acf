//! Test support for this crate and the server: a simulated disk, scratch directories, and the
//! encoders with which the fuzzer builds log files.

pub mod disk;

use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The trait that a test implements to simulate a file.
pub use crate::file::Backend;
pub use crate::log::layout::{Extent, FILE_HEADER_BYTES, FileHeader, SECTOR_BYTES};
pub use crate::log::record::Record;
use crate::{FileOpener, State, StorageError, View, files, snapshot};

/// A temporary directory, in memory if possible: fsyncs on a real disk would dominate the test
/// time.
pub fn scratch() -> tempfile::TempDir {
    let memory = tempfile::tempdir_in("/dev/shm");
    memory.or_else(|_| tempfile::tempdir()).expect("create a temporary directory")
}

/// Installs a snapshot file as if a peer had sent it.
pub fn install(state: &mut State, snapshot: &Path) -> Result<Arc<View>, StorageError> {
    state.install_snapshot(&receive(snapshot, &files())?)
}

/// Builds the state file of a snapshot file, beside it.
pub fn receive(snapshot: &Path, opener: &FileOpener) -> Result<PathBuf, StorageError> {
    let bytes = std::fs::read(snapshot).map_err(|error| StorageError::path(snapshot, error))?;
    let path = snapshot.with_extension("received");
    let transfer = snapshot::Transfer { size_bytes: bytes.len() as u64, ..Default::default() };
    snapshot::receive(&bytes[..], transfer, &path, opener).map(|_| path)
}
