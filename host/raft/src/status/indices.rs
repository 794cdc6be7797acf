//! How far this member's log is purged, committed and applied.

use std::sync::atomic::{AtomicU64, Ordering};

use instar_metrics::metrics;
use tokio::sync::watch;

/// The commit index never decreases.
#[derive(Debug)]
pub struct LogIndices {
    /// The first entry that the log has not purged.
    first: AtomicU64,
    /// The first entry that the archive needs the log to keep.
    needed_by_archive: AtomicU64,
    committed: AtomicU64,
    applied: watch::Sender<u64>,
}

impl LogIndices {
    pub(super) fn new(applied: u64) -> Self {
        Self {
            first: AtomicU64::new(0),
            needed_by_archive: AtomicU64::new(u64::MAX),
            committed: AtomicU64::new(applied),
            applied: watch::Sender::new(applied),
        }
    }

    pub fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire).max(self.applied())
    }

    /// The first entry that the log has not purged.
    pub fn first(&self) -> u64 {
        self.first.load(Ordering::Acquire)
    }

    /// Waits until the entry at `index` is applied on this member.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied.subscribe();
        // The sender lives as long as `self`.
        drop(applied.wait_for(|applied| *applied >= index).await);
    }

    /// Keeps the log from this entry on, as far as `retention` has room.
    pub fn keep_for_archive(&self, index: u64) {
        self.needed_by_archive.store(index, Ordering::Release);
    }

    /// `u64::MAX` if there is no archive.
    pub(crate) fn needed_by_archive(&self) -> u64 {
        self.needed_by_archive.load(Ordering::Acquire)
    }

    pub(crate) fn set_first(&self, index: u64) {
        self.first.store(index, Ordering::Release);
        metrics().log_first_index.set(i64::try_from(index).unwrap_or(i64::MAX));
    }

    pub fn set_committed(&self, index: u64) {
        self.committed.fetch_max(index, Ordering::AcqRel);
    }

    pub(super) fn set_applied(&self, index: u64) {
        self.applied.send_replace(index);
    }
}
