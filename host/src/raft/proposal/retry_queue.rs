//! Commands that no log has, and that nobody can take now: there is no leader, or it has lost its quorum.
//!
//! They wait no longer than their waiters do, who are told of it and may have written something else since; and no more of
//! them than `limits::PARKED_PROPOSALS_BYTES`.

use std::time::{Duration, Instant};

use instar_config::limits;

use crate::raft::types::{Proposal, ProposalId};

/// How long they rest before they are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Whoever waits no longer than this is told that no log has his command, before he gives up without knowing.
const GIVEN_UP_BEFORE: Duration = Duration::from_millis(50);

/// Whose commands are not kept.
#[derive(Default)]
pub struct Refused {
    /// There is no time left to try them again.
    pub late: Vec<ProposalId>,
    pub without_room: Vec<ProposalId>,
}

#[derive(Default)]
pub struct Parked {
    proposals: Vec<Proposal>,
    bytes: usize,
    retry_at: Option<Instant>,
}

impl Parked {
    /// Adds those that somebody still waits for long enough. Gives back who has to be told that his is not kept.
    pub fn add(&mut self, proposals: impl IntoIterator<Item = Proposal>, now: Instant) -> Refused {
        let mut refused = Refused::default();
        for proposal in proposals {
            if proposal.deadline <= now + GIVEN_UP_BEFORE {
                refused.late.push(proposal.command.origin);
                continue;
            }
            let bytes = size_of::<Proposal>() + proposal.command.request.len();
            if self.bytes + bytes > limits::PARKED_PROPOSALS_BYTES {
                refused.without_room.push(proposal.command.origin);
                continue;
            }
            self.bytes += bytes;
            self.proposals.push(proposal);
            self.retry_at.get_or_insert(now + RETRY_DELAY);
        }
        refused
    }

    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    /// All of them, to be tried again.
    pub fn take(&mut self) -> Vec<Proposal> {
        std::mem::take(self).proposals
    }

    /// Waits until they have rested; for ever while there are none.
    pub async fn rested(&self) {
        match self.retry_at {
            Some(retry_at) => tokio::time::sleep_until(retry_at.into()).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::raft::types::Command;

    fn proposal(request_id: u64, request: Bytes, deadline: Instant) -> Proposal {
        let origin = ProposalId { request_id, ..ProposalId::default() };
        Proposal { command: Command { origin, request, ..Command::default() }, deadline }
    }

    fn parked(parked: &mut Parked) -> Vec<u64> {
        parked.take().iter().map(|proposal| proposal.command.origin.request_id).collect()
    }

    fn ids(origins: &[ProposalId]) -> Vec<u64> {
        origins.iter().map(|origin| origin.request_id).collect()
    }

    /// A leader without a quorum once gave what it could not propose a new deadline with every try: what clients had been
    /// told "timed out" of was kept for ever, and applied when the quorum was back, over whatever was newer.
    #[tokio::test]
    async fn nothing_outlives_its_waiter() {
        let (now, mut waiting) = (Instant::now(), Parked::default());
        let deadline = now + Duration::from_secs(1);
        assert!(waiting.add([proposal(1, Bytes::new(), deadline)], now).late.is_empty());
        waiting.rested().await;
        let tried = waiting.take();
        assert_eq!(tried[0].deadline, deadline);
        // While he still waits: who is not told cannot know that it is safe to try again.
        let refused = waiting.add(tried, deadline - Duration::from_millis(30));
        assert_eq!(ids(&refused.late), [1]);
        assert_eq!(parked(&mut waiting), [0; 0]);
    }

    #[test]
    fn beyond_the_bound_they_are_refused() {
        let (now, mut waiting) = (Instant::now(), Parked::default());
        let deadline = now + Duration::from_secs(1);
        let large = Bytes::from(vec![0; limits::PARKED_PROPOSALS_BYTES / 2]);
        let proposals = || {
            let large = [1, 2].map(|id| proposal(id, large.clone(), deadline));
            large.into_iter().chain([proposal(3, Bytes::new(), deadline)])
        };
        let refused = waiting.add(proposals(), now);
        assert_eq!(ids(&refused.without_room), [2]);
        assert_eq!(parked(&mut waiting), [1, 3]);
        assert_eq!(waiting.add(proposals(), now).without_room.len(), 1, "there is room again");
    }
}
