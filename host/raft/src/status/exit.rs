//! The events that stop this member: a fatal error, or its eviction from the cluster.

use instar_storage::StorageError;
use tokio::sync::watch;

/// Why the cluster no longer accepts a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionReason {
    /// An operator removed it.
    Removed,
    /// A peer was restarted with `--force-new-cluster`, which removed this member. The operator may still
    /// want this member's data.
    RemovedByForce,
    /// Its data directory is not the one that its peers have recorded.
    LostData,
    /// Its log lacks the entry with this index, which it has acknowledged.
    LostEntry(u64),
    /// It has committed entries that its leader lacks. That leader has committed up to this index.
    HasLostWrites { leader_committed: u64 },
    /// It was admitted, but has received no data, and no leader connects to it.
    NeverJoined,
}

#[derive(Debug, Default)]
pub struct ExitStatus {
    failure: watch::Sender<Option<String>>,
    eviction: watch::Sender<Option<EvictionReason>>,
}

impl ExitStatus {
    /// Reports a fatal error. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert(reason);
            is_first
        });
    }

    /// Like `fail`, but ignores damage, which has already taken this member out of service for
    /// repair.
    pub fn storage_failed(&self, error: &StorageError) {
        if !error.is_damage() {
            self.fail(error.to_string());
        }
    }

    /// Waits for a fatal error, and returns its reason.
    pub async fn wait_failure(&self) -> String {
        match self.failure.subscribe().wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().unwrap_or_default(),
            // The sender lives as long as `self`.
            Err(_) => std::future::pending().await,
        }
    }

    pub fn set_evicted(&self, reason: EvictionReason) {
        self.eviction.send_replace(Some(reason));
    }

    /// Waits until this member learns that it was evicted.
    pub async fn wait_evicted(&self) -> EvictionReason {
        let mut eviction = self.eviction.subscribe();
        // The sender lives as long as `self`.
        let reason = eviction.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| *reason).unwrap_or(EvictionReason::Removed)
    }
}
