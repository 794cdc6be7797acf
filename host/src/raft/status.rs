//! A member's current status: indices, leadership, membership and health.
//!
//! The apply thread and the task that follows openraft's metrics write it. Any thread can read it
//! without waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use instar_storage::StorageError;
use tokio::sync::{Notify, watch};

use super::background::BackgroundCommands;
use super::disk_health::DiskHealth;
use super::membership::AppliedMembership;
use super::operator_choice::OperatorChoice;
use super::quorum_clock::QuorumClock;
use super::types::StoredMembership;
use crate::metrics::metrics;

/// The current term, and whether this member acts as leader in it. An out-of-service member may be
/// the Raft leader, but runs no leader tasks, so `leads` is false.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: u64,
    pub leads: bool,
}

/// Why the cluster no longer accepts a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionReason {
    /// An operator removed it.
    Removed,
    /// Its data directory is not the one that its peers have recorded.
    LostData,
}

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
}

/// The reason for a stall that follows a repair.
pub(crate) const CATCHING_UP: &str = "this member is applying the entries that it missed";

impl OutOfService {
    /// Whether a repair is in progress, after which service resumes automatically.
    pub fn is_repairing(&self) -> bool {
        match self {
            Self::Stalled(reason) => &**reason == CATCHING_UP,
            other => matches!(other, Self::Damaged(_)),
        }
    }
}

/// The conditions that keep a member from serving. They are set and cleared independently.
#[derive(Debug, Clone, Default)]
struct ServiceBlockers {
    is_corrupt: bool,
    damage: Option<Arc<str>>,
    stall: Option<Arc<str>>,
}

impl ServiceBlockers {
    fn worst(&self) -> Option<OutOfService> {
        match (&self.damage, &self.stall) {
            _ if self.is_corrupt => Some(OutOfService::Corrupt),
            (Some(reason), _) => Some(OutOfService::Damaged(reason.clone())),
            (None, Some(reason)) => Some(OutOfService::Stalled(reason.clone())),
            (None, None) => None,
        }
    }
}

/// The status of this member. The commit index never decreases.
#[derive(Debug)]
pub struct MemberStatus {
    pub disk: DiskHealth,
    pub quorum_clock: QuorumClock,
    pub background: BackgroundCommands,
    pub operator_choice: OperatorChoice,
    started: Instant,
    /// The index of the first entry that the log has not purged.
    first_log_index: AtomicU64,
    /// The first entry that the archive needs the log to keep.
    needed_by_archive: AtomicU64,
    committed_index: AtomicU64,
    term: AtomicU64,
    /// 0 if no leader is known.
    leader_id: AtomicU64,
    /// Notified after `leader_id` has changed.
    leader_changed: Notify,
    is_leader: AtomicBool,
    is_learner: AtomicBool,
    is_replica: AtomicBool,
    blockers: watch::Sender<ServiceBlockers>,
    /// The last contact with a leader (on the leader, with a quorum), in milliseconds since
    /// `started`.
    leader_seen_ms: AtomicU64,
    /// When the last leadership transfer should be over, on the same clock.
    transfer_deadline_ms: AtomicU64,
    /// The last membership in the log, committed or not. This is the one that Raft uses.
    membership: ArcSwap<StoredMembership>,
    applied_membership: ArcSwap<AppliedMembership>,
    /// Set once this member learns that it was evicted.
    eviction: watch::Sender<Option<EvictionReason>>,
    applied_index: watch::Sender<u64>,
    /// The fatal error that stops this member.
    failure: watch::Sender<Option<String>>,
    task_pending: watch::Sender<bool>,
    checkpoints: watch::Sender<Checkpoints>,
    leadership: watch::Sender<Leadership>,
}

/// The number of state checkpoints that have begun, and that have completed or failed.
#[derive(Debug, Clone, Copy, Default)]
struct Checkpoints {
    begun: u64,
    ended: u64,
}

/// Marks a checkpoint of the state as in progress until dropped.
pub struct CheckpointGuard(Arc<MemberStatus>);

impl Drop for CheckpointGuard {
    fn drop(&mut self) {
        self.0.disk.state_writes().end();
        self.0.checkpoints.send_modify(|checkpoints| checkpoints.ended += 1);
    }
}

impl MemberStatus {
    pub fn new(applied_index: u64) -> Self {
        Self {
            disk: DiskHealth::default(),
            quorum_clock: QuorumClock::new(Instant::now()),
            background: BackgroundCommands::default(),
            operator_choice: OperatorChoice::default(),
            started: Instant::now(),
            first_log_index: AtomicU64::new(0),
            needed_by_archive: AtomicU64::new(u64::MAX),
            committed_index: AtomicU64::new(applied_index),
            term: AtomicU64::new(0),
            leader_id: AtomicU64::new(0),
            leader_changed: Notify::new(),
            is_leader: AtomicBool::new(false),
            is_learner: AtomicBool::new(false),
            is_replica: AtomicBool::new(false),
            blockers: watch::Sender::new(ServiceBlockers::default()),
            leader_seen_ms: AtomicU64::new(0),
            transfer_deadline_ms: AtomicU64::new(0),
            membership: ArcSwap::from_pointee(StoredMembership::default()),
            applied_membership: ArcSwap::from_pointee(AppliedMembership::default()),
            eviction: watch::Sender::new(None),
            applied_index: watch::Sender::new(applied_index),
            failure: watch::Sender::new(None),
            task_pending: watch::Sender::new(false),
            checkpoints: watch::Sender::new(Checkpoints::default()),
            leadership: watch::Sender::new(Leadership::default()),
        }
    }

