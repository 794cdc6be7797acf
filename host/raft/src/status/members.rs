//! The cluster's membership, and this member's role in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use tokio::sync::Notify;

use super::wait_until;
use crate::membership::AppliedMembership;
use crate::types::StoredMembership;

#[derive(Debug, Default)]
pub struct MembershipStatus {
    latest: ArcSwap<StoredMembership>,
    latest_changed: Notify,
    applied: ArcSwap<AppliedMembership>,
    is_learner: AtomicBool,
    is_replica: AtomicBool,
}

impl MembershipStatus {
    /// The last membership in the log, committed or not. This is the one that Raft uses.
    pub fn latest(&self) -> Arc<StoredMembership> {
        self.latest.load_full()
    }

    /// Waits until that membership satisfies `condition`.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&StoredMembership) -> bool) {
        wait_until(&self.latest_changed, || condition(&self.latest())).await;
    }

    /// The membership as of the applied index.
    pub fn applied(&self) -> Arc<AppliedMembership> {
        self.applied.load_full()
    }

    /// Whether the cluster has no other member.
    pub fn is_alone(&self) -> bool {
        self.latest().nodes().count() == 1
    }

    /// Whether a member is meant to vote, but the applied membership does not count on it yet.
    pub fn awaits_vote(&self, id: u64) -> bool {
        let applied = self.applied();
        let is_learner = applied.stored.get_node(&id).is_some_and(|it| it.attributes().is_learner);
        let configurations = applied.stored.membership().get_joint_config();
        !is_learner && !configurations.iter().all(|voters| voters.contains(&id))
    }

    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Acquire)
    }

    pub(crate) fn set_latest(&self, membership: Arc<StoredMembership>) {
        let log_id = *membership.log_id();
        if *self.latest.swap(membership).log_id() != log_id {
            self.latest_changed.notify_waiters();
        }
    }

    /// Must be called before `MemberStatus::set_applied` publishes the entry's index.
    pub fn set_applied(&self, membership: AppliedMembership) {
        self.applied.store(Arc::new(membership));
    }

    pub(crate) fn set_role(&self, is_learner: bool, is_replica: bool) {
        // In this order, a replica that is promoted never looks like an ordinary learner.
        self.is_learner.store(is_learner, Ordering::Release);
        self.is_replica.store(is_replica, Ordering::Release);
    }

    /// Whether a quorum needs more than one member.
    pub(super) fn has_several_voters(&self) -> bool {
        self.latest.load().membership().get_joint_config().iter().any(|voters| voters.len() > 1)
    }
}
