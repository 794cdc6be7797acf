//! The leader's lease deadlines. The caller passes the time in; nothing here waits.
//!
//! A renewal only moves the lease's deadline, and the heap is updated lazily when the entry reaches
//! its head. The heap has an entry for every lease, never later than its deadline, and may have
//! stale entries for removed leases.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::time::{Duration, Instant};

use super::retries::{Grant, Retries};
use super::row::LeaseRow;

/// A lease is checkpointed after this long without a renewal. The same interval as in etcd.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// A lease that a new leader has inherited is checkpointed once this fraction of its remaining TTL
/// has passed without a renewal, so that it expires however often the leader changes. Clients renew
/// after a third, and so cause no checkpoints.
const INHERITED_SHARE: f64 = 0.4;
/// Checkpoints have a resolution of one second.
const SHORTEST_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// A heap is rebuilt when its stale entries outnumber the leases by more than this.
const STALE_ENTRIES: usize = 1024;
/// After this many failed revocations, a renewal no longer waits for the lease to be revoked. A
/// single failure may be a lost proposal.
const FAILURES_UNTIL_UNKNOWN: u32 = 2;

/// The result of renewing a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// Renewed, with this TTL in seconds.
    Renewed(i64),
    Unknown,
    /// The lease has expired and is being revoked.
    Expired,
    /// The log may hold a shorter TTL. Clear the checkpoints up to this one first
    /// ([`Timers::checkpoint_cleared`]).
    Checkpointed(u64),
}

#[derive(Debug)]
struct Timer {
    granted_index: u64,
    ttl_s: i64,
    deadline: Instant,
    /// Whether its revocation is in flight, or waits for a retry.
    taken: bool,
    /// How often a command that revoked only this lease has failed.
    failures: u32,
    /// Whether it was ever taken: a proposal to revoke it may be in the log, so it must not be
    /// renewed.
    has_expired: bool,
    /// The time of the last renewal. `None` if it was inherited from an earlier leader and not
    /// renewed since.
    renewed: Option<Instant>,
    /// The number of checkpoints proposed, including an inherited one.
    checkpoints: u64,
    /// How many of them have been cleared through the log.
    cleared: u64,
}

impl Timer {
    /// The time of the next checkpoint. `None` if the lease expires first.
    fn next_checkpoint(&self, now: Instant, left: Duration) -> Option<Instant> {
        let interval = match self.renewed {
            Some(_) => CHECKPOINT_INTERVAL,
            None => left.min(CHECKPOINT_INTERVAL * 3).mul_f64(INHERITED_SHARE),
        };
        let interval = interval.clamp(SHORTEST_CHECKPOINT_INTERVAL, CHECKPOINT_INTERVAL);
        (left > interval).then(|| later(now, interval))
    }
}

type Queue = BinaryHeap<Reverse<(Instant, i64)>>;

/// The timers of all leases, for one term of this member's leadership.
#[derive(Debug)]
pub struct Timers {
    pub term: u64,
    minimum_ttl_s: i64,
    leases: HashMap<i64, Timer>,
    deadlines: Queue,
    checkpoints: Queue,
    retries: Retries,
}

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(seconds.max(0) as u64)
}

/// `base + by`, capped at about three centuries.
fn later(base: Instant, by: Duration) -> Instant {
    const CENTURIES: Duration = Duration::from_secs(10_000_000_000);
    base.checked_add(by.min(CENTURIES)).unwrap_or(base)
}

impl Timers {
    /// Creates a new leader's timers. Each lease gets its full TTL, or its checkpointed remainder,
    /// plus `extension`.
    pub fn begin(
        term: u64,
        minimum_ttl_s: i64,
        rows: &[LeaseRow],
        now: Instant,
        extension: Duration,
    ) -> Self {
        let mut timers = Self {
            term,
            minimum_ttl_s,
            leases: HashMap::with_capacity(rows.len()),
            deadlines: BinaryHeap::with_capacity(rows.len()),
            checkpoints: Queue::new(),
            retries: Retries::default(),
        };
        for row in rows {
            // A lease without a grant index may come from etcd, whose last leader renews leases for
            // up to two election timeouts after it has lost its quorum.
            let extension = if row.granted_index == 0 { extension * 2 } else { extension };
            timers.insert(row, now, Some(extension));
        }
        timers
    }

