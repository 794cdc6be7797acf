//! A member's current status, split into parts so that each user depends only on the part that it reads.
//!
//! The apply thread and `status_updater` write the status. Any thread can read it without waiting.

mod checkpoints;
mod exit;
mod indices;
mod leader;
mod members;
mod room;
mod service;
mod serving;

use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use instar_storage::{DiskBudget, StorageError};
use tokio::sync::{Notify, watch};

pub use self::checkpoints::Checkpoints;
pub use self::exit::{EvictionReason, ExitStatus};
pub use self::indices::LogIndices;
pub use self::leader::{LeaderStatus, Leadership};
pub use self::members::MembershipStatus;
pub use self::room::{Claim, FollowerRoom, NoRoom, ReportedRoom, WriteRoom};
pub use self::service::ServiceStatus;
pub use self::serving::{ClientPolicy, LeaderReport, OutOfService, Serving};
use super::awaited::Awaited;
use super::background::BackgroundCommands;
use super::clock::ReplicatedClock;
use super::disk_health::DiskHealth;
use super::operator_choice::OperatorChoice;
use super::quorum_clock::QuorumClock;

/// Checks `condition` again after each call of `notify_waiters` on `changed`.
async fn wait_until(changed: &Notify, condition: impl Fn() -> bool) {
    loop {
        // Created before the check, so that a change in between is not missed.
        let notified = changed.notified();
        if condition() {
            return;
        }
        notified.await;
    }
}

/// All parts of the status. Its methods are those that involve more than one part.
#[derive(Debug)]
pub struct MemberStatus {
    pub indices: Arc<LogIndices>,
    pub leader: Arc<LeaderStatus>,
    pub members: Arc<MembershipStatus>,
    pub service: Arc<ServiceStatus>,
    pub exit: Arc<ExitStatus>,
    pub checkpoints: Arc<Checkpoints>,
    pub disk: Arc<DiskHealth>,
    pub budget: DiskBudget,
    pub room: WriteRoom,
    pub clock: ReplicatedClock,
    pub quorum_clock: QuorumClock,
    pub background: BackgroundCommands,
    pub operator_choice: OperatorChoice,
    /// While there is no quorum: whom this member waits for, and what the operator can do.
    pub awaited: ArcSwapOption<Awaited>,
    /// When a member of another history last called this one, and who that was.
    pub foreign_call: ArcSwapOption<(std::time::Instant, String)>,
    task_pending: watch::Sender<bool>,
}

impl MemberStatus {
    pub fn new(applied_index: u64) -> Self {
        Self::with_budget(applied_index, DiskBudget::default())
    }

    pub fn with_budget(applied_index: u64, budget: DiskBudget) -> Self {
        let leader = Arc::new(LeaderStatus::new());
        let members = Arc::<MembershipStatus>::default();
        let disk = Arc::new(DiskHealth::default());
        Self {
            indices: Arc::new(LogIndices::new(applied_index)),
            room: WriteRoom::new(budget.clone(), leader.clone(), members.clone()),
            budget,
            leader,
            members,
            service: Arc::default(),
            exit: Arc::default(),
            checkpoints: Arc::new(Checkpoints::new(disk.clone())),
            disk,
            clock: ReplicatedClock::default(),
            quorum_clock: QuorumClock::new(Instant::now()),
            background: BackgroundCommands::default(),
            operator_choice: OperatorChoice::default(),
            awaited: ArcSwapOption::empty(),
            foreign_call: ArcSwapOption::empty(),
            task_pending: watch::Sender::new(false),
        }
    }

    /// Whether this member leads and needs a follower to form a quorum.
    pub fn needs_followers(&self) -> bool {
        self.leader.is_leader() && self.members.has_several_voters()
    }

    /// Subscribes to whether the state machine has background maintenance pending.
    pub fn subscribe_task_pending(&self) -> watch::Receiver<bool> {
        self.task_pending.subscribe()
    }

    pub fn set_applied(&self, index: u64, task_pending: Option<bool>) {
        if let Some(pending) = task_pending {
            self.task_pending
                .send_if_modified(|current| std::mem::replace(current, pending) != pending);
        }
        self.indices.set_applied(index);
        self.service.note_applied(index);
    }

    pub fn set_leader(&self, term: u64, leader_id: Option<u64>, is_leader: bool) {
        self.leader.set(term, leader_id, is_leader);
        self.service.set_leading(is_leader);
        self.leader.publish_leadership(&self.service);
    }

    pub fn set_corrupt(&self, is_corrupt: bool) {
        self.service.set_corrupt(is_corrupt);
        self.leader.publish_leadership(&self.service);
    }

    pub fn set_damaged(&self, damage: &StorageError) {
        self.service.set_damaged(damage);
        self.leader.publish_leadership(&self.service);
    }

    /// Clears the damage. Returns false if the state was not damaged.
    pub fn set_repaired(&self) -> bool {
        let was_damaged = self.service.set_repaired();
        self.leader.publish_leadership(&self.service);
        was_damaged
    }

    /// `None` clears the stall.
    pub fn set_stalled(&self, reason: Option<OutOfService>) {
        self.service.set_stalled(reason);
        self.leader.publish_leadership(&self.service);
    }

    /// Records that the leader's entries or snapshot did not fit on the disk. That holds until this
    /// member applies another entry.
    pub(super) fn set_lack_of_space(&self, error: &str) {
        self.service.set_lack_of_space(self.indices.applied(), error);
        // An entry may have been applied in between.
        self.service.note_applied(self.indices.applied());
    }
}
