//! How far this member is, for everyone who only wants to look.
//!
//! Written by the apply thread and by the task that follows openraft's metrics; read by anyone, without waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use instar_storage::StorageError;
use tokio::sync::watch;

use super::disk_health::DiskHealth;
use super::membership::AppliedMembership;
use super::quorum_clock::QuorumClock;
use super::types::StoredMembership;
use crate::metrics::metrics;

/// Whether this member leads, and since which term it does or does not. Out of service it leads for raft only, and does
/// none of a leader's errands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: u64,
    pub leads: bool,
}

/// Why a member is none any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EvictionReason {
    /// By an operator.
    Removed,
    /// Its data directory is not the one that the others know it by.
    LostData,
}

/// Why a member serves nothing, neither requests nor streams, and is no leader that others may ask. It goes on keeping
/// the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutOfService {
    #[error("this member's state differs from that of its peers")]
    Corrupt,
    /// Its state file is damaged; where. It serves again once it has a peer's state.
    #[error("{0}; this member is fetching a peer's state")]
    Damaged(Arc<str>),
    /// It cannot run what the cluster runs; in words for the operator. It serves again as soon as it can.
    #[error("{0}")]
    Stalled(Arc<str>),
}

/// The reason for a stall that follows a repair.
pub(crate) const CATCHING_UP: &str = "this member applies what it has missed";

impl OutOfService {
    /// Whether the member is being repaired, and will serve again without an operator's help.
    pub fn is_repairing(&self) -> bool {
        match self {
            Self::Stalled(reason) => &**reason == CATCHING_UP,
            other => matches!(other, Self::Damaged(_)),
        }
    }
}

/// What keeps a member from serving. Each comes and goes by itself.
#[derive(Debug, Clone, Default)]
struct Impediments {
    is_corrupt: bool,
    damage: Option<Arc<str>>,
    stall: Option<Arc<str>>,
}

impl Impediments {
    fn worst(&self) -> Option<OutOfService> {
        match (&self.damage, &self.stall) {
            _ if self.is_corrupt => Some(OutOfService::Corrupt),
            (Some(reason), _) => Some(OutOfService::Damaged(reason.clone())),
            (None, Some(reason)) => Some(OutOfService::Stalled(reason.clone())),
            (None, None) => None,
        }
    }
}

/// Figures of this member. Indices and terms only grow.
#[derive(Debug)]
pub struct MemberStatus {
    pub disk: DiskHealth,
    pub quorum_clock: QuorumClock,
    started: Instant,
    committed_index: AtomicU64,
    term: AtomicU64,
    /// 0: none is known.
    leader_id: AtomicU64,
    is_leader: AtomicBool,
    is_learner: AtomicBool,
    impediments: watch::Sender<Impediments>,
    /// When a leader was last heard of, or, on the leader, a quorum; in milliseconds since the start.
    leader_seen_ms: AtomicU64,
    /// The last one in the log, committed or not: the one that raft goes by.
    membership: ArcSwap<StoredMembership>,
    applied_membership: ArcSwap<AppliedMembership>,
    /// Why this member is none any more, once it has learned of it.
    expelled: watch::Sender<Option<EvictionReason>>,
    applied_index: watch::Sender<u64>,
    /// Why this member cannot go on.
    failure: watch::Sender<Option<String>>,
    task_pending: watch::Sender<bool>,
    persists: watch::Sender<Persists>,
    leadership: watch::Sender<Leadership>,
}

/// How often the state was sent on its way to the disk, and how often it was there, or will never be.
#[derive(Debug, Clone, Copy, Default)]
struct Persists {
    begun: u64,
    ended: u64,
}

/// The state is on its way to the disk.
pub struct Persisting(Arc<MemberStatus>);

impl Drop for Persisting {
    fn drop(&mut self) {
        self.0.disk.state_writes.end();
        self.0.persists.send_modify(|persists| persists.ended += 1);
    }
}

impl MemberStatus {
    pub fn new(applied_index: u64) -> Self {
        Self {
            disk: DiskHealth::default(),
            quorum_clock: QuorumClock::new(Instant::now()),
            started: Instant::now(),
            committed_index: AtomicU64::new(applied_index),
            term: AtomicU64::new(0),
            leader_id: AtomicU64::new(0),
            is_leader: AtomicBool::new(false),
            is_learner: AtomicBool::new(false),
            impediments: watch::Sender::new(Impediments::default()),
            leader_seen_ms: AtomicU64::new(0),
            membership: ArcSwap::from_pointee(StoredMembership::default()),
            applied_membership: ArcSwap::from_pointee(AppliedMembership::default()),
            expelled: watch::Sender::new(None),
            applied_index: watch::Sender::new(applied_index),
            failure: watch::Sender::new(None),
            task_pending: watch::Sender::new(false),
            persists: watch::Sender::new(Persists::default()),
            leadership: watch::Sender::new(Leadership::default()),
        }
    }

