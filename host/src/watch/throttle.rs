//! How catching up from the storage gives way to those who write.
//!
//! A stretch is tens of milliseconds of work for a runtime that serves clients, and for all such runtimes at the same moment. Done
//! in one go, it stops every put for as long. So it is done in slices, with a pause behind each.
//!
//! Invariant: a pause ends once half as many revisions have been written as were caught up with. So watchers get there.

use std::time::Duration;

use instar_config::limits;
use tokio::time::{Instant, sleep_until};

use crate::apply::EventFeed;

/// The work on stretches, one behind the other.
pub struct Pace<'f> {
    feed: &'f EventFeed,
    /// The revision from which writes count against this stretch.
    before: i64,
    slice_began: Instant,
}

impl<'f> Pace<'f> {
    pub fn new(feed: &'f EventFeed) -> Self {
        Pace { feed, before: feed.revision(), slice_began: Instant::now() }
    }

    /// After a step, with which the work on this stretch amounts to so many revisions.
    pub async fn give_way(&mut self, caught_up: i64) {
        // Streams send what they were just told, which is a part of the work.
        tokio::task::yield_now().await;
        let busy = self.slice_began.elapsed();
        if busy < limits::WATCH_SLICE {
            return;
        }
        let mut revision = self.feed.revision();
        let pause = Pause::after(busy, caught_up, revision - self.before, self.before);
        while !pause.is_over(revision) {
            sleep_until(pause.until.min(Instant::now() + limits::WATCH_LULL)).await;
            if std::mem::replace(&mut revision, self.feed.revision()) == revision {
                break;
            }
        }
        self.slice_began = Instant::now();
    }

    /// Behind a stretch of so many revisions. Pauses end a little late: what was written beyond its share counts against the next.
    pub fn end_stretch(&mut self, caught_up: i64) {
        self.before = self.feed.revision().min(self.before + caught_up / 2);
    }
}

/// The storage is left alone until it is time, or until others have written so much that it would be too long.
struct Pause {
    until: Instant,
    until_revision: i64,
}

impl Pause {
    /// After so many revisions were caught up with in this time, while so many were written since `revision`.
    fn after(busy: Duration, caught_up: i64, written: i64, revision: i64) -> Pause {
        // An idle server has nobody to give way to.
        let is_idle = written * 1_000 <= caught_up;
        let pause = if is_idle { Duration::ZERO } else { busy * limits::WATCH_RESTS };
        Pause { until: Instant::now() + pause, until_revision: revision + caught_up / 2 }
    }

    fn is_over(&self, revision: i64) -> bool {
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

    /// How long it pauses after 1,000 revisions, if others wrote so many meanwhile and go on at this rate.
    async fn paused(written: u64, writes_per_ms: u64) -> Duration {
        let feed = EventFeed::new(1, 1);
        let mut pace = Pace::new(&feed);
        tokio::time::advance(WORK).await;
        let worked = Instant::now();
        tokio::select! {
            biased;
            () = write(&feed, written, writes_per_ms) => unreachable!(),
            () = pace.give_way(1_000) => worked.elapsed(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_waits_only_for_writers_that_are_there_and_that_it_gains_on() {
        assert_eq!(paused(0, 0).await, Duration::ZERO);
        assert_eq!(paused(100, 0).await, limits::WATCH_LULL);
        assert_eq!(paused(100, 1).await, WORK * limits::WATCH_RESTS);
        assert_eq!(paused(100, 10).await, Duration::from_millis(40));
        assert_eq!(paused(500, 10).await, Duration::ZERO);
    }

    /// As where values are long: more is written in the shortest pause than a stretch has.
    #[tokio::test(start_paused = true)]
    async fn short_stretches_gain_on_quick_writers() {
        let feed = EventFeed::new(1, 1);
        let catch_up = async {
            let mut pace = Pace::new(&feed);
            for _ in 0..100 {
                tokio::time::sleep(Duration::from_millis(1)).await;
                pace.give_way(60).await;
                pace.end_stretch(60);
            }
        };
        tokio::select! {
            biased;
            () = write(&feed, 0, 10) => unreachable!(),
            () = catch_up => assert!((3_000..=3_100).contains(&feed.revision()), "{}", feed.revision()),
        }
    }

    #[test]
    fn catching_up_pauses_while_others_write_and_gets_there_all_the_same() {
        let (busy, revision) = (Duration::from_secs(10), 5_000);
        let after = |written| Pause::after(busy, 1_000, written, revision);
        for idle in [-5, 0, 1] {
            assert!(after(idle).is_over(revision));
        }
        for written in [2, 900] {
            assert!(!after(written).is_over(revision));
            assert!(!after(written).is_over(revision + 499));
            // Two are read for one that is written at least.
            assert!(after(written).is_over(revision + 500));
        }
    }
}
