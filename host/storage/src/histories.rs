//! Detects a `member` directory that mixes the files of two clusters' histories, as when a restored backup
//! was copied over old data. This is an error, because only the operator knows which data is wanted.

use std::path::Path;

use crate::data_dir::{LOG, RESTORED, STATE};
use crate::etcd_fence::{self, WAL};
use crate::snapshot::SnapshotReader;
use crate::state::rows::meta::peek_applied_state;
use crate::{AppliedState, DataDirError, StorageError, files};

/// For a directory that has an identity. Changes nothing.
pub(crate) fn check_single(member: &Path) -> Result<(), DataDirError> {
    let failed = |error| DataDirError::Io { path: member.to_owned(), error };
    let two = |one, other| Err(DataDirError::TwoHistories { path: member.to_owned(), one, other });
    // With `--wal-dir`, etcd's log is beside this member's.
    let linked_log = std::fs::read_link(member.join(LOG)).unwrap_or_default();
    let has_log = |directory: &Path| etcd_fence::has_etcds_log(directory).map_err(failed);
    if etcd_fence::has_etcds_snap(member)
        && (has_log(&member.join(WAL))? || has_log(linked_log.parent().unwrap_or(member))?)
    {
        return two(
            "etcd's data in snap/db and wal".to_owned(),
            "Instar's in log.wal and its state".to_owned(),
        );
    }
    let (restored, state) = (member.join(RESTORED), member.join(STATE));
    if !restored.try_exists().map_err(failed)? || !state.try_exists().map_err(failed)? {
        return Ok(());
    }
    let restored = SnapshotReader::open(&restored).map(|it| it.applied_state().clone());
    let state = peek_applied_state(&state, &files());
    // The first start builds the state from the restored rows, and may crash before it removes them.
    if let (Ok(restored), Ok(state)) = (&restored, &state)
        && (restored.applied, restored.digest, &restored.membership)
            == (state.applied, state.digest, &state.membership)
    {
        return Ok(());
    }
    two(
        format!("a restored backup in {RESTORED} ({})", describe(&restored, "")),
        format!("other data in {STATE} ({})", describe(&state, ", and what log.wal adds")),
    )
}

fn describe(state: &Result<AppliedState, StorageError>, more: &str) -> String {
    match state {
        Ok(state) => format!("revision {}{more}", state.revision),
        Err(error) => error.to_string(),
    }
}
