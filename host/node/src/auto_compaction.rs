//! Automatic compaction on etcd's schedule (server/etcdserver/api/v3compactor).
//!
//! Every member tracks the schedule, so that a new leader knows the earlier revisions. Only the
//! leader compacts, and not while a compaction is in progress: a state machine before 1.0.4 would
//! restart its scan, so with a short period none would ever reach the last keys.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use instar_config::AutoCompaction;
use instar_storage::Views;
use tokio::time::Instant;

use super::{Node, kv_requests};

/// The longest time between two periodic compactions.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// How often the revision is sampled per compaction interval.
const SAMPLES: u32 = 10;
/// The check interval in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// OutOfRange, which the machine returns for a revision that is already compacted.
const COMPACTED_CODE: u32 = 11;

/// Runs on the Raft runtime until it shuts down.
pub async fn run(config: AutoCompaction, node: Arc<Node>, views: Views) {
    let started = Instant::now();
    let mut schedule = Schedule::new(config);
    loop {
        schedule.sample(revision(&views));
        tokio::time::sleep(schedule.interval()).await;
        if !node.status.leader.leads() || is_compacting(&node, &views) {
            continue;
        }
        let Some(revision) = schedule.due(started.elapsed(), revision(&views)) else { continue };
        match node.own_handle().propose(kv_requests::compact(revision)).await {
            Ok(outcome) => match outcome.response {
                Err(refusal) if refusal.code != COMPACTED_CODE => {
                    tracing::warn!(revision, error = refusal.message, "failed auto compaction");
                }
                _ => {
                    tracing::info!(revision, "completed auto compaction");
                    schedule.done(started.elapsed(), revision);
                }
            },
            Err(error) => tracing::warn!(revision, error = %error, "failed auto compaction"),
        }
    }
}

/// False if the machine cannot tell. A compaction then reports its own failure.
fn is_compacting(node: &Node, views: &Views) -> bool {
    let reply = node.machines.reader().query(&views.latest(), &kv_requests::compaction_progress());
    reply.is_ok_and(|reply| kv_requests::is_compacting(&reply.body))
}

/// The current revision. An empty store has revision 1.
fn revision(views: &Views) -> i64 {
    i64::try_from(views.latest().applied_state().revision).unwrap_or(i64::MAX).max(1)
}

/// What to compact, and when.
#[derive(Debug)]
enum Schedule {
    Periodic {
        period: Duration,
        /// The revisions that were sampled within the last period, oldest first.
        samples: VecDeque<i64>,
        last_revision: i64,
        last_success: Duration,
        /// The time from the last success to the next compaction. Initially the whole period.
        pause: Duration,
    },
    Revision {
        retention: i64,
        last_revision: i64,
    },
}

impl Schedule {
    fn new(config: AutoCompaction) -> Self {
        match config {
            AutoCompaction::Periodic(period) => Schedule::Periodic {
                period,
                samples: VecDeque::new(),
                last_revision: 0,
                last_success: Duration::ZERO,
                pause: period,
            },
            AutoCompaction::Revision(retention) => {
                Schedule::Revision { retention, last_revision: 0 }
            }
        }
    }

    /// The time between two checks.
    fn interval(&self) -> Duration {
        match self {
            Schedule::Periodic { period, .. } => (*period).min(MAX_INTERVAL) / SAMPLES,
            Schedule::Revision { .. } => REVISION_INTERVAL,
        }
    }

    /// Records the current revision. Call it before each wait.
    fn sample(&mut self, revision: i64) {
        let interval = self.interval();
        if let Schedule::Periodic { period, samples, .. } = self {
            samples.push_back(revision);
            let max_samples = period.as_nanos() / interval.as_nanos().max(1) + 1;
            if samples.len() as u128 > max_samples {
                samples.pop_front();
            }
        }
    }

    /// The revision to compact, if a compaction is due.
    fn due(&mut self, now: Duration, revision: i64) -> Option<i64> {
        match self {
            Schedule::Periodic { period, samples, last_revision, last_success, pause } => {
                let revision = *samples.front()?;
                if now.saturating_sub(*last_success) < *pause || revision == *last_revision {
                    return None;
                }
                *pause = (*period).min(MAX_INTERVAL);
                Some(revision)
            }
            Schedule::Revision { retention, last_revision } => {
                let revision = revision - *retention;
                (revision > 0 && revision != *last_revision).then_some(revision)
            }
        }
    }

    fn done(&mut self, now: Duration, revision: i64) {
        match self {
            Schedule::Periodic { last_revision, last_success, .. } => {
                *last_revision = revision;
                *last_success = now;
            }
            Schedule::Revision { last_revision, .. } => *last_revision = revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns (interval number, compacted revision) pairs, with 10 new revisions per interval.
    fn run(mut schedule: Schedule, intervals: u32) -> Vec<(u32, i64)> {
        let mut compacted = Vec::new();
        for number in 0..intervals {
            schedule.sample(i64::from(number) * 10 + 1);
            let now = schedule.interval() * (number + 1);
            if let Some(revision) = schedule.due(now, i64::from(number + 1) * 10 + 1) {
                compacted.push((number + 1, revision));
                schedule.done(now, revision);
            }
        }
        compacted
    }

    /// The values are from etcd's periodic_test.go.
    #[test]
    fn short_period_compacts_once_per_period() {
        let schedule = Schedule::new(AutoCompaction::Periodic(10 * MINUTE));
        assert_eq!(schedule.interval(), MINUTE);
        assert_eq!(run(schedule, 35), [(10, 1), (20, 91), (30, 191)]);
    }

    #[test]
    fn long_period_compacts_hourly() {
        let schedule = Schedule::new(AutoCompaction::Periodic(2 * 60 * MINUTE));
        assert_eq!(schedule.interval(), 6 * MINUTE);
        assert_eq!(run(schedule, 45), [(20, 1), (30, 91), (40, 191)]);
    }

    #[test]
    fn failed_compaction_is_retried_after_one_interval() {
        let mut schedule = Schedule::new(AutoCompaction::Periodic(10 * MINUTE));
        for number in 0..10 {
            schedule.sample(number + 1);
        }
        assert_eq!(schedule.due(10 * MINUTE, 0), Some(1));
        schedule.sample(11);
        schedule.sample(12);
        assert_eq!(schedule.due(11 * MINUTE, 0), Some(2));
    }

    #[test]
    fn revision_mode_skips_unchanged_revisions() {
        let mut schedule = Schedule::new(AutoCompaction::Revision(100));
        assert_eq!(schedule.interval(), 5 * MINUTE);
        assert_eq!(schedule.due(MINUTE, 100), None);
        assert_eq!(schedule.due(MINUTE, 130), Some(30));
        schedule.done(MINUTE, 30);
        assert_eq!(schedule.due(MINUTE, 130), None);
        assert_eq!(schedule.due(MINUTE, 131), Some(31));
    }
}
