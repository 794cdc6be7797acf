//! What only the leader can tell: this member once a quorum has confirmed that it leads, or another one, which is asked.

use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;

use super::leadership_check::{LeadershipCheck, ReadState};
use crate::raft::state_machine::Raft;
use crate::raft::status::MemberStatus;
use crate::raft::transport::client::{PeerError, Peers};

/// How long to wait for a leader to appear before looking again.
const LEADER_POLL: Duration = Duration::from_millis(10);

/// Whoever leads. To be asked on the raft runtime.
#[derive(Clone)]
pub struct LeaderClient {
    pub raft: Raft,
    pub confirmer: Arc<LeadershipCheck>,
    pub peers: Arc<Peers>,
    pub progress: Arc<MemberStatus>,
}

impl LeaderClient {
    /// Asks until there is an answer; the caller limits the time. `own` is this member's if it leads. `ask` puts the question to
    /// another one, which gives none if it could not confirm that it leads.
    pub async fn ask<Answer, Asking>(
        &self,
        own: impl Fn(ReadState) -> Answer,
        ask: impl Fn(u64) -> Asking,
    ) -> Answer
    where
        Asking: Future<Output = Result<Option<Answer>, PeerError>>,
    {
        loop {
            let answer = match self.progress.leader_id() {
                Some(leader_id) if leader_id != self.peers.own_id() => {
                    // No timeout: it would have to be longer than any round trip. A dead connection fails by its pings.
                    tokio::select! {
                        answer = ask(leader_id) => answer.unwrap_or_else(|error| {
                            logging::debug!(error = %error, "the leader gave no answer");
                            None
                        }),
                        () = self.replaced(leader_id) => None,
                    }
                }
                _ if self.raft.is_leader() => self.confirmer.confirm().await.map(&own),
                _ => None,
            };
            match answer {
                Some(answer) => return answer,
                None => tokio::time::sleep(LEADER_POLL).await,
            }
        }
    }

    async fn replaced(&self, leader_id: u64) {
        while self.progress.leader_id() == Some(leader_id) {
            tokio::time::sleep(LEADER_POLL).await;
        }
    }
}