    pub fn applied_index(&self) -> u64 {
        *self.applied_index.borrow()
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

    /// Whether the cluster has no other member.
    pub fn is_alone(&self) -> bool {
        self.membership().nodes().count() == 1
    }

    /// Whether this member leads, and is no quorum by itself.
    pub fn needs_followers(&self) -> bool {
        let has_others = |membership: &StoredMembership| {
            membership.membership().get_joint_config().iter().any(|voters| voters.len() > 1)
        };
        self.is_leader() && has_others(&self.membership.load())
    }

    pub fn is_learner(&self) -> bool {
        self.is_learner.load(Ordering::Acquire)
    }

    /// Why this member serves nothing; none while it serves.
    pub fn out_of_service(&self) -> Option<OutOfService> {
        self.impediments.borrow().worst()
    }

    /// Waits until this member serves nothing, and says why.
    pub async fn wait_out_of_service(&self) -> OutOfService {
        let mut impediments = self.impediments.subscribe();
        loop {
            if let Some(why) = impediments.borrow_and_update().worst() {
                return why;
            }
            // The sender lives as long as `self`.
            drop(impediments.changed().await);
        }
    }

    /// Whether this member's state file is damaged, and not replaced yet.
    pub fn is_damaged(&self) -> bool {
        self.impediments.borrow().damage.is_some()
    }

    /// Waits until it is, and says where.
    pub async fn wait_damaged(&self) -> Arc<str> {
        let mut impediments = self.impediments.subscribe();
        let damaged = impediments.wait_for(|impediments| impediments.damage.is_some()).await;
        // The sender lives as long as `self`.
        damaged.ok().and_then(|impediments| impediments.damage.clone()).unwrap_or_default()
    }

    /// Waits until it is not.
    pub async fn wait_repaired(&self) {
        let mut impediments = self.impediments.subscribe();
        // The sender lives as long as `self`.
        drop(impediments.wait_for(|impediments| impediments.damage.is_none()).await);
    }

    /// Waits until nothing keeps this member from serving.
    pub async fn wait_in_service(&self) {
        let mut impediments = self.impediments.subscribe();
        // The sender lives as long as `self`.
        drop(impediments.wait_for(|impediments| impediments.worst().is_none()).await);
    }

    /// The leader as far as this member knows; it may have lost its leadership meanwhile.
    pub fn leader_id(&self) -> Option<u64> {
        match self.leader_id.load(Ordering::Acquire) {
            0 => None,
            id => Some(id),
        }
    }

    /// The leader, unless nothing was heard of it (or, on the leader itself, of a quorum) for `patience`. openraft
    /// alone would name the last leader for ever once this member is cut off.
    pub fn leader_id_within(&self, patience: Duration) -> Option<u64> {
        let silent_ms =
            self.elapsed_ms().saturating_sub(self.leader_seen_ms.load(Ordering::Acquire));
        self.leader_id().filter(|_| u128::from(silent_ms) <= patience.as_millis())
    }

    pub fn membership(&self) -> Arc<StoredMembership> {
        self.membership.load_full()
    }

    /// The membership as of the applied index, for whoever has waited for one.
    pub fn applied_membership(&self) -> Arc<AppliedMembership> {
        self.applied_membership.load_full()
    }

    /// Waits until this member has learned that it is no member any more.
    pub async fn wait_expelled(&self) -> EvictionReason {
        let mut expelled = self.expelled.subscribe();
        // The sender lives as long as `self`.
        let told = expelled.wait_for(Option::is_some).await;
        told.ok().and_then(|told| *told).unwrap_or(EvictionReason::Removed)
    }

    /// Waits until the entry with this index is applied here.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied_index.subscribe();
        // The sender lives as long as `self`.
        drop(applied.wait_for(|applied| *applied >= index).await);
    }

    /// Says that this member cannot go on; the first reason counts.
    pub fn fail(&self, reason: String) {
        self.failure.send_if_modified(|failure| {
            let is_first = failure.is_none();
            failure.get_or_insert(reason);
            is_first
        });
    }

