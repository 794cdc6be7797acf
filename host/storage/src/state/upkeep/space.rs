//! Finds room inside the state file while the disk is short of space.
//!
//! The file's free pages then count as room, once a search has found them (`free_pages`). A page or block that
//! keeps some of its rows is never free. A defragmentation recovers that space, but needs room for a second
//! file. On a disk without that room, the rows of the `key` table are *repacked* instead: rewritten densely
//! within the same file. Only that table is repacked, because only its keys (revisions) are in the same order
//! as its blocks, so that each slice frees as much space as it takes.
//!
//! Invariants:
//! - The search runs only at a checkpoint that is on disk, while no view reads an earlier one (see `cache`).
//! - The state's own instance of redb is reopened before the search. Right after a checkpoint, a running
//!   instance allocates more pages for redb's internal tables, and the search would wrongly report those
//!   pages as free.
//! - Searches take at most `1 / PAUSE_FACTOR` of the elapsed time.

use std::fs;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use instar_env::thread;

use crate::budget::{DataFile, Level};
use crate::file::Backend;
use crate::state::file::database::failed;
use crate::state::file::free_pages::free_pages;
use crate::state::rows::removals;
use crate::state::transactions::file_writer::Write;
use crate::state::writer::state::State;
use crate::{StorageError, Tables, limits};

const PAUSE_FACTOR: u32 = 8;
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The progress of both kinds of work on one file.
#[derive(Default)]
pub(crate) struct Space {
    /// The key at which a repacking resumes.
    repack_from: Option<Vec<u8>>,
    /// `DiskBudget::freed_bytes` at the end of the last repacking.
    freed_at_repack: Option<u64>,
    last_search: Option<Search>,
}

/// The last search.
struct Search {
    /// `changed_bytes` and `Pins::pinned_bytes` at the time.
    changed_bytes: u64,
    pinned_bytes: u64,
    next_at: Instant,
}

impl Space {
    /// Whether a checkpoint would add to the disk's room, even if nothing was committed.
    pub(crate) fn has_pages_to_free(&self, state: &State) -> bool {
        let is_needed = state.budget.needs_free_pages();
        match unlisted_bytes(state) {
            _ if state.failure().is_some() => false,
            _ if self.needs_search(state) && !state.flushed.is_at_checkpoint => true,
            Some(0) => false,
            Some(bytes) => is_needed || bytes >= limits::REWRITTEN_BYTES,
            None => is_needed,
        }
    }

    /// Whether the disk needs the space that `repack_slice` would free.
    pub(crate) fn should_repack(&self, state: &State) -> bool {
        if !state.budget.is_tight() || state.has_removals() || state.failure().is_some() {
            return false;
        }
        if self.repack_from.is_some() {
            return true;
        }
        if state.budget.level(DataFile::State) == Level::Normal || !self.knows_free_pages(state) {
            return false;
        }
        let pinned_bytes = state.budget.pins().pinned_bytes();
        let in_use_bytes = state.budget.in_use_bytes(DataFile::State).saturating_sub(pinned_bytes);
        let worth_bytes =
            (in_use_bytes / limits::REPACK_DIVISOR).max(state.budget.margin_bytes() / 4);
        // Some rows take more than estimated, and must not be repacked over and over.
        let has_freed = |before| state.budget.freed_bytes() - before >= worth_bytes;
        in_use_bytes >= state.latest.size().packed_bytes() + worth_bytes
            && self.freed_at_repack.is_none_or(has_freed)
    }

    /// Repacks the next rows. Returns false after the last.
    ///
    /// # Panics
    /// If the file has deleted rows, which would be between the others.
    pub(crate) fn repack_slice(&mut self, state: &mut State) -> Result<bool, StorageError> {
        assert!(!state.has_removals(), "repacking would skip deleted rows");
        let start = self.repack_from.take().unwrap_or_default();
        if let Some(table) = removals::table_of(&state.latest.durable_tables()) {
            let mut next = None;
            let mut rows = Vec::new();
            let mut bytes = 0;
            state.latest.scan(table, &start, &[], false, &mut |key, value| {
                if bytes >= limits::REPACK_SLICE_BYTES {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes += key.len() + value.len();
                rows.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })?;
            state.flush(Write::Repack(table, rows))?;
            self.repack_from = next;
        }
        self.freed_at_repack = Some(state.budget.freed_bytes());
        Ok(self.repack_from.is_some())
    }

    /// Searches for free pages if the disk needs that. Call it after each checkpoint.
    pub(crate) fn find_free_pages(&mut self, state: &mut State) -> Result<(), StorageError> {
        if self.needs_search(state) { self.search(state).map(drop) } else { Ok(()) }
    }

    fn needs_search(&self, state: &State) -> bool {
        let budget = &state.budget;
        budget.needs_free_pages()
            && !budget.has_waiting_writes()
            && state.failure().is_none()
            && !self.knows_free_pages(state)
            && unlisted_bytes(state).is_some_and(|bytes| bytes <= budget.margin_bytes() / 4)
            && self.last_search.as_ref().is_none_or(|search| Instant::now() >= search.next_at)
    }

    /// Whether little has changed since the last search.
    fn knows_free_pages(&self, state: &State) -> bool {
        self.last_search.as_ref().is_some_and(|search| {
            let unpinned_bytes =
                search.pinned_bytes.saturating_sub(state.budget.pins().pinned_bytes());
            changed_bytes(state) - search.changed_bytes + unpinned_bytes
                < state.budget.margin_bytes() / 4
        })
    }

    /// Returns false if the search is not possible now.
    pub(crate) fn search(&mut self, state: &mut State) -> Result<bool, StorageError> {
        if !state.is_only_at_checkpoint()? {
            return Ok(false);
        }
        // Wait until the checkpoint is on disk. Give up if its write is waiting for space, because this
        // thread must not block on a full disk.
        while state.file.database.file().is_busy() {
            if state.budget.has_waiting_writes() || state.failure().is_some() {
                return Ok(false);
            }
            thread::sleep(DISK_POLL_INTERVAL);
        }
        let started = Instant::now();
        state.reopen(state.file.cache_bytes)?;
        state.unless_failed(|state| {
            let file = state.file.database.pages();
            let (length, mut parts) = (file.len().map_err(failed)?, free_pages(file)?);
            // The file may be longer than redb knows (`DiskBudget::keeps_space`).
            let end = fs::metadata(&state.file.path).map_err(failed)?.len().max(length);
            let step = state.budget.margin_bytes() / 4;
            parts.extend((length..end).step_by(step as usize).map(|at| at..end.min(at + step)));
            state.budget.set_unused(DataFile::State, end, parts);
            Ok(())
        })?;
        state.budget.note_search();
        state.budget.measure();
        self.last_search = Some(Search {
            changed_bytes: changed_bytes(state),
            pinned_bytes: state.budget.pins().pinned_bytes(),
            next_at: started + started.elapsed() * PAUSE_FACTOR,
        });
        Ok(true)
    }
}

/// The size of the replaced pages that no view reads, but that no checkpoint has recorded as free yet.
/// `None` before the second checkpoint.
fn unlisted_bytes(state: &State) -> Option<u64> {
    Some(state.budget.pins().unpinned_bytes() - state.traffic.unpinned_at[0]?)
}

fn changed_bytes(state: &State) -> u64 {
    state.budget.freed_bytes() + state.budget.put_bytes()
}
