//! Sends a request to the current leader: locally, after a quorum confirms that this member leads,
//! or to a peer.

use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;

use super::leadership_check::{LeadershipCheck, ReadState};
use crate::log::store::VoteReader;
use crate::state_machine::Raft;
use crate::status::LeaderStatus;
use crate::transport::client::{PeerError, Peers};
use crate::types::Vote;

/// The longest delay before retrying when there is no leader, or it gave no response.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// A client for the current leader. Must be used on the Raft runtime.
#[derive(Clone)]
pub struct LeaderClient {
    raft: Raft,
    leadership_check: Arc<LeadershipCheck>,
    peers: Arc<Peers>,
    leader: Arc<LeaderStatus>,
    votes: VoteReader,
}

impl LeaderClient {
    pub(crate) fn new(raft: Raft, peers: Arc<Peers>, votes: VoteReader) -> Self {
        let leadership_check = Arc::new(LeadershipCheck::new(raft.clone(), peers.clone()));
        Self { raft, leadership_check, leader: peers.status().leader.clone(), peers, votes }
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn leadership_check(&self) -> &Arc<LeadershipCheck> {
        &self.leadership_check
    }

    /// Retries until there is a response; the caller sets the timeout. `local` produces the
    /// response if this member leads. `remote` queries another leader, and returns `None` if that
    /// one could not confirm its leadership. `remote` gets the leader's ID, and this member's highest
    /// vote, which can save the leader a heartbeat.
    pub async fn request<Response, Pending>(
        &self,
        local: impl Fn(ReadState) -> Response,
        remote: impl Fn(u64, Option<Vote>) -> Pending,
    ) -> Response
    where
        Pending: Future<Output = Result<Option<Response>, PeerError>>,
    {
        loop {
            let known = self.leader.id();
            let response = match known {
                Some(leader_id) if leader_id != self.peers.own_id() => {
                    // No timeout, since it would have to exceed any round trip. Pings detect a dead
                    // connection.
                    tokio::select! {
                        response = remote(leader_id, self.votes.vote()) => response.unwrap_or_else(|error| {
                            logging::debug!(error = %error, "request to the leader failed");
                            None
                        }),
                        () = self.leader.wait_for(|id| id != Some(leader_id)) => None,
                    }
                }
                _ if self.raft.is_leader() => self.leadership_check.confirm().await.map(&local),
                _ => None,
            };
            if let Some(response) = response {
                return response;
            }
            let changed = self.leader.wait_for(|id| id != known);
            drop(tokio::time::timeout(RETRY_DELAY, changed).await);
        }
    }
}
