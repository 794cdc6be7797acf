//! Writes the transactions of the state file: compresses values, stores rows and removes deleted ones.
//!
//! A [`Job`] owns all that it needs, so any thread can run it.
//!
//! Invariants:
//! - Transactions run in the order in which their jobs were created, because each job passes the single
//!   `FileWriter` on to the next.
//! - A job that fails drops the writer. All later jobs then fail too, so nothing is written to a file that
//!   lacks a batch.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use instar_env::mpsc::{self, Receiver, SyncSender};
use redb::Durability;

use super::compressed::Compressed;
use super::saved_derived::Update;
use crate::state::file::catch_panic::{GuardedDatabase, guarded, unguarded};
use crate::state::file::database::{FILE, META, failed};
use crate::state::pending::buffered_rows::Layer;
use crate::state::pending::spill::Spilled;
use crate::state::rows::checkpointed::Checkpointed;
use crate::state::rows::meta::{PEAK_BYTES, write_applied_state};
use crate::state::rows::removals::{self, Removals};
use crate::state::rows::row_writer::{Contents, RowWriter};
use crate::state::rows::stored::{Known, Stored};
use crate::state::rows::value::{Row, Value};
use crate::{
    AppliedState, DiskBudget, StateFormat, StorageError, TableId, TableKind, TableSpec, limits,
};

/// An estimate of the pages that every transaction with rows replaces: the roots, and the paths to the
/// tables' last leaves.
const TRANSACTION_BYTES: usize = 32 << 10;

/// What a transaction does after it has written the committed rows.
pub(crate) enum Write {
    Rows,
    /// A slice of the removals, with the bytes that it may read or write.
    Removals(usize),
    /// Adjacent rows of a table, to write again.
    Repack(TableId, Vec<(Vec<u8>, Vec<u8>)>),
    /// The only kind that is durable. If it commits, the callback gets the result of its fsync.
    Checkpoint(Box<dyn FnOnce(io::Result<()>) + Send>),
}

/// The state of the file that each transaction passes on to the next.
pub(crate) struct FileWriter {
    contents: Contents,
    removals: Removals,
    checkpointed: Checkpointed,
    /// The highest total size of rows that the file has held.
    peak_bytes: u64,
}

/// One transaction.
pub(crate) struct Job {
    pub(crate) from_previous: Receiver<FileWriter>,
    pub(crate) to_next: SyncSender<FileWriter>,
    pub(crate) database: Arc<GuardedDatabase>,
    pub(crate) specs: Arc<[TableSpec]>,
    pub(crate) in_use: SyncSender<Infallible>,
    pub(crate) budget: DiskBudget,
    /// Oldest first.
    pub(crate) layers: Vec<(TableId, Layer)>,
    /// The spilled rows of the batch. They are older than its layers, and newer than the other layers.
    pub(crate) spilled: Option<Arc<Spilled>>,
    pub(crate) derived: Update,
    pub(crate) applied_state: AppliedState,
    pub(crate) write: Write,
}

/// The file after a transaction.
pub(crate) struct Written {
    pub(crate) stored: Arc<Stored>,
    pub(crate) contents: Contents,
    pub(crate) peak_bytes: u64,
    /// See `RowWriter::rewritten_bytes`.
    pub(crate) rewritten_bytes: u64,
}

/// Waits while too many pages are queued for the disk. A full disk allows more.
pub(crate) fn wait_for_room(
    database: &GuardedDatabase,
    budget: &DiskBudget,
) -> Result<(), StorageError> {
    let extra_bytes =
        || if budget.has_waiting_writes() { limits::FULL_DISK_QUEUE_BYTES } else { 0 };
    unguarded(|| database.file().wait_for_room_with(extra_bytes)).map_err(failed)
}

impl Job {
    pub(crate) fn run(self) -> Result<Written, StorageError> {
        let format = self.applied_state.format;
        let layers = self.layers.iter().map(|(table, it)| (*table, Compressed::new(it, format)));
        let layers = Vec::from_iter(layers);
        let mut writer =
            self.from_previous.recv().map_err(|_| failed("an earlier write failed"))?;
        let written = guarded(FILE, || writer.write(&self, &layers))?;
        if let Write::Checkpoint(on_disk) = self.write {
            self.database.file().when_done(on_disk);
        }
        self.to_next.send(writer).map_err(failed)?;
        Ok(written)
    }
}

