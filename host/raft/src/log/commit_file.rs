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
use std::time::Instant;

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
///
/// The pause and the wait for a write come after the next commit, when both have usually ended. Waiting
/// right after each write would wake the Raft thread twice more per commit.
pub async fn keep_current(directory: PathBuf, log: LogStore) {
    let mut writer = Writer { path: directory.join(FILE), file: None, has_warned: false };
    log.wait_commit().await;
    loop {
        let (committed, began) = (log.committed(), Instant::now());
        let writing = spawn_blocking(move || writer.record(committed));
        log.wait_commit().await;
        if began.elapsed() < limits::COMMIT_FILE_INTERVAL {
            tokio::time::sleep_until((began + limits::COMMIT_FILE_INTERVAL).into()).await;
        }
        // The task is cancelled only at shutdown, and a panic in it ends the process.
        let Ok(idle) = writing.await else { return };
        writer = idle;
    }
}

struct Writer {
    path: PathBuf,
    /// `None` before the first write, and after a failed one.
    file: Option<File>,
    has_warned: bool,
}

impl Writer {
    fn record(mut self, committed: Option<LogId>) -> Self {
        if let Some(id) = committed
            && let Err(error) = self.write(id)
            && !self.has_warned
        {
            self.has_warned = true;
            tracing::warn!(%error, "cannot record the commit index outside the log");
        }
        self
    }

    fn write(&mut self, id: LogId) -> io::Result<()> {
        let file = self.file.take().map_or_else(|| create_private(&self.path), Ok)?;
        let numbers = [id.leader_id.term, id.leader_id.node_id, id.index].map(u64::to_le_bytes);
        file.write_all_at(numbers.as_flattened(), 0)?;
        self.file = Some(file);
        Ok(())
    }
}
