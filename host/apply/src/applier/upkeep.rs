//! What the apply thread does between batches: checkpoints, saving the derived tables, and freeing
//! space in the file. None of it changes the replicated state.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use instar_env::memory;
use instar_env::{Bug, tick, tunable};
use instar_metrics::metrics;
use instar_storage::{AppliedId, StorageError, View};

use super::Applier;
use crate::limits;

/// The number of applied entries that triggers a checkpoint.
const CHECKPOINT_ENTRIES: u64 = 5_000;
/// The longest time between two checkpoints on a disk that is low on space.
const LOW_DISK_CHECKPOINT_INTERVAL: Duration = Duration::from_millis(100);
/// How often an idle thread checks whether the disk needs space.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// How often it checks whether queued transactions have been written.
const WRITTEN_INTERVAL: Duration = Duration::from_millis(1);
/// How often a due checkpoint is retried while the disk is busy.
const BUSY_DISK_INTERVAL: Duration = Duration::from_millis(10);

/// The pause between two slices of the derived tables that are saved. It limits their share of the
/// apply thread to about a tenth.
const SAVE_INTERVAL: Duration = Duration::from_millis(10);
/// The same during a compaction, which is about to delete many of the rows that would be saved.
const COMPACTION_SAVE_INTERVAL: Duration = Duration::from_millis(200);
/// How long deleted rows wait for the end of the state machine's task, which may delete their neighbours.
/// Compactions can follow each other without a pause.
const REMOVAL_DELAY: Duration = Duration::from_secs(10);

/// The entries that were applied since the last checkpoint.
#[derive(Default)]
pub(super) struct Unpersisted {
    entries: u64,
    since: Option<Instant>,
}

impl Unpersisted {
    pub(super) fn add(&mut self, entries: u64) {
        self.entries += entries;
        self.since.get_or_insert_with(Instant::now);
    }
}

impl Applier {
    /// Leaves the file's transactions to another thread. `tick` takes their results.
    pub(crate) fn write_in_background(&mut self) -> io::Result<()> {
        self.state.write_in_background().map_err(io::Error::other)
    }

    /// How long the thread may wait for a task before it must call `tick`.
    pub(crate) fn idle_timeout(&mut self) -> Duration {
        if self.damage().is_some() {
            // A damaged file is not written again. The log still has these entries.
            self.unpersisted = Unpersisted::default();
        }
        let checkpoint = self
            .unpersisted
            .since
            .map_or(Duration::MAX, |since| {
                self.checkpoint_interval().saturating_sub(since.elapsed())
            })
            // Do not spin while a checkpoint is due and the disk is busy.
            .max(BUSY_DISK_INTERVAL);
        let resumption = self.until_resumption().unwrap_or(Duration::MAX);
        let save = self.until_save().unwrap_or(Duration::MAX);
        let removal = self.until_removal().unwrap_or(Duration::MAX);
        let repack = self.until_repack().unwrap_or(Duration::MAX);
        let idle = if self.state.is_writing() {
            WRITTEN_INTERVAL
        } else {
            tick::next(IDLE_INTERVAL).saturating_duration_since(Instant::now())
        };
        checkpoint.min(resumption).min(save).min(removal).min(repack).min(idle)
    }

    fn checkpoint_interval(&self) -> Duration {
        if self.state.budget().is_low() {
            LOW_DISK_CHECKPOINT_INTERVAL
        } else {
            Duration::from_millis(tunable!(limits::CHECKPOINT_INTERVAL_MS))
        }
    }

    /// Records whether the state machine has a task after a batch, if the batch says so.
    pub(super) fn delay_removals(&mut self, task_pending: Option<bool>) {
        let Some(task_pending) = task_pending else { return };
        if task_pending && self.state.has_removals() {
            self.removals_wait_until.get_or_insert_with(|| Instant::now() + REMOVAL_DELAY);
        } else {
            self.removals_wait_until = None;
        }
    }

    /// The time until the next slice of deleted rows is due, if there are any.
    fn until_removal(&self) -> Option<Duration> {
        if !self.state.can_remove() {
            return None;
        }
        if self.state.must_not_rewrite() {
            return Some(BUSY_DISK_INTERVAL);
        }
        if self.state.are_removals_overdue() {
            return Some(Duration::ZERO);
        }
        let mut wait = Duration::ZERO;
        if let Some(until) = self.removals_wait_until.filter(|_| !self.state.are_removals_due()) {
            wait = until.saturating_duration_since(Instant::now());
        }
        Some(if self.state.is_queue_filling() { wait.max(BUSY_DISK_INTERVAL) } else { wait })
    }

    /// The time until the next rows are repacked, if the disk needs that.
    fn until_repack(&self) -> Option<Duration> {
        if !self.state.should_repack() {
            None
        } else if self.state.must_not_rewrite() || self.state.is_queue_filling() {
            Some(BUSY_DISK_INTERVAL)
        } else {
            Some(Duration::ZERO)
        }
    }

    /// The time until the next slice of the derived tables is due, if one is needed.
    fn until_save(&self) -> Option<Duration> {
        if !self.state.has_derived_to_save() {
            return None;
        }
        let interval = if self.removals_wait_until.is_some() {
            COMPACTION_SAVE_INTERVAL
        } else {
            SAVE_INTERVAL
        };
        Some(interval.saturating_sub(self.last_save.elapsed()))
    }

