//! Holds commands that no log has accepted, while there is no leader or the leader has no quorum.
//!
//! A command never stays past its deadline, because its client may write something newer after the
//! timeout. The queue holds at most `limits::RETRY_QUEUE_BYTES`.

use std::time::{Duration, Instant};

use crate::limits;
use crate::types::{Proposal, ProposalId};

const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A command this close to its deadline fails as not proposed, so that its client gets a definite
/// response instead of a timeout.
const DEADLINE_MARGIN: Duration = Duration::from_millis(50);

/// The commands that were not queued.
#[derive(Default)]
pub struct Rejected {
    /// The proposals that are too close to their deadline for a retry.
    pub late: Vec<ProposalId>,
    pub without_room: Vec<ProposalId>,
}

#[derive(Default)]
pub struct RetryQueue {
    proposals: Vec<Proposal>,
    bytes: usize,
    retry_at: Option<Instant>,
}

impl RetryQueue {
    /// Queues the proposals that have time left and fit. Returns the others, whose waiters must be
    /// notified.
    pub fn add(&mut self, proposals: impl IntoIterator<Item = Proposal>, now: Instant) -> Rejected {
        let mut rejected = Rejected::default();
        for proposal in proposals {
            assert_eq!(proposal.command.only_in_term, 0, "a retry would reorder a term's commands");
            if proposal.deadline <= now + DEADLINE_MARGIN {
                rejected.late.push(proposal.command.origin);
                continue;
            }
            let bytes = size_of::<Proposal>() + proposal.command.request.len();
            if self.bytes + bytes > limits::RETRY_QUEUE_BYTES {
                rejected.without_room.push(proposal.command.origin);
                continue;
            }
            self.bytes += bytes;
            self.proposals.push(proposal);
            self.retry_at.get_or_insert(now + RETRY_DELAY);
        }
        rejected
    }

    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    /// Removes all proposals, for a retry.
    pub fn take(&mut self) -> Vec<Proposal> {
        std::mem::take(self).proposals
    }

    /// Waits until a retry is due. Never returns while the queue is empty.
    pub async fn retry_due(&self) {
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
    use crate::types::Command;

    fn proposal(request_id: u64, request: Bytes, deadline: Instant) -> Proposal {
        let origin = ProposalId { request_id, ..ProposalId::default() };
        Proposal { command: Command { origin, request, ..Command::default() }, deadline }
    }

    fn queued(queued: &mut RetryQueue) -> Vec<u64> {
        queued.take().iter().map(|proposal| proposal.command.origin.request_id).collect()
    }

    fn ids(origins: &[ProposalId]) -> Vec<u64> {
        origins.iter().map(|origin| origin.request_id).collect()
    }

    /// If each retry renewed the deadline, a write that had timed out for its client could be
    /// applied when the quorum returns, and overwrite newer data.
    #[tokio::test]
    async fn retries_keep_the_original_deadline() {
        let (now, mut queue) = (Instant::now(), RetryQueue::default());
        let deadline = now + Duration::from_secs(1);
        assert!(queue.add([proposal(1, Bytes::new(), deadline)], now).late.is_empty());
        queue.retry_due().await;
        let tried = queue.take();
        assert_eq!(tried[0].deadline, deadline);
        // It is rejected before the deadline, so that the client knows that a retry is safe.
        let rejected = queue.add(tried, deadline - Duration::from_millis(30));
        assert_eq!(ids(&rejected.late), [1]);
        assert_eq!(queued(&mut queue), [0; 0]);
    }

    #[test]
    fn proposals_over_the_size_limit_are_rejected() {
        let (now, mut queue) = (Instant::now(), RetryQueue::default());
        let deadline = now + Duration::from_secs(1);
        let large = Bytes::from(vec![0; limits::RETRY_QUEUE_BYTES / 2]);
        let proposals = || {
            let large = [1, 2].map(|id| proposal(id, large.clone(), deadline));
            large.into_iter().chain([proposal(3, Bytes::new(), deadline)])
        };
        let rejected = queue.add(proposals(), now);
        assert_eq!(ids(&rejected.without_room), [2]);
        assert_eq!(queued(&mut queue), [1, 3]);
        assert_eq!(queue.add(proposals(), now).without_room.len(), 1, "there is room again");
    }
}
