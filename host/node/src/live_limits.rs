//! The quota and the retention that are in effect: the cluster's where they are set, and else the flags.
//!
//! A member notices a change within `INTERVAL`, and at once before it refuses a write or reports its quota.

use std::sync::Arc;
use std::time::Duration;

use instar_config::AutoCompaction;
use instar_env::tick;
use instar_storage::{DiskBudget, Views};
use proto::instar::v1::{ClusterLimits, LimitsResponse, Retention};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct LiveLimits {
    flags: ClusterLimits,
    cluster: watch::Sender<ClusterLimits>,
}

impl LiveLimits {
    pub fn new(quota_bytes: Option<u64>, auto_compaction: Option<AutoCompaction>) -> Self {
        let retention = match auto_compaction {
            None => Retention::default(),
            Some(AutoCompaction::Periodic(period)) => Retention {
                period_ns: period.as_nanos().try_into().unwrap_or(u64::MAX),
                revisions: 0,
            },
            Some(AutoCompaction::Revision(revisions)) => Retention { period_ns: 0, revisions },
        };
        let quota_bytes = Some(quota_bytes.map_or(-1, u64::cast_signed));
        let flags = ClusterLimits { quota_bytes, retention: Some(retention) };
        Self { flags, cluster: watch::Sender::default() }
    }

    /// Reads the cluster's values, and gives `budget` the quota.
    pub(crate) fn reload(&self, views: &Views, budget: &DiskBudget) {
        // The view is taken under the lock, so that an older one never replaces a newer one.
        self.cluster.send_if_modified(|cluster| {
            // A state that cannot be read is being repaired, and is read again later.
            let stored = instar_apply::cluster_limits(&*views.latest()).unwrap_or(*cluster);
            if let Some(bytes) = stored.quota_bytes.or(self.flags.quota_bytes) {
                budget.set_quota(bytes.try_into().ok());
            }
            let is_changed = std::mem::replace(cluster, stored) != stored;
            if is_changed {
                tracing::info!(limits = ?stored, "using the limits that are set for the cluster");
            }
            is_changed
        });
    }

    pub(crate) async fn follow(self: Arc<Self>, views: Views, budget: DiskBudget) {
        loop {
            tick::sleep(INTERVAL).await;
            self.reload(&views, &budget);
        }
    }

    pub fn describe(&self) -> LimitsResponse {
        LimitsResponse { cluster: Some(*self.cluster.borrow()), flags: Some(self.flags) }
    }

    pub(crate) fn retention(&self) -> Retention {
        self.cluster.borrow().retention.or(self.flags.retention).unwrap_or_default()
    }

    /// Waits until the retention is another one than `known`.
    pub(crate) async fn retention_changed(&self, known: Retention) {
        let mut changes = self.cluster.subscribe();
        while self.retention() == known {
            // `self` holds the sender.
            drop(changes.changed().await);
        }
    }
}
