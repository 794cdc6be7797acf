//! Decides how much of the Raft log to purge, and resets stalled replication streams.
//!
//! openraft's own policy purges entries that a follower will need after its snapshot, and never
//! purges while a hung follower has requests in flight. Here the log is purged up to
//! `--snapshot-catchup-entries` before the last snapshot. A leader keeps more only for a follower
//! that makes progress:
//! - a lagging follower, for as long as it keeps acknowledging entries;
//! - a follower that is sent a snapshot, during the transfer and while it catches up afterwards.
//!
//! Invariant: at most `limits::LOG_RETAINED_BYTES` of the log are held for a follower.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use instar_config::limits;
use openraft::async_runtime::watch::WatchReceiver;

use super::log::store::LogStore;
use super::state_machine::Raft;
use super::transport::client::Peers;
use super::transport::peer_state::SentSnapshot;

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
        // A snapshot transfer has its own timeouts (`transport::snapshot`).
        let is_in_flight = snapshot.is_some_and(|snapshot| snapshot.is_in_flight);
        if index != self.index || index >= last || is_in_flight {
            (self.index, self.advanced) = (index, now);
        }
    }

    /// Whether to hold the log for this follower, which lacks `missing_bytes` of it. The timeout is
    /// longer after a snapshot, because purging would then cost another snapshot.
    fn holds_log(
        &self,
        missing_bytes: u64,
        had_snapshot: bool,
        lag_timeout: Duration,
        now: Instant,
    ) -> bool {
        let timeout = if had_snapshot { limits::TRANSFER_STALL } else { lag_timeout };
        now < self.advanced + timeout && missing_bytes <= limits::LOG_RETAINED_BYTES
    }

    fn has_timed_out(&mut self, now: Instant) -> bool {
        let has_timed_out = now >= self.advanced + self.append_timeout;
        if has_timed_out {
            self.append_timeout = self.append_timeout.saturating_mul(2);
        }
        has_timed_out
    }
}

pub struct Retention {
    raft: Raft,
    log: LogStore,
    peers: Arc<Peers>,
    kept_entries: u64,
    followers: BTreeMap<u64, Follower>,
}

impl Retention {
    pub fn new(raft: Raft, log: LogStore, peers: Arc<Peers>, kept_entries: u64) -> Self {
        Self { raft, log, peers, kept_entries, followers: BTreeMap::new() }
    }

    /// Runs on the Raft runtime until Raft stops.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(limits::LOG_PURGE_INTERVAL).await;
            if let Some(through) = self.review(Instant::now())
                && self.raft.trigger().purge_log(through).await.is_err()
            {
                return;
            }
        }
    }

    /// Returns the last index to purge now, if any.
    fn review(&mut self, now: Instant) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let first = metrics.purged.map_or(0, |purged| purged.index + 1);
        let last = metrics.last_log_index.unwrap_or(0);
        let snapshot = metrics.snapshot.map_or(0, |snapshot| snapshot.index);
        // After a restart, openraft's snapshot includes replayed entries that are not persisted
        // yet.
        let wanted =
            snapshot.min(self.log.durable_applied_index()).saturating_sub(self.kept_entries);
        let mut replication = metrics.replication.unwrap_or_default();
        replication.remove(&self.peers.own_id());
        self.followers.retain(|id, _| replication.contains_key(id));

        let (mut through, mut left_behind) = (wanted, Vec::new());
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
                && follower.holds_log(
                    self.log.bytes_after(follower.index),
                    sent.is_some(),
                    self.peers.election_timeout() / 2,
                    now,
                )
            {
                through = through.min(follower.index);
            } else {
                left_behind.push((follower.index, peer));
            }
        }
        if through + 1 < first + limits::LOG_PURGE_ENTRIES {
            return None;
        }
        // openraft does not purge entries that a replication stream may still read.
        for (_, peer) in left_behind.iter().filter(|(index, _)| *index < through) {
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
        assert!(follower.holds_log(0, false, LAG, start + HOUR));
        follower.observe(10, 9_500, None, start + HOUR + LAG);
        assert!(!follower.holds_log(0, false, LAG, start + HOUR + LAG));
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
        assert!(follower.holds_log(0, true, LAG, start + HOUR + LAG));
        assert!(!follower.holds_log(0, true, LAG, start + HOUR + limits::TRANSFER_STALL));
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
    fn log_held_for_an_advancing_follower_is_bounded() {
        let now = Instant::now();
        let mut follower = Follower::new(now);
        follower.observe(10, 9_000, None, now);
        for had_snapshot in [false, true] {
            assert!(follower.holds_log(limits::LOG_RETAINED_BYTES, had_snapshot, LAG, now));
            assert!(!follower.holds_log(limits::LOG_RETAINED_BYTES + 1, had_snapshot, LAG, now));
        }
    }
}
