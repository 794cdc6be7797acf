//! The schedule of periodic compaction, without a clock or I/O.
//!
//! Invariant: a sample's revision has existed for at least the sample's age, so no revision is
//! compacted early. An age grows only while this member runs, by its monotonic clock. The recorded
//! times of revisions (`member/times`) cannot give that guarantee: they come from the leaders' wall
//! clocks, and after a restart a clock that was set forward looks the same as a long downtime.

use std::time::Duration;

use crate::limits;

/// The longest time between two compactions.
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// The checks in the time between two compactions.
const CHECKS: u32 = 10;
/// The shortest time between two checks, because each may write a file.
const MIN_WAIT: Duration = Duration::from_millis(100);

/// A revision that was current `age` ago, or earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sample {
    pub revision: i64,
    pub age: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Compaction {
    revision: i64,
    uptime: Duration,
}

/// What to compact, and when.
#[derive(Debug)]
pub(super) struct Schedule {
    period: Duration,
    /// Oldest first. Only the first may be as old as the period.
    samples: Vec<Sample>,
    /// For how long this process had run at the last call of `sample`.
    uptime: Duration,
    /// The last compaction by this process.
    last: Option<Compaction>,
}

impl Schedule {
    /// Continues with the samples of an earlier process. Those above the current `revision` are
    /// dropped: their writes were lost, and new writes will get the same revisions.
    pub fn new(period: Duration, mut samples: Vec<Sample>, revision: i64) -> Self {
        samples.retain(|sample| sample.revision <= revision);
        Self { period, samples, uptime: Duration::ZERO, last: None }
    }

    pub fn samples(&self) -> &[Sample] {
        &self.samples
    }

    /// The time between two compactions.
    fn pause(&self) -> Duration {
        self.period.min(MAX_PAUSE)
    }

    /// The time until the next check. A restart loses the time since the last check, so a process
    /// checks more often at first, and loses at most a tenth of its uptime.
    pub fn wait(&self) -> Duration {
        (self.uptime.min(self.pause()) / CHECKS).max(MIN_WAIT)
    }

    /// Advances the time, and notes the current revision.
    pub fn sample(&mut self, uptime: Duration, revision: i64) {
        let elapsed = uptime.saturating_sub(self.uptime);
        self.uptime = uptime;
        for sample in &mut self.samples {
            // With this limit the samples of an idle cluster stop changing, and need no saving.
            sample.age = sample.age.saturating_add(elapsed).min(self.period);
        }
        let expired = self.samples.partition_point(|sample| sample.age >= self.period);
        self.samples.drain(..expired.saturating_sub(1));
        let spacing = (self.pause() / CHECKS).max(self.period / limits::COMPACTION_SAMPLES);
        if self.samples.last().is_none_or(|last| last.revision < revision && last.age >= spacing) {
            self.samples.push(Sample { revision, age: Duration::ZERO });
        }
    }

    /// The revision to compact, if a compaction is due.
    pub fn due(&self) -> Option<i64> {
        let oldest = self.samples.first()?;
        let is_next = |last: Compaction| {
            oldest.revision > last.revision && self.uptime >= last.uptime + self.pause()
        };
        (oldest.age >= self.period && self.last.is_none_or(is_next)).then_some(oldest.revision)
    }