impl FileWriter {
    /// Returns the channel from which the first job of a newly opened file receives its writer.
    pub(crate) fn first(
        contents: Contents,
        removals: Removals,
        peak_bytes: u64,
    ) -> Result<Receiver<Self>, StorageError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let checkpointed = Checkpointed::default();
        sender.send(Self { contents, removals, checkpointed, peak_bytes }).map_err(failed)?;
        Ok(receiver)
    }

    fn write(
        &mut self,
        job: &Job,
        layers: &[(TableId, Compressed<'_>)],
    ) -> Result<Written, StorageError> {
        let Job { database, specs, budget, applied_state, .. } = job;
        let mut transaction = database.begin_write().map_err(failed)?;
        let is_durable = matches!(job.write, Write::Checkpoint(_));
        let durability = if is_durable { Durability::Immediate } else { Durability::None };
        transaction.set_durability(durability).map_err(failed)?;
        // Reopening then takes milliseconds, regardless of size.
        transaction.set_quick_repair(is_durable);
        let mut writer = RowWriter::new(&transaction, self.contents, applied_state.format)?;
        self.write_committed(&mut writer, job, layers)?;
        match (&job.write, removals::table_of(specs)) {
            (Write::Removals(work_bytes), Some(keys)) if !self.removals.is_empty() => {
                self.removals.remove_slice(&mut writer, keys, *work_bytes)?;
            }
            (Write::Repack(table, rows), _) => writer.repack(*table, rows)?,
            (Write::Rows | Write::Removals(_) | Write::Checkpoint(_), _) => {}
        }
        job.derived.write(&transaction, &mut writer)?;
        let rewritten_bytes = writer.rewritten_bytes as u64;
        budget.note_freed(writer.freed_bytes as u64);
        // Do not count the pages of an empty checkpoint, or each checkpoint would make another one due to
        // free them.
        if !is_durable || !job.layers.is_empty() {
            let replaced_bytes = TRANSACTION_BYTES + writer.rewritten_bytes + writer.freed_bytes;
            budget.pins().note_replaced(replaced_bytes as u64);
        }
        self.checkpointed.add(&writer.lowest_keys);
        self.contents = writer.finish()?;
        self.peak_bytes = self.peak_bytes.max(self.contents.totals.bytes);
        let Self { contents, peak_bytes, .. } = *self;
        if is_durable {
            let mut meta = transaction.open_table(META).map_err(failed)?;
            meta.insert(PEAK_BYTES, peak_bytes.to_le_bytes().as_slice()).map_err(failed)?;
        }
        write_applied_state(&transaction, applied_state)?;
        transaction.commit().map_err(failed)?;
        if is_durable {
            self.checkpointed = Checkpointed::new(database.pages());
        }
        let known = Some(Known {
            removals: self.removals.clone(),
            checkpointed: self.checkpointed.clone(),
        });
        let stored = Stored::new(database, specs, &contents, known, &job.in_use, budget)?;
        Ok(Written { stored, contents, peak_bytes, rewritten_bytes })
    }

    fn write_committed(
        &mut self,
        writer: &mut RowWriter<'_>,
        job: &Job,
        layers: &[(TableId, Compressed<'_>)],
    ) -> Result<(), StorageError> {
        let (small, batch) = layers.split_at(layers.partition_point(|(_, it)| !it.is_batch()));
        for (table, layer) in small {
            let rows = layer.rows();
            self.finish_removals_from(writer, job, *table, &rows)?;
            writer.write(*table, rows.into_iter())?;
        }
        if let Some(spilled) = &job.spilled {
            let is_durable = |table: &TableId| {
                job.specs.iter().any(|spec| spec.id == *table && spec.kind == TableKind::Durable)
            };
            for table in spilled.tables().filter(is_durable) {
                spilled.visit_parts(table, |part| {
                    let rows = part.iter().map(|(key, value)| (*key, value.map(Value::plain)));
                    self.write_sorted(writer, job, table, &Vec::from_iter(rows))?;
                    // redb writes the pages that exceed its cache, and those must not pile up.
                    wait_for_room(&job.database, &job.budget)
                })?;
            }
        }
        batch
            .iter()
            .try_for_each(|(table, layer)| self.write_sorted(writer, job, *table, &layer.rows()))
    }

    fn write_sorted<'r>(
        &mut self,
        writer: &mut RowWriter<'_>,
        job: &Job,
        table: TableId,
        mut rows: &'r [Row<'r>],
    ) -> Result<(), StorageError> {
        self.finish_removals_from(writer, job, table, rows)?;
        if Some(table) == removals::table_of(&job.specs)
            && job.applied_state.format >= StateFormat::V4
        {
            rows = self.removals.collect(writer, rows, job.applied_state.applied_index())?;
        }
        if rows.is_empty() { Ok(()) } else { writer.write_sorted(table, rows) }
    }

    /// No row may be put at or below a key that awaits removal (see `removals`), so this finishes those removals.
    /// That is rare: a state machine only appends to their table, except in a repair.
    fn finish_removals_from(
        &mut self,
        writer: &mut RowWriter<'_>,
        job: &Job,
        table: TableId,
        rows: &[Row<'_>],
    ) -> Result<(), StorageError> {
        if Some(table) == removals::table_of(&job.specs)
            && let Some((key, _)) = rows.iter().find(|(_, value)| value.is_some())
        {
            while self.removals.reach(key) {
                self.removals.remove_slice(writer, table, usize::MAX)?;
            }
        }
        Ok(())
    }
}
