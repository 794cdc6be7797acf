//! Records the last committed entry in a file that is never synced, and so survives only a crash of the process.
//!
//! The log records a commit with its next write, which may never come. A member would then take its last
//! acknowledged write for an uncommitted one, and let a leader erase it without notice (`lost_entries`).
//!
//! Invariant: the file counts only if the log has exactly that entry, so a stale or torn file does no harm.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use instar_env::thread::spawn_blocking;
use instar_storage::{Log, create_private};

use super::store::LogStore;
use crate::error::StartError;
use crate::limits;
use crate::types::{self, LeaderId, LogId};

const FILE: &str = "committed";

/// The recorded entry, if the log has it. `directory` holds the member's files.
pub fn read(directory: &Path, log: &Log) -> Result<Option<LogId>, StartError> {
    let bytes = match fs::read(directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let &[term, node_id, index] = bytes.as_chunks::<8>().0 else { return Ok(None) };
    let [term, node_id, index] = [term, node_id, index].map(u64::from_le_bytes);
    let recorded = LogId { leader_id: LeaderId { term, node_id }, index };
    let row = log.reader().read(index..index.saturating_add(1), 0)?.pop();
    let entry = row.map(|(_, row)| types::entry_from_row(row)).transpose()?;
    Ok(entry.map(|entry| entry.log_id).filter(|own| *own == recorded))
}

/// Runs on the Raft runtime until it shuts down.
pub async fn keep_current(directory: PathBuf, log: LogStore) {
    let (mut file, mut has_warned) = (None, false);
    loop {
        let committed = log.next_commit().await;
        let (path, open) = (directory.join(FILE), file.take());
        let written = spawn_blocking(move || write(&path, open, committed)).await;
        match written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(open) => file = Some(open),
            Err(_) if has_warned => {}
            Err(error) => {
                has_warned = true;
                tracing::warn!(%error, "cannot record the commit index outside the log");
            }
        }
        tokio::time::sleep(limits::COMMIT_FILE_INTERVAL).await;
    }
}

fn write(path: &Path, open: Option<File>, id: LogId) -> io::Result<File> {
    let file = open.map_or_else(|| create_private(path), Ok)?;
    let numbers = [id.leader_id.term, id.leader_id.node_id, id.index].map(u64::to_le_bytes);
    file.write_all_at(numbers.as_flattened(), 0)?;
    Ok(file)
}