    pub fn done(&mut self, revision: i64) {
        self.last = Some(Compaction { revision, uptime: self.uptime });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns (check number, compacted revision) pairs, with 10 new revisions per check.
    fn compactions(period: Duration, interval: Duration, checks: u32) -> Vec<(u32, i64)> {
        let mut schedule = Schedule::new(period, Vec::new(), 1);
        let mut compacted = Vec::new();
        for number in 0..checks {
            schedule.sample(interval * number, i64::from(number) * 10 + 1);
            if let Some(revision) = schedule.due() {
                compacted.push((number, revision));
                schedule.done(revision);
            }
        }
        assert_eq!(schedule.wait(), interval);
        compacted
    }

    #[test]
    fn short_period_compacts_once_per_period() {
        assert_eq!(compactions(10 * MINUTE, MINUTE, 35), [(10, 1), (20, 101), (30, 201)]);
    }

    #[test]
    fn long_period_compacts_hourly() {
        assert_eq!(compactions(2 * HOUR, 6 * MINUTE, 45), [(20, 1), (30, 101), (40, 201)]);
    }

    #[test]
    fn failed_compaction_or_a_new_leader_compacts_at_the_next_check() {
        let mut schedule = Schedule::new(10 * MINUTE, Vec::new(), 1);
        for number in 0..=10 {
            schedule.sample(MINUTE * number, i64::from(number) + 1);
        }
        assert_eq!(schedule.due(), Some(1));
        schedule.sample(11 * MINUTE, 12);
        assert_eq!(schedule.due(), Some(2));
    }

    /// A cluster that makes one revision per second, so that a revision is also the true time.
    #[derive(Default)]
    struct Cluster {
        now: Duration,
        saved: Vec<Sample>,
        compacted: i64,
    }

    impl Cluster {
        fn revision(&self) -> i64 {
            self.now.as_secs() as i64
        }

        /// The age of the oldest revision that can be read.
        fn kept(&self) -> Duration {
            self.now - Duration::from_secs(self.compacted as u64)
        }

        /// Runs a process for `life`, and then kills it.
        fn run(&mut self, period: Duration, life: Duration) {
            let started = self.now;
            let mut schedule = Schedule::new(period, self.saved.clone(), self.revision());
            while self.now < started + life {
                schedule.sample(self.now - started, self.revision());
                self.saved = schedule.samples().to_vec();
                if let Some(revision) = schedule.due() {
                    self.compacted = revision;
                    assert!(self.kept() >= period, "only {:?} is kept", self.kept());
                    schedule.done(revision);
                }
                self.now += schedule.wait();
            }
            self.now = started + life;
        }
    }

    #[test]
    fn member_that_restarts_often_keeps_the_period_and_little_more() {
        for life in [5 * SECOND, MINUTE, 5 * MINUTE, 25 * MINUTE, 59 * MINUTE] {
            let mut cluster = Cluster::default();
            while cluster.now < 10 * HOUR {
                cluster.run(HOUR, life);
                assert!(cluster.kept() <= 80 * MINUTE + life, "{life:?}: {:?}", cluster.kept());
            }
        }
    }

    #[test]
    fn downtime_does_not_count() {
        let mut cluster = Cluster { now: MINUTE, ..Cluster::default() };
        cluster.run(HOUR, 30 * MINUTE);
        cluster.now += 1000 * HOUR;
        cluster.run(HOUR, 29 * MINUTE);
        assert_eq!(cluster.compacted, 0);
        cluster.run(HOUR, 10 * MINUTE);
        assert_eq!(cluster.compacted, 60);
    }

    /// As after a restore or a take-over, and on a new member.
    #[test]
    fn revisions_without_a_sample_count_as_new() {
        let mut cluster = Cluster { now: 1000 * HOUR, ..Cluster::default() };
        cluster.run(HOUR, HOUR);
        assert_eq!(cluster.compacted, 0);
        cluster.run(HOUR, 10 * MINUTE);
        assert_eq!(cluster.compacted, 3_600_000);
    }

    #[test]
    fn changed_period_applies_to_the_saved_samples() {
        let mut cluster = Cluster::default();
        cluster.run(HOUR, 5 * HOUR);
        let compacted = cluster.compacted;
        cluster.run(24 * HOUR, 22 * HOUR);
        assert_eq!(cluster.compacted, compacted);
        cluster.run(10 * MINUTE, SECOND);
        assert!(cluster.kept() < 30 * MINUTE, "{:?}", cluster.kept());
    }

    #[test]
    fn sample_of_a_lost_revision_is_dropped() {
        let saved = [5, 9].map(|revision| Sample { revision, age: HOUR });
        let mut schedule = Schedule::new(HOUR, saved.to_vec(), 7);
        schedule.sample(SECOND, 20);
        assert_eq!(schedule.due(), Some(5));
    }

    #[test]
    fn idle_cluster_is_compacted_once_and_its_samples_stop_changing() {
        let mut schedule = Schedule::new(HOUR, Vec::new(), 7);
        schedule.sample(SECOND, 7);
        schedule.sample(2 * HOUR, 7);
        assert_eq!(schedule.due(), Some(7));
        schedule.done(7);
        schedule.sample(9 * HOUR, 7);
        assert_eq!(schedule.due(), None);
        assert_eq!(schedule.samples(), [Sample { revision: 7, age: HOUR }]);
    }

    #[test]
    fn samples_of_a_very_long_period_are_further_apart() {
        let mut schedule = Schedule::new(HOUR * limits::COMPACTION_SAMPLES, Vec::new(), 1);
        for number in 0..100 {
            schedule.sample(6 * MINUTE * number, i64::from(number) + 1);
        }
        assert_eq!(schedule.samples().len(), 10);
    }
}
