//! Metrics of the store: operations, leases, watches and disk maintenance.

use prometheus::{Histogram, IntCounter, IntGauge};

use super::DOUBLING_FROM_1_MS;
use super::registrar::Registrar;

/// Operations as etcd counts them: each operation of a transaction counts separately.
pub struct Operations {
    pub ranges: IntCounter,
    pub puts: IntCounter,
    pub deletes: IntCounter,
    /// Requests with more than one operation.
    pub txns: IntCounter,
    pub slow_applies: IntCounter,
    pub slow_read_indexes: IntCounter,
    pub learners_promoted: IntCounter,
}

impl Operations {
    pub(super) fn new(to: &mut Registrar) -> Operations {
        Operations {
            ranges: to
                .counter("etcd_mvcc_range_total", "Total number of ranges seen by this member."),
            puts: to.counter("etcd_mvcc_put_total", "Total number of puts seen by this member."),
            deletes: to
                .counter("etcd_mvcc_delete_total", "Total number of deletes seen by this member."),
            txns: to.counter("etcd_mvcc_txn_total", "Total number of txns seen by this member."),
            slow_applies: to.counter(
                "etcd_server_slow_apply_total",
                "The total number of slow apply requests (likely overloaded from slow disk).",
            ),
            slow_read_indexes: to.counter(
                "etcd_server_slow_read_indexes_total",
                "The total number of pending read indexes not in sync with leader's or timed out read index requests.",
            ),
            learners_promoted: to.counter(
                "etcd_server_learner_promote_successes",
                "The total number of successful learner promotions while this member is leader.",
            ),
        }
    }
}

pub struct Leases {
    pub granted: IntCounter,
    pub revoked: IntCounter,
    pub renewed: IntCounter,
    pub expired: IntCounter,
    pub ttl_seconds: Histogram,
}

impl Leases {
    pub(super) fn new(to: &mut Registrar) -> Leases {
        Leases {
            granted: to.counter(
                "etcd_debugging_lease_granted_total",
                "The total number of granted leases.",
            ),
            revoked: to.counter(
                "etcd_debugging_lease_revoked_total",
                "The total number of revoked leases.",
            ),
            renewed: to.counter(
                "etcd_debugging_lease_renewed_total",
                "The number of renewed leases seen by the leader.",
            ),
            expired: to.counter(
                "etcd_debugging_server_lease_expired_total",
                "The total number of expired leases.",
            ),
            // One second to three months.
            ttl_seconds: to.histogram(
                "etcd_debugging_lease_ttl_total",
                "Bucketed histogram of lease TTLs.",
                (1.0, 2.0, 24),
            ),
        }
    }
}

pub struct Watches {
    pub streams: IntGauge,
    pub watchers: IntGauge,
    /// Watchers that are not synced.
    pub slow_watchers: IntGauge,
    pub events: IntCounter,
    /// Events queued in the outboxes of streams.
    pub pending_events: IntGauge,
    pub live_queries: IntGauge,
    pub live_query_evaluations: IntCounter,
}

impl Watches {
    pub(super) fn new(to: &mut Registrar) -> Watches {
        Watches {
            streams: to
                .gauge("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams."),
            watchers: to.gauge("etcd_debugging_mvcc_watcher_total", "Total number of watchers."),
            slow_watchers: to.gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Total number of unsynced slow watchers.",
            ),
            events: to.counter(
                "etcd_debugging_mvcc_events_total",
                "Total number of events sent by this member.",
            ),
            pending_events: to.gauge(
                "etcd_debugging_mvcc_pending_events_total",
                "Total number of pending events to be sent.",
            ),
            live_queries: to.gauge("instar_live_queries", "Watchers of modules' queries."),
            live_query_evaluations: to.counter(
                "instar_live_query_evaluations_total",
                "Runs of watched queries. The watchers of one query share a run after a change.",
            ),
        }
    }
}

/// Occasional operations, requested by operators or peers.
pub struct Maintenance {
    pub compactions: IntCounter,
    pub early_compactions: IntCounter,
    pub live_bytes: IntGauge,
    pub hash_seconds: Histogram,
    pub hash_rev_seconds: Histogram,
    pub defragment_seconds: Histogram,
    pub defragmenting: IntGauge,
    pub snapshot_seconds: Histogram,
    pub installing: IntGauge,
    pub wal_write_seconds: Histogram,
    pub damage: Damage,
}

/// Detection and repair of damage on disk.
pub struct Damage {
    pub detected: IntCounter,
    pub is_damaged: IntGauge,
    pub repairs: IntCounter,
    pub log_bits_corrected: IntCounter,
    pub scrub_bytes: IntCounter,
    pub scrub_passes: IntCounter,
}

impl Damage {
    fn new(to: &mut Registrar) -> Damage {
        Damage {
            detected: to.counter(
                "instar_state_damage_detected_total",
                "Number of times this member found its state file damaged.",
            ),
            is_damaged: to.gauge(
                "instar_state_damaged",
                "1 while this member serves nothing because its state file is damaged.",
            ),
            repairs: to.counter(
                "instar_state_repairs_total",
                "Number of times this member replaced a damaged state with a peer's.",
            ),
            log_bits_corrected: to.counter(
                "instar_log_bits_corrected_total",
                "Flipped bits in the log that this member corrected when it started.",
            ),
            scrub_bytes: to.counter(
                "instar_scrub_bytes_total",
                "Bytes of the state file that the background scrub has verified.",
            ),
            scrub_passes: to.counter(
                "instar_scrub_passes_total",
                "Complete passes of the background scrub that found no damage.",
            ),
        }
    }
}

impl Maintenance {
    pub(super) fn new(to: &mut Registrar) -> Maintenance {
        Maintenance {
            compactions: to.counter("instar_compactions_total", "Number of compactions started."),
            early_compactions: to.counter(
                "instar_early_compactions_total",
                "Number of times this member dropped history before its retention ended, to stay within the quota.",
            ),
            live_bytes: to.gauge(
                "instar_live_bytes",
                "The size in use without the history, within 1 % of that size. It is measured in the background after a scrape, and less often in a large store.",
            ),
            hash_seconds: to.histogram(
                "etcd_mvcc_hash_duration_seconds",
                "The latency distribution of storage hash operation.",
                (0.01, 2.0, 15),
            ),
            hash_rev_seconds: to.histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "The latency distribution of storage hash by revision operation.",
                (0.01, 2.0, 15),
            ),
            defragment_seconds: to.histogram(
                "etcd_disk_backend_defrag_duration_seconds",
                "The latency distribution of backend defragmentation.",
                (0.1, 2.0, 13),
            ),
            defragmenting: to.gauge(
                "etcd_disk_defrag_inflight",
                "Whether or not defrag is active on the member. 1 means active, 0 means not.",
            ),
            snapshot_seconds: to.histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "The latency distribution of backend snapshots.",
                (0.01, 2.0, 17),
            ),
            installing: to.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "1 if the server is applying the incoming snapshot. 0 if none.",
            ),
            wal_write_seconds: to.histogram(
                "etcd_disk_wal_write_duration_seconds",
                "The latency distributions of write called by WAL.",
                DOUBLING_FROM_1_MS,
            ),
            damage: Damage::new(to),
        }
    }
}
