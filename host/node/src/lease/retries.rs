//! Expired leases whose revocation has failed, and when to try them again.
//!
//! One such lease must hold up neither other leases nor client writes:
//! - A failed command does not say which of its leases is at fault, so each is tried alone, at once.
//! - A lease that fails alone backs off, and is retried alone.
//! - After a failure, all retries pause for several times as long as the attempt took. They resume
//!   with one lease, and the number doubles with each round that succeeds.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::{Duration, Instant};

use crate::limits;

/// A lease's ID, and the index of the entry that granted it.
pub type Grant = (i64, u64);

/// Each lease is here at most once, and a revoked one only until it is due.
#[derive(Debug, Default)]
pub struct Retries {
    /// The leases of a failed command, which have not been tried alone yet.
    suspects: Vec<Grant>,
    failed: BinaryHeap<Reverse<(Instant, Grant)>>,
    paused_until: Option<Instant>,
    /// The number of leases that were retried since the last failure.
    streak: usize,
}

impl Retries {
    pub fn add_suspects(&mut self, leases: &[Grant]) {
        self.suspects.extend(leases);
    }

    /// Records that a lease has failed alone `failures` times, the last in an attempt that `took`
    /// this long.
    pub fn add_failed(&mut self, lease: Grant, failures: u32, now: Instant, took: Duration) {
        let backoff = limits::LEASE_RETRY_MIN.saturating_mul(2_u32.saturating_pow(failures - 1));
        self.failed.push(Reverse((now + backoff.min(limits::LEASE_RETRY_MAX), lease)));
        self.paused_until =
            self.paused_until.max(Some(now + took * limits::LEASE_RETRY_PAUSE_FACTOR));
        self.streak = 0;
    }

    /// When the next lease that has failed alone is due.
    pub fn next(&self) -> Option<Instant> {
        let Reverse((due, _)) = *self.failed.peek()?;
        Some(self.paused_until.map_or(due, |paused| paused.max(due)))
    }

    pub fn has_due(&self, now: Instant) -> bool {
        !self.suspects.is_empty() || self.next().is_some_and(|due| due <= now)
    }

    /// Takes the suspects, and up to `limit` failed leases that are due.
    pub fn take(&mut self, now: Instant, limit: usize) -> Vec<Grant> {
        let mut due = std::mem::take(&mut self.suspects);
        for _ in 0..limit.min(self.streak + 1) {
            if self.next().is_some_and(|due| due <= now) {
                due.extend(self.failed.pop().map(|Reverse((_, lease))| lease));
                self.streak += 1;
            }
        }
        due
    }
}