    /// As `fail`, unless the error is damage: that has taken this member out of service already, and is being repaired.
    pub fn storage_failed(&self, error: &StorageError) {
        if !error.is_damage() {
            self.fail(error.to_string());
        }
    }

    /// Waits until this member cannot go on, and says why.
    pub async fn wait_failure(&self) -> String {
        match self.failure.subscribe().wait_for(Option::is_some).await {
            Ok(failure) => failure.clone().unwrap_or_default(),
            // The sender lives as long as `self`.
            Err(_) => std::future::pending().await,
        }
    }

    /// Waits until what is on its way to the disk now is there.
    pub async fn wait_persisted(&self) {
        let mut persists = self.persists.subscribe();
        let begun = persists.borrow().begun;
        // The sender lives as long as `self`.
        drop(persists.wait_for(|persists| persists.ended >= begun).await);
    }

    /// How often the state has come to the disk.
    pub fn persisted(&self) -> u64 {
        self.persists.borrow().ended
    }

    /// To be kept while the state is on its way to the disk.
    pub(crate) fn persisting(self: &Arc<Self>) -> Persisting {
        self.disk.state_writes.begin();
        self.persists.send_modify(|persists| persists.begun += 1);
        Persisting(self.clone())
    }

    /// Follows whether the machine has upkeep left.
    pub fn subscribe_task_pending(&self) -> watch::Receiver<bool> {
        self.task_pending.subscribe()
    }

    /// Whether this member does a leader's errands.
    pub fn leads(&self) -> bool {
        self.leadership.borrow().leads
    }

    /// Follows whether this member leads.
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

    pub(crate) fn set_committed(&self, index: u64) {
        self.committed_index.fetch_max(index, Ordering::AcqRel);
    }

    pub(crate) fn set_leader(&self, term: u64, leader_id: Option<u64>, is_leader: bool) {
        if leader_id.is_some() && leader_id != self.leader_id() {
            metrics().leader_changes.inc();
        }
        self.term.store(term, Ordering::Release);
        self.leader_id.store(leader_id.unwrap_or(0), Ordering::Release);
        self.is_leader.store(is_leader, Ordering::Release);
        self.tell_leadership();
    }

    fn tell_leadership(&self) {
        self.leadership.send_if_modified(|current| {
            let leads = self.is_leader() && self.out_of_service().is_none();
            let leadership = Leadership { term: self.term(), leads };
            std::mem::replace(current, leadership) != leadership
        });
    }

    pub(crate) fn set_learner(&self, is_learner: bool) {
        self.is_learner.store(is_learner, Ordering::Release);
    }

    pub(crate) fn set_corrupt(&self, is_corrupt: bool) {
        self.impediments.send_modify(|current| current.is_corrupt = is_corrupt);
        self.tell_leadership();
    }

    pub(crate) fn set_damaged(&self, damage: &StorageError) {
        let is_new = self.impediments.send_if_modified(|current| {
            let is_new = current.damage.is_none();
            current.damage.get_or_insert_with(|| damage.to_string().into());
            is_new
        });
        if is_new {
            metrics().maintenance.damage.detected.inc();
            metrics().maintenance.damage.is_damaged.set(1);
            self.tell_leadership();
        }
    }

    /// False if the state was not damaged.
    pub(crate) fn set_repaired(&self) -> bool {
        let was_damaged = self.is_damaged();
        if was_damaged {
            metrics().maintenance.damage.repairs.inc();
            metrics().maintenance.damage.is_damaged.set(0);
            self.impediments.send_modify(|current| current.damage = None);
            self.tell_leadership();
        }
        was_damaged
    }

    /// None: it can run what the cluster runs.
    pub(crate) fn set_stalled(&self, reason: Option<Arc<str>>) {
        self.impediments.send_modify(|current| current.stall = reason);
        self.tell_leadership();
    }

    pub(crate) fn set_membership(&self, membership: Arc<StoredMembership>) {
        self.membership.store(membership);
    }

    /// To be called before `set_applied` tells of the entry.
    pub(crate) fn set_applied_membership(&self, membership: AppliedMembership) {
        self.applied_membership.store(Arc::new(membership));
    }

    pub(crate) fn set_expelled(&self, why: EvictionReason) {
        self.expelled.send_replace(Some(why));
    }

    /// A leader (or, on the leader, a quorum) was heard of, `ago` before now.
    pub(crate) fn leader_seen(&self, ago: Duration) {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        self.leader_seen_ms.fetch_max(self.elapsed_ms().saturating_sub(ago_ms), Ordering::AcqRel);
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
