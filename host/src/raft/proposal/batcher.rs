//! When proposals are worth sending: Nagle's algorithm (RFC 896) with a bound of time.
//!
//! A batch costs the log an fsync, every member a transaction and an instance of the machine, and each pair of members a
//! message, however few commands it has. So what comes while earlier batches are under way waits until it is as much as
//! they are together, or for some time. A client that is alone never waits; many clients have two batches under way at any
//! time, so neither the disk nor the processors rest. How long it waits at most grows with what is under way: a few commands
//! are soon answered, unless the network is slow, where waiting would not help; a thousand clients wait for the processors,
//! which larger batches relieve by a seventh.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use instar_config::limits;
use tokio::sync::Notify;

use crate::raft::types::Proposal;

/// The proposals that have not been sent yet.
#[derive(Default)]
pub struct Gathering {
    proposals: Vec<Proposal>,
    since: Option<Instant>,
    batches: Arc<Batches>,
}

/// The batches that are under way.
#[derive(Default)]
struct Batches {
    /// The proposals in them.
    proposals: AtomicUsize,
    ended: Notify,
}

/// A batch of so many proposals on its way, until this is dropped.
pub struct UnderWay {
    batches: Arc<Batches>,
    proposals: usize,
}

impl Gathering {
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

    /// What there is, if it is worth sending.
    pub fn take(&mut self, now: Instant) -> Option<Vec<Proposal>> {
        let since = self.since?;
        let under_way = self.batches.proposals.load(Ordering::Acquire);
        let is_due = self.proposals.len() >= under_way.min(limits::GATHERED_PROPOSALS)
            || now.saturating_duration_since(since) >= patience(under_way);
        is_due.then(|| {
            self.since = None;
            std::mem::take(&mut self.proposals)
        })
    }

    /// Whether nothing waits here, and no batch is in flight.
    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.batches.proposals.load(Ordering::Acquire) == 0
    }

    /// Counts a batch of so many proposals.
    pub fn sent(&self, proposals: usize) -> UnderWay {
        self.batches.proposals.fetch_add(proposals, Ordering::AcqRel);
        UnderWay { batches: self.batches.clone(), proposals }
    }

    /// Waits until time alone makes it worth sending what there is, or a batch has ended; for ever while there is nothing.
    pub async fn changed(&self) {
        let Some(since) = self.since else { return std::future::pending().await };
        let under_way = self.batches.proposals.load(Ordering::Acquire);
        let due_at = tokio::time::Instant::from_std(since + patience(under_way));
        tokio::select! {
            () = self.batches.ended.notified() => {}
            () = tokio::time::sleep_until(due_at) => {}
        }
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.batches.proposals.fetch_sub(self.proposals, Ordering::AcqRel);
        self.batches.ended.notify_one();
    }
}

/// How long proposals may wait for others while so many are under way.
fn patience(under_way: usize) -> Duration {
    let longer = under_way as f64 / limits::GATHER_UNHURRIED as f64;
    limits::GATHER_TIME.mul_f64(1.0 + longer).min(limits::GATHER_TIME_MOST)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::raft::types::Command;

    fn proposals(count: usize, now: Instant) -> Vec<Proposal> {
        let proposal = || Proposal { command: Command::default(), deadline: now };
        std::iter::repeat_with(proposal).take(count).collect()
    }

    fn taken(gathering: &mut Gathering, now: Instant) -> Option<usize> {
        gathering.take(now).map(|batch| batch.len())
    }

    #[test]
    fn a_client_that_is_alone_does_not_wait() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        assert_eq!(taken(&mut gathering, now), None, "there is nothing");
        gathering.add(proposals(1, now), now);
        assert_eq!(taken(&mut gathering, now), Some(1));
        drop(gathering.sent(1));
        gathering.add(proposals(1, now), now);
        assert_eq!(taken(&mut gathering, now), Some(1), "the batch before has ended");
    }

    #[test]
    fn what_comes_while_a_batch_is_under_way_goes_together() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        let under_way = gathering.sent(4);
        gathering.add(proposals(1, now), now);
        gathering.add(proposals(2, now), now + limits::GATHER_TIME / 2);
        assert_eq!(taken(&mut gathering, now + limits::GATHER_TIME / 2), None);
        drop(under_way);
        assert_eq!(taken(&mut gathering, now + limits::GATHER_TIME / 2), Some(3));
    }

    #[test]
    fn as_many_as_are_under_way_do_not_wait() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        let _under_way = gathering.sent(4);
        gathering.add(proposals(4, now), now);
        assert_eq!(taken(&mut gathering, now), Some(4));
        let _more = gathering.sent(1_000_000);
        gathering.add(proposals(limits::GATHERED_PROPOSALS, now), now);
        assert_eq!(taken(&mut gathering, now), Some(limits::GATHERED_PROPOSALS));
    }

    #[test]
    fn the_more_are_under_way_the_longer_the_others_wait() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        let _under_way = gathering.sent(limits::GATHER_UNHURRIED);
        gathering.add(proposals(1, now), now);
        assert_eq!(taken(&mut gathering, now + limits::GATHER_TIME), None);
        assert_eq!(taken(&mut gathering, now + limits::GATHER_TIME * 2), Some(1));
        let _more = gathering.sent(1_000_000);
        gathering.add(proposals(1, now), now);
        assert_eq!(taken(&mut gathering, now + limits::GATHER_TIME * 2), None);
        assert_eq!(taken(&mut gathering, now + limits::GATHER_TIME_MOST), Some(1));
    }

    #[tokio::test]
    async fn the_end_of_a_batch_and_the_time_are_told() {
        let now = Instant::now();
        let mut gathering = Gathering::default();
        let under_way = gathering.sent(2);
        gathering.add(proposals(1, now), now + Duration::from_secs(3_600));
        drop(under_way);
        gathering.changed().await;
        assert!(gathering.take(now).is_some());
        let _under_way = gathering.sent(2);
        gathering.add(proposals(1, now), now);
        gathering.changed().await;
        assert!(now.elapsed() >= limits::GATHER_TIME);
    }
}
