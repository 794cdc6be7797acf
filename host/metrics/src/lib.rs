//! The metrics served at `/metrics`: etcd's under their own names, and Instar's with the prefix
//! `instar_`.
//!
//! - Any crate may record metrics, and only the API reads them. This crate depends on none of those crates.
//! - Recording is one atomic addition, or two for a histogram: no shared lock, allocation or
//!   system call. Requests are counted per worker thread in `calls`; everything else on the hot
//!   path is recorded once per batch.
//! - Values that can be looked up are sampled at scrape time ([`Gauges`]), and cost nothing
//!   otherwise.

mod archive;
mod calls;
mod gauges;
mod guest;
mod limits;
mod missing;
mod module_usage;
mod modules;
mod registrar;
mod scheduler;
mod snapshots;
mod store;
#[cfg(test)]
mod tests;
mod timeline;
mod totals;
mod upgrade;

use std::sync::LazyLock;

use parking_lot::Mutex;

pub use calls::{Call, Calls, METHOD_CODES, Method, MethodKind, MethodTable, SentMessages, Shape};
use gauges::SampledGauges;
pub use gauges::{DiskGauges, Gauges, MachineGauge, MachineStatus, TenantGauge};
use guest::Guest;
pub use guest::GuestClock;
pub use missing::MISSING;
pub use modules::ModuleCounters;
use modules::Modules;
use prometheus::{
    Encoder, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
    TextEncoder,
};
use registrar::Registrar;
pub use scheduler::QueueMetrics;
pub use snapshots::Transfers;
pub use timeline::Timeline;
pub use totals::Totals;

/// The process's metrics.
pub fn metrics() -> &'static Metrics {
    static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);
    &METRICS
}

/// All metrics of the process.
pub struct Metrics {
    registry: Registry,
    /// For docs/metrics.md.
    #[cfg_attr(
        not(test),
        expect(dead_code, reason = "only the test that writes docs/metrics.md reads this")
    )]
    notes: Vec<registrar::Note>,
    sampled: Mutex<SampledGauges>,

    // Disk.
    pub wal_fsync_seconds: Histogram,
    pub wal_write_bytes: IntGauge,
    pub backend_commit_seconds: Histogram,
    pub state_commit_seconds: Histogram,
    pub disk_stalled: IntGauge,
    pub log_writes: Timeline,

    // Raft.
    pub leader_changes: IntCounter,
    pub proposals_failed: IntCounter,
    pub read_indexes_failed: IntCounter,
    pub peers: Peers,
    pub snapshots: snapshots::Snapshots,

    // State machine.
    pub guest: Guest,
    pub apply_batch_entries: Histogram,
    pub applies: Timeline,
    pub log_first_index: IntGauge,
    pub modules: Modules,

    // Store.
    pub operations: store::Operations,
    pub leases: store::Leases,
    pub watches: store::Watches,
    pub maintenance: store::Maintenance,
    pub archive: archive::Archive,
    pub upgrade: upgrade::Upgrade,

    // Client API.
    pub health: Health,
    pub scheduler: scheduler::Scheduler,
    pub calls: calls::Vectors,
    pub request_log_dropped: IntCounter,
}

/// Messages to and from the other members.
pub struct Peers {
    pub sent_bytes: IntCounterVec,
    pub received_bytes: IntCounterVec,
    pub sent_failures: IntCounterVec,
    pub round_trip_seconds: HistogramVec,
}

impl Peers {
    fn new(to: &mut Registrar) -> Peers {
        Peers {
            sent_bytes: to.counters(
                "etcd_network_peer_sent_bytes_total",
                "The total number of bytes sent to peers.",
                &["To"],
            ),
            received_bytes: to.counters(
                "etcd_network_peer_received_bytes_total",
                "The total number of bytes received from peers.",
                &["From"],
            ),
            sent_failures: to.counters(
                "etcd_network_peer_sent_failures_total",
                "The total number of send failures from peers.",
                &["To"],
            ),
            round_trip_seconds: to.histograms(
                "etcd_network_peer_round_trip_time_seconds",
                "Round-Trip-Time histogram between peers",
                DOUBLING_FROM_100_US,
                &["To"],
            ),
        }
    }

    /// The byte counters for one peer. Keep the result to avoid repeated label lookups.
    pub fn traffic(&self, member_id: u64) -> Traffic {
        let label = member_label(member_id);
        Traffic {
            sent_bytes: self.sent_bytes.with_label_values(&[&label]),
            received_bytes: self.received_bytes.with_label_values(&[&label]),
        }
    }
}

