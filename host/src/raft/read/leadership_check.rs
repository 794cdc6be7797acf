//! Confirms with a quorum that this member still leads.
//!
//! Local reads, peers' reads and lease requests share one check at a time. A caller that arrives
//! during a check waits for the next one, because a check that began before its request proves
//! nothing about it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use instar_config::logging;
use instar_env::Bug;
use openraft::ReadPolicy;
use openraft::raft::linearizable_read::LinearizerOption;
use tokio::sync::oneshot;

use crate::raft::state_machine::Raft;
use crate::raft::transport::client::Peers;

/// The result of a successful leadership check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadState {
    pub term: u64,
    /// The index to apply before serving a linearizable read. Never below the leader's first entry.
    pub index: u64,
}

/// Must be used on the Raft runtime.
pub struct LeadershipCheck {
    raft: Raft,
    peers: Arc<Peers>,
    callers: Mutex<Callers>,
}

#[derive(Default)]
struct Callers {
    waiting: Vec<oneshot::Sender<Option<ReadState>>>,
    /// Whether a task is serving the waiters.
    is_running: bool,
}

impl LeadershipCheck {
    pub fn new(raft: Raft, peers: Arc<Peers>) -> Self {
        Self { raft, peers, callers: Mutex::default() }
    }

    /// Returns `None` if a quorum did not confirm leadership in time.
    pub async fn confirm(self: &Arc<Self>) -> Option<ReadState> {
        let (reply, response) = oneshot::channel();
        let is_running = {
            let mut callers = self.callers();
            callers.waiting.push(reply);
            std::mem::replace(&mut callers.is_running, true)
        };
        if !is_running {
            // Run in a separate task, because this caller may be cancelled while others wait.
            tokio::spawn(self.clone().run());
        }
        response.await.ok().flatten()
    }

    async fn run(self: Arc<Self>) {
        loop {
            let waiting = {
                let mut callers = self.callers();
                callers.is_running = !callers.waiting.is_empty();
                std::mem::take(&mut callers.waiting)
            };
            if waiting.is_empty() {
                return;
            }
            let confirmed = self.check_once().await;
            for reply in waiting {
                // The caller may have timed out.
                let _ = reply.send(confirmed);
            }
        }
    }

    async fn check_once(&self) -> Option<ReadState> {
        if Bug::ReadWithoutQuorum.is_planted() {
            let status = self.peers.status();
            let term = status.subscribe_leadership().borrow().term;
            return Some(ReadState { term, index: status.committed_index() });
        }
        // Any later heartbeat also confirms it, and stepping down ends the wait.
        let election_timeout = self.peers.election_timeout();
        let option =
            LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(election_timeout * 3);
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => {
                self.peers.status().quorum_clock.contact(Instant::now(), election_timeout);
                let read_log_id = linearizer.read_log_id().log_id();
                Some(ReadState { term: read_log_id.leader_id.term, index: read_log_id.index })
            }
            Err(error) => {
                logging::debug!(error = %error, "leadership was not confirmed");
                None
            }
        }
    }

    fn callers(&self) -> MutexGuard<'_, Callers> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
