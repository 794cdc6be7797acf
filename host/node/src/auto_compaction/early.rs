//! `--early-compaction`: drops history before its retention ends, so that history never stops writes.
//!
//! The leader acts ahead of time. If writers are faster, a write that does not fit waits for a round on
//! its own member.
//!
//! Invariants:
//! - A round drops only the older half of the history, so that watchers and `undo` keep the recent past.
//! - Nothing is dropped while live data is the cause, or while the history is below its minimum.

use std::sync::Arc;
use std::time::Duration;

use instar_env::tick;
use instar_metrics::metrics;
use instar_storage::Views;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{compact, is_compacting, revision};
use crate::Node;
use crate::history_size::{self, HistorySize};
use crate::live_limits::RoomRequest;

const INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The share of the quota from which history is dropped. `--auto-disarm` clears the alarm below it.
const FULL_PERCENT: u64 = 80;
const MIN_HISTORY_PERCENT: u64 = 10;
const MIN_HISTORY_BYTES: u64 = 1 << 20;
/// After a measurement that has found nothing to drop, the next one waits for so much growth, or for so
/// many times its duration.
const GROWTH_PERCENT: u64 = 5;
const PAUSE_FACTOR: u32 = 50;
/// The writes that can wait for the next round. Others wait for a place.
const REQUESTS: usize = 1_024;

/// Call it on the Raft runtime.
pub fn start(node: Arc<Node>, views: Views) {
    let requests = node.limits.accept_room_requests(REQUESTS);
    tokio::spawn(Compactor { node, views, futile: None }.run(requests));
}

/// A measurement that has found nothing to drop.
struct Futile {
    in_use_bytes: u64,
    revision: i64,
    quota_bytes: u64,
    pause_until: Instant,
}

struct Compactor {
    node: Arc<Node>,
    views: Views,
    futile: Option<Futile>,
}

impl Compactor {
    async fn run(mut self, mut requests: mpsc::Receiver<RoomRequest>) {
        loop {
            let mut waiting = Vec::new();
            tokio::select! {
                1.. = requests.recv_many(&mut waiting, REQUESTS) => {}
                () = tick::sleep(INTERVAL) => {}
            }
            let Some(quota_bytes) = self.node.status.budget.quota_bytes() else { continue };
            let largest = waiting.iter().map(|(bytes, _)| *bytes).max();
            if largest.is_none() && !self.node.status.leader.leads() {
                continue;
            }
            let goal = largest
                .map_or(quota_bytes / 100 * FULL_PERCENT, |it| quota_bytes.saturating_sub(it));
            let has_dropped = self.round(quota_bytes, goal).await;
            for (bytes, reply) in waiting {
                // The writer may have timed out.
                _ = reply.send(has_dropped || self.in_use_bytes() + bytes < quota_bytes);
            }
        }
    }

    fn in_use_bytes(&self) -> u64 {
        self.views.latest().size().in_use_bytes()
    }

    /// Compacts unless the size is below `goal`. Returns whether it has tried to.
    async fn round(&mut self, quota_bytes: u64, goal: u64) -> bool {
        self.wait_for_compaction(goal).await;
        let (in_use_bytes, revision, began) =
            (self.in_use_bytes(), revision(&self.views), Instant::now());
        let is_still_futile = self.futile.as_ref().is_some_and(|last| {
            last.quota_bytes == quota_bytes
                && in_use_bytes < last.in_use_bytes + quota_bytes / 100 * GROWTH_PERCENT
                && (last.revision == revision || began < last.pause_until)
        });
        if in_use_bytes < goal || is_still_futile {
            return false;
        }
        let history = history_size::measure(self.views.latest()).await.unwrap_or_default();
        let Some(before) = revision_to_compact(&history, quota_bytes) else {
            let pause_until = Instant::now() + began.elapsed() * PAUSE_FACTOR;
            self.futile = Some(Futile { in_use_bytes, revision, quota_bytes, pause_until });
            return false;
        };
        self.futile = None;
        if !compact(before, &self.node).await {
            // As during an election. The failure is logged, and is no reason for an alarm.
            tokio::time::sleep(INTERVAL).await;
            return true;
        }
        metrics().maintenance.early_compactions.inc();
        tracing::warn!(
            before_revision = before,
            kept_revisions = revision - before,
            dropped_bytes = history.bytes() / 2,
            live_bytes = history.live_bytes,
            quota_bytes,
            "dropped history before its retention ended, because it would have filled the quota"
        );
        self.wait_for_compaction(goal).await;
        true
    }

    /// Waits until the size is below `goal`, or until no compaction has rows left to remove.
    async fn wait_for_compaction(&self, goal: u64) {
        let is_needed =
            || self.in_use_bytes() >= goal && self.node.status.service.out_of_service().is_none();
        while is_needed() && is_compacting(&self.node, &self.views) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let index = self.views.latest().applied_state().applied_index();
        while is_needed() && !self.views.latest().has_freed(index) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn revision_to_compact(history: &HistorySize, quota_bytes: u64) -> Option<i64> {
    let minimum = MIN_HISTORY_BYTES.max(quota_bytes / 100 * MIN_HISTORY_PERCENT);
    let is_cause =
        history.live_bytes < quota_bytes / 100 * FULL_PERCENT && history.bytes() >= minimum;
    history.revision_that_frees(history.bytes() / 2).filter(|_| is_cause)
}
