//! Saves a state before a peer's replaces it, because it may have the only copy of a write.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use instar_storage::{View, keep_replaced};

use super::{Backup, SnapshotError};

/// Writes a backup into `directory`, which holds the member's files. Returns its path.
pub fn save(
    directory: &Path,
    view: Arc<View>,
    first_machine: Option<Bytes>,
) -> Result<PathBuf, SnapshotError> {
    let state = view.applied_state();
    // The digest tells apart two states of the same revision.
    let name = format!("revision-{}-{:08x}.db", state.revision, state.digest as u32);
    let backup = Backup::measure(view, first_machine)?;
    keep_replaced(directory, &name, |file| backup.write(file))
}