    pub fn applied_index(&self) -> u64 {
        *self.applied_index.borrow()
    }

    pub fn first_log_index(&self) -> u64 {
        self.first_log_index.load(Ordering::Acquire)
    }

    /// Keeps the log from this entry on, as far as `retention` has room.
    pub fn keep_log_for_archive(&self, index: u64) {
        self.needed_by_archive.store(index, Ordering::Release);
    }

    /// `u64::MAX` if there is no archive.
    pub(super) fn needed_by_archive(&self) -> u64 {
        self.needed_by_archive.load(Ordering::Acquire)
    }

    pub fn committed_index(&self) -> u64 {
        self.committed_index.load(Ordering::Acquire).max(self.applied_index())
    }

    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Acquire)
    }

    /// Records a leadership transfer, which should elect the next leader within `timeout`.
    pub(super) fn expect_leader(&self, timeout: Duration) {
        let deadline_ms = self.elapsed_ms() + timeout.as_millis() as u64;
        self.transfer_deadline_ms.store(deadline_ms, Ordering::Release);
    }

    /// Whether a leadership transfer explains that no leader is known.
    pub fn is_leader_expected(&self) -> bool {
        self.elapsed_ms() < self.transfer_deadline_ms.load(Ordering::Acquire)
    }

    /// Whether the cluster has no other member.
    pub fn is_alone(&self) -> bool {
        self.membership().nodes().count() == 1
    }

    /// Whether this member leads and needs a follower to form a quorum.
    pub fn needs_followers(&self) -> bool {
        let has_others = |membership: &StoredMembership| {
            membership.membership().get_joint_config().iter().any(|voters| voters.len() > 1)
        };
        self.is_leader() && has_others(&self.membership.load())
    }

    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    pub fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Acquire)
    }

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

    /// Waits until this member is in service.
    pub async fn wait_in_service(&self) {
        let mut blockers = self.blockers.subscribe();
        // The sender lives as long as `self`.
        drop(blockers.wait_for(|blockers| blockers.worst().is_none()).await);
    }

    /// The last known leader. It may have lost leadership since.
    pub fn leader_id(&self) -> Option<u64> {
        match self.leader_id.load(Ordering::Acquire) {
            0 => None,
            id => Some(id),
        }
    }

    /// The leader, unless there has been no contact with it (on the leader, with a quorum) for
    /// `timeout`. openraft alone would report the last leader forever on a partitioned member.
    pub fn leader_id_within(&self, timeout: Duration) -> Option<u64> {
        let silent_ms =
            self.elapsed_ms().saturating_sub(self.leader_seen_ms.load(Ordering::Acquire));
        self.leader_id().filter(|_| u128::from(silent_ms) <= timeout.as_millis())
    }

    /// Waits until the last known leader satisfies `condition`.
    pub async fn wait_leader(&self, condition: impl Fn(Option<u64>) -> bool) {
        loop {
            // Created before the check, so that a change in between is not missed.
            let changed = self.leader_changed.notified();
            if condition(self.leader_id()) {
                return;
            }
            changed.await;
        }
    }

    pub fn membership(&self) -> Arc<StoredMembership> {
        self.membership.load_full()
    }

    /// The membership as of the applied index.
    pub fn applied_membership(&self) -> Arc<AppliedMembership> {
        self.applied_membership.load_full()
    }

    /// Waits until this member learns that it was evicted.
    pub async fn wait_evicted(&self) -> EvictionReason {
        let mut eviction = self.eviction.subscribe();
        // The sender lives as long as `self`.
        let reason = eviction.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| *reason).unwrap_or(EvictionReason::Removed)
    }

    /// Waits until the entry at `index` is applied on this member.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied_index.subscribe();
        // The sender lives as long as `self`.
        drop(applied.wait_for(|applied| *applied >= index).await);
    }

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

    /// Waits until the checkpoints that are in progress now have ended.
    pub async fn wait_persisted(&self) {
        let mut checkpoints = self.checkpoints.subscribe();
        let begun = checkpoints.borrow().begun;
        // The sender lives as long as `self`.
        drop(checkpoints.wait_for(|checkpoints| checkpoints.ended >= begun).await);
    }

    /// The number of checkpoints that have ended.
    pub fn persisted(&self) -> u64 {
        self.checkpoints.borrow().ended
    }

    /// Returns a guard to hold while the state is being persisted.
    pub(crate) fn begin_checkpoint(self: &Arc<Self>) -> CheckpointGuard {
        self.disk.state_writes().begin();
        self.checkpoints.send_modify(|checkpoints| checkpoints.begun += 1);
        CheckpointGuard(self.clone())
    }

    /// Subscribes to whether the state machine has background maintenance pending.
    pub fn subscribe_task_pending(&self) -> watch::Receiver<bool> {
        self.task_pending.subscribe()
    }

    /// Whether this member leads and is in service, and so runs leader tasks.
    pub fn leads(&self) -> bool {
        self.leadership.borrow().leads
    }

    /// Subscribes to changes of this member's leadership.
    pub fn subscribe_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    pub(crate) fn set_applied(&self, index: u64, task_pending: Option<bool>) {
        if let Some(pending) = task_pending {
            self.task_pending
                .send_if_modified(|current| std::mem::replace(current, pending) != pending);
        }
        self.applied_index.send_replace(index);
    }

    pub(crate) fn set_first_log_index(&self, index: u64) {
        self.first_log_index.store(index, Ordering::Release);
        metrics().log_first_index.set(i64::try_from(index).unwrap_or(i64::MAX));
    }

    pub(crate) fn set_committed(&self, index: u64) {
        self.committed_index.fetch_max(index, Ordering::AcqRel);
    }

    pub(crate) fn set_leader(&self, term: u64, leader_id: Option<u64>, is_leader: bool) {
        let has_changed = leader_id != self.leader_id();
        if has_changed && leader_id.is_some() {
            metrics().leader_changes.inc();
        }
        self.term.store(term, Ordering::Release);
        self.leader_id.store(leader_id.unwrap_or(0), Ordering::Release);
        self.is_leader.store(is_leader, Ordering::Release);
        if has_changed {
            self.leader_changed.notify_waiters();
        }
        self.publish_leadership();
    }

    fn publish_leadership(&self) {
        self.leadership.send_if_modified(|current| {
            let leads = self.is_leader() && self.out_of_service().is_none();
            let leadership = Leadership { term: self.term(), leads };
            std::mem::replace(current, leadership) != leadership
        });
    }

    pub(crate) fn set_role(&self, is_learner: bool, is_replica: bool) {
        // In this order, a replica that is promoted never looks like an ordinary learner.
        self.is_learner.store(is_learner, Ordering::Release);
        self.is_replica.store(is_replica, Ordering::Release);
    }

    pub(crate) fn set_corrupt(&self, is_corrupt: bool) {
        self.blockers.send_modify(|current| current.is_corrupt = is_corrupt);
        self.publish_leadership();
    }

    pub(crate) fn set_damaged(&self, damage: &StorageError) {
        let is_new = self.blockers.send_if_modified(|current| {
            let is_new = current.damage.is_none();
            current.damage.get_or_insert_with(|| damage.to_string().into());
            is_new
        });
        if is_new {
            metrics().maintenance.damage.detected.inc();
            metrics().maintenance.damage.is_damaged.set(1);
            self.publish_leadership();
        }
    }

    /// Clears the damage. Returns false if the state was not damaged.
    pub(crate) fn set_repaired(&self) -> bool {
        let was_damaged = self.is_damaged();
        if was_damaged {
            metrics().maintenance.damage.repairs.inc();
            metrics().maintenance.damage.is_damaged.set(0);
            self.blockers.send_modify(|current| current.damage = None);
            self.publish_leadership();
        }
        was_damaged
    }

    /// `None` clears the stall.
    pub(crate) fn set_stalled(&self, reason: Option<Arc<str>>) {
        self.blockers.send_modify(|current| current.stall = reason);
        self.publish_leadership();
    }

    pub(crate) fn set_membership(&self, membership: Arc<StoredMembership>) {
        self.membership.store(membership);
    }

    /// Must be called before `set_applied` publishes the entry's index.
    pub(crate) fn set_applied_membership(&self, membership: AppliedMembership) {
        self.applied_membership.store(Arc::new(membership));
    }

    pub(crate) fn set_evicted(&self, reason: EvictionReason) {
        self.eviction.send_replace(Some(reason));
    }

    /// Records contact with a leader (on the leader, with a quorum) that happened `ago`.
    pub(crate) fn leader_seen(&self, ago: Duration) {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        self.leader_seen_ms.fetch_max(self.elapsed_ms().saturating_sub(ago_ms), Ordering::AcqRel);
    }

    /// The time since this member started.
    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn wait_leader_returns_once_the_condition_holds() {
        let member = MemberStatus::new(0);
        member.set_leader(1, Some(1), false);
        let mut replaced = Box::pin(member.wait_leader(|id| id.is_some_and(|id| id != 1)));
        assert_eq!((&mut replaced).now_or_never(), None);
        member.set_leader(2, None, false);
        assert_eq!((&mut replaced).now_or_never(), None);
        member.set_leader(2, Some(2), false);
        assert_eq!(replaced.now_or_never(), Some(()));
    }
}
