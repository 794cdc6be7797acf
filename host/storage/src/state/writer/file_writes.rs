//! Moves the durable rows of a commit into the write buffer, and from there into the state file.
//!
//! Invariants:
//! - The buffer's sealed rows (see `write_buffer`) are exactly the rows of the queued jobs. A job's rows
//!   leave the buffer at the moment when views begin to read that job's transaction. A read therefore sees
//!   the same rows however far the queue has got.
//! - While the disk is short of space, the apply thread waits for each job that it queues, so that the disk
//!   budget's estimates are up to date.

use std::sync::Arc;

use instar_env::{RarePath, mpsc};

use super::state::{Flushed, State};
use crate::state::file::size::Size;
use crate::state::pending::spill::Counts;
use crate::state::pending::write_buffer::Batch;
use crate::state::pending::writes::Writes;
use crate::state::rows::removals;
use crate::state::rows::row_writer::SEARCH_WORK_BYTES;
use crate::state::rows::stored::Stored;
use crate::state::transactions::file_writer::{Job, Write, Written};
use crate::state::transactions::job_queue::Kind;
use crate::state::transactions::saved_derived::Update;
use crate::{AppliedState, StateFormat, StorageError};

/// The memory of a written row, apart from its key and value.
const ROW_HANDLE_BYTES: usize = 64;

impl State {
    /// From now on, other threads write the file's transactions. The caller must then run an
    /// `Upkeep`.
    pub fn write_in_background(&mut self) -> Result<(), StorageError> {
        self.queue.start()
    }

    /// Whether transactions are queued.
    pub(crate) fn is_writing(&self) -> bool {
        !self.queue.is_empty() && self.failure().is_none()
    }

    /// Lets views read the transactions that have been written meanwhile.
    pub(crate) fn take_written(&mut self) -> Result<(), StorageError> {
        while self.is_writing()
            && let Some((kind, written)) = self.queue.try_pop()
        {
            self.between_batches(|state| written.map(|written| state.adopt(kind, written)))?;
        }
        Ok(())
    }

    /// Waits until no transaction is queued. That does not wait for an fsync.
    pub fn wait_until_written(&mut self) -> Result<(), StorageError> {
        if self.queue.is_empty() {
            return self.check_writable();
        }
        self.between_batches(|state| state.wait_while(|_| true))
    }

    /// Buffers a batch's durable rows, or writes them and the buffer to the file.
    pub(crate) fn write_durable(
        &mut self,
        writes: &Arc<Writes>,
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
        let batch = self.durable_part(writes, applied_state.applied_index())?;
        let Counts { rows, deleted_rows, bytes, put_bytes } = batch.counts;
        let put_rows = (rows - deleted_rows) as u64;
        self.traffic.put.rows += put_rows;
        self.traffic.put.bytes += put_bytes as u64;
        if self.flushed.stored.removals().is_empty() {
            self.traffic.put_at_slice = self.traffic.put;
        }
        self.budget.note_put(put_bytes as u64 + put_rows * Size::ROW_BYTES);
        self.traffic.written_bytes += bytes;
        if writes.has_spilled() || !self.buffer.has_room(rows, bytes) {
            return self.write_file(Write::Rows, Some(batch), applied_state.clone());
        }
        self.traffic.rewritten_bytes += (deleted_rows * SEARCH_WORK_BYTES) as u64;
        // The quota must see at once what a compaction has freed.
        let mut deleted_bytes = 0;
        for (table, rows) in batch.tables() {
            for (key, _) in rows.iter().filter(|(_, value)| value.is_none()) {
                if let Some(value_bytes) = self.latest.value_bytes(*table, key)? {
                    deleted_bytes += key.len() + value_bytes;
                }
            }
        }
        self.budget.note_freed(deleted_bytes as u64);
        self.buffer.add(&batch, deleted_bytes);
        Ok(())
    }

    fn durable_part(&self, writes: &Arc<Writes>, index: u64) -> Result<Batch, StorageError> {
        let mut batch =
            Batch { writes: writes.clone(), tables: Vec::new(), index, counts: Counts::default() };
        for (at, (table, rows)) in writes.tables.iter().enumerate() {
            if rows.is_empty() && !writes.has_spilled() || self.is_derived(*table) {
                continue;
            }
            let counts = writes.counts(*table);
            if counts.rows > 0 && !self.specs.iter().any(|spec| spec.id == *table) {
                return Err(StorageError::NoTable(*table));
            }
            batch.tables.extend((!rows.is_empty()).then_some(at));
            batch.counts = batch.counts + counts;
        }
        Ok(batch)
    }