    /// `extension` is set for an inherited lease.
    fn insert(&mut self, row: &LeaseRow, now: Instant, extension: Option<Duration>) {
        // It may have been granted by a member with a shorter election timeout.
        let ttl_s = row.ttl_s.max(self.minimum_ttl_s);
        let left_s = if row.remaining_s > 0 { row.remaining_s.min(ttl_s) } else { ttl_s };
        let deadline = later(now, seconds(left_s) + extension.unwrap_or_default());
        let timer = Timer {
            granted_index: row.granted_index,
            ttl_s,
            deadline,
            taken: false,
            failures: 0,
            has_expired: false,
            renewed: extension.is_none().then_some(now),
            checkpoints: u64::from(row.remaining_s > 0),
            cleared: 0,
        };
        if let Some(at) = timer.next_checkpoint(now, seconds(left_s)) {
            self.checkpoints.push(Reverse((at, row.id)));
        }
        self.leases.insert(row.id, timer);
        self.deadlines.push(Reverse((deadline, row.id)));
    }

    /// Records that a lease row was written. Only a grant changes the timers; a checkpoint does
    /// not.
    pub fn written(&mut self, row: &LeaseRow, now: Instant) {
        let known = self.leases.get(&row.id).map(|timer| timer.granted_index);
        if known != Some(row.granted_index) {
            self.insert(row, now, None);
        }
    }

    /// Records that a lease was revoked.
    pub fn removed(&mut self, id: i64) {
        self.leases.remove(&id);
        if self.deadlines.len() > 2 * self.leases.len() + STALE_ENTRIES {
            let entry = |(id, timer): (&i64, &Timer)| Reverse((timer.deadline, *id));
            self.deadlines = self.leases.iter().map(entry).collect();
        }
        if self.checkpoints.len() > 2 * self.leases.len() + STALE_ENTRIES {
            let mut entries = std::mem::take(&mut self.checkpoints).into_vec();
            entries.retain(|Reverse((_, id))| self.leases.contains_key(id));
            entries.sort_unstable_by_key(|Reverse((time, id))| (*id, *time));
            entries.dedup_by_key(|Reverse((_, id))| *id);
            self.checkpoints = entries.into();
        }
    }

    pub fn renew(&mut self, id: i64, now: Instant) -> Renewal {
        let Some(timer) = self.leases.get_mut(&id) else { return Renewal::Unknown };
        if timer.failures >= FAILURES_UNTIL_UNKNOWN {
            return Renewal::Unknown;
        }
        if timer.has_expired || timer.deadline <= now {
            return Renewal::Expired;
        }
        if timer.cleared < timer.checkpoints {
            return Renewal::Checkpointed(timer.checkpoints);
        }
        timer.deadline = later(now, seconds(timer.ttl_s));
        timer.renewed = Some(now);
        Renewal::Renewed(timer.ttl_s)
    }

    /// Records that a lease's checkpoints up to `checkpoint` have been cleared through the log.
    pub fn checkpoint_cleared(&mut self, id: i64, checkpoint: u64) {
        if let Some(timer) = self.leases.get_mut(&id) {
            timer.cleared = timer.cleared.max(checkpoint.min(timer.checkpoints));
        }
    }

    /// The remaining TTL in whole seconds. Negative for a lease that has expired but is not revoked
    /// yet.
    pub fn remaining_s(&self, id: i64, now: Instant) -> Option<i64> {
        let timer = self.leases.get(&id)?;
        let left = timer.deadline.saturating_duration_since(now).as_secs();
        let overdue = now.saturating_duration_since(timer.deadline).as_secs();
        Some(left as i64 - overdue as i64)
    }

    /// Whether a lease has expired or needs a checkpoint.
    pub fn has_due(&mut self, now: Instant) -> bool {
        self.retries.has_due(now)
            || self.first_expired(now).or_else(|| self.first_to_checkpoint(now)).is_some()
    }

    /// Returns the first expired lease, updating stale entries at the head of the queue.
    fn first_expired(&mut self, now: Instant) -> Option<i64> {
        loop {
            let Reverse((_, id)) = *self.deadlines.peek().filter(|head| head.0.0 <= now)?;
            let deadline = self.leases.get(&id).filter(|timer| !timer.taken).map(|it| it.deadline);
            if deadline.is_some_and(|deadline| deadline <= now) {
                return Some(id);
            }
            self.deadlines.pop();
            self.deadlines.extend(deadline.map(|deadline| Reverse((deadline, id))));
        }
    }

