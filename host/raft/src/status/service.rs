//! Whether this member serves clients, and why not.

use std::sync::Arc;

use instar_metrics::metrics;
use instar_storage::StorageError;
use tokio::sync::watch;

/// Why a member serves neither requests nor streams, and does not respond to peers as their leader.
/// It keeps replicating the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutOfService {
    #[error("this member's state differs from that of its peers")]
    Corrupt,
    /// The state file is damaged at the given location. Service resumes once a peer's state is
    /// installed.
    #[error("{0}; this member is fetching a peer's state")]
    Damaged(Arc<str>),
    /// The member cannot run the active components, for the given reason. Service resumes as soon
    /// as it can.
    #[error("{0}")]
    Stalled(Arc<str>),
    /// It can run them again, or has been repaired.
    #[error("this member is applying the entries that it missed")]
    CatchingUp,
}

impl OutOfService {
    /// Whether a repair is in progress, after which service resumes automatically.
    pub fn is_repairing(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::CatchingUp)
    }
}

/// The conditions that keep a member from serving. They are set and cleared independently.
#[derive(Debug, Clone, Default)]
struct ServiceBlockers {
    is_corrupt: bool,
    damage: Option<Arc<str>>,
    /// `Stalled` or `CatchingUp`.
    stall: Option<OutOfService>,
}

impl ServiceBlockers {
    fn worst(&self) -> Option<OutOfService> {
        match (&self.damage, &self.stall) {
            _ if self.is_corrupt => Some(OutOfService::Corrupt),
            (Some(reason), _) => Some(OutOfService::Damaged(reason.clone())),
            (None, stall) => stall.clone(),
        }
    }
}

#[derive(Debug, Default)]
pub struct ServiceStatus {
    blockers: watch::Sender<ServiceBlockers>,
}

impl ServiceStatus {
    /// Why this member is out of service, or `None` if it is serving.
    pub fn out_of_service(&self) -> Option<OutOfService> {
        self.blockers.borrow().worst()
    }

    /// Waits until this member is out of service, and returns the reason.
    pub async fn wait_out_of_service(&self) -> OutOfService {
        let mut blockers = self.blockers.subscribe();
        loop {
            if let Some(reason) = blockers.borrow_and_update().worst() {
                return reason;
            }
            // The sender lives as long as `self`.
            drop(blockers.changed().await);
        }
    }

    /// Waits until this member is in service.
    pub async fn wait_in_service(&self) {
        let mut blockers = self.blockers.subscribe();
        // The sender lives as long as `self`.
        drop(blockers.wait_for(|blockers| blockers.worst().is_none()).await);
    }

    /// Whether the state file is damaged and has not been replaced yet.
    pub fn is_damaged(&self) -> bool {
        self.blockers.borrow().damage.is_some()
    }

    /// Waits until the state file is found damaged, and returns the location.
    pub async fn wait_damaged(&self) -> Arc<str> {
        let mut blockers = self.blockers.subscribe();
        let damaged = blockers.wait_for(|blockers| blockers.damage.is_some()).await;
        // The sender lives as long as `self`.
        damaged.ok().and_then(|blockers| blockers.damage.clone()).unwrap_or_default()
    }

    /// Waits until the state file is no longer damaged.
    pub async fn wait_repaired(&self) {
        let mut blockers = self.blockers.subscribe();
        // The sender lives as long as `self`.
        drop(blockers.wait_for(|blockers| blockers.damage.is_none()).await);
    }

    pub(super) fn set_corrupt(&self, is_corrupt: bool) {
        self.blockers.send_modify(|current| current.is_corrupt = is_corrupt);
    }

    pub(super) fn set_damaged(&self, damage: &StorageError) {
        let is_new = self.blockers.send_if_modified(|current| {
            let is_new = current.damage.is_none();
            current.damage.get_or_insert_with(|| damage.to_string().into());
            is_new
        });
        if is_new {
            metrics().maintenance.damage.detected.inc();
            metrics().maintenance.damage.is_damaged.set(1);
        }
    }

    /// Clears the damage. Returns false if the state was not damaged.
    pub(super) fn set_repaired(&self) -> bool {
        let was_damaged = self.is_damaged();
        if was_damaged {
            metrics().maintenance.damage.repairs.inc();
            metrics().maintenance.damage.is_damaged.set(0);
            self.blockers.send_modify(|current| current.damage = None);
        }
        was_damaged
    }

    /// `None` clears the stall.
    pub(super) fn set_stalled(&self, reason: Option<OutOfService>) {
        self.blockers.send_modify(|current| current.stall = reason);
    }
}
