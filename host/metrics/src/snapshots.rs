//! Metrics of snapshot transfers between members, under etcd's names where it has them.

use prometheus::{HistogramVec, IntCounterVec, IntGaugeVec};

use super::registrar::Registrar;

pub struct Snapshots {
    pub sent: Transfers,
    pub received: Transfers,
}

/// The transfers in one direction, by peer.
pub struct Transfers {
    pub successes: IntCounterVec,
    pub failures: IntCounterVec,
    pub in_flight: IntGaugeVec,
    pub seconds: HistogramVec,
    pub bytes: IntCounterVec,
}

impl Snapshots {
    pub(super) fn new(to: &mut Registrar) -> Snapshots {
        Snapshots {
            sent: Transfers::new(to, "send", "To"),
            received: Transfers::new(to, "receive", "From"),
        }
    }
}

impl Transfers {
    fn new(to: &mut Registrar, verb: &str, label: &str) -> Transfers {
        let name = |suffix: &str| format!("etcd_network_snapshot_{verb}_{suffix}");
        let labels = &[label];
        Transfers {
            successes: to.counters(
                &name("success"),
                &format!("Total number of successful snapshot {verb}s"),
                labels,
            ),
            failures: to.counters(
                &name("failures"),
                &format!("Total number of snapshot {verb} failures"),
                labels,
            ),
            in_flight: to.gauges(
                &name("inflights_total"),
                &format!("Total number of inflight snapshot {verb}s"),
                labels,
            ),
            seconds: to.histograms(
                &name("total_duration_seconds"),
                &format!("Total latency distributions of v3 snapshot {verb}s"),
                (0.1, 2.0, 10),
                labels,
            ),
            bytes: to.counters(
                &format!("instar_snapshot_{verb}_bytes_total"),
                &format!("Bytes of snapshot {verb}s, counted as they are transferred."),
                labels,
            ),
        }
    }
}
