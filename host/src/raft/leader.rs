//! What only the leader can tell: this member once a quorum has confirmed that it leads, or another one, which is asked.

use std::sync::Arc;
use std::time::Duration;

use super::confirmer::{Confirmed, Confirmer};
use super::network::{PeerError, Peers};
use super::progress::Progress;
use super::types::Raft;
use crate::logging;

/// How long to wait for an answer before asking again, whoever leads by then; etcd's `readIndexRetryTime`.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a leader to appear before looking again.
const LEADER_POLL: Duration = Duration::from_millis(10);

/// Whoever leads. To be asked on the raft runtime.
#[derive(Clone)]
pub struct Leader {
    pub raft: Raft,
    pub confirmer: Arc<Confirmer>,
    pub peers: Arc<Peers>,
    pub progress: Arc<Progress>,
}

impl Leader {
    /// Asks until there is an answer; the caller limits the time. `own` is this member's if it leads. `ask` puts the question to
    /// another one, which gives none if it could not confirm that it leads.
    pub async fn ask<Answer, Asking>(
        &self,
        own: impl Fn(Confirmed) -> Answer,
        ask: impl Fn(u64) -> Asking,
    ) -> Answer
    where
        Asking: Future<Output = Result<Option<Answer>, PeerError>>,
    {
        loop {
            let answer = match self.progress.leader_id() {
                _ if self.raft.is_leader() => self.confirmer.confirm().await.map(&own),
                Some(leader_id) if leader_id != self.peers.own_id() => {
                    match tokio::time::timeout(RETRY_INTERVAL, ask(leader_id)).await {
                        Ok(Ok(answer)) => answer,
                        Ok(Err(error)) => {
                            logging::debug!(error = %error, "the leader gave no answer");
                            None
                        }
                        Err(_) => None,
                    }
                }
                _ => None,
            };
            match answer {
                Some(answer) => return answer,
                None => tokio::time::sleep(LEADER_POLL).await,
            }
        }
    }
}
