//! Brings the durable rows of a commit into the write buffer or the file.

use std::sync::Arc;

use bytes::Bytes;
use redb::Durability;

use super::database::{META, PEAK_BYTES, failed, read, write_applied_state};
use super::removals::{self, Removals};
use super::row_writer::{RowWriter, SEARCH_WORK_BYTES};
use super::write_buffer::WriteBuffer;
use super::{Size, State, Writes};
use crate::{AppliedState, StateFormat, StorageError, TableId};

/// The pages that any transaction with rows replaces: the roots, and the paths to the ends of tables.
const TRANSACTION_BYTES: usize = 32 << 10;

/// What a transaction of the file is for. Each also writes the buffered rows.
#[derive(Clone, Copy)]
pub(super) enum Write<'a> {
    /// The batch that is being committed.
    Batch(&'a Writes),
    Buffer,
    /// A slice of the removals, with the bytes that it may read or write.
    Removals(usize),
    /// Adjacent rows of a table, to write again.
    Repack(TableId, &'a [(Vec<u8>, Vec<u8>)]),
    /// The only kind that is durable.
    Checkpoint,
}

impl State {
    /// Buffers a batch's durable rows, or writes them and the buffer to the file.
    pub(super) fn write_durable(
        &mut self,
        writes: &Writes,
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
        let mut rows = 0;
        let mut bytes = 0;
        let mut removed = 0;
        let mut put = self.put;
        for (table, key, value) in writes.rows().filter(|(table, ..)| !self.is_derived(*table)) {
            if !self.specs.iter().any(|spec| spec.id == table) {
                return Err(StorageError::NoTable(table));
            }
            rows += 1;
            bytes += key.len() + value.map_or(0, Bytes::len);
            match value {
                Some(value) => put.add(key.len() + value.len()),
                None => removed += 1,
            }
        }
        self.remove_below_puts(writes)?;
        if self.stored.removals().is_empty() {
            self.reclaim.put_at_slice = put;
        }
        self.budget
            .note_put(put.bytes - self.put.bytes + (put.rows - self.put.rows) * Size::ROW_BYTES);
        self.put = put;
        self.written_bytes += bytes;
        if self.buffer.has_room(rows, bytes) {
            self.reclaim.rewritten_bytes += removed * SEARCH_WORK_BYTES as u64;
            // The quota must see at once what a compaction has freed.
            let mut deleted_bytes = 0;
            for (table, key, value) in writes.rows() {
                if value.is_none()
                    && !self.is_derived(table)
                    && let Some(value_bytes) = self.latest.value_bytes(table, key)?
                {
                    deleted_bytes += key.len() + value_bytes;
                }
            }
            self.budget.note_freed(deleted_bytes as u64);
            let derived = &self.derived;
            self.buffer
                .add(writes, deleted_bytes, |table| derived.iter().all(|(id, _)| *id != table));
            return Ok(());
        }
        self.write_file(Write::Batch(writes), applied_state)
    }

    /// Finishes all removals if a batch puts a row among them. A state machine only appends to that table,
    /// except in a repair.
    fn remove_below_puts(&mut self, writes: &Writes) -> Result<(), StorageError> {
        if self.stored.removals().is_empty() {
            return Ok(());
        }
        let keys = removals::table_of(&self.specs);
        let rows = writes.tables.iter().filter(|(table, _)| Some(*table) == keys);
        let first_put = rows.flat_map(|(_, rows)| rows).find(|(_, value)| value.is_some());
        while first_put.is_some_and(|(key, _)| self.stored.removals().reach(key)) {
            self.flush(Write::Removals(usize::MAX))?;
        }
        Ok(())
    }

    /// Writes to the file between two batches.
    pub(super) fn flush(&mut self, write: Write<'_>) -> Result<(), StorageError> {
        self.unless_failed(|state| {
            let is_published = Arc::ptr_eq(&state.views.latest(), &state.latest);
            let applied_state = state.latest.applied_state().clone();
            state.write_file(write, &applied_state)?;
            state.refresh(applied_state);
            // An idle member's readers would otherwise keep old pages in use, and an old size.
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
        write: Write<'_>,
        applied_state: &AppliedState,
    ) -> Result<(), StorageError> {
        let mut transaction = self.database.begin_write().map_err(failed)?;
        let is_durable = matches!(write, Write::Checkpoint);
        let durability = if is_durable { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).map_err(failed)?;
        // Reopening then takes milliseconds, regardless of size.
        transaction.set_quick_repair(is_durable);
        let mut writer = RowWriter::new(&transaction, self.contents, applied_state.format)?;
        for (table, rows) in self.buffer.tables() {
            writer.write(*table, rows.rows())?;
        }
        let mut removals = self.stored.removals().clone();
        match (write, removals::table_of(&self.specs)) {
            (Write::Batch(batch), keys) => {
                for (table, rows) in &batch.tables {
                    let mut rows = &rows[..];
                    if Some(*table) == keys && applied_state.format >= StateFormat::V4 {
                        rows =
                            removals.collect(&mut writer, rows, applied_state.applied_index())?;
                    }
                    if !rows.is_empty() && !self.is_derived(*table) {
                        writer.write_sorted(*table, rows)?;
                    }
                }
            }
            (Write::Removals(work_bytes), Some(keys)) => {
                removals.remove_slice(&mut writer, keys, work_bytes)?;
            }
            (Write::Repack(table, rows), _) => writer.repack(table, rows)?,
            (Write::Buffer | Write::Removals(_) | Write::Checkpoint, _) => {}
        }
        if !self.saver.is_started() {
            self.saver.invalidate(&transaction)?;
        } else if !matches!(write, Write::Batch(_)) {
            self.saver.write(&transaction, &mut writer, applied_state)?;
        }
        self.reclaim.rewritten_bytes += writer.rewritten_bytes as u64;
        self.budget.note_freed(writer.freed_bytes as u64);
        // Counting an empty checkpoint would make each call for another.
        if !is_durable || self.buffer.rows() > 0 {
            let replaced_bytes = TRANSACTION_BYTES + writer.rewritten_bytes + writer.freed_bytes;
            self.budget.pins().note_replaced(replaced_bytes as u64);
        }
        let contents = writer.finish()?;
        self.peak_bytes = self.peak_bytes.max(contents.totals.bytes);
        if is_durable {
            let mut meta = transaction.open_table(META).map_err(failed)?;
            meta.insert(PEAK_BYTES, self.peak_bytes.to_le_bytes().as_slice()).map_err(failed)?;
        }
        write_applied_state(&transaction, applied_state)?;
        transaction.commit().map_err(failed)?;
        self.contents = contents;
        self.buffer = WriteBuffer::default();
        self.read_file(removals)
    }

    /// Makes later views read the file as it is now.
    pub(super) fn read_file(&mut self, removals: Removals) -> Result<(), StorageError> {
        let Self { database, specs, contents, usage, budget, .. } = self;
        self.stored = read(database, specs, contents, Some(removals), &usage.in_use, budget)?;
        Ok(())
    }
}
