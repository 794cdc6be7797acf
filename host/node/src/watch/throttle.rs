//! Throttles catching up from storage in favour of writers.
//!
//! Reading a segment of past events takes tens of milliseconds on a worker thread, usually on all
//! workers at once. Done in one go, it would delay every put by that long. It is therefore done in
//! slices, with a pause after each. The pause grows with the rate of writes: at a low rate, short
//! slices keep the writers' latency low, and the writers need little of the CPU.
//!
//! Invariant: a pause ends once half as many revisions have been written as were caught up, so
//! watchers always gain on writers.

use std::time::Duration;

use instar_apply::EventFeed;
use tokio::time::{Instant, sleep_until};

use crate::limits;

/// The longest time over which the rate of writes is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// Paces the work on successive segments.
pub struct Throttle<'f> {
    feed: &'f EventFeed,
    /// Writes after this revision count against the current segment.
    before: i64,
    slice_began: Instant,
    /// The time and the revision from which the rate of writes is measured.
    measured_from: (Instant, i64),
}

impl<'f> Throttle<'f> {
    pub fn new(feed: &'f EventFeed) -> Self {
        let (now, revision) = (Instant::now(), feed.revision());
        Throttle { feed, before: revision, slice_began: now, measured_from: (now, revision) }
    }

    /// Yields, and pauses if the slice is used up. `caught_up` is the progress on this segment, in
    /// revisions.
    pub async fn yield_to_writers(&mut self, caught_up: i64) {
        // Let streams send what was just queued, which is part of the work.
        tokio::task::yield_now().await;
        let busy = self.slice_began.elapsed();
        if busy < limits::WATCH_SLICE {
            return;
        }
        let mut revision = self.feed.revision();
        let pause = Pause::after(busy, caught_up, self.writes_per_s(revision), self.before);
        while !pause.has_ended(revision) {
            sleep_until(pause.until.min(Instant::now() + limits::WATCH_IDLE_CHECK)).await;
            if std::mem::replace(&mut revision, self.feed.revision()) == revision {
                break;
            }
        }
        self.slice_began = Instant::now();
    }

    fn writes_per_s(&mut self, revision: i64) -> f64 {
        let (since, first) = self.measured_from;
        if since.elapsed() >= RATE_WINDOW {
            self.measured_from = (Instant::now(), revision);
        }
        (revision - first) as f64 / since.elapsed().as_secs_f64()
    }

    /// Ends a segment of `caught_up` revisions. Pauses end slightly late, so writes beyond this
    /// segment's share count against the next.
    pub fn end_segment(&mut self, caught_up: i64) {
        self.before = self.feed.revision().min(self.before + caught_up / 2);
    }
}

/// A pause in reading from storage. It ends at a deadline, or earlier if writers advance too far.
struct Pause {
    until: Instant,
    until_revision: i64,
}

impl Pause {
    /// The pause after catching up `caught_up` revisions in `busy` time. Writes count from `revision`.
    fn after(busy: Duration, caught_up: i64, writes_per_s: f64, revision: i64) -> Pause {
        let factor = (writes_per_s / limits::WATCH_PAUSE_WRITES_PER_S) as u32;
        let pause = busy * factor.min(limits::WATCH_PAUSE_FACTOR);
        Pause { until: Instant::now() + pause, until_revision: revision + caught_up / 2 }
    }

    fn has_ended(&self, revision: i64) -> bool {
        Instant::now() >= self.until || revision >= self.until_revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORK: Duration = Duration::from_millis(5);

    async fn write(feed: &EventFeed, mut written: u64, writes_per_ms: u64) {
        loop {
            feed.publish(1 + written, None);
            tokio::time::sleep(Duration::from_millis(1)).await;
            written += writes_per_ms;
        }
    }

    /// The pause after 1,000 revisions, if `written` revisions were written meanwhile and writes
    /// continue at this rate.
    async fn paused(written: u64, writes_per_ms: u64) -> Duration {
        let feed = EventFeed::new(1, 1);
        let mut throttle = Throttle::new(&feed);
        tokio::time::advance(WORK).await;
        let worked = Instant::now();
        tokio::select! {
            biased;
            () = write(&feed, written, writes_per_ms) => unreachable!(),
            () = throttle.yield_to_writers(1_000) => worked.elapsed(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_only_while_gaining_on_active_writers() {
        assert_eq!(paused(0, 0).await, Duration::ZERO);
        assert_eq!(paused(100, 0).await, limits::WATCH_IDLE_CHECK);
        assert_eq!(paused(100, 1).await, WORK * limits::WATCH_PAUSE_FACTOR);
        assert_eq!(paused(3, 1).await, WORK * 3);
        assert_eq!(paused(100, 10).await, Duration::from_millis(40));
        assert_eq!(paused(500, 10).await, Duration::ZERO);
    }

    /// With large values, more revisions are written in the shortest pause than a segment holds.
    #[tokio::test(start_paused = true)]
    async fn short_segments_gain_on_fast_writers() {
        let feed = EventFeed::new(1, 1);
        let catch_up = async {
            let mut throttle = Throttle::new(&feed);
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_millis(1)).await;
                throttle.yield_to_writers(60).await;
                throttle.end_segment(60);
            }
        };
        tokio::select! {
            biased;
            () = write(&feed, 0, 10) => unreachable!(),
            () = catch_up => assert!((3_000..=3_100).contains(&feed.revision()), "{}", feed.revision()),
        }
    }

    #[test]
    fn pause_ends_before_writers_outrun_the_catch_up() {
        let (busy, revision) = (Duration::from_secs(10), 5_000);
        let after = |written| Pause::after(busy, 1_000, written, revision);
        for idle in [-5.0, 0.0, 150.0] {
            assert!(after(idle).has_ended(revision));
        }
        for written in [200.0, 90_000.0] {
            assert!(!after(written).has_ended(revision));
            assert!(!after(written).has_ended(revision + 499));
            // At least two revisions are read per revision written.
            assert!(after(written).has_ended(revision + 500));
        }
    }
}
