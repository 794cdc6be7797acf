//! Lets more bytes of writes be in flight while the bottleneck is the gate's limit, and not the cluster.
//!
//! With a long round trip, a fixed number of bytes in flight leaves disks and links idle. As in TCP
//! Vegas, latency shows where the bottleneck is: while the cluster has spare capacity, latency
//! stays the same when more is in flight. The window doubles per round trip while latency is stable
//! and the queue is long. It shrinks at the same pace when latency rises or the queue is empty.
//!
//! Invariant: only a write that began while the window was at its base size can raise the baseline latency. Delay
//! that a wide window causes is therefore never taken for the baseline, which would widen it further.

use std::time::Duration;

use super::fair_queue::Limits;
use crate::limits;

/// The limits change in steps of this size, because a change visits every waiting client.
const STEP_BYTES: usize = 512 << 10;

pub(super) struct WriteWindow {
    /// The limits without extra bytes, which may change at any time.
    base: Box<dyn Fn() -> Limits + Send>,
    extra_bytes: usize,
    base_latency: Duration,
}

/// A write that has ended, and the state of its gate just before.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndedWrite {
    pub(super) bytes: usize,
    /// `None` if it failed or was cancelled.
    pub(super) latency: Option<Duration>,
    /// Whether the window was wide when it began.
    pub(super) began_wide: bool,
    pub(super) in_flight_bytes: usize,
    pub(super) waiting_bytes: usize,
}

impl WriteWindow {
    pub(super) fn new(base: impl Fn() -> Limits + Send + 'static) -> WriteWindow {
        WriteWindow { base: Box::new(base), extra_bytes: 0, base_latency: Duration::ZERO }
    }

    pub(super) fn is_wide(&self) -> bool {
        self.extra_bytes >= STEP_BYTES
    }

    pub(super) fn limits(&self) -> Limits {
        let base = (self.base)();
        let extra = self.extra_bytes / STEP_BYTES * STEP_BYTES;
        Limits { share: base.share + extra, capacity: base.capacity + extra, ..base }
    }

    pub(super) fn observe(&mut self, write: EndedWrite) {
        let narrower = self.extra_bytes.saturating_sub(write.bytes);
        let Some(latency) = write.latency else {
            self.extra_bytes = narrower;
            return;
        };
        self.base_latency = if write.began_wide { self.base_latency.min(latency) } else { latency };
        let is_saturated = latency > self.base_latency + self.base_latency / 2;
        let round_trips = write.waiting_bytes as f64 / write.in_flight_bytes.max(1) as f64;
        if is_saturated || write.waiting_bytes == 0 {
            self.extra_bytes = narrower;
        } else if latency.as_secs_f64() * round_trips > limits::WRITE_QUEUE_TIME.as_secs_f64() {
            self.extra_bytes = (self.extra_bytes + write.bytes).min(limits::EXTRA_WRITES_BYTES);
        }
    }
}
