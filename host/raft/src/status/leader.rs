//! The current term and leader, as this member knows them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use instar_metrics::metrics;
use tokio::sync::{Notify, watch};

use super::service::ServiceStatus;
use super::wait_until;

/// The current term, and whether this member acts as leader in it. An out-of-service member may be
/// the Raft leader, but runs no leader tasks, so `leads` is false.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub term: u64,
    pub leads: bool,
}

#[derive(Debug)]
pub struct LeaderStatus {
    term: AtomicU64,
    /// 0 if no leader is known.
    id: AtomicU64,
    /// Notified after `id` has changed.
    changed: Notify,
    is_leader: AtomicBool,
    leadership: watch::Sender<Leadership>,
    started: Instant,
    /// The last contact with a leader (on the leader, with a quorum), in milliseconds since
    /// `started`.
    contact_ms: AtomicU64,
    was_reached: AtomicBool,
    /// When the last leadership transfer should be over, on the same clock.
    transfer_deadline_ms: AtomicU64,
}

impl LeaderStatus {
    pub(super) fn new() -> Self {
        Self {
            term: AtomicU64::new(0),
            id: AtomicU64::new(0),
            changed: Notify::new(),
            is_leader: AtomicBool::new(false),
            leadership: watch::Sender::default(),
            started: Instant::now(),
            contact_ms: AtomicU64::new(0),
            was_reached: AtomicBool::new(false),
            transfer_deadline_ms: AtomicU64::new(0),
        }
    }

    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Whether this member is the Raft leader, in service or not.
    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Acquire)
    }

    /// The last known leader. It may have lost leadership since.
    pub fn id(&self) -> Option<u64> {
        match self.id.load(Ordering::Acquire) {
            0 => None,
            id => Some(id),
        }
    }

    /// The leader, unless there has been no contact with it (on the leader, with a quorum) for
    /// `timeout`. openraft alone would report the last leader forever on a partitioned member.
    pub fn id_within(&self, timeout: Duration) -> Option<u64> {
        let silent_ms = self.elapsed_ms().saturating_sub(self.contact_ms.load(Ordering::Acquire));
        if u128::from(silent_ms) > timeout.as_millis() {
            return None;
        }
        self.id()
    }

    /// Waits until the last known leader satisfies `condition`.
    pub async fn wait_for(&self, condition: impl Fn(Option<u64>) -> bool) {
        wait_until(&self.changed, || condition(self.id())).await;
    }

    /// Whether this member has led, or a leader has connected to it, since it started. Until then, the known
    /// leader is only that of the stored vote.
    pub fn was_reached(&self) -> bool {
        self.was_reached.load(Ordering::Acquire)
    }

    /// Waits for [`Self::was_reached`]. A member that has moved can still call the leader of its stored
    /// vote, but gets no entries.
    pub async fn wait_reached(&self) {
        self.wait_for(|_| self.was_reached()).await;
    }

    pub(crate) fn note_reached(&self) {
        if !self.was_reached.swap(true, Ordering::AcqRel) {
            self.changed.notify_waiters();
        }
    }

    /// Whether a leadership transfer explains that no leader is known.
    pub fn is_expected(&self) -> bool {
        self.elapsed_ms() < self.transfer_deadline_ms.load(Ordering::Acquire)
    }

    /// Whether this member leads and is in service, and so runs leader tasks.
    pub fn leads(&self) -> bool {
        self.leadership.borrow().leads
    }

    /// Subscribes to changes of this member's leadership.
    pub fn subscribe_leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Records a leadership transfer, which should elect the next leader within `timeout`.
    pub(crate) fn expect_within(&self, timeout: Duration) {
        let deadline_ms = self.elapsed_ms() + timeout.as_millis() as u64;
        self.transfer_deadline_ms.store(deadline_ms, Ordering::Release);
    }

    /// Records contact with a leader (on the leader, with a quorum) that happened `ago`.
    pub(crate) fn record_contact(&self, ago: Duration) {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        self.contact_ms.fetch_max(self.elapsed_ms().saturating_sub(ago_ms), Ordering::AcqRel);
    }

    /// The time since this member started.
    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn set(&self, term: u64, leader_id: Option<u64>, is_leader: bool) {
        let has_changed = leader_id != self.id();
        if has_changed && leader_id.is_some() {
            metrics().leader_changes.inc();
        }
        self.term.store(term, Ordering::Release);
        self.id.store(leader_id.unwrap_or(0), Ordering::Release);
        self.is_leader.store(is_leader, Ordering::Release);
        if has_changed {
            self.changed.notify_waiters();
        }
    }

    /// Must follow every change of the leader or of `service`. Both are read under the channel's
    /// lock, so that the last of several concurrent calls publishes the latest values.
    pub(super) fn publish_leadership(&self, service: &ServiceStatus) {
        self.leadership.send_if_modified(|current| {
            let leads = self.is_leader() && service.out_of_service().is_none();
            let leadership = Leadership { term: self.term(), leads };
            std::mem::replace(current, leadership) != leadership
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn wait_for_returns_once_the_condition_holds() {
        let leader = LeaderStatus::new();
        leader.set(1, Some(1), false);
        let mut replaced = Box::pin(leader.wait_for(|id| id.is_some_and(|id| id != 1)));
        assert_eq!((&mut replaced).now_or_never(), None);
        leader.set(2, None, false);
        assert_eq!((&mut replaced).now_or_never(), None);
        leader.set(2, Some(2), false);
        assert_eq!(replaced.now_or_never(), Some(()));
    }
}
