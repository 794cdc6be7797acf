//! Answers the leader's heartbeats without waiting for the disk.
//!
//! openraft answers a heartbeat only when every earlier entry is on disk, so a slow disk would look like a dead member and
//! delay every read. A heartbeat only has to prove that this member has granted no higher vote, and a vote is recorded in
//! memory before it is stored or granted (`LogStore::vote`). openraft is given a heartbeat afterwards, if it carries news.

use std::sync::Arc;

use instar_storage::REPLACE_MEMBER;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::sync::watch;

use crate::raft::state_machine::Raft;
use crate::raft::status::MemberStatus;
use crate::raft::types::{LogId, TypeConfig, Vote};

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
    /// To be called on the raft runtime.
    pub fn start(raft: Raft, progress: Arc<MemberStatus>) -> Self {
        let (latest, news) = watch::channel(None);
        tokio::spawn(forward(news, raft, progress));
        Self { latest }
    }

    /// Takes a heartbeat that `Elections::heard_leader` has accepted, and returns the entry to acknowledge.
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
    mut news: watch::Receiver<Option<Heartbeat>>,
    raft: Raft,
    progress: Arc<MemberStatus>,
) {
    while news.changed().await.is_ok() {
        let Some(heartbeat) = *news.borrow_and_update() else { continue };
        let request = AppendEntriesRequest {
            vote: heartbeat.vote,
            prev_log_id: heartbeat.acknowledged,
            entries: Vec::new(),
            leader_commit: heartbeat.committed,
        };
        match raft.append_entries(request).await {
            // It may have lost votes too, so it cannot simply be sent the entries again.
            Ok(AppendEntriesResponse::Conflict) => progress.fail(format!(
                "its raft log lacks entry {}, which it has acknowledged to the leader: the data directory is an older \
                 copy, or the disk has lost writes; {REPLACE_MEMBER}",
                heartbeat.acknowledged.map_or(0, |log_id| log_id.index)
            )),
            Ok(_) => {}
            // Raft has stopped, and `Node::follow_metrics` reports why.
            Err(_) => return,
        }
    }
}
