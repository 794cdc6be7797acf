//! Lets redb's page cache grow with the state file, by reopening the file. The search for free pages also
//! uses the reopening.
//!
//! Invariant: the file is reopened only if the last transaction is a checkpoint, and no view reads an earlier
//! transaction. Both instances of redb then agree on which pages are in use. The new instance does not reuse
//! that checkpoint's pages until the old views are dropped.

use crate::StorageError;
use crate::state::transactions::job_queue::Kind;
use crate::state::writer::open_file::retire;
use crate::state::writer::state::State;

impl State {
    /// Enlarges the cache if the file has outgrown it, and returns its new size. That is possible only
    /// right after a checkpoint.
    pub(crate) fn grow_cache(&mut self) -> Result<Option<usize>, StorageError> {
        let Some(wanted) = self.file.larger_cache_bytes() else { return Ok(None) };
        if self.failure().is_some() || !self.is_only_at_checkpoint()? {
            return Ok(None);
        }
        self.reopen(wanted).map(|()| Some(wanted))
    }

    pub(crate) fn reopen(&mut self, cache_bytes: usize) -> Result<(), StorageError> {
        assert!(self.flushed.is_at_checkpoint, "two instances of redb would disagree on the pages");
        self.between_batches(|state| {
            let (earlier, usage) = state.file.reopen(cache_bytes)?;
            state.read_file()?;
            retire(earlier, usage, Some(state.flushed.stored.clone()))
        })
    }

    /// Whether the last transaction is a checkpoint, and no view reads an earlier one.
    pub(crate) fn is_only_at_checkpoint(&mut self) -> Result<bool, StorageError> {
        // Wait for a queued checkpoint, because under constant writes the queue would never be found empty.
        if self.queue.has(Kind::Checkpoint) {
            self.wait_until_written()?;
        }
        Ok(self.flushed.is_at_checkpoint
            && self.queue.is_empty()
            && self.budget.pins().count() <= 1)
    }
}
