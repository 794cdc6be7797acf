//! A peer's liveness, serving state and snapshot status, based on its responses to heartbeats and vote requests.
//!
//! These small messages have their own connection, so they show whether the peer is alive however slow its
//! link is. The connections for entries and snapshots rely on this instead of pings, which could queue behind
//! their data. If only the connection for entries is lost, `delivery` detects that.
//!
//! Two log lines here must keep etcd's wording, because the entrypoint of Bitnami's image reads them. It
//! waits for the line about the first contact with a peer, and deletes the data directory if it sees the line
//! about a cluster ID mismatch.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use instar_config::release::{self, TooOld};
use parking_lot::{Mutex, MutexGuard};
use proto::instar::v1::ServingState;
use tokio::sync::{Notify, watch};

use super::delivery::Delivery;
use super::error::PeerError;
use super::rejection::Rejection;
use crate::status::ReportedRoom;

/// Failures that are further apart than this do not count as one continuous absence, because followers rarely
/// call each other. It is longer than the timeout of any heartbeat.
const FAILURE_GAP: Duration = Duration::from_secs(110);

/// The last snapshot sent to a peer, unless the transfer failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SentSnapshot {
    pub index: u64,
    pub is_in_flight: bool,
}

pub struct PeerState {
    own_id: u64,
    member_id: u64,
    has_connected: AtomicBool,
    is_in_other_cluster: AtomicBool,
    /// From the last response to `describe`.
    is_too_old: AtomicBool,
    is_reachable: watch::Sender<bool>,
    /// The first and the last failure since the last message from the peer.
    failures: Mutex<Option<(Instant, Instant)>>,
    is_log_busy: watch::Sender<bool>,
    /// From the last heartbeat response.
    serving: watch::Sender<ServingState>,
    delivery: Mutex<Delivery>,
    /// Whether the leader had purged the peer's next entry at the last heartbeat. Until a new leader has an
    /// acknowledgement, it takes that to be the first entry of all.
    needs_snapshot: AtomicBool,
    snapshot: Mutex<Option<SentSnapshot>>,
    append_reset: Notify,
    pub room: ReportedRoom,
}

impl PeerState {
    pub fn new(own_id: u64, member_id: u64) -> Self {
        Self {
            own_id,
            member_id,
            has_connected: AtomicBool::new(false),
            is_in_other_cluster: AtomicBool::new(false),
            is_too_old: AtomicBool::new(false),
            is_reachable: watch::Sender::new(true),
            failures: Mutex::default(),
            is_log_busy: watch::Sender::new(false),
            serving: watch::Sender::default(),
            delivery: Mutex::default(),
            needs_snapshot: AtomicBool::new(false),
            snapshot: Mutex::default(),
            append_reset: Notify::new(),
            room: ReportedRoom::default(),
        }
    }

    /// Records the version that the peer reports. Logs when that is first found too old.
    pub fn note_release(&self, version: &str) {
        let was_too_old = self.is_too_old.swap(release::is_too_old(version), Ordering::Relaxed);
        if !was_too_old && let Err(error) = self.check_release() {
            tracing::error!(version, "rejecting a peer: {error}");
        }
    }

    pub fn check_release(&self) -> Result<(), TooOld> {
        if self.is_too_old.load(Ordering::Relaxed) {
            return Err(TooOld { member: format!("{:x}", self.member_id) });
        }
        Ok(())
    }

    /// Records the result of a request. Logs the start and the end of an outage.
    pub fn note_response(&self, failure: Option<&PeerError>) {
        match failure {
            Some(error) => self.note_failure(error),
            None => self.note_contact(),
        }
        if !set(&self.is_reachable, failure.is_none()) {
            return;
        }
        let peer = format!("{:x}", self.member_id);
        match failure {
            Some(error) => tracing::warn!(peer, %error, "the peer does not answer"),
            None => tracing::info!(peer, "the peer answers again"),
        }
    }

    /// Records a message from this peer, whose identity was accepted. Logs the first one.
    pub fn note_contact(&self) {
        *self.failures.lock() = None;
        if !self.has_connected.swap(true, Ordering::Relaxed) {
            tracing::info!(
                "local-member-id" = format!("{:x}", self.own_id),
                "remote-peer-id" = format!("{:x}", self.member_id),
                "established TCP streaming connection with remote peer"
            );
        }
    }

