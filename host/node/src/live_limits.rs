//! The quota and the retention that are in effect: the cluster's where they are set, and else the flags.
//!
//! A member notices a change within `INTERVAL`, and at once before it refuses a write or reports its quota.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use instar_config::AutoCompaction;
use instar_env::tick;
use instar_storage::{DiskBudget, Views};
use proto::instar::v1::{ClusterLimits, LimitsResponse, Retention};
use tokio::sync::{mpsc, oneshot, watch};

const INTERVAL: Duration = Duration::from_secs(1);

/// The size of a write that does not fit, and the channel that says whether it should try again.
pub(crate) type RoomRequest = (u64, oneshot::Sender<bool>);

#[derive(Debug, Default)]
pub struct LiveLimits {
    flags: ClusterLimits,
    cluster: watch::Sender<ClusterLimits>,
    /// The channel on which to ask for an early compaction. It is set only with `--early-compaction`.
    room_requests: OnceLock<mpsc::Sender<RoomRequest>>,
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
        Self { flags, ..Self::default() }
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

    /// Reloads now and from now on. Call it on the Raft runtime.
    pub(crate) fn follow(self: &Arc<Self>, views: &Views, budget: &DiskBudget) -> Arc<Self> {
        self.reload(views, budget);
        let (limits, views, budget) = (self.clone(), views.clone(), budget.clone());
        tokio::spawn(async move {
            loop {
                tick::sleep(INTERVAL).await;
                limits.reload(&views, &budget);
            }
        });
        self.clone()
    }

    pub(crate) fn accept_room_requests(&self, capacity: usize) -> mpsc::Receiver<RoomRequest> {
        let (sender, requests) = mpsc::channel(capacity);
        self.room_requests.set(sender).expect("early compaction starts once");
        requests
    }

    pub fn compacts_early(&self) -> bool {
        self.room_requests.get().is_some()
    }

    /// Waits for an early compaction. Returns false if none makes room for a write of this size.
    pub async fn make_room(&self, bytes: u64) -> bool {
        let (Some(requests), (reply, replied)) = (self.room_requests.get(), oneshot::channel())
        else {
            return false;
        };
        requests.send((bytes, reply)).await.is_ok() && replied.await == Ok(true)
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
