//! A limit on one client's requests per second. Requests above it wait, in order of arrival.

use std::time::Duration;

use instar_config::limits;
use instar_env::tunable;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::refused::Refused;
use crate::metrics::QueueMetrics;

/// A client that was idle may make this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct RateLimit {
    interval: Duration,
    /// When the requests so far would have ended at exactly the limit. A request holds the lock
    /// while it waits, so one that is dropped uses none of the rate.
    paid_until: Mutex<Instant>,
    queue: Semaphore,
}

impl RateLimit {
    pub(super) fn new(per_second: u32) -> RateLimit {
        RateLimit {
            interval: Duration::from_secs(1) / per_second.max(1),
            paid_until: Mutex::new(Instant::now()),
            queue: Semaphore::new(tunable!(limits::WAITING_REQUESTS)),
        }
    }

    /// Waits until another request is allowed. Returns how long that took, if it had to wait.
    pub(super) async fn wait(&self, metrics: &QueueMetrics) -> Result<Option<Duration>, Refused> {
        if self.paid_until.try_lock().is_ok_and(|mut until| self.try_pay(&mut until)) {
            return Ok(None);
        }
        let Ok(_place) = self.queue.try_acquire() else {
            metrics.refused.inc();
            return Err(Refused::QueueFull);
        };
        let waiting = metrics.begin_wait();
        let mut until = self.paid_until.lock().await;
        while !self.try_pay(&mut until) {
            sleep_until(*until + self.interval - BURST).await;
        }
        Ok(Some(waiting.end()))
    }

    fn try_pay(&self, paid_until: &mut Instant) -> bool {
        let now = Instant::now();
        let next = now.max(*paid_until) + self.interval;
        let is_allowed = next <= now + BURST;
        if is_allowed {
            *paid_until = next;
        }
        is_allowed
    }
}
