//! Lets the periodic lease renewals of many clients share one quorum check.
//!
//! Most clients hold one lease, and renew it from a timer. Such renewals rarely overlap, so each would
//! cost a round between the members. A periodic renewal therefore waits for the next tick of
//! `limits::RENEWAL_ROUND_INTERVAL`, at which all waiting renewals start together.
//!
//! Invariants:
//! - Waiting changes no guarantee, because the quorum check begins after the wait.
//! - A renewal waits only while its lease has at least half of its TTL left.
//! - These never wait: a stream's first renewal, a client that renews in a loop, and a renewal that
//!   follows no other periodic one within the interval.

use std::time::{Duration, Instant};

use instar_env::tick;
use parking_lot::Mutex;

use crate::limits;

/// The latest renewal that a stream has answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Renewed {
    pub(crate) id: i64,
    /// When the request arrived. The lease lasts at least `ttl` from then.
    pub(crate) arrived: Instant,
    pub(crate) ttl: Duration,
}

impl Renewed {
    /// Whether a renewal of lease `id` at `now` comes from a timer, and long before the lease expires.
    fn is_repeated_by_timer(self, id: i64, now: Instant) -> bool {
        let period = now.saturating_duration_since(self.arrived);
        self.id == id && (limits::SHORTEST_RENEWAL_PERIOD..=self.ttl / 2).contains(&period)
    }
}

/// Shared by all threads of a member.
#[derive(Default)]
pub(crate) struct RenewalRounds {
    /// `None` before the first periodic renewal.
    latest: Mutex<Option<Scheduled>>,
}

/// The times of the latest periodic renewal.
#[derive(Clone, Copy)]
struct Scheduled {
    arrived: Instant,
    starts: Instant,
}

impl RenewalRounds {
    /// The time to start a renewal of lease `id` that has arrived `now`, on a stream that has last
    /// answered `previous`.
    pub(crate) fn start_of(&self, id: i64, previous: Option<Renewed>, now: Instant) -> Instant {
        if !previous.is_some_and(|previous| previous.is_repeated_by_timer(id, now)) {
            return now;
        }
        let mut latest = self.latest.lock();
        let starts = match *latest {
            Some(other) if other.starts > now => other.starts,
            Some(other) if other.arrived + limits::RENEWAL_ROUND_INTERVAL > now => {
                tick::next(limits::RENEWAL_ROUND_INTERVAL)
            }
            _ => now,
        };
        *latest = Some(Scheduled { arrived: now, starts });
        starts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A renewal of lease 1, with a TTL of ten seconds.
    fn renewed(arrived: Instant) -> Option<Renewed> {
        Some(Renewed { id: 1, arrived, ttl: SECOND * 10 })
    }

    #[test]
    fn periodic_renewals_start_together_unless_they_are_alone() {
        let (rounds, now) = (RenewalRounds::default(), Instant::now());
        let start_at = |now| rounds.start_of(1, renewed(now - SECOND * 3), now);
        assert_eq!(start_at(now), now);
        let round = start_at(now);
        assert!(round > now);
        assert_eq!(start_at(round - Duration::from_millis(1)), round);
        let quiet = round + limits::RENEWAL_ROUND_INTERVAL;
        assert_eq!(start_at(quiet), quiet);
    }

    #[test]
    fn other_renewals_start_at_once_beside_periodic_ones() {
        let (rounds, now) = (RenewalRounds::default(), Instant::now());
        let periodic = renewed(now - SECOND * 3);
        rounds.start_of(1, periodic, now);
        for (what, id, previous) in [
            ("the first of a stream", 1, None),
            ("another lease", 2, periodic),
            ("a loop", 1, renewed(now - SECOND / 10)),
            ("a lease that expires soon", 1, renewed(now - SECOND * 6)),
        ] {
            assert_eq!(rounds.start_of(id, previous, now), now, "{what}");
        }
        assert!(rounds.start_of(1, periodic, now) > now);
    }
}
