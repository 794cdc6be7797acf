//! Counts the use of a resource, such as connections or bytes, against a limit that may change.
//!
//! The counter is lock-free and the limit is soft: each thread may exceed it by the amount of one request.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::limits;

#[derive(Debug, Default)]
pub struct Allowance {
    used: AtomicUsize,
    limit: AtomicUsize,
}

/// Holds an amount of an [`Allowance`], and returns it when dropped.
#[derive(Debug)]
pub struct Permit {
    of: Arc<Allowance>,
    amount: usize,
}

impl Allowance {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit: AtomicUsize::new(limit) })
    }

    pub(super) fn set_limit(&self, limit: u64) {
        self.limit.store(limit.try_into().unwrap_or(usize::MAX), Relaxed);
    }

    pub(super) fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// `None` if the limit is reached.
    pub(super) fn take(self: &Arc<Self>, amount: usize) -> Option<Permit> {
        let before = self.used.fetch_add(amount, Relaxed);
        let permit = Permit { of: self.clone(), amount };
        if before < self.limit() { Some(permit) } else { None }
    }

    /// How much of the shared allowance `all` this one may use: half of what the others leave free.
    pub(super) fn share_of(&self, all: &Self) -> usize {
        limits::fair_share(all.limit(), all.used().saturating_sub(self.used()), 1)
    }

    /// Takes `amount` from this allowance and from the shared one, `all`. `None` if either is at
    /// its limit, or if this allowance has used its share of `all`.
    pub fn take_from(self: &Arc<Self>, all: &Arc<Self>, amount: usize) -> Option<[Permit; 2]> {
        if self.used() >= self.share_of(all) {
            return None;
        }
        Some([self.take(amount)?, all.take(amount)?])
    }
}

impl Permit {
    /// Counts one more, unless the limit is reached.
    pub fn increment(&mut self) -> bool {
        let has_room = self.of.used() < self.of.limit();
        if has_room {
            self.of.used.fetch_add(1, Relaxed);
            self.amount += 1;
        }
        has_room
    }

    pub fn decrement(&mut self) {
        self.amount -= 1;
        self.of.used.fetch_sub(1, Relaxed);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.of.used.fetch_sub(self.amount, Relaxed);
    }
}
