//! Removes deleted rows from the state file, in small steps (*slices*).
//!
//! redb is copy-on-write: removing a row copies its page, and only a checkpoint frees the old copy.
//!
//! Invariants:
//! - This work needs only a few megabytes of disk, whatever the size of the state. A checkpoint is due after
//!   `limits::REWRITTEN_BYTES`, and on a nearly full disk the work pauses while old views pin the pages that
//!   it frees.
//! - The removal keeps up with any rate of writes, because slices grow with that rate.
//! - This work changes nothing that a view shows, except the size of the state.

use instar_env::tunable;

use crate::budget::DataFile;
use crate::state::transactions::file_writer::Write;
use crate::state::transactions::job_queue::Kind;
use crate::state::writer::state::State;
use crate::{StorageError, limits};

/// Removing a byte counts as 1/8 byte of work. With one byte of work for every 4 bytes that are put, rows are
/// removed twice as fast as they are added.
const PUT_BYTES_PER_WORK_BYTE: u64 = 4;

impl State {
    /// Removes all deleted rows now, in a state that has no `Upkeep`.
    pub fn remove_deleted_rows(&mut self) -> Result<(), StorageError> {
        while self.has_removals() {
            self.remove_slice()?;
        }
        Ok(())
    }

    /// Bounds the memory and the file of a state that has no `Upkeep`. Call it after each commit.
    pub fn keep_bounded(&mut self) -> Result<(), StorageError> {
        // Deleted rows take memory until they are removed.
        if self.has_removals() && self.are_removals_due() {
            self.remove_slice()?;
        }
        // Only a checkpoint frees overwritten pages.
        if self.is_cache_filling() {
            self.persist()?;
        }
        Ok(())
    }

    /// Whether so many pages were rewritten that a checkpoint must free their old copies.
    pub(crate) fn has_rewritten_much(&self) -> bool {
        self.traffic.rewritten_bytes >= self.work_room_bytes().min(limits::REWRITTEN_BYTES)
    }

    /// The space that background work may take at once.
    fn work_room_bytes(&self) -> u64 {
        self.budget.room_for(DataFile::State).max(self.budget.margin_bytes()) / 4
    }

    /// Whether background work must not rewrite pages now, because the disk is full or old views would pin
    /// the old copies.
    pub(crate) fn must_not_rewrite(&self) -> bool {
        self.budget.has_waiting_writes()
            || self.budget.check_pinned(self.budget.pins().pinned_bytes()).is_err()
    }

    /// Whether deleted rows are still in the file, and count in its size: see `removals`.
    pub(crate) fn has_removals(&self) -> bool {
        !self.latest.has_freed(u64::MAX) && self.failure().is_none()
    }

    /// Whether the file has recorded rows that await removal, and no removal slice is queued.
    pub(crate) fn can_remove(&self) -> bool {
        let has_rows = !self.flushed.stored.removals().is_empty();
        has_rows && !self.queue.has(Kind::Removals) && self.failure().is_none()
    }

    /// Whether `remove_slice` gains nothing by waiting for more deletions.
    pub(crate) fn are_removals_due(&self) -> bool {
        self.flushed.stored.removals().is_due()
    }

    /// Whether so much was put since the last `remove_slice` that the next one must run without any further
    /// delay.
    pub(crate) fn are_removals_overdue(&self) -> bool {
        self.traffic.put.bytes - self.traffic.put_at_slice.bytes >= limits::REMOVAL_DELAY_BYTES
    }

    /// Removes some of the deleted rows from the file, which takes a few milliseconds. The slice is larger if
    /// much was put since the previous slice.
    pub(crate) fn remove_slice(&mut self) -> Result<(), StorageError> {
        let before = std::mem::replace(&mut self.traffic.put_at_slice, self.traffic.put);
        let put_rows =
            if self.are_removals_due() { self.traffic.put.rows - before.rows } else { 0 };
        let owed_bytes = (put_rows * limits::REMOVAL_BYTES_PER_PUT as u64)
            .max((self.traffic.put.bytes - before.bytes) / PUT_BYTES_PER_WORK_BYTE);
        let work_bytes = owed_bytes.min(self.work_room_bytes()) as usize;
        self.flush(Write::Removals(work_bytes.max(tunable!(limits::REMOVAL_SLICE_BYTES))))
    }
}