    /// Like [`Self::first_expired`], for a lease that needs a checkpoint.
    fn first_to_checkpoint(&mut self, now: Instant) -> Option<i64> {
        loop {
            let Reverse((_, id)) = *self.checkpoints.peek().filter(|head| head.0.0 <= now)?;
            let timer = self.leases.get(&id).filter(|timer| timer.deadline > now);
            let quiet =
                |timer: &Timer| timer.renewed.map_or(now, |at| later(at, CHECKPOINT_INTERVAL));
            let due = timer.map(quiet);
            if due.is_some_and(|due| due <= now) {
                return Some(id);
            }
            self.checkpoints.pop();
            self.checkpoints.extend(due.map(|due| Reverse((due, id))));
        }
    }

    /// Takes up to `limit` expired leases, as pairs of ID and granting index. They can no longer be
    /// renewed, and are not returned again unless they are put back.
    pub fn take_expired(&mut self, now: Instant, limit: usize) -> Vec<(i64, u64)> {
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some(id) = self.first_expired(now)
            && let Some(timer) = self.leases.get_mut(&id)
        {
            self.deadlines.pop();
            // The clock may be set back after an outage; the decision stands.
            timer.taken = true;
            timer.has_expired = true;
            expired.push((id, timer.granted_index));
        }
        expired
    }

    /// Takes the leases of each command to propose now: one for up to `limit` leases that have just
    /// expired, and one for each lease that is retried.
    pub fn take_commands(&mut self, now: Instant, limit: usize) -> Vec<Vec<Grant>> {
        let mut retried = self.retries.take(now, limit);
        retried
            .retain(|(id, index)| self.leases.get(id).is_some_and(|it| it.granted_index == *index));
        let expired = Some(self.take_expired(now, limit)).filter(|leases| !leases.is_empty());
        expired.into_iter().chain(retried.into_iter().map(|lease| vec![lease])).collect()
    }

    /// Records that a command has not revoked its leases, in an attempt that `took` this long.
    /// Returns the ID of a lease that has failed alone for the first time.
    pub fn failed(&mut self, leases: &[Grant], now: Instant, took: Duration) -> Option<i64> {
        let [(id, index)] = *leases else {
            self.retries.add_suspects(leases);
            return None;
        };
        let timer = self.leases.get_mut(&id).filter(|timer| timer.granted_index == index)?;
        timer.failures = timer.failures.saturating_add(1);
        self.retries.add_failed((id, index), timer.failures, now, took);
        (timer.failures == 1).then_some(id)
    }

    /// Puts back taken leases whose revocation was not attempted.
    pub fn put_back(&mut self, leases: &[(i64, u64)], now: Instant) {
        for (id, granted_index) in leases {
            if let Some(timer) = self.leases.get_mut(id)
                && timer.granted_index == *granted_index
            {
                timer.taken = false;
                self.deadlines.push(Reverse((now, *id)));
            }
        }
    }

    /// Takes up to `limit` leases that need a checkpoint, as pairs of ID and remaining seconds.
    /// They count as checkpointed from now on.
    pub fn take_checkpoints(&mut self, now: Instant, limit: usize) -> Vec<(i64, i64)> {
        let mut due = Vec::new();
        while due.len() < limit
            && let Some(id) = self.first_to_checkpoint(now)
            && let Some(timer) = self.leases.get_mut(&id)
        {
            self.checkpoints.pop();
            let left = timer.deadline - now;
            let left_s = left.as_secs() as i64 + i64::from(left.subsec_nanos() > 0);
            if left_s < timer.ttl_s {
                timer.checkpoints += 1;
                due.push((id, left_s));
            }
            self.checkpoints.extend(timer.next_checkpoint(now, left).map(|at| Reverse((at, id))));
        }
        due
    }

    /// The earliest time at which something may be due.
    pub fn next(&self) -> Option<Instant> {
        let first = |queue: &Queue| queue.peek().map(|Reverse((time, _))| *time);
        first(&self.deadlines)
            .into_iter()
            .chain(first(&self.checkpoints))
            .chain(self.retries.next())
            .min()
    }
}
