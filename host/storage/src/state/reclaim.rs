//! Decides when the state frees space in its file, and does that work in small steps (*slices*).
//!
//! redb is copy-on-write: removing a row copies its page, and only a checkpoint frees the old copy. A page or
//! block that keeps some of its rows is not freed at all. A defragmentation recovers that space, but needs
//! room for a second file. On a disk without that room, the rows of the `key` table are *repacked* instead:
//! rewritten densely within the same file. Only that table is repacked, because only its keys (revisions) are
//! in the same order as its blocks, so that each slice frees as much space as it takes.
//!
//! Invariants:
//! - This work needs only a few megabytes of disk, whatever the size of the state. A checkpoint is due after
//!   `limits::REWRITTEN_BYTES`, and on a nearly full disk the work pauses while old views pin the pages that
//!   it frees.
//! - The removal of deleted rows (`removals`) keeps up with any rate of writes, because slices grow with that
//!   rate.
//! - This work changes nothing that a view shows, except the size of the state.

use std::ops::ControlFlow;

use instar_env::tunable;

use super::file_writer::Write;
use super::job_queue::Kind;
use super::size::Totals;
use super::{State, removals};
use crate::budget::{DataFile, Level};
use crate::{StorageError, Tables, limits};

/// Removing a byte counts as 1/8 byte of work. With one byte of work for every 4 bytes that are put, rows are
/// removed twice as fast as they are added.
const PUT_BYTES_PER_WORK_BYTE: u64 = 4;

#[derive(Default)]
pub(super) struct Reclaim {
    /// Since the last checkpoint.
    pub(super) rewritten_bytes: u64,
    /// The value of `State::put` at the last removal slice, or at the last time when no row awaited removal.
    pub(super) put_at_slice: Totals,
    /// `Pins::unpinned_bytes` at the last two checkpoints, oldest first. It takes two checkpoints to reclaim
    /// a page: the first frees it, and the second records it as free.
    unpinned_at: [Option<u64>; 2],
    /// The key at which a repacking resumes.
    repack_from: Option<Vec<u8>>,
    /// `DiskBudget::freed_bytes` at the end of the last repacking.
    freed_at_repack: Option<u64>,
}

impl Reclaim {
    pub(super) fn note_checkpoint(&mut self, unpinned_bytes: u64) {
        self.rewritten_bytes = 0;
        self.unpinned_at = [self.unpinned_at[1], Some(unpinned_bytes)];
    }
}

impl State {
    /// Whether so many pages were rewritten that a checkpoint must free their old copies.
    pub fn has_rewritten_much(&self) -> bool {
        self.reclaim.rewritten_bytes >= self.work_room_bytes().min(limits::REWRITTEN_BYTES)
    }

    /// The space that background work may take at once.
    fn work_room_bytes(&self) -> u64 {
        self.budget.room_for(DataFile::State).max(self.budget.margin_bytes()) / 4
    }

    /// Whether a checkpoint would add to the disk's room, even if nothing was committed.
    pub fn has_pages_to_free(&self) -> bool {
        let is_needed = self.budget.needs_free_pages();
        match self.unlisted_bytes() {
            _ if self.failure().is_some() => false,
            _ if self.needs_search() && !self.is_at_checkpoint => true,
            Some(0) => false,
            Some(bytes) => is_needed || bytes >= limits::REWRITTEN_BYTES,
            None => is_needed,
        }
    }

    /// The size of the replaced pages that no view reads, but that no checkpoint has recorded as free yet.
    /// `None` before the second checkpoint.
    pub(super) fn unlisted_bytes(&self) -> Option<u64> {
        Some(self.budget.pins().unpinned_bytes() - self.reclaim.unpinned_at[0]?)
    }

    /// Whether background work must not rewrite pages now, because the disk is full or old views would pin
    /// the old copies.
    pub fn must_not_rewrite(&self) -> bool {
        self.budget.has_waiting_writes()
            || self.budget.check_pinned(self.budget.pins().pinned_bytes()).is_err()
    }

    /// Whether deleted rows are still in the file, and count in its size: see `removals`.
    pub fn has_removals(&self) -> bool {
        !self.latest.has_freed(u64::MAX) && self.failure().is_none()
    }

    /// Whether the file has recorded rows that await removal, and no removal slice is queued.
    pub fn can_remove(&self) -> bool {
        let has_rows = !self.stored.removals().is_empty();
        has_rows && !self.queue.has(Kind::Removals) && self.failure().is_none()
    }

    /// Whether `remove_slice` gains nothing by waiting for more deletions.
    pub fn are_removals_due(&self) -> bool {
        self.stored.removals().is_due()
    }

    /// Whether so much was put since the last `remove_slice` that the next one must run without any further
    /// delay.
    pub fn are_removals_overdue(&self) -> bool {
        self.put.bytes - self.reclaim.put_at_slice.bytes >= limits::REMOVAL_DELAY_BYTES
    }

    /// Removes some of the deleted rows from the file, which takes a few milliseconds. The slice is larger if
    /// much was put since the previous slice.
    pub fn remove_slice(&mut self) -> Result<(), StorageError> {
        let before = std::mem::replace(&mut self.reclaim.put_at_slice, self.put);
        let put_rows = if self.are_removals_due() { self.put.rows - before.rows } else { 0 };
        let owed_bytes = (put_rows * limits::REMOVAL_BYTES_PER_PUT as u64)
            .max((self.put.bytes - before.bytes) / PUT_BYTES_PER_WORK_BYTE);
        let work_bytes = owed_bytes.min(self.work_room_bytes()) as usize;
        self.flush(Write::Removals(work_bytes.max(tunable!(limits::REMOVAL_SLICE_BYTES))))
    }

    /// Whether the disk needs the space that `repack_slice` would free.
    pub fn should_repack(&self) -> bool {
        if !self.budget.is_tight() || self.has_removals() || self.failure().is_some() {
            return false;
        }
        if self.reclaim.repack_from.is_some() {
            return true;
        }
        if self.budget.level(DataFile::State) == Level::Normal || !self.knows_free_pages() {
            return false;
        }
        let pinned_bytes = self.budget.pins().pinned_bytes();
        let in_use_bytes = self.budget.in_use_bytes(DataFile::State).saturating_sub(pinned_bytes);
        let worth_bytes =
            (in_use_bytes / limits::REPACK_DIVISOR).max(self.budget.margin_bytes() / 4);
        // Some rows take more than estimated, and must not be repacked over and over.
        let has_freed = |before| self.budget.freed_bytes() - before >= worth_bytes;
        in_use_bytes >= self.latest.size().packed_bytes() + worth_bytes
            && self.reclaim.freed_at_repack.is_none_or(has_freed)
    }

    /// Repacks the next rows. Returns false after the last.
    ///
    /// # Panics
    /// If the file has deleted rows, which would be between the others.
    pub fn repack_slice(&mut self) -> Result<bool, StorageError> {
        assert!(!self.has_removals(), "repacking would skip deleted rows");
        let start = self.reclaim.repack_from.take().unwrap_or_default();
        if let Some(table) = removals::table_of(&self.latest.durable_tables()) {
            let mut next = None;
            let mut rows = Vec::new();
            let mut bytes = 0;
            self.latest.scan(table, &start, &[], false, &mut |key, value| {
                if bytes >= limits::REPACK_SLICE_BYTES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes += key.len() + value.len();
                rows.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })?;
            self.flush(Write::Repack(table, rows))?;
            self.reclaim.repack_from = next;
        }
        self.reclaim.freed_at_repack = Some(self.budget.freed_bytes());
        Ok(self.reclaim.repack_from.is_some())
    }
}
