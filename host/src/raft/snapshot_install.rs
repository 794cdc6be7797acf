//! Passes a leader's snapshot to openraft, but only if the log lacks its last entry.
//!
//! openraft mishandles a snapshot whose last entry the log has, and one that arrives while another
//! is being installed: see docs/openraft.md. An empty append after that entry avoids both. Its
//! response tells whether the log has the entry, comes only after all earlier commands have run,
//! and reports success only once the entry is on disk.
//!
//! Invariants:
//! - A snapshot is acknowledged only when the log or the state has its last entry on disk.
//! - openraft gets a snapshot only after it has finished the previous one.

use std::sync::Arc;

use instar_env::RarePath;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use thiserror::Error;
use tokio::sync::Mutex;

use super::state_machine::{Raft, Snapshot};
use super::types::{LogId, TypeConfig, Vote};

/// Why a snapshot was not acknowledged.
#[derive(Debug, Error)]
pub enum InstallError {
    #[error("raft has stopped: {0}")]
    Stopped(#[from] RaftError<TypeConfig>),
    #[error("the snapshot was not installed; send it again")]
    Ignored,
}

impl From<Fatal<TypeConfig>> for InstallError {
    fn from(fatal: Fatal<TypeConfig>) -> Self {
        Self::Stopped(fatal.into())
    }
}

/// Installs the snapshots that leaders send, one at a time.
pub struct SnapshotInstaller {
    raft: Raft,
    installing: Arc<Mutex<()>>,
}

impl SnapshotInstaller {
    pub fn new(raft: Raft) -> Self {
        Self { raft, installing: Arc::default() }
    }

    /// Returns the leader's `vote` once this member has all entries of the snapshot on disk, or a
    /// higher vote if it follows another leader. Must be called on the Raft runtime.
    pub async fn install(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, InstallError> {
        if self.installing.try_lock().is_err() {
            RarePath::SnapshotDuringInstall.reached();
        }
        let (installing, raft) = (self.installing.clone().lock_owned().await, self.raft.clone());
        // Spawned, because openraft continues an install even if the leader disconnects.
        let task = tokio::spawn(async move {
            let _installing = installing;
            let last = snapshot.meta.last_log_id;
            if let Some(response) = acknowledge(&raft, vote, last).await? {
                RarePath::SnapshotNotNeeded.reached();
                return Ok(response);
            }
            raft.install_full_snapshot(vote, snapshot).await?;
            // Entries that arrived meanwhile may have made openraft skip the snapshot.
            acknowledge(&raft, vote, last).await?.ok_or(InstallError::Ignored)
        });
        task.await.map_err(|_| InstallError::from(Fatal::Stopped))?
    }
}

/// The response to the leader, or `None` if this member lacks the entry `last`.
async fn acknowledge(
    raft: &Raft,
    vote: Vote,
    last: Option<LogId>,
) -> Result<Option<Vote>, InstallError> {
    let request =
        AppendEntriesRequest { vote, prev_log_id: last, entries: Vec::new(), leader_commit: None };
    Ok(match raft.append_entries(request).await? {
        AppendEntriesResponse::Success => Some(vote),
        AppendEntriesResponse::HigherVote(higher) => Some(higher),
        AppendEntriesResponse::Conflict | AppendEntriesResponse::PartialSuccess(_) => None,
    })
}
