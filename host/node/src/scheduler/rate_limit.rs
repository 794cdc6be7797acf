//! A limit on a client's requests, or a tenant's bytes, per second. Requests above it wait, in order of
//! arrival.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use instar_env::tunable;
use instar_metrics::QueueMetrics;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::allowance::Allowance;
use super::refused::Refused;
use crate::limits;

/// A client that was idle may make this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(1);
/// The most time that one request is charged. Otherwise one write under a limit that was set far
/// too low would block its tenant long after the limit is corrected.
const LONGEST_COST: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct RateLimit {
    per_second: AtomicU64,
    /// The time at which the requests admitted so far would end if they ran at exactly the limit. A request holds
    /// the lock while it waits and is charged only afterwards, so a cancelled request uses none of the rate.
    paid_until: Mutex<Instant>,
    queue: Semaphore,
    waiting_bytes: Arc<Allowance>,
}

/// What the requests that wait for any rate limit share.
pub(super) struct Throttled {
    /// The total size of the writes that wait for a rate limit.
    pub(super) bytes: Arc<Allowance>,
    pub(super) metrics: QueueMetrics,
}

impl RateLimit {
    pub(super) fn new(per_second: u32) -> RateLimit {
        RateLimit {
            per_second: AtomicU64::new(per_second.into()),
            paid_until: Mutex::new(Instant::now()),
            queue: Semaphore::new(tunable!(limits::WAITING_REQUESTS)),
            waiting_bytes: Allowance::new(usize::MAX),
        }
    }

    pub(super) fn set(&self, per_second: u64) {
        self.per_second.store(per_second, Ordering::Relaxed);
    }

    /// Waits until a request of so many units is allowed. Returns how long that took, if it had to wait.
    /// `bytes` is its size if it is a write.
    pub(super) async fn wait(
        &self,
        units: usize,
        bytes: usize,
        Throttled { bytes: all_bytes, metrics }: &Throttled,
    ) -> Result<Option<Duration>, Refused> {
        let nanos = (units as u64).saturating_mul(1_000_000_000);
        let cost = Duration::from_nanos(nanos / self.per_second.load(Ordering::Relaxed).max(1))
            .min(LONGEST_COST);
        if self.paid_until.try_lock().is_ok_and(|mut until| try_pay(&mut until, cost)) {
            return Ok(None);
        }
        let place = self.queue.try_acquire();
        let memory = self.waiting_bytes.take_from(all_bytes, bytes);
        if place.is_err() || memory.is_none() && bytes > 0 {
            metrics.refused.inc();
            return Err(Refused::QueueFull);
        }
        let waiting = metrics.begin_wait();
        let mut until = self.paid_until.lock().await;
        while !try_pay(&mut until, cost) {
            sleep_until(*until + cost.min(BURST) - BURST).await;
        }
        Ok(Some(waiting.end()))
    }
}

/// Charges `cost` if the request may start now. A request that costs more than `BURST` starts once
/// `paid_until` has passed.
fn try_pay(paid_until: &mut Instant, cost: Duration) -> bool {
    let now = Instant::now();
    let start = now.max(*paid_until);
    let is_allowed = start + cost.min(BURST) <= now + BURST;
    if is_allowed {
        *paid_until = start + cost;
    }
    is_allowed
}
