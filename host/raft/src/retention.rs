//! Decides how much of the Raft log to purge, and resets stalled replication streams.
//!
//! openraft's own policy purges entries that a follower will need after its snapshot, and never
//! purges while a hung follower has requests in flight. Here the log is purged up to
//! `--snapshot-catchup-entries` before the last snapshot. A leader keeps more only for a follower
//! that makes progress:
//! - a lagging follower, for as long as it keeps acknowledging entries;
//! - a follower that is sent a snapshot, during the transfer, while that may resume, and while it catches up
//!   afterwards.
//!
//! Every member also keeps the entries that are not archived yet, because any member may have to upload them.
//!
//! Each limit on a number of entries comes with a limit in bytes, so that large entries cannot fill the disk.
//!
//! Invariant: the log that is kept for a follower is bounded by [`retained_bytes`], which grows with the size
//! of the state. The log that is kept for the archive is bounded by `limits::ARCHIVE_LOG_BYTES`. Every limit
//! also shrinks with the disk's room, but not below a few megabytes: otherwise a follower that lags for a
//! moment would need a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_env::{Bug, RarePath, tick, tunable};
use instar_storage::Views;
use openraft::async_runtime::watch::WatchReceiver;

use super::config::RaftOptions;
use super::log::store::LogStore;
use super::state_machine::Raft;
use super::transport::client::Peers;
use super::transport::peer_state::SentSnapshot;
use crate::limits;

const TOO_FAR_BEHIND: &str = "cannot keep more of the log for a member that is catching up, so it \
    will need another snapshot; free disk space, write less, or give it a faster link or disk";

/// While the log does not grow, the interval between two checks is multiplied by this factor.
const IDLE_FACTOR: u32 = 5;
/// How much log a leader with a full disk still keeps for a follower that makes progress, in margins of the
/// disk budget. Keeping it only delays writes, whereas a snapshot might not fit on that follower's disk.
const FOLLOWER_MARGINS: u64 = 4;
/// What a follower has left of its reserve when it stops for lack of space, in the budget's margins.
const STOPPED_FOLLOWER_MARGINS: u64 = 2;

/// The progress of one follower.
#[derive(Debug)]
struct Follower {
    /// The follower has the entries up to this index, or is being sent a snapshot that covers them.
    index: u64,
    advanced: Instant,
    /// Doubles each time it expires, so that a request eventually gets through on any link.
    append_timeout: Duration,
}

impl Follower {
    fn new(now: Instant) -> Self {
        Self { index: 0, advanced: now, append_timeout: limits::TRANSFER_STALL }
    }

    fn observe(&mut self, matched: u64, last: u64, snapshot: Option<SentSnapshot>, now: Instant) {
        let index = matched.max(snapshot.map_or(0, |snapshot| snapshot.index));
        // A snapshot transfer has its own timeouts (`transport::client::install`).
        let is_in_flight = snapshot.is_some_and(|snapshot| snapshot.is_in_flight);
        if index != self.index || index >= last || is_in_flight {
            self.index = index;
            self.advanced = now;
        }
    }

    /// Whether this follower makes enough progress to hold the log. The timeout is longer after a
    /// snapshot, because purging would then cost another snapshot.
    fn holds_log(&self, had_snapshot: bool, lag_timeout: Duration, now: Instant) -> bool {
        let timeout = if had_snapshot { limits::TRANSFER_STALL } else { lag_timeout };
        now < self.advanced + timeout
    }

    fn has_timed_out(&mut self, now: Instant) -> bool {
        let has_timed_out = now >= self.advanced + self.append_timeout;
        if has_timed_out {
            self.append_timeout = self.append_timeout.saturating_mul(2);
        }
        has_timed_out
    }
}

/// How much of the log may be kept for a follower. A large state takes long to send, and the entries written
/// meanwhile must be kept, or each snapshot would be followed by another. Once those entries are larger than
/// the state, a new snapshot is cheaper to send. The result never exceeds the disk's room.
fn retained_bytes(state_bytes: u64, room_bytes: u64) -> u64 {
    state_bytes.max(limits::LOG_RETAINED_BYTES).min(room_bytes)
}

pub struct Retention {
    raft: Raft,
    log: LogStore,
    peers: Arc<Peers>,
    views: Views,
    kept_entries: u64,
    kept_bytes: u64,
    followers: BTreeMap<u64, Follower>,
}

impl Retention {
    pub fn new(
        raft: Raft,
        log: LogStore,
        peers: Arc<Peers>,
        views: Views,
        options: &RaftOptions,
    ) -> Self {
        let RaftOptions { kept_entries, kept_bytes, .. } = *options;
        Self { raft, log, peers, views, kept_entries, kept_bytes, followers: BTreeMap::new() }
    }

