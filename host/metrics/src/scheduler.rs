//! The metrics of the scheduler's queues. A request that does not wait records none.

use std::time::{Duration, Instant};

use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};

use super::DOUBLING_FROM_1_MS;
use super::registrar::Registrar;

pub struct Scheduler {
    queue_seconds: HistogramVec,
    waiting: IntGaugeVec,
    refused: IntCounterVec,
    dropped: IntCounterVec,
    pub response_bytes: IntGauge,
    pub tenant_refused: IntCounterVec,
    pub unidentified_closed: IntCounter,
}

impl Scheduler {
    pub(super) fn new(to: &mut Registrar) -> Scheduler {
        let labels = ["class", "queue"];
        Scheduler {
            queue_seconds: to.histograms(
                "instar_scheduler_queue_seconds",
                "Time in a queue of the scheduler, of the requests that had to wait.",
                DOUBLING_FROM_1_MS,
                &labels,
            ),
            waiting: to.gauges(
                "instar_scheduler_waiting_requests",
                "Requests in a queue of the scheduler.",
                &labels,
            ),
            refused: to.counters(
                "instar_scheduler_refused_total",
                "Requests that got `too many requests` because their queue was full.",
                &labels,
            ),
            dropped: to.counters(
                "instar_scheduler_dropped_total",
                "Requests that timed out or were cancelled in their queue, and never ran.",
                &labels,
            ),
            tenant_refused: to.counters(
                "instar_tenant_refused_total",
                "Requests and connections of a tenant that were refused at a limit. Without --metrics-tenant-names, `tenant` is empty.",
                &["tenant", "limit"],
            ),
            unidentified_closed: to.counter(
                "instar_unidentified_connections_closed_total",
                "Connections without a known user that a cluster with tenants has closed, because their address had too many.",
            ),
            response_bytes: to.gauge(
                "instar_scheduler_response_bytes",
                "Size of the responses to large reads that are being built or sent.",
            ),
        }
    }

    /// The metrics of one queue.
    pub fn queue(&self, class: &str, queue: &str) -> QueueMetrics {
        let labels = [class, queue];
        QueueMetrics {
            seconds: self.queue_seconds.with_label_values(&labels),
            waiting: self.waiting.with_label_values(&labels),
            refused: self.refused.with_label_values(&labels),
            dropped: self.dropped.with_label_values(&labels),
        }
    }
}

#[derive(Clone)]
pub struct QueueMetrics {
    seconds: Histogram,
    waiting: IntGauge,
    pub refused: IntCounter,
    dropped: IntCounter,
}

impl QueueMetrics {
    pub fn begin_wait(&self) -> Waiting {
        self.waiting.inc();
        Waiting { metrics: self.clone(), since: Instant::now(), is_dropped: true }
    }
}

/// Counts a request as waiting. Unless `end` is called, it counts as dropped afterwards.
pub struct Waiting {
    metrics: QueueMetrics,
    since: Instant,
    is_dropped: bool,
}

impl Waiting {
    /// Returns how long the request has waited.
    pub fn end(mut self) -> Duration {
        self.is_dropped = false;
        self.since.elapsed()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.metrics.waiting.dec();
        self.metrics.seconds.observe(self.since.elapsed().as_secs_f64());
        if self.is_dropped {
            self.metrics.dropped.inc();
        }
    }
}
