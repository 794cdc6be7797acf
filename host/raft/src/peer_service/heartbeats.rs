//! Responds to the leader's heartbeats without waiting for the disk.
//!
//! openraft responds to a heartbeat only when all earlier entries are on disk, so a slow disk would
//! look like a dead member and delay every read. A response only has to prove that this member has
//! granted no higher vote, and a vote is recorded in memory before it is stored or granted
//! (`LogStore::vote`). The heartbeat is forwarded to openraft afterwards, if it differs from the
//! previous one.

use std::sync::Arc;

use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::sync::watch;

use crate::state_machine::Raft;
use crate::status::{EvictionReason, ExitStatus};
use crate::types::{LogId, TypeConfig, Vote};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Heartbeat {
    vote: Vote,
    /// The last entry that this member has acknowledged to that leader.
    acknowledged: Option<LogId>,
    committed: Option<LogId>,
}

#[derive(Clone)]
pub struct Heartbeats {
    latest: watch::Sender<Option<Heartbeat>>,
}

impl Heartbeats {
    /// Must be called on the Raft runtime.
    pub fn start(raft: Raft, exit: Arc<ExitStatus>) -> Self {
        let (latest, updates) = watch::channel(None);
        tokio::spawn(forward(updates, raft, exit));
        Self { latest }
    }

    /// Takes a heartbeat that `Elections::heard_leader` has accepted, and returns the entry to
    /// acknowledge.
    pub fn accept(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let heartbeat = Heartbeat {
            vote: request.vote,
            acknowledged: request.prev_log_id,
            committed: request.leader_commit,
        };
        self.latest.send_if_modified(|latest| latest.replace(heartbeat) != Some(heartbeat));
        request.prev_log_id
    }
}

async fn forward(
    mut updates: watch::Receiver<Option<Heartbeat>>,
    raft: Raft,
    exit: Arc<ExitStatus>,
) {
    while updates.changed().await.is_ok() {
        let Some(heartbeat) = *updates.borrow_and_update() else { continue };
        let request = AppendEntriesRequest {
            vote: heartbeat.vote,
            prev_log_id: heartbeat.acknowledged,
            entries: Vec::new(),
            leader_commit: heartbeat.committed,
        };
        match raft.append_entries(request).await {
            // The member may also have lost votes, so resending the entries would not be safe.
            Ok(Err(AppendError::Conflict { log_id, .. })) => {
                exit.set_evicted(EvictionReason::LostEntry(log_id.index));
            }
            Ok(_) => {}
            // Raft has stopped. `status_updater` reports the reason.
            Err(_) => return,
        }
    }
}
