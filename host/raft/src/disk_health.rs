//! Detects a disk that has stopped completing writes.
//!
//! Writers count their writes in [`DiskHealth`], and `disk_watchdog` ticks a [`StallDetector`]. The
//! detector counts ticks instead of reading a clock, so a suspended process does not blame its
//! disk. A stall ends when the write completes.
//!
//! A member with a stalled disk fails its health checks, neither votes nor responds to heartbeats,
//! and transfers leadership (`election::driver`). Once it is a follower, it rejects requests that
//! need the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::limits;

/// The interval between two calls of [`StallDetector::tick`].
pub const TICK: Duration = Duration::from_millis(250);

/// The write counters of a member's files.
#[derive(Debug, Default)]
pub struct DiskHealth {
    log_writes: Writes,
    state_writes: Writes,
}

/// Counts the writes to one file.
#[derive(Debug, Default)]
pub struct Writes {
    begun: AtomicU64,
    ended: AtomicU64,
}

impl Writes {
    pub fn begin(&self) {
        self.begun.fetch_add(1, Ordering::AcqRel);
    }

    pub fn end(&self) {
        self.ended.fetch_add(1, Ordering::AcqRel);
    }
}

impl DiskHealth {
    pub fn log_writes(&self) -> &Writes {
        &self.log_writes
    }

    pub fn state_writes(&self) -> &Writes {
        &self.state_writes
    }
}

/// Measures how long the oldest write to one file has been in flight.
#[derive(Default)]
struct WriteTimer {
    ended: u64,
    duration: Duration,
}

impl WriteTimer {
    fn tick(&mut self, writes: &Writes) -> Duration {
        let ended = writes.ended.load(Ordering::Acquire);
        let is_waiting = ended == self.ended && writes.begun.load(Ordering::Acquire) > ended;
        self.duration = if is_waiting { self.duration + TICK } else { Duration::ZERO };
        self.ended = ended;
        self.duration
    }
}

/// Decides when a disk counts as stalled.
#[derive(Default)]
pub struct StallDetector {
    log: WriteTimer,
    state: WriteTimer,
}

impl StallDetector {
    /// Accounts for one [`TICK`]. Returns a description for the operator if the disk is stalled.
    pub fn tick(&mut self, disk: &DiskHealth) -> Option<Arc<str>> {
        let files = [
            ("raft log", self.log.tick(&disk.log_writes), limits::LOG_STALL),
            ("state", self.state.tick(&disk.state_writes), limits::STATE_STALL),
        ];
        let (file, _, limit) = files.into_iter().find(|(_, waited, limit)| waited >= limit)?;
        let reason = format!(
            "the disk is stalled: a write to the {file} has not completed in {limit:?}; check the \
             disk, and use another member meanwhile"
        );
        Some(reason.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unfinished_write_accumulates_time() {
        let (writes, mut timer) = (Writes::default(), WriteTimer::default());
        assert_eq!(timer.tick(&writes), Duration::ZERO);
        writes.begin();
        assert_eq!([timer.tick(&writes), timer.tick(&writes)], [TICK, 2 * TICK]);
        // A disk that is always busy but makes progress is not stalled.
        writes.end();
        writes.begin();
        assert_eq!(timer.tick(&writes), Duration::ZERO);
        writes.end();
        assert_eq!([timer.tick(&writes), timer.tick(&writes)], [Duration::ZERO; 2]);
    }

    /// Hangs one write, and checks that the stall begins at `limit` and ends with the write.
    fn check_stall(writes: fn(&DiskHealth) -> &Writes, limit: Duration, file: &str) {
        let (disk, mut detector) = (DiskHealth::default(), StallDetector::default());
        writes(&disk).begin();
        for _ in 1..limit.as_millis() / TICK.as_millis() {
            assert_eq!(detector.tick(&disk), None);
        }
        let reason = detector.tick(&disk).expect("the disk is stalled");
        assert!(reason.contains(&format!("a write to the {file} ")), "{reason}");
        writes(&disk).end();
        assert_eq!(detector.tick(&disk), None);
    }

    #[test]
    fn hung_log_write_stalls_the_disk() {
        check_stall(DiskHealth::log_writes, limits::LOG_STALL, "raft log");
    }

    #[test]
    fn hung_state_commit_stalls_the_disk() {
        check_stall(DiskHealth::state_writes, limits::STATE_STALL, "state");
    }
}