    /// Logs the first rejection that says that another cluster runs at this peer's URL.
    pub fn note_failure(&self, error: &PeerError) {
        let now = Instant::now();
        let first = self.first_failure().unwrap_or(now);
        *self.failures.lock() = Some((first, now));
        if error.rejection() == Some(Rejection::OtherCluster)
            && !self.is_in_other_cluster.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                "local-member-id" = format!("{:x}", self.own_id),
                "remote-peer-id" = format!("{:x}", self.member_id),
                error = "cluster ID mismatch",
                reason = %error,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            );
        }
    }

    /// For how long this process has neither reached the peer nor heard from it.
    pub fn absence(&self) -> Option<Duration> {
        Some(self.first_failure()?.elapsed())
    }

    fn first_failure(&self) -> Option<Instant> {
        let (first, last) = (*self.failures.lock())?;
        (last.elapsed() < FAILURE_GAP).then_some(first)
    }

    pub fn note_log_busy(&self, is_busy: bool) {
        set(&self.is_log_busy, is_busy);
    }

    pub fn note_serving(&self, state: ServingState) {
        self.serving.send_if_modified(|current| std::mem::replace(current, state) != state);
    }

    /// What the peer has last reported. The leader knows first if its entries do not arrive.
    pub fn serving(&self) -> ServingState {
        if self.is_stuck() { ServingState::NoEntries } else { *self.serving.borrow() }
    }

    /// Whether the peer responds, and entries do not reach it even on a new connection.
    pub fn is_stuck(&self) -> bool {
        self.delivery().is_stuck()
    }

    /// Waits until the peer reports that it is healthy.
    pub async fn wait_healthy(&self) {
        // This fails only if the sender is dropped, and it is borrowed here.
        drop(self.serving.subscribe().wait_for(|state| state.is_healthy()).await);
    }

    pub(super) fn delivery(&self) -> MutexGuard<'_, Delivery> {
        self.delivery.lock()
    }

    pub fn is_reachable(&self) -> bool {
        *self.is_reachable.borrow()
    }

    pub async fn wait_reachable(&self) {
        wait_for(&self.is_reachable, true).await;
    }

    /// Waits until the peer has been continuously unreachable for `duration`.
    pub async fn wait_unreachable_for(&self, duration: Duration) {
        loop {
            wait_for(&self.is_reachable, false).await;
            if tokio::time::timeout(duration, self.wait_reachable()).await.is_err() {
                return;
            }
        }
    }

    /// A peer that needs a snapshot receives no entries, so its log becomes idle unless its disk
    /// hangs.
    pub fn is_ready_for_snapshot(&self) -> bool {
        self.is_reachable() && !*self.is_log_busy.borrow()
    }

    pub async fn wait_ready_for_snapshot(&self) {
        self.wait_reachable().await;
        wait_for(&self.is_log_busy, false).await;
    }

    pub fn needs_snapshot(&self) -> bool {
        self.needs_snapshot.load(Ordering::Relaxed)
    }

    pub fn set_needs_snapshot(&self, needs_snapshot: bool) {
        self.needs_snapshot.store(needs_snapshot, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> Option<SentSnapshot> {
        *self.snapshot.lock()
    }

    pub fn set_snapshot(&self, snapshot: Option<SentSnapshot>) {
        *self.snapshot.lock() = snapshot;
    }

    /// Whether this peer responds, and is not receiving a snapshot itself.
    pub fn can_send_snapshot(&self) -> bool {
        self.is_reachable() && self.snapshot().is_none_or(|sent| !sent.is_in_flight)
    }

    /// Ends the append stream to this peer, if there is one.
    pub fn reset_appends(&self) {
        self.append_reset.notify_waiters();
    }

    /// Waits until the append stream to this peer must end.
    pub async fn wait_append_reset(&self) {
        tokio::select! {
            () = self.append_reset.notified() => {}
            () = wait_for(&self.is_reachable, false) => {}
        }
    }
}

/// Returns whether the value changed.
fn set(flag: &watch::Sender<bool>, value: bool) -> bool {
    flag.send_if_modified(|current| std::mem::replace(current, value) != value)
}

async fn wait_for(flag: &watch::Sender<bool>, value: bool) {
    // This fails only if the sender is dropped, and it is borrowed here.
    drop(flag.subscribe().wait_for(|current| *current == value).await);
}