    /// Does the work that is due between two tasks: this module's, and the recovery from a stall.
    pub(crate) fn tick(&mut self) {
        // The caller of a failed task may only retry it, so report the failure here too.
        if let Some(failure) = self.state.failure() {
            self.raft.status.exit.storage_failed(failure);
        }
        if self.until_resumption() == Some(Duration::ZERO) {
            let before = self.applied_index();
            self.resume();
            self.unpersisted.add(self.applied_index() - before);
        }
        if let Err(error) = self.state.take_written().and_then(|()| self.write_slices()) {
            self.raft.status.exit.storage_failed(&error);
        }
        if self.is_checkpoint_due()
            && let Err(error) = self.start_checkpoint()
        {
            if self.damage().is_none() {
                self.raft.status.exit.fail(error.to_string());
            }
            // Do not retry: every later task fails with the same error.
            self.unpersisted = Unpersisted::default();
        }
        match self.state.grow_cache() {
            Ok(Some(bytes)) => tracing::info!(bytes, "enlarged the cache of the state file"),
            Ok(None) => {}
            Err(error) => self.raft.status.exit.storage_failed(&error),
        }
        if let Err(error) = self.state.find_free_pages() {
            self.raft.status.exit.storage_failed(&error);
        }
        if self.unpersisted.since.is_none() && self.state.has_pages_to_free() {
            self.unpersisted.add(0);
        }
    }

    /// Writes one slice of each kind that is due.
    fn write_slices(&mut self) -> Result<(), StorageError> {
        if self.until_save() == Some(Duration::ZERO) {
            self.state.save_derived_step()?;
            self.unpersisted.add(0);
            self.last_save = Instant::now();
        }
        if self.until_removal() == Some(Duration::ZERO) {
            self.removals_wait_until = None;
            self.state.remove_slice()?;
            self.unpersisted.add(0);
        }
        if self.until_repack() == Some(Duration::ZERO) {
            if !self.state.repack_slice()? {
                tracing::info!("repacked the state file to free disk space");
            }
            self.unpersisted.add(0);
        }
        Ok(())
    }

    fn is_checkpoint_due(&self) -> bool {
        // Under constant writes the disk may never be idle, and the file would grow meanwhile.
        if self.state.has_rewritten_much() && !self.state.budget().has_waiting_writes() {
            return true;
        }
        let is_due = self.unpersisted.entries >= CHECKPOINT_ENTRIES
            || self.state.is_cache_filling()
            || self.unpersisted.since.is_some_and(|it| it.elapsed() >= self.checkpoint_interval());
        is_due && !self.state.is_busy()
    }

    /// Persists all applied entries and waits for the disk.
    pub(crate) fn shut_down(mut self) {
        if self.damage().is_some() {
            return;
        }
        let persisted = self
            .complete_saved_derived()
            .and_then(|()| self.start_checkpoint())
            .and_then(|()| self.state.wait_for_disk().map_err(io::Error::other));
        if let Err(error) = persisted {
            tracing::error!(%error, "cannot persist the state at shutdown; the next start replays the log");
        }
    }

    /// Completes the first copy of the derived tables, which is much faster than rebuilding them.
    fn complete_saved_derived(&mut self) -> io::Result<()> {
        while self.state.lacks_saved_derived() {
            self.state.save_derived_step().map_err(io::Error::other)?;
            self.unpersisted.add(0);
        }
        Ok(())
    }

    /// Starts a checkpoint, and calls `done` with its view once that is on disk, or with `None` if
    /// the state is damaged.
    pub(crate) fn checkpoint(
        &mut self,
        done: impl FnOnce(io::Result<Option<Arc<View>>>) + Send + 'static,
    ) {
        let started = self.start_checkpoint();
        match started.and_then(|()| self.state.wait_until_written().map_err(io::Error::other)) {
            _ if self.damage().is_some() => done(Ok(None)),
            Ok(()) => {
                let view = Some(self.state.view());
                if Bug::PurgeBeforeCheckpoint.is_planted() {
                    self.raft.durable_applied_index.store(self.applied_index(), Ordering::Release);
                    return done(Ok(view));
                }
                self.state.when_on_disk(move |on_disk| {
                    done(on_disk.map(|()| view).map_err(io::Error::other));
                });
            }
            Err(error) => done(Err(error)),
        }
    }

    fn start_checkpoint(&mut self) -> io::Result<()> {
        if self.unpersisted.since.is_some() {
            // Sync the log first. If a crash leaves it behind the state, openraft discards it, and
            // lagging members then need a snapshot.
            self.raft.sync_scheduler.flush_now();
            let is_heavy = self.state.has_rewritten_much();
            let (started, persisting) =
                (Instant::now(), self.raft.status.checkpoints.begin(is_heavy));
            let (durable_index, status) =
                (self.raft.durable_applied_index.clone(), self.raft.status.clone());
            let on_disk = move |applied: Result<Option<AppliedId>, StorageError>| {
                drop(persisting);
                metrics().backend_commit_seconds.observe(started.elapsed().as_secs_f64());
                match applied {
                    // A snapshot that was installed meanwhile may be ahead.
                    Ok(applied) => {
                        let index = applied.map_or(0, |applied| applied.index);
                        durable_index.fetch_max(index, Ordering::AcqRel);
                    }
                    // Fail now instead of at the next entry, so that clients stop using this
                    // member.
                    Err(error) => status.exit.fail(error.to_string()),
                }
            };
            self.state.persist_in_background(on_disk).map_err(io::Error::other)?;
            self.unpersisted = Unpersisted::default();
            memory::release_freed();
        }
        Ok(())
    }
}