pub struct Traffic {
    pub sent_bytes: IntCounter,
    pub received_bytes: IntCounter,
}

/// Results of health checks.
pub struct Health {
    pub success: IntCounter,
    pub failures: IntCounter,
    pub check: IntGaugeVec,
    pub checks: IntCounterVec,
}

impl Health {
    fn new(to: &mut Registrar) -> Health {
        Health {
            success: to.counter(
                "etcd_server_health_success",
                "The total number of successful health checks",
            ),
            failures: to
                .counter("etcd_server_health_failures", "The total number of failed health checks"),
            check: to.gauges(
                "etcd_server_healthcheck",
                "The result of each kind of healthcheck.",
                &["type", "name"],
            ),
            checks: to.counters(
                "etcd_server_healthchecks_total",
                "The total number of each kind of healthcheck.",
                &["type", "name", "status"],
            ),
        }
    }
}

/// Formats a member ID as etcd does.
pub fn member_label(id: u64) -> String {
    format!("{id:x}")
}

impl Metrics {
    fn new() -> Metrics {
        let mut to = Registrar::new();
        let metrics = Metrics {
            sampled: Mutex::new(SampledGauges::new(&mut to)),
            wal_fsync_seconds: to.histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "The latency distributions of fsync called by WAL.",
                DOUBLING_FROM_1_MS,
            ),
            wal_write_bytes: to
                .gauge("etcd_disk_wal_write_bytes_total", "Total number of bytes written in WAL."),
            backend_commit_seconds: to.histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "The latency distributions of commit called by backend.",
                DOUBLING_FROM_1_MS,
            ),
            state_commit_seconds: to.histogram(
                "instar_state_commit_duration_seconds",
                "Time to make one batch of entries visible to readers, excluding disk writes.",
                DOUBLING_FROM_100_US,
            ),
            disk_stalled: to
                .gauge("instar_disk_stalled", "1 while a write to the log or the state hangs."),
            log_writes: Timeline::default(),
            leader_changes: to.counter(
                "etcd_server_leader_changes_seen_total",
                "The number of leader changes seen.",
            ),
            proposals_failed: to.counter(
                "etcd_server_proposals_failed_total",
                "The total number of failed proposals seen.",
            ),
            read_indexes_failed: to.counter(
                "etcd_server_read_indexes_failed_total",
                "The total number of failed read indexes seen.",
            ),
            peers: Peers::new(&mut to),
            snapshots: snapshots::Snapshots::new(&mut to),
            guest: Guest::new(&mut to),
            apply_batch_entries: to.histogram(
                "instar_apply_batch_entries",
                "Number of entries applied in one batch.",
                (1.0, 2.0, 11),
            ),
            applies: Timeline::default(),
            log_first_index: to.gauge(
                "instar_log_first_index",
                "Index of the Raft log's first entry. A follower that is behind it gets a snapshot.",
            ),
            modules: Modules::new(&mut to),
            operations: store::Operations::new(&mut to),
            leases: store::Leases::new(&mut to),
            watches: store::Watches::new(&mut to),
            maintenance: store::Maintenance::new(&mut to),
            archive: archive::Archive::new(&mut to),
            upgrade: upgrade::Upgrade::new(&mut to),
            health: Health::new(&mut to),
            scheduler: scheduler::Scheduler::new(&mut to),
            calls: calls::Vectors::new(&mut to),
            request_log_dropped: to.counter(
                "instar_request_log_dropped_total",
                "Lines of the request log that were dropped because its disk was slow or full.",
            ),
            registry: Registry::new(),
            notes: Vec::new(),
        };
        to.process();
        let (registry, notes) = to.finish();
        Metrics { registry, notes, ..metrics }
    }

    /// Renders all metrics in the Prometheus text format. Concurrent scrapes are serialised.
    ///
    /// # Errors
    /// A metric cannot be encoded, which is a bug in this module.
    pub fn render(&self, sample: &Gauges, calls: &Calls) -> Result<Vec<u8>, prometheus::Error> {
        let gauges = self.sampled.lock();
        gauges.set(sample);
        self.modules.usage.set(&sample.modules);
        self.calls.set(calls);
        // Sorted by name.
        let mut families = self.registry.gather();
        sample.machine.iter().for_each(|figure| figure.add_to(&mut families));
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }
}

/// The first bucket's bound, the growth factor and the count, as in
/// `prometheus.ExponentialBuckets`.
type Buckets = (f64, f64, usize);

const DOUBLING_FROM_1_MS: Buckets = (0.001, 2.0, 14);
const DOUBLING_FROM_100_US: Buckets = (0.0001, 2.0, 16);