    /// Runs on the Raft runtime until Raft stops.
    pub async fn run(mut self) {
        let mut logged = self.snapshot_and_purged();
        let mut last_log_id = None;
        loop {
            let latest = self.log.last_log_id();
            let is_idle =
                std::mem::replace(&mut last_log_id, latest) == latest && !self.is_disk_low();
            tick::sleep(limits::LOG_PURGE_INTERVAL * if is_idle { IDLE_FACTOR } else { 1 }).await;
            let (snapshot, purged) = self.snapshot_and_purged();
            if snapshot > logged.0 {
                tracing::info!("snapshot-index" = snapshot, "saved snapshot");
            }
            if purged > logged.1 {
                tracing::info!("compact-index" = purged, "compacted Raft logs");
            }
            logged = (snapshot, purged);
            if self.is_snapshot_due() && self.raft.trigger().snapshot().await.is_err() {
                return;
            }
            if let Some(through) = self.review(Instant::now())
                && self.raft.trigger().purge_log(through).await.is_err()
            {
                return;
            }
        }
    }

    /// The last index in the snapshot, and the last purged one.
    fn snapshot_and_purged(&self) -> (u64, u64) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.snapshot.map_or(0, |id| id.index), metrics.purged.map_or(0, |id| id.index))
    }

    /// Roughly the size of the entries after `after`, up to `through`.
    fn bytes_between(&self, after: u64, through: u64) -> u64 {
        self.log.bytes_after(after).saturating_sub(self.log.bytes_after(through))
    }

    /// openraft schedules snapshots only by the number of entries.
    fn is_snapshot_due(&self) -> bool {
        let snapshot = self.raft.metrics().borrow_watched().snapshot.map_or(0, |last| last.index);
        let durable = self.log.durable_applied_index();
        let is_wanted =
            self.is_disk_low() || self.must_skip().is_some_and(|index| index > snapshot);
        is_wanted && durable > snapshot
            || self.bytes_between(snapshot, durable)
                >= limits::LOG_SNAPSHOT_BYTES.min(self.room_bytes(1) / 4)
    }

    fn is_disk_low(&self) -> bool {
        let budget = &self.peers.status().budget;
        budget.log_room_bytes() < budget.margin_bytes()
    }

    /// The disk's room for the log, or so many of the budget's margins if that is more.
    fn room_bytes(&self, margins: u64) -> u64 {
        let budget = &self.peers.status().budget;
        budget.log_room_bytes().min(budget.allowance_bytes()).max(margins * budget.margin_bytes())
    }

    /// The index up to which to purge, so that a follower that has stopped for lack of disk space gets a
    /// snapshot. This applies only if the snapshot is smaller than the entries that the follower lacks plus
    /// the rest of its reserve. The purge goes as far as possible: openraft sends a snapshot only if every
    /// entry that might be the follower's next one is purged, and a new leader cannot learn which entry that
    /// is.
    fn must_skip(&self) -> Option<u64> {
        let spare_bytes = STOPPED_FOLLOWER_MARGINS * self.peers.status().budget.margin_bytes();
        // Both sizes overestimate. `needed_bytes` includes the key index, for which the follower's reserve
        // has extra space, and `in_use_bytes` ignores compression.
        let snapshot_bytes = || {
            let view = self.views.latest();
            view.size().needed_bytes().min(view.size().in_use_bytes())
        };
        let has_stopped = |(id, follower): (&u64, &Follower)| {
            follower.advanced.elapsed() > limits::DISK_ROOM_WAIT
                && self.peers.room_bytes(*id) == 0
                && self.peers.state(*id).is_reachable()
                && self.log.bytes_after(follower.index) + spare_bytes > snapshot_bytes()
        };
        if self.followers.iter().any(has_stopped) {
            Some(self.log.durable_applied_index())
        } else {
            None
        }
    }

    /// The last index to purge if no follower needs more. The state on disk covers the log up to `covered`.
    fn wanted_purge(&self, covered: u64) -> u64 {
        let by_size = self.log.index_before(covered, self.kept_bytes.min(self.room_bytes(1) / 2));
        let skipped = self.must_skip().unwrap_or(0).min(covered);
        self.spare_unarchived(covered.saturating_sub(self.kept_entries).max(by_size).max(skipped))
    }

    /// Whether the entries from `first` to `through` are worth a purge.
    fn is_worth_purging(&self, first: u64, through: u64) -> bool {
        let is_urgent = self.is_disk_low() || self.must_skip().is_some_and(|index| index >= first);
        is_urgent && through >= first.max(1)
            || through + 1 >= first + tunable!(limits::LOG_PURGE_ENTRIES)
            || self.bytes_between(first.saturating_sub(1), through) >= limits::LOG_PURGE_BYTES
    }

    /// Lowers the last index to purge, so that the newest of the entries that the archive needs stay.
    fn spare_unarchived(&self, through: u64) -> u64 {
        let needed = self.peers.status().indices.needed_by_archive();
        if needed > through {
            return through;
        }
        let limit_bytes = tunable!(limits::ARCHIVE_LOG_BYTES).min(self.room_bytes(1));
        needed.saturating_sub(1).max(self.log.index_before(through, limit_bytes))
    }

    /// Returns the last index to purge now, if any.
    fn review(&mut self, now: Instant) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if Bug::OnlyLeaderPurges.is_planted() && metrics.replication.is_none() {
            return None;
        }
        let first = metrics.purged.map_or(0, |purged| purged.index + 1);
        let last = metrics.last_log_index.unwrap_or(0);
        let snapshot = metrics.snapshot.map_or(0, |snapshot| snapshot.index);
        // After a restart, openraft's snapshot includes replayed entries that are not persisted
        // yet.
        let covered = snapshot.min(self.log.durable_applied_index());
        let wanted = self.wanted_purge(covered);
        let mut replication = metrics.replication.unwrap_or_default();
        replication.remove(&self.peers.own_id());
        self.followers.retain(|id, _| replication.contains_key(id));

        let room_bytes = self.room_bytes(FOLLOWER_MARGINS);
        let has_room = |id: u64, index: u64, had_snapshot: bool| {
            let missing_bytes = self.log.bytes_after(index);
            let limit_bytes = retained_bytes(self.views.latest().size().in_use_bytes(), room_bytes);
            // Logged about once, because the purge follows.
            if missing_bytes > limit_bytes && had_snapshot {
                let peer = format!("{id:x}");
                tracing::warn!(peer, missing_bytes, limit_bytes, "{TOO_FAR_BEHIND}");
            }
            missing_bytes <= limit_bytes
        };
        let mut through = wanted;
        let mut left_behind = Vec::new();
        for (id, matched) in replication {
            let matched = matched.map_or(0, |log_id| log_id.index);
            let peer = self.peers.state(id);
            let follower = self.followers.entry(id).or_insert_with(|| Follower::new(now));
            let sent = peer.snapshot();
            follower.observe(matched, last, sent, now);
            if follower.has_timed_out(now) {
                peer.reset_appends();
            }
            if follower.index >= wanted {
                // The follower has caught up: it lacks only entries that are kept anyway, and its
                // snapshot is older than those.
                if sent.is_some_and(|sent| !sent.is_in_flight && sent.index < wanted) {
                    peer.set_snapshot(None);
                }
            } else if follower.index + 1 >= first
                && follower.holds_log(sent.is_some(), self.peers.election_timeout() / 2, now)
                && has_room(id, follower.index, sent.is_some())
            {
                through = through.min(follower.index);
            } else {
                left_behind.push((follower.index, peer));
            }
        }
        assert!(through <= covered, "the state on disk covers what is purged");
        if !self.is_worth_purging(first, through) {
            return None;
        }
        // openraft does not purge entries that a replication stream may still read.
        for (_, peer) in left_behind.iter().filter(|(index, _)| *index < through) {
            RarePath::FollowerLeftBehind.reached();
            peer.reset_appends();
        }
        Some(through)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG: Duration = Duration::from_millis(500);
    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn lagging_follower_holds_the_log_only_while_it_advances() {
        let start = Instant::now();
        let mut follower = Follower::new(start);
        follower.observe(10, 9_000, None, start + HOUR);
        assert!(follower.holds_log(false, LAG, start + HOUR));
        follower.observe(10, 9_500, None, start + HOUR + LAG);
        assert!(!follower.holds_log(false, LAG, start + HOUR + LAG));
    }

    #[test]
    fn snapshot_transfer_holds_the_log_however_long_it_takes() {
        let start = Instant::now();
        let mut follower = Follower::new(start);
        let sent = |is_in_flight| Some(SentSnapshot { index: 500, is_in_flight });
        follower.observe(10, 9_000, sent(true), start);
        follower.observe(10, 90_000, sent(true), start + HOUR);
        follower.observe(500, 90_000, sent(false), start + HOUR + LAG);
        assert_eq!(follower.index, 500);
        assert!(follower.holds_log(true, LAG, start + HOUR + LAG));
        assert!(!follower.holds_log(true, LAG, start + HOUR + limits::TRANSFER_STALL));
    }

    #[test]
    fn stream_times_out_only_with_entries_outstanding_and_backs_off() {
        let start = Instant::now();
        let mut follower = Follower::new(start);
        follower.observe(10, 10, None, start);
        follower.observe(10, 10, None, start + HOUR);
        assert!(!follower.has_timed_out(start + HOUR));
        let stalled = start + HOUR + limits::TRANSFER_STALL;
        follower.observe(10, 11, None, stalled);
        assert!(follower.has_timed_out(stalled));
        assert!(!follower.has_timed_out(stalled + LAG));
        assert!(follower.has_timed_out(stalled + limits::TRANSFER_STALL));
    }

    #[test]
    fn log_held_for_a_follower_is_bounded_by_the_state_and_the_disk() {
        const GIB: u64 = 1 << 30;
        assert_eq!(retained_bytes(0, 50 * GIB), limits::LOG_RETAINED_BYTES);
        assert_eq!(retained_bytes(20 * GIB, 50 * GIB), 20 * GIB);
        assert_eq!(retained_bytes(20 * GIB, 5 * GIB), 5 * GIB);
        assert_eq!(retained_bytes(0, GIB / 8), GIB / 8);
    }
}
