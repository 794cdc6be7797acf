//! Batches proposals, using Nagle's algorithm (RFC 896) with a time limit.
//!
//! However few commands it has, a batch costs one fsync, one transaction and one state machine instance per
//! member, and one message per pair of members. So while earlier batches are in flight, new proposals wait
//! until there are as many of them as there are proposals in flight, or until a timeout. A single client
//! never waits. Many clients keep two batches in flight, so that both the disk and the CPUs stay busy.
//!
//! The timeout grows with the number of proposals in flight. A few proposals complete quickly unless the
//! network is slow, and then waiting would not help. With a thousand clients the member is CPU-bound, and
//! larger batches save a seventh of the CPU time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::limits;
use crate::types::Proposal;

/// The proposals that have not been sent yet.
#[derive(Default)]
pub struct Batcher {
    proposals: Vec<Proposal>,
    since: Option<Instant>,
    batches: Arc<Batches>,
}

/// The batches in flight.
#[derive(Default)]
struct Batches {
    /// The total number of proposals in the batches.
    proposals: AtomicUsize,
    ended: Notify,
}

/// Counts a batch as in flight until dropped.
pub struct InFlightBatch {
    batches: Arc<Batches>,
    proposals: usize,
}

impl Batcher {
    pub fn add(&mut self, proposals: Vec<Proposal>, now: Instant) {
        if proposals.is_empty() {
            return;
        }
        self.since.get_or_insert(now);
        if self.proposals.is_empty() {
            self.proposals = proposals;
        } else {
            self.proposals.extend(proposals);
        }
    }

    /// Takes the pending proposals if they are due to be sent.
    pub fn take(&mut self, now: Instant) -> Option<Vec<Proposal>> {
        let since = self.since?;
        let in_flight = self.batches.proposals.load(Ordering::Acquire);
        let is_due = self.proposals.len() >= in_flight.min(limits::PROPOSAL_BATCH_COMMANDS)
            || now.saturating_duration_since(since) >= max_delay(in_flight);
        if !is_due {
            return None;
        }
        assert!(!self.proposals.is_empty(), "the timer runs only while proposals wait");
        self.since = None;
        Some(std::mem::take(&mut self.proposals))
    }

    /// Whether no proposal is pending or in flight.
    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.batches.proposals.load(Ordering::Acquire) == 0
    }

    /// Registers a batch of this size as in flight.
    pub fn sent(&self, proposals: usize) -> InFlightBatch {
        self.batches.proposals.fetch_add(proposals, Ordering::AcqRel);
        InFlightBatch { batches: self.batches.clone(), proposals }
    }

    /// Waits until the pending proposals time out or a batch completes. Never returns while none is
    /// pending.
    pub async fn changed(&self) {
        let Some(since) = self.since else { return std::future::pending().await };
        let in_flight = self.batches.proposals.load(Ordering::Acquire);
        let due_at = tokio::time::Instant::from_std(since + max_delay(in_flight));
        tokio::select! {
            () = self.batches.ended.notified() => {}
            () = tokio::time::sleep_until(due_at) => {}
        }
    }
}

impl Drop for InFlightBatch {
    fn drop(&mut self) {
        let before = self.batches.proposals.fetch_sub(self.proposals, Ordering::AcqRel);
        assert!(before >= self.proposals, "a batch ends only once");
        self.batches.ended.notify_one();
    }
}

/// How long pending proposals may wait while `in_flight` others are in flight.
fn max_delay(in_flight: usize) -> Duration {
    let longer = in_flight as f64 / limits::BATCH_DELAY_STEP_COMMANDS as f64;
    limits::BATCH_DELAY.mul_f64(1.0 + longer).min(limits::MAX_BATCH_DELAY)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::types::Command;

    fn proposals(count: usize, now: Instant) -> Vec<Proposal> {
        let proposal = || Proposal { command: Command::default(), deadline: now };
        std::iter::repeat_with(proposal).take(count).collect()
    }

    fn taken(batcher: &mut Batcher, now: Instant) -> Option<usize> {
        batcher.take(now).map(|batch| batch.len())
    }

    #[test]
    fn single_client_does_not_wait() {
        let now = Instant::now();
        let mut batcher = Batcher::default();
        assert_eq!(taken(&mut batcher, now), None, "nothing is pending");
        batcher.add(proposals(1, now), now);
        assert_eq!(taken(&mut batcher, now), Some(1));
        drop(batcher.sent(1));
        batcher.add(proposals(1, now), now);
        assert_eq!(taken(&mut batcher, now), Some(1), "the previous batch has completed");
    }

    #[test]
    fn proposals_accumulate_while_a_batch_is_in_flight() {
        let now = Instant::now();
        let mut batcher = Batcher::default();
        let in_flight = batcher.sent(4);
        batcher.add(proposals(1, now), now);
        batcher.add(proposals(2, now), now + limits::BATCH_DELAY / 2);
        assert_eq!(taken(&mut batcher, now + limits::BATCH_DELAY / 2), None);
        drop(in_flight);
        assert_eq!(taken(&mut batcher, now + limits::BATCH_DELAY / 2), Some(3));
    }

    #[test]
    fn batch_is_sent_once_it_matches_the_number_in_flight() {
        let now = Instant::now();
        let mut batcher = Batcher::default();
        let _in_flight = batcher.sent(4);
        batcher.add(proposals(4, now), now);
        assert_eq!(taken(&mut batcher, now), Some(4));
        let _more = batcher.sent(1_000_000);
        batcher.add(proposals(limits::PROPOSAL_BATCH_COMMANDS, now), now);
        assert_eq!(taken(&mut batcher, now), Some(limits::PROPOSAL_BATCH_COMMANDS));
    }

    #[test]
    fn delay_grows_with_the_number_in_flight() {
        let now = Instant::now();
        let mut batcher = Batcher::default();
        let _in_flight = batcher.sent(limits::BATCH_DELAY_STEP_COMMANDS);
        batcher.add(proposals(1, now), now);
        assert_eq!(taken(&mut batcher, now + limits::BATCH_DELAY), None);
        assert_eq!(taken(&mut batcher, now + limits::BATCH_DELAY * 2), Some(1));
        let _more = batcher.sent(1_000_000);
        batcher.add(proposals(1, now), now);
        assert_eq!(taken(&mut batcher, now + limits::BATCH_DELAY * 2), None);
        assert_eq!(taken(&mut batcher, now + limits::MAX_BATCH_DELAY), Some(1));
    }

    #[tokio::test]
    async fn changed_wakes_on_batch_completion_and_on_timeout() {
        let now = Instant::now();
        let mut batcher = Batcher::default();
        let in_flight = batcher.sent(2);
        batcher.add(proposals(1, now), now + Duration::from_secs(3_600));
        drop(in_flight);
        batcher.changed().await;
        assert!(batcher.take(now).is_some());
        let _in_flight = batcher.sent(2);
        batcher.add(proposals(1, now), now);
        batcher.changed().await;
        assert!(now.elapsed() >= limits::BATCH_DELAY);
    }
}
