//! Confirms with a quorum that this member still leads.
//!
//! Only one check runs at a time, and local reads, followers' reads and lease requests share it. A caller
//! that arrives during a check waits for the next one, because leadership may have been lost between the
//! start of the running check and the caller's request.
//!
//! A follower's read or lease request carries the follower's highest vote, which proves as much as its
//! response to a heartbeat would. If that follower and the leader form a quorum, as with three voters, no
//! heartbeat is sent.

use std::sync::Arc;
use std::time::Instant;

use instar_config::logging;
use instar_env::Bug;
use openraft::ReadPolicy;
use openraft::raft::linearizable_read::LinearizerOption;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::clock::ClockReading;
use crate::state_machine::Raft;
use crate::transport::client::Peers;
use crate::types::{Membership, Vote};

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
            let mut callers = self.callers.lock();
            callers.waiting.push(reply);
            std::mem::replace(&mut callers.is_running, true)
        };
        if !is_running {
            // Run in a separate task, because this caller may be cancelled while others wait.
            tokio::spawn(self.clone().run());
        }
        response.await.ok().flatten()
    }

    /// Like [`Self::confirm`], for a request that began before `follower_id` reported `highest_vote`.
    pub async fn confirm_for(
        self: &Arc<Self>,
        follower_id: u64,
        highest_vote: Option<Vote>,
    ) -> Option<ReadState> {
        if let Some(vote) = highest_vote
            && let Some(confirmed) = self.check_with(follower_id, vote).await
        {
            return Some(confirmed);
        }
        self.confirm().await
    }

    /// Returns `None` unless this member and the follower alone confirm the leadership.
    async fn check_with(&self, follower_id: u64, highest_vote: Vote) -> Option<ReadState> {
        // This policy only yields the index without a heartbeat. Nothing relies on the lease.
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::LeaseRead).await.ok()?;
        let read_log_id = *linearizer.read_log_id().log_id();
        let leader_id = read_log_id.leader_id;
        let pair = [leader_id.node_id, follower_id];
        let is_confirmed = self.raft.with_raft_state(move |state| {
            state.vote_ref().leader_id == leader_id
                && highest_vote.leader_id <= leader_id
                && is_quorum(state.membership_state.effective().membership(), pair)
        });
        is_confirmed.await.ok()?.then(|| self.confirmed(leader_id.term, read_log_id.index))
    }

    fn confirmed(&self, term: u64, index: u64) -> ReadState {
        self.peers.status().quorum_clock.contact(Instant::now(), self.peers.election_timeout());
        // A leader without followers sends no heartbeat.
        self.peers.status().clock.observe_term(term);
        ReadState { term, index }
    }

    pub fn clock(&self) -> ClockReading {
        self.peers.status().clock.read()
    }

    async fn run(self: Arc<Self>) {
        loop {
            let waiting = {
                let mut callers = self.callers.lock();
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
            let term = status.leader.subscribe_leadership().borrow().term;
            return Some(ReadState { term, index: status.indices.committed() });
        }
        // Any later heartbeat also confirms it, and stepping down ends the wait.
        let election_timeout = self.peers.election_timeout();
        let option =
            LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(election_timeout * 3);
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => {
                let read_log_id = *linearizer.read_log_id().log_id();
                // An index from an earlier term could miss writes that were acknowledged in it.
                assert_eq!(read_log_id.leader_id.node_id, self.peers.own_id());
                Some(self.confirmed(read_log_id.leader_id.term, read_log_id.index))
            }
            Err(error) => {
                logging::debug!(error = %error, "leadership was not confirmed");
                None
            }
        }
    }
}

fn is_quorum(membership: &Membership, pair: [u64; 2]) -> bool {
    membership
        .get_joint_config()
        .iter()
        .all(|voters| voters.iter().filter(|id| pair.contains(id)).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_members_are_a_quorum_only_as_a_majority_of_each_configuration() {
        let are_quorum = |configs: &[&[u64]]| {
            let configs = configs.iter().map(|voters| voters.iter().copied().collect()).collect();
            is_quorum(&Membership::new_with_defaults(configs, 1..=5), [1, 2])
        };
        assert!(are_quorum(&[&[1, 2, 3]]));
        assert!(are_quorum(&[&[1]]));
        assert!(!are_quorum(&[&[1, 3, 4]]), "the follower is a learner");
        assert!(!are_quorum(&[&[1, 2, 3, 4]]));
        assert!(!are_quorum(&[&[1, 2, 3], &[1, 2, 3, 4]]));
    }
}