    /// Flushes the write buffer to the file if it is filling. Call it when idle.
    pub fn flush_if_filling(&mut self) -> Result<(), StorageError> {
        if self.buffer.is_filling() { self.flush(Write::Rows) } else { Ok(()) }
    }

    /// Writes to the file between two batches.
    pub(crate) fn flush(&mut self, write: Write) -> Result<(), StorageError> {
        self.between_batches(|state| {
            state.write_file(write, None, state.latest.applied_state().clone())
        })
    }

    /// Runs `change`, which may alter how rows are stored but not the rows themselves, and then renews the
    /// views.
    pub(crate) fn between_batches(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.unless_failed(|state| {
            let is_published = Arc::ptr_eq(&state.views.latest(), &state.latest);
            change(state)?;
            state.refresh(state.latest.applied_state().clone());
            // Publish the new view. On an idle member, the old view would otherwise keep pinning old pages,
            // and keep reporting the old size.
            if is_published {
                state.views.publish(state.view());
            }
            Ok(())
        })
    }

    /// Writes the buffered rows to the file in one transaction, and then either the batch that is
    /// being committed or, between batches, what has changed in the derived tables.
    fn write_file(
        &mut self,
        write: Write,
        batch: Option<Batch>,
        applied_state: AppliedState,
    ) -> Result<(), StorageError> {
        let has_unrecorded_changes = batch.is_some() && self.saver.is_started();
        let derived = if has_unrecorded_changes {
            Update::default()
        } else {
            self.saver.take(&applied_state)
        };
        let batch_bytes = batch.as_ref().map_or(0, |batch| self.queued_bytes(batch));
        let bytes = batch_bytes + self.buffer.unsealed_bytes() + derived.bytes();
        if !self.queue.has_room(bytes) {
            RarePath::StateJobsFull.reached();
            self.wait_while(|state| !state.queue.has_room(bytes))?;
        }
        let (to_next, next) = mpsc::sync_channel(1);
        let job = Job {
            from_previous: std::mem::replace(&mut self.writer, next),
            to_next,
            database: self.file.database.clone(),
            specs: self.specs.clone(),
            in_use: self.file.usage.in_use.clone(),
            budget: self.budget.clone(),
            spilled: batch.as_ref().and_then(|batch| batch.writes.spilled.clone()),
            layers: self.buffer.seal(batch),
            derived,
            applied_state,
            write,
        };
        self.queue.push(job, bytes)?;
        self.wait_while(|state| !state.queue.is_started() || state.budget.is_tight())
    }

    /// The memory that a large batch keeps while it is queued, and the pages that its deletions may rewrite.
    fn queued_bytes(&self, batch: &Batch) -> usize {
        let collects = self.latest.applied_state().format >= StateFormat::V4
            && !self.flushed.stored.removals().is_full();
        let collected = if collects { removals::table_of(&self.specs) } else { None };
        let others = batch.tables().filter(|(table, _)| Some(*table) != collected);
        let removed = others.flat_map(|(_, rows)| rows).filter(|(_, value)| value.is_none());
        let memory_bytes = batch.writes.bytes() + batch.writes.rows() * ROW_HANDLE_BYTES;
        memory_bytes + removed.count() * SEARCH_WORK_BYTES
    }

    /// Waits for the oldest job, as long as there is one and the condition holds.
    pub(crate) fn wait_while(
        &mut self,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<(), StorageError> {
        while condition(self)
            && let Some((kind, written)) = self.queue.pop()
        {
            self.adopt(kind, written?);
        }
        Ok(())
    }

    fn adopt(&mut self, kind: Kind, written: Written) {
        self.buffer.release();
        let Written { stored, contents, peak_bytes, .. } = written;
        let is_at_checkpoint = kind == Kind::Checkpoint;
        self.flushed = Flushed { stored, is_at_checkpoint, contents, peak_bytes };
        if !self.flushed.is_at_checkpoint && !self.queue.has(Kind::Checkpoint) {
            self.traffic.rewritten_bytes += written.rewritten_bytes;
        }
    }

    /// Makes later views read the file as it is now.
    pub(crate) fn read_file(&mut self) -> Result<(), StorageError> {
        assert!(self.queue.is_empty(), "the file is being written");
        let Self { file, specs, flushed, budget, .. } = self;
        let known = Some(flushed.stored.known());
        flushed.stored = Stored::new(
            &file.database,
            specs,
            &flushed.contents,
            known,
            &file.usage.in_use,
            budget,
        )?;
        self.flushed.is_at_checkpoint = false;
        Ok(())
    }
}
