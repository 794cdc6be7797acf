//! Decides which archived objects of one cluster have expired. The *cutoff* is the start of the retention
//! period.
//!
//! Invariants:
//! - After the expired objects are deleted, the archive can still restore every point since the cutoff, and
//!   its latest point however old that is.
//! - A clock that jumps ahead moves the cutoff only by a bounded step, so it cannot expire the whole archive.
//!
//! Retention keeps a chain's last base from before the cutoff, and deletes the objects that precede that base, bases
//! first. It deletes an older chain once all of that chain is before the cutoff, and the current chain has a base.
//!
//! An object's age is the sum of the pauses between uploads. Each pause counts as at most `--archive-base-interval` or
//! an eighth of the retention, whichever is less.

use std::time::Duration;

use crate::archived_log::{ArchivedLog, ranges_of};
use crate::limits;
use crate::object::{Chain, Kind, Object};

/// How long objects are kept, and what this member's two clocks say.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    pub period: Duration,
    pub base_interval: Duration,
    pub now_ms: u64,
    /// For how long the archive has had no new segment, by the monotonic clock.
    pub idle: Duration,
}

impl ArchivedLog {
    /// The time from which points are kept. An object's age is the sum of the intervals between the objects
    /// after it. Each interval counts only up to a limit, because it may be a jump of the clock. A cluster
    /// that rarely writes therefore keeps its objects longer.
    pub fn cutoff_ms(&self, retention: Retention) -> u64 {
        let Retention { period, base_interval, now_ms, idle } = retention;
        let as_ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let step_max_ms = as_ms(base_interval.min(period / limits::ARCHIVE_RETENTION_STEPS)).max(1);
        let mut objects = Vec::from_iter(self.chains.values().flatten());
        objects.sort_by_key(|it| std::cmp::Reverse(it.end.time_ms));
        let mut bases = objects.iter().filter(|it| it.kind == Kind::Base);
        let Some(oldest_kept) = bases.nth(limits::ARCHIVE_BASES_MIN - 1) else { return 0 };

        let (mut age_ms, mut next_ms, mut limit_ms) = (0u64, now_ms, step_max_ms.max(as_ms(idle)));
        for time_ms in objects.iter().map(|it| it.end.time_ms) {
            age_ms = age_ms.saturating_add(next_ms.saturating_sub(time_ms).min(limit_ms));
            if age_ms > as_ms(period) {
                let by_wall_clock = now_ms.saturating_sub(as_ms(period));
                return (time_ms + 1).min(by_wall_clock).min(oldest_kept.end.time_ms);
            }
            (next_ms, limit_ms) = (time_ms, step_max_ms);
        }
        0
    }

    /// The objects that no point since `cutoff_ms` needs. `current` is the chain that the cluster
    /// continues. Bases come first, so that an interrupted deletion leaves none without its log.
    pub fn expired(&self, current: &Chain, cutoff_ms: u64) -> Vec<Object> {
        let can_restore =
            self.chains.get(current).is_some_and(|objects| !ranges_of(objects, &[]).is_empty());
        let mut expired = Vec::new();
        for (chain, objects) in &self.chains {
            // An object that follows a retained one is retained, whatever its uploader's clock said.
            let retained = objects.iter().filter(|it| it.end.time_ms >= cutoff_ms);
            let first_retained = retained.map(position).min();
            let is_old = |it: &&Object| first_retained.is_none_or(|first| position(it) < first);
            let old = Vec::from_iter(objects.iter().filter(is_old));
            if chain < current && can_restore && old.len() == objects.len() {
                expired.extend(old);
            } else if let Some(base) = old.iter().rfind(|it| it.kind == Kind::Base) {
                expired.extend(old.iter().filter(|it| supersedes(base, it)));
            }
        }
        self.assert_not_needed(&expired, current, cutoff_ms);
        // Damaged objects restore nothing, and would make every later verification fail.
        expired.extend(self.damaged.iter().filter(|it| it.end.time_ms < cutoff_ms));
        expired.sort_by_key(|object| object.kind != Kind::Base);
        expired.into_iter().cloned().collect()
    }

    /// A deletion cannot be undone, so the choice is checked in every build.
    fn assert_not_needed(&self, expired: &[&Object], current: &Chain, cutoff_ms: u64) {
        let of_current = self.chains.get(current).into_iter().flatten();
        let last_base = of_current.filter(|it| it.kind == Kind::Base).max_by_key(|it| position(it));
        for object in expired {
            assert_eq!(object.chain.cluster, current.cluster, "{object} is another cluster's");
            assert!(object.end.time_ms < cutoff_ms, "{object} is within the retention period");
            if object.chain == *current {
                let is_superseded = last_base.is_some_and(|base| supersedes(base, object));
                assert!(is_superseded, "the latest point needs {object}");
            }
        }
    }
}

/// Orders the objects of a chain. An idle cluster gets several bases at one index from
/// `archive base`, and they follow the segment that ends there.
fn position(object: &Object) -> (u64, bool, u64) {
    (object.end.index, object.kind == Kind::Base, object.end.time_ms)
}

/// The segment that ends at a base stays, because the next upload continues from it.
fn supersedes(base: &Object, other: &Object) -> bool {
    match other.kind {
        Kind::Base => position(other) < position(base),
        Kind::Segment { .. } => other.end.index < base.end.index,
    }
}
