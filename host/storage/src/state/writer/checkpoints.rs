//! Makes commits durable.

use super::state::State;
use crate::state::file::catch_panic::unguarded;
use crate::state::file::database::failed;
use crate::state::transactions::file_writer::Write;
use crate::state::transactions::job_queue::Kind;
use crate::{AppliedId, StorageError};

impl State {
    /// Makes all commits durable. Returns the last entry that is now on disk.
    pub fn persist(&mut self) -> Result<Option<AppliedId>, StorageError> {
        self.persist_in_background(drop)?;
        self.wait_for_disk()?;
        Ok(self.latest.applied_state().applied)
    }

    /// Starts to make all commits durable. `on_disk` receives the last durable entry, or the disk's
    /// error. It is dropped if the transaction itself fails.
    pub(crate) fn persist_in_background(
        &mut self,
        on_disk: impl FnOnce(Result<Option<AppliedId>, StorageError>) + Send + 'static,
    ) -> Result<(), StorageError> {
        let unpinned_bytes = self.budget.pins().unpinned_bytes();
        let applied = self.latest.applied_state().applied;
        let disk_usage = self.file.disk_usage.clone();
        let path = self.file.path.clone();
        let budget = self.budget.clone();
        let put_bytes = budget.put_bytes();
        self.flush(Write::Checkpoint(Box::new(move |done| {
            budget.note_stored(put_bytes);
            disk_usage.read(&path);
            on_disk(done.map(|()| applied).map_err(failed));
        })))?;
        assert!(!self.saver.has_unwritten(), "a checkpoint would lack changes to derived tables");
        self.traffic.note_checkpoint(unpinned_bytes);
        Ok(())
    }

    /// Calls `notice` once all earlier `persist_in_background` calls have completed or failed. It
    /// must be quick. Call `wait_until_written` first.
    pub fn when_on_disk(&self, notice: impl FnOnce(Result<(), StorageError>) + Send + 'static) {
        assert!(self.queue.is_empty(), "a checkpoint may still be queued");
        self.file.database.file().when_done(|done| notice(done.map_err(failed)));
    }

    /// Blocks until all earlier `persist_in_background` calls have completed.
    pub(crate) fn wait_for_disk(&mut self) -> Result<(), StorageError> {
        self.wait_until_written()?;
        self.unless_failed(|state| {
            unguarded(|| state.file.database.file().wait_until_done()).map_err(failed)
        })
    }

    /// Whether background writes are pending.
    pub(crate) fn is_busy(&self) -> bool {
        self.queue.has(Kind::Checkpoint) || self.file.database.file().is_busy()
    }

    /// Whether the disk lags so much that background work should pause.
    pub(crate) fn is_queue_filling(&self) -> bool {
        self.file.database.file().is_half_full()
    }

    /// Whether the rows written since the last persist approach the cache's room for dirty pages.
    /// Beyond that, redb writes pages out one by one, in an order that cannot be combined.
    pub(crate) fn is_cache_filling(&self) -> bool {
        self.traffic.written_bytes >= self.file.cache_bytes / 4
    }
}
