//! Decides when each kind of upkeep is due: checkpoints, saving the derived tables, removing deleted rows,
//! and finding room in the file.

use std::time::{Duration, Instant};

use instar_env::{memory, tick, tunable};

use super::space::Space;
use crate::state::writer::state::State;
use crate::{AppliedId, StorageError, limits};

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

/// The upkeep of one state file. Replace it when the file is replaced.
pub struct Upkeep {
    /// The entries that were applied since the last checkpoint.
    unpersisted_entries: u64,
    /// When the first change after the last checkpoint was made.
    unpersisted_since: Option<Instant>,
    /// When the last slice of the derived tables was saved.
    last_save: Instant,
    /// Set while deleted rows wait for the end of the state machine's task.
    removals_wait_until: Option<Instant>,
    space: Space,
}

/// What the owner of the state does around a checkpoint.
pub trait Checkpoints {
    /// Called before each checkpoint, which `is_heavy` if many pages were copied. The result is called
    /// with the last durable entry, or with the disk's error.
    fn begin(
        &self,
        is_heavy: bool,
    ) -> impl FnOnce(Result<Option<AppliedId>, StorageError>) + Send + 'static;
}

impl Default for Upkeep {
    fn default() -> Self {
        Self {
            unpersisted_entries: 0,
            unpersisted_since: None,
            last_save: Instant::now(),
            removals_wait_until: None,
            space: Space::default(),
        }
    }
}

impl Upkeep {
    /// Records entries that the next checkpoint must make durable.
    pub fn note_entries(&mut self, entries: u64) {
        self.unpersisted_entries += entries;
        self.unpersisted_since.get_or_insert_with(Instant::now);
    }

    /// Does the work that is due, and returns how long the caller may wait before it calls this again.
    pub fn run(
        &mut self,
        state: &mut State,
        owner: &impl Checkpoints,
    ) -> Result<Duration, StorageError> {
        state.check_writable()?;
        state.take_written()?;
        self.write_slices(state)?;
        if self.is_checkpoint_due(state) {
            self.checkpoint(state, owner)?;
        }
        if let Some(bytes) = state.grow_cache()? {
            tracing::info!(bytes, "enlarged the cache of the state file");
        }
        self.space.find_free_pages(state)?;
        if self.unpersisted_since.is_none() && self.space.has_pages_to_free(state) {
            self.note_entries(0);
        }
        Ok(self.until_next(state))
    }

    /// Starts a checkpoint now, unless nothing has changed since the last one.
    pub fn checkpoint(
        &mut self,
        state: &mut State,
        owner: &impl Checkpoints,
    ) -> Result<(), StorageError> {
        if self.unpersisted_since.is_some() {
            state.persist_in_background(owner.begin(state.has_rewritten_much()))?;
            (self.unpersisted_entries, self.unpersisted_since) = (0, None);
            memory::release_freed();
        }
        Ok(())
    }

    /// Saves all that speeds up the next start, and waits for the disk.
    pub fn finish(
        mut self,
        state: &mut State,
        owner: &impl Checkpoints,
    ) -> Result<(), StorageError> {
        if state.save_derived()? {
            self.note_entries(0);
        }
        self.checkpoint(state, owner)?;
        state.wait_for_disk()
    }

    fn until_next(&self, state: &State) -> Duration {
        let checkpoint = self.unpersisted_since.map(|since| {
            let left = self.checkpoint_interval(state).saturating_sub(since.elapsed());
            // Do not spin while a checkpoint is due and the disk is busy.
            left.max(BUSY_DISK_INTERVAL)
        });
        let idle = if state.is_writing() {
            WRITTEN_INTERVAL
        } else {
            tick::next(IDLE_INTERVAL).saturating_duration_since(Instant::now())
        };
        let slices = [self.until_save(state), self.until_removal(state), self.until_repack(state)];
        slices.into_iter().chain([checkpoint]).flatten().fold(idle, Duration::min)
    }

    fn checkpoint_interval(&self, state: &State) -> Duration {
        if state.budget().is_low() {
            LOW_DISK_CHECKPOINT_INTERVAL
        } else {
            Duration::from_millis(tunable!(limits::CHECKPOINT_INTERVAL_MS))
        }
    }

    /// Records whether the state machine has a task after a batch, if the batch says so.
    pub fn note_task(&mut self, state: &State, task_pending: Option<bool>) {
        let Some(task_pending) = task_pending else { return };
        if task_pending && state.has_removals() {
            self.removals_wait_until.get_or_insert_with(|| Instant::now() + REMOVAL_DELAY);
        } else {
            self.removals_wait_until = None;
        }
    }

    /// The time until the next slice of deleted rows is due, if there are any.
    fn until_removal(&self, state: &State) -> Option<Duration> {
        if !state.can_remove() {
            return None;
        }
        if state.must_not_rewrite() {
            return Some(BUSY_DISK_INTERVAL);
        }
        if state.are_removals_overdue() {
            return Some(Duration::ZERO);
        }
        let mut wait = Duration::ZERO;
        if let Some(until) = self.removals_wait_until.filter(|_| !state.are_removals_due()) {
            wait = until.saturating_duration_since(Instant::now());
        }
        Some(if state.is_queue_filling() { wait.max(BUSY_DISK_INTERVAL) } else { wait })
    }

    /// The time until the next rows are repacked, if the disk needs that.
    fn until_repack(&self, state: &State) -> Option<Duration> {
        if !self.space.should_repack(state) {
            None
        } else if state.must_not_rewrite() || state.is_queue_filling() {
            Some(BUSY_DISK_INTERVAL)
        } else {
            Some(Duration::ZERO)
        }
    }

    /// The time until the next slice of the derived tables is due, if one is needed.
    fn until_save(&self, state: &State) -> Option<Duration> {
        if !state.has_derived_to_save() {
            return None;
        }
        let interval = if self.removals_wait_until.is_some() {
            COMPACTION_SAVE_INTERVAL
        } else {
            SAVE_INTERVAL
        };
        Some(interval.saturating_sub(self.last_save.elapsed()))
    }

    /// Writes one slice of each kind that is due.
    fn write_slices(&mut self, state: &mut State) -> Result<(), StorageError> {
        if self.until_save(state) == Some(Duration::ZERO) {
            state.save_derived_step()?;
            self.note_entries(0);
            self.last_save = Instant::now();
        }
        if self.until_removal(state) == Some(Duration::ZERO) {
            self.removals_wait_until = None;
            state.remove_slice()?;
            self.note_entries(0);
        }
        if self.until_repack(state) == Some(Duration::ZERO) {
            if !self.space.repack_slice(state)? {
                tracing::info!("repacked the state file to free disk space");
            }
            self.note_entries(0);
        }
        Ok(())
    }

    fn is_checkpoint_due(&self, state: &State) -> bool {
        // Under constant writes the disk may never be idle, and the file would grow meanwhile.
        if state.has_rewritten_much() && !state.budget().has_waiting_writes() {
            return true;
        }
        let is_due = self.unpersisted_entries >= CHECKPOINT_ENTRIES
            || state.is_cache_filling()
            || self
                .unpersisted_since
                .is_some_and(|it| it.elapsed() >= self.checkpoint_interval(state));
        is_due && !state.is_busy()
    }
}
