//! Holds the facts that decide whether this member serves clients (its *conditions*, such as a stalled disk),
//! and the decision that `serving` has derived from them.
//!
//! Invariant: readers see the decision for the latest conditions, because both change under one lock.

use std::sync::Arc;

use instar_metrics::metrics;
use instar_storage::StorageError;
use proto::instar::v1::ServingState;
use tokio::sync::watch;

use super::serving::{ClientPolicy, Conditions, LeaderReport, OutOfService, Role, Serving, decide};

#[derive(Debug)]
struct Decided {
    conditions: Conditions,
    serving: Serving,
}

#[derive(Debug)]
pub struct ServiceStatus {
    current: watch::Sender<Decided>,
}

impl Default for ServiceStatus {
    fn default() -> Self {
        let conditions = Conditions::default();
        Self { current: watch::Sender::new(Decided { serving: decide(&conditions), conditions }) }
    }
}

impl ServiceStatus {
    pub fn serving(&self) -> Serving {
        self.current.borrow().serving.clone()
    }

    pub fn state(&self) -> ServingState {
        self.current.borrow().serving.state
    }

    /// Waits until `select` returns a value for the current decision.
    pub async fn wait_for<T>(&self, select: impl Fn(&Serving) -> Option<T>) -> T {
        self.wait(|current| select(&current.serving)).await
    }

    /// Why this member cannot use its state, whatever else is wrong with it.
    pub fn out_of_service(&self) -> Option<OutOfService> {
        self.current.borrow().conditions.out_of_service()
    }

    /// Waits until this member is out of service, and returns the reason.
    pub async fn wait_out_of_service(&self) -> OutOfService {
        self.wait(|current| current.conditions.out_of_service()).await
    }

    /// Whether the state file is damaged and has not been replaced yet.
    pub fn is_damaged(&self) -> bool {
        self.current.borrow().conditions.damage.is_some()
    }

    /// Waits until the state file is found damaged, and returns the location.
    pub async fn wait_damaged(&self) -> Arc<str> {
        self.wait(|current| current.conditions.damage.clone()).await
    }

    /// Waits until the state file is no longer damaged.
    pub async fn wait_repaired(&self) {
        self.wait(|current| current.conditions.damage.is_none().then_some(())).await;
    }

    async fn wait<T>(&self, select: impl Fn(&Decided) -> Option<T>) -> T {
        let mut current = self.current.subscribe();
        loop {
            if let Some(selected) = select(&current.borrow_and_update()) {
                return selected;
            }
            // The sender lives as long as `self`.
            drop(current.changed().await);
        }
    }

    /// Returns whether the conditions have changed. Most calls change nothing, and those do not take
    /// the write lock, which would hold up every request.
    fn update(&self, change: impl Fn(&mut Conditions)) -> bool {
        let changed = |current: &Decided| {
            let mut conditions = current.conditions.clone();
            change(&mut conditions);
            (conditions != current.conditions).then_some(conditions)
        };
        if changed(&self.current.borrow()).is_none() {
            return false;
        }
        let mut transition = None;
        self.current.send_if_modified(|current| {
            let Some(conditions) = changed(current) else { return false };
            let serving = decide(&conditions);
            let before = std::mem::replace(current, Decided { conditions, serving }).serving;
            transition = Some((before, current.serving.clone()));
            true
        });
        transition.inspect(|(before, after)| log_change(before, after)).is_some()
    }

    pub(super) fn set_corrupt(&self, is_corrupt: bool) {
        self.update(|it| it.is_corrupt = is_corrupt);
    }

    pub fn set_compiling(&self, is_compiling: bool) {
        self.update(|it| it.is_compiling = is_compiling);
    }

    pub(super) fn set_damaged(&self, damage: &StorageError) {
        if self.update(|it| it.damage = it.damage.take().or(Some(damage.to_string().into()))) {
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
            self.update(|it| it.damage = None);
        }
        was_damaged
    }

    /// `None` clears the stall.
    pub(super) fn set_stalled(&self, reason: Option<OutOfService>) {
        self.update(|it| it.stall.clone_from(&reason));
    }

    /// `None` clears the stall.
    pub fn set_disk_stall(&self, reason: Option<Arc<str>>) {
        if self.update(|it| it.disk_stall.clone_from(&reason)) {
            match reason {
                Some(reason) => tracing::warn!("{reason}"),
                None => tracing::info!("the disk has recovered from its stall"),
            }
        }
    }

    pub(super) fn set_lack_of_space(&self, applied_index: u64, error: &str) {
        if self.current.borrow().conditions.lack_of_space.is_none() {
            tracing::warn!("{error}");
        }
        self.update(|it| it.lack_of_space = Some((applied_index, error.into())));
    }

    /// A member that applies further entries has had room for them.
    pub(super) fn note_applied(&self, index: u64) {
        self.update(|it| drop(it.lack_of_space.take_if(|(at, _)| *at != index)));
    }

    pub(super) fn set_leading(&self, is_leader: bool) {
        self.update(|it| match (&it.role, is_leader) {
            (Role::Leader { .. }, false) => it.role = Role::Leaderless,
            (Role::Leaderless | Role::Unreached | Role::Follower(_), true) => {
                it.role = Role::Leader { cannot_commit: None };
            }
            _ => {}
        });
    }

    /// Records a message from a leader. Only a heartbeat has a report.
    pub fn follow(&self, report: Option<LeaderReport>) {
        self.update(|it| match (&it.role, report) {
            (Role::Leader { .. }, _) | (Role::Follower(_), None) => {}
            _ => it.role = Role::Follower(report.unwrap_or(LeaderReport::DoesNotServe)),
        });
    }

    /// Records that the leader has been silent for too long.
    pub(crate) fn lose_leader(&self) {
        self.update(|it| {
            if let Role::Follower(_) = it.role {
                it.role = Role::Leaderless;
            }
        });
    }

    /// Records whether the others serve without this member. Has no effect while it has a leader.
    pub(crate) fn set_unreached(&self, is_unreached: bool) {
        self.update(|it| {
            if let Role::Leaderless | Role::Unreached = it.role {
                it.role = if is_unreached { Role::Unreached } else { Role::Leaderless };
            }
        });
    }

    /// Has no effect unless this member leads.
    pub(crate) fn set_cannot_commit(&self, reason: Option<Arc<str>>) {
        self.update(|it| {
            if let Role::Leader { cannot_commit } = &mut it.role {
                cannot_commit.clone_from(&reason);
            }
        });
    }
}

/// The other faults are logged where they are found, with their details.
fn log_change(before: &Serving, after: &Serving) {
    let state = after.state.label();
    if let (ServingState::NoEntries | ServingState::CannotCommit, Some(reason)) =
        (after.state, &after.reason)
        && before.reason != after.reason
    {
        tracing::warn!("{reason}");
    }
    match (before.clients == ClientPolicy::SendAway, after.clients == ClientPolicy::SendAway) {
        (false, true) => tracing::warn!(state, "sending clients to the other members"),
        (true, false) => tracing::info!(state, "no longer sending clients to the other members"),
        _ => {}
    }
}
