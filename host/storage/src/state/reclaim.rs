//! Decides when the state frees space in its file, and does that in slices.
//!
//! Removing a row copies its page, and only a checkpoint frees the old copy. A page or block that keeps
//! some of its rows frees nothing. A defragmentation recovers that space, but needs room for a second
//! file. On a disk without that room, the rows of `key` are *repacked* within the file instead. Only there
//! is the order of the keys that of the blocks, so that each slice frees as much as it takes.
//!
//! Invariants:
//! - This work needs a few megabytes at any size of the state: a checkpoint is due after
//!   `limits::REWRITTEN_BYTES`, and on a low disk the work waits while old views pin what it frees.
//! - No rate of writes outruns the removal of deleted rows.
//! - It changes nothing that a view shows, except the size.

use std::ops::ControlFlow;

use instar_env::tunable;

use super::file_writer::Write;
use super::job_queue::Kind;
use super::size::Totals;
use super::{State, removals};
use crate::budget::{DataFile, Level};
use crate::{StorageError, Tables, limits};

/// Removing a byte takes an eighth of a byte of work, so each byte that is put pays for removing two.
const PUT_BYTES_PER_WORK_BYTE: u64 = 4;

#[derive(Default)]
pub(super) struct Reclaim {
    /// Since the last checkpoint.
    pub(super) rewritten_bytes: u64,
    /// What had been put at the last slice of the removals, or when there last were none.
    pub(super) put_at_slice: Totals,
    /// `Pins::unpinned_bytes` at the last two checkpoints, oldest first. One frees the pages, and the
    /// next lists them as free.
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
        let is_low = self.budget.level(DataFile::State) >= Level::Low;
        match self.unlisted_bytes() {
            _ if self.failure().is_some() => false,
            _ if self.needs_search() && !self.is_at_checkpoint => true,
            Some(0) => false,
            Some(bytes) => is_low || bytes >= limits::REWRITTEN_BYTES,
            None => is_low,
        }
    }

    /// The pages that nothing reads, and that are not listed as free yet. `None` if that is unknown.
    pub(super) fn unlisted_bytes(&self) -> Option<u64> {
        Some(self.budget.pins().unpinned_bytes() - self.reclaim.unpinned_at[0]?)
    }

    /// Whether rewriting pages would only take space now.
    pub fn must_not_rewrite(&self) -> bool {
        self.budget.has_waiting_writes()
            || self.budget.check_pinned(self.budget.pins().pinned_bytes()).is_err()
    }

    /// Whether deleted rows are still in the file, and count in its size: see `removals`.
    pub fn has_removals(&self) -> bool {
        !self.latest.has_freed(u64::MAX) && self.failure().is_none()
    }

    /// Whether some of those rows are known to the file, and no slice of them is being removed.
    pub fn can_remove(&self) -> bool {
        let has_rows = !self.stored.removals().is_empty();
        has_rows && !self.queue.has(Kind::Removals) && self.failure().is_none()
    }

    /// Whether `remove_slice` gains nothing by waiting for more deletions.
    pub fn are_removals_due(&self) -> bool {
        self.stored.removals().is_due()
    }

    /// Whether so much was put since the last `remove_slice` that it must not wait for anything.
    pub fn are_removals_overdue(&self) -> bool {
        self.put.bytes - self.reclaim.put_at_slice.bytes >= limits::REMOVAL_DELAY_BYTES
    }

    /// Removes some of those rows, which takes a few milliseconds. It removes more if much was put since
    /// the slice before.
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
