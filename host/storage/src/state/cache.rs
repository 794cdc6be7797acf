//! Lets redb's page cache grow with the state file, by reopening the file. `free_pages` also uses the
//! reopening.
//!
//! redb fixes the size of its cache when it opens a file. To change the size, the state opens the same file
//! with a second instance of redb, as it would after a crash. Old views go on reading through the first
//! instance.
//!
//! Invariants:
//! - The file is reopened only if the last transaction is a checkpoint, and no view reads an earlier
//!   transaction. Both instances then agree on which pages are in use.
//! - The old instance writes nothing more (`revocable`). The new instance does not reuse that checkpoint's
//!   pages until the old views are dropped.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::database::reopen;
use super::job_queue::Kind;
use super::replace::retire;
use super::size::DiskUsage;
use super::{State, Usage};
use crate::{StorageError, limits};

pub(super) fn cache_bytes(file: &DiskUsage, bounds: &RangeInclusive<usize>) -> usize {
    let wanted = file.bytes() / limits::STATE_CACHE_DIVISOR;
    usize::try_from(wanted).unwrap_or(usize::MAX).clamp(*bounds.start(), *bounds.end())
}

impl State {
    /// Enlarges the cache if the file has outgrown it by half, and returns its new size. That is possible
    /// only right after a checkpoint.
    pub fn grow_cache(&mut self) -> Result<Option<usize>, StorageError> {
        let wanted = cache_bytes(&self.disk_usage, &self.cache_bounds);
        let next_step = self.cache_bytes.saturating_add(self.cache_bytes / 2);
        let is_due = wanted > self.cache_bytes && wanted >= next_step.min(*self.cache_bounds.end());
        if !is_due || self.failure().is_some() || !self.is_only_at_checkpoint()? {
            return Ok(None);
        }
        self.reopen(wanted).map(|()| Some(wanted))
    }

    /// Call it only if `is_only_at_checkpoint`.
    pub(super) fn reopen(&mut self, wanted: usize) -> Result<(), StorageError> {
        self.between_batches(|state| {
            let database = Arc::new(reopen(&state.path, &state.database, wanted)?);
            let earlier = std::mem::replace(&mut state.database, database);
            let usage = std::mem::replace(&mut state.usage, Usage::new());
            state.cache_bytes = wanted;
            state.read_file()?;
            retire(earlier, usage, Some(state.stored.clone()))
        })
    }

    /// Whether the last transaction is a checkpoint, and no view reads an earlier one.
    pub(super) fn is_only_at_checkpoint(&mut self) -> Result<bool, StorageError> {
        // Wait for a queued checkpoint, because under constant writes the queue would never be found empty.
        if self.queue.has(Kind::Checkpoint) {
            self.wait_until_written()?;
        }
        Ok(self.is_at_checkpoint && self.queue.is_empty() && self.budget.pins().count() <= 1)
    }
}
