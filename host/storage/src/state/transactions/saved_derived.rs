//! Saves the derived tables in the state file, so that a member starts without rebuilding them.
//!
//! Writing each derived row in place would dirty a page for every put. The file holds a sequence of
//! compressed records instead: a *copy* of all rows, split into *slices*, and every *change* since that copy
//! began. When the changes have grown large, a new copy is made, and the older records are deleted. Commits
//! continue between slices, so the copy is not a consistent snapshot. That is safe because loading applies
//! all changes on top of the slices, and a row's last change is its current value.
//!
//! Invariants:
//! - The header names a complete copy, and the applied state up to which all changes are recorded.
//!   Records are loaded only for exactly that applied state.
//! - Nothing is saved until the derived tables are complete (`Saver::start`), or in format 1.
//! - The records are local: they are in no snapshot, backup or quota, and a defragmentation drops
//!   them. The receiver of a snapshot writes its own, from the derived rows that it is sent.
//!
//! A record is its kind (1 byte: 1 for a slice of a copy, 2 for changes), the length of its rows (4 bytes), and the
//! rows as an LZ4 block. Rows are encoded as in a snapshot, and a value length of `ff ff ff ff` is a deletion. The
//! header has the copy's first record, the record after its last, and the checksum of the applied state that the
//! changes reach (8 bytes each). If that checksum is not the file's, the state machine rebuilds the tables.

use std::ops::{ControlFlow, Range};

use instar_env::thread;
use redb::{ReadTransaction, ReadableTable, TableDefinition, TableError, WriteTransaction};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits;
use crate::state::derived::{DerivedTable, RowSet, RowSetBuilder};
use crate::state::file::catch_panic::guarded;
use crate::state::file::database::{FILE, META, failed};
use crate::state::rows::chunk::{fields, row_head};
use crate::state::rows::row_writer::RowWriter;
use crate::state::rows::stored::Stored;
use crate::tables::TableId;
use crate::{AppliedState, StorageError};

const TABLE: &str = "derived";
const RECORDS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new(TABLE);
const HEADER: &str = "derived";

/// The kinds of record.
const SLICE: u8 = 1;
const CHANGES: u8 = 2;
/// The value length of a deleted row.
const DELETED: u32 = u32::MAX;

type Tables = [(TableId, DerivedTable)];
type Change<'a> = (TableId, &'a [u8], Option<&'a [u8]>);

/// What the file holds, and what is still to be written.
#[derive(Default)]
pub(crate) struct Saver {
    /// Whether the derived tables are complete, and all their changes reach `record`.
    is_started: bool,
    /// The numbers of the records in the file.
    records: Range<u64>,
    /// The range of record numbers that contains the slices of the newest complete copy.
    complete: Option<Range<u64>>,
    /// The checksum of the applied state in the file's header, if it has a header.
    saved_at: Option<u64>,
    copying: Option<Copying>,
    /// The slice and the changes for the next transaction.
    slice: Option<Vec<u8>>,
    changes: Vec<u8>,
    /// The size of the changes since the newest copy began.
    changed_bytes: u64,
}

/// A copy in progress.
struct Copying {
    first_record: u64,
    /// The position in the list of tables and the key at which the next slice starts, if any.
    next: Option<(usize, Vec<u8>)>,
}

impl Saver {
    /// Reads the header, but no records.
    pub(crate) fn open(transaction: &ReadTransaction) -> Result<Self, StorageError> {
        let records = match transaction.open_table(RECORDS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Self::default()),
            opened => opened.map_err(failed)?,
        };
        let (first, last) = (records.first().map_err(failed)?, records.last().map_err(failed)?);
        let (Some((first, _)), Some((last, _))) = (first, last) else { return Ok(Self::default()) };
        let records = number(first.value())?..number(last.value())? + 1;
        let meta = transaction.open_table(META).map_err(failed)?;
        let header = meta.get(HEADER).map_err(failed)?;
        let Some(header) = header else { return Ok(Self { records, ..Self::default() }) };
        let (&[start, end, saved_at], []) = header.value().as_chunks() else {
            return Err(malformed());
        };
        let complete = Some(u64::from_le_bytes(start)..u64::from_le_bytes(end));
        let saved_at = Some(u64::from_le_bytes(saved_at));
        Ok(Self { records, complete, saved_at, ..Self::default() })
    }

    /// Starts saving from scratch, for tables that were not loaded from this file, or that have changed too
    /// much for the existing copy to be kept.
    pub(crate) fn start(&mut self) {
        self.stop();
        self.is_started = true;
    }

    /// Stops saving, because the tables are about to be replaced.
    pub(crate) fn stop(&mut self) {
        let records = self.records.clone();
        let saved_at = self.saved_at;
        *self = Self { records, saved_at, ..Self::default() };
    }

    pub(crate) fn is_started(&self) -> bool {
        self.is_started
    }

    /// Loads the tables `ids` and continues to save them. Returns `None` if the file does not hold
    /// them for this applied state.
    pub(crate) fn load(
        &mut self,
        stored: &Stored,
        applied_state: &AppliedState,
        ids: &[TableId],
        packed_table: Option<TableId>,
    ) -> Result<Option<Vec<RowSet>>, StorageError> {
        if self.is_started || self.saved_at != Some(checksum(applied_state)) {
            return Ok(None);
        }
        let Some(complete) = self.complete.clone() else { return Ok(None) };
        // A table that is not declared belonged to a state machine that was rolled back.
        let position = |table: TableId| ids.iter().position(|id| *id == table);
        let changed = read_records(stored, complete.start..self.records.end, CHANGES, Some)?;
        let sorted = in_parallel(0..changed.len() as u64, |numbers| {
            let mut changes = vec![Vec::new(); ids.len()];
            for record in &changed[numbers.start as usize..numbers.end as usize] {
                for (table, key, value) in decode(record).ok_or_else(malformed)? {
                    position(table).into_iter().for_each(|at| changes[at].push((key, value)));
                }
            }
            changes.iter_mut().for_each(|changes| changes.sort_by_key(|(key, _)| *key));
            Ok(changes)
        })?;
        let of_table = |at: usize| sorted.iter().flat_map(|part| &part[at]).copied().collect();
        let builder = |at: usize| RowSetBuilder::new(of_table(at), packed_table == Some(ids[at]));
        let builders: Vec<_> = (0..ids.len()).map(builder).collect();
        drop(sorted);
        let slices = read_records(stored, complete, SLICE, |slice| {
            let rows = decode(&slice)?;
            let Some(at) = rows.first().and_then(|(table, ..)| position(*table)) else {
                return Some(None);
            };
            let rows = rows.into_iter().filter_map(|(_, key, value)| Some((key, value?)));
            Some(Some((at, builders[at].run(&rows.collect::<Vec<_>>())?)))
        })?;
        let mut runs: Vec<_> = ids.iter().map(|_| Vec::new()).collect();
        slices.into_iter().flatten().for_each(|(at, run)| runs[at].push(run));
        let sets = builders.into_iter().zip(runs).map(|(builder, runs)| builder.finish(runs));
        let sets: Option<Vec<_>> = sets.collect();
        self.changed_bytes = changed.iter().map(|record| record.len() as u64).sum();
        self.is_started = true;
        sets.map(Some).ok_or_else(malformed)
    }

    /// Records a write to a derived table.
    pub(crate) fn record(&mut self, change: Change<'_>) {
        debug_assert!(self.is_recording(), "a change is recorded only for a copy");
        self.changed_bytes += encode(change, &mut self.changes) as u64;
    }

    /// Whether there is a copy, or the beginning of one, that needs each change.
    pub(crate) fn is_recording(&self) -> bool {
        self.is_started && (self.complete.is_some() || self.copying.is_some())
    }

    /// Whether enough changes have accumulated for a record.
    pub(crate) fn is_full(&self) -> bool {
        self.changes.len() >= limits::DERIVED_RECORD_BYTES
    }

    /// Whether `take` has not taken all changes and slices yet.
    pub(crate) fn has_unwritten(&self) -> bool {
        !self.changes.is_empty() || self.slice.is_some()
    }

    /// Whether a restart would have to rebuild the tables for lack of a complete copy.
    pub(crate) fn lacks_copy(&self) -> bool {
        self.is_started && self.complete.is_none()
    }

    /// Whether `prepare_slice` and `take` have more to do than to record changes.
    pub(crate) fn has_work(&self, tables: &Tables, may_copy: bool) -> bool {
        self.is_started && (may_copy && self.needs_slice(tables) || !self.obsolete().is_empty())
    }

    fn needs_slice(&self, tables: &Tables) -> bool {
        let bytes: u64 = tables.iter().map(|(_, table)| table.rows.bytes()).sum();
        let limit = (bytes / limits::DERIVED_CHANGES_DIVISOR).max(limits::DERIVED_CHANGES_BYTES);
        self.complete.is_none() || self.copying.is_some() || self.changed_bytes > limit
    }

    fn obsolete(&self) -> Range<u64> {
        let first_needed = match (&self.complete, &self.copying) {
            (Some(complete), _) => complete.start,
            (None, Some(copying)) => copying.first_record,
            (None, None) => self.records.end,
        };
        self.records.start..first_needed
    }

    /// Reads the next slice, if a copy is due or in progress. `take` must follow.
    pub(crate) fn prepare_slice(&mut self, tables: &Tables) {
        assert!(self.is_started, "incomplete derived tables would be saved");
        assert!(self.slice.is_none(), "the previous slice was not written");
        if !self.needs_slice(tables) {
            return;
        }
        let copying = self.copying.get_or_insert_with(|| {
            self.changed_bytes = 0;
            Copying { first_record: self.records.end, next: Some((0, Vec::new())) }
        });
        let slice = self.slice.insert(Vec::new());
        // A slice holds rows of one table.
        while slice.is_empty()
            && let Some((at, from)) = copying.next.take()
            && let Some((id, table)) = tables.get(at)
        {
            copying.next = (at + 1 < tables.len()).then(|| (at + 1, Vec::new()));
            table.rows.scan(&from, &[], false, &mut |key, value| {
                if slice.len() >= limits::DERIVED_RECORD_BYTES {
                    copying.next = Some((at, key.to_vec()));
                    return ControlFlow::Break(());
                }
                encode((*id, key, Some(value)), slice);
                ControlFlow::Continue(())
            });
        }
    }

    /// Takes the pending records, the header and the deletion of some obsolete records, for the next
    /// transaction. All changes up to `applied_state` must have been recorded.
    pub(crate) fn take(&mut self, applied_state: &AppliedState) -> Update {
        let mut update = Update::default();
        if !self.is_started {
            update.removes_header = self.saved_at.take().is_some();
            return update;
        }
        let changes = Some(std::mem::take(&mut self.changes)).filter(|it| !it.is_empty());
        for (kind, content) in [(CHANGES, changes), (SLICE, self.slice.take())] {
            let Some(content) = content else { continue };
            update.added.push((self.records.end, kind, content));
            self.records.end += 1;
        }
        if let Some(copied) = self.copying.take_if(|copying| copying.next.is_none()) {
            self.complete = Some(copied.first_record..self.records.end);
        }
        update.deleted = self.obsolete().take(limits::DERIVED_DELETED_RECORDS).collect();
        self.records.start += update.deleted.len() as u64;
        match &self.complete {
            Some(complete) => {
                let saved_at = *self.saved_at.insert(checksum(applied_state));
                update.header = Some([complete.start, complete.end, saved_at]);
            }
            None => update.removes_header = self.saved_at.take().is_some(),
        }
        update
    }
}

/// What one transaction changes of the saved tables.
#[derive(Default)]
pub(crate) struct Update {
    /// The number, kind and content of each record.
    added: Vec<(u64, u8, Vec<u8>)>,
    deleted: Vec<u64>,
    header: Option<[u64; 3]>,
    removes_header: bool,
}

impl Update {
    /// Adds ascending rows to the first copy in a new file. `records` counts the records of that copy.
    pub(crate) fn of_copy<'a>(
        records: &mut u64,
        rows: impl Iterator<Item = (TableId, &'a [u8], &'a [u8])>,
    ) -> Self {
        let mut update = Self::default();
        let mut rows = rows.peekable();
        while let Some(&(table, ..)) = rows.peek() {
            let mut slice = Vec::new();
            while slice.len() < limits::DERIVED_RECORD_BYTES
                && let Some((_, key, value)) = rows.next_if(|(of, ..)| *of == table)
            {
                encode((table, key, Some(value)), &mut slice);
            }
            update.added.push((*records, SLICE, slice));
            *records += 1;
        }
        update
    }

    /// Declares that the first copy is complete with so many records.
    pub(crate) fn complete_copy(&mut self, records: u64, applied_state: &AppliedState) {
        // A header without records is never read.
        if records > 0 {
            self.header = Some([0, records, checksum(applied_state)]);
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.added.iter().map(|(.., content)| content.len()).sum()
    }

    pub(crate) fn write(
        &self,
        transaction: &WriteTransaction,
        writer: &mut RowWriter<'_>,
    ) -> Result<(), StorageError> {
        let mut rows = Vec::new();
        for (number, kind, content) in &self.added {
            let record = [&[*kind], &lz4_flex::block::compress_prepend_size(content)[..]].concat();
            rows.push((number.to_be_bytes(), Some(record)));
        }
        rows.extend(self.deleted.iter().map(|number| (number.to_be_bytes(), None)));
        if !rows.is_empty() {
            let rows = rows.iter().map(|(key, record)| (&key[..], record.as_deref()));
            writer.write_records(TABLE, rows)?;
        }
        let meta = || transaction.open_table(META).map_err(failed);
        if let Some(header) = self.header {
            meta()?.insert(HEADER, header.map(u64::to_le_bytes).as_flattened()).map_err(failed)?;
        } else if self.removes_header {
            meta()?.remove(HEADER).map_err(failed)?;
        }
        Ok(())
    }
}

/// Decompresses the records of one kind, and converts each. `convert` returns `None` if a record is
/// malformed.
fn read_records<T: Send>(
    stored: &Stored,
    numbers: Range<u64>,
    kind: u8,
    convert: impl Fn(Vec<u8>) -> Option<T> + Sync,
) -> Result<Vec<T>, StorageError> {
    let records = stored.transaction().open_table(RECORDS).map_err(failed)?;
    let parts = in_parallel(numbers, |numbers| {
        let mut values = stored.values();
        let mut converted = Vec::new();
        for number in numbers {
            let record = records.get(&number.to_be_bytes()[..]).map_err(failed)?;
            let record = record.ok_or_else(malformed)?;
            if let Some(compressed) = values.value(record.value())?.strip_prefix(&[kind]) {
                let rows = lz4_flex::block::decompress_size_prepended(compressed).ok();
                converted.push(rows.and_then(&convert).ok_or_else(malformed)?);
            }
        }
        Ok(converted)
    })?;
    Ok(parts.into_iter().flatten().collect())
}

/// Splits a range into a part for each core. Returns the results of the parts in order.
fn in_parallel<T: Send>(
    range: Range<u64>,
    work: impl Fn(Range<u64>) -> Result<T, StorageError> + Sync,
) -> Result<Vec<T>, StorageError> {
    let threads = thread::cores().min(limits::DERIVED_LOAD_THREADS) as u64;
    let length = range.end.saturating_sub(range.start).div_ceil(threads).max(1);
    let part = |start: u64| start..range.end.min(start.saturating_add(length));
    let parts = range.clone().step_by(length as usize).map(part);
    let results = thread::map_in_parallel("state-load", parts, |part| guarded(FILE, || work(part)));
    results.map_err(failed)?.into_iter().map(|result| result.map_err(|_| malformed())?).collect()
}

fn checksum(applied_state: &AppliedState) -> u64 {
    xxh3_64(&applied_state.encode())
}

fn number(key: &[u8]) -> Result<u64, StorageError> {
    key.try_into().map(u64::from_be_bytes).map_err(|_| malformed())
}

fn malformed() -> StorageError {
    StorageError::corrupt(FILE, "its saved derived tables are malformed")
}

/// Appends a row in the encoding of snapshots. Returns its size.
fn encode((table, key, value): Change<'_>, out: &mut Vec<u8>) -> usize {
    let head = row_head(table, key, value.map_or(DELETED, |value| value.len() as u32));
    let before = out.len();
    for part in [&head, key, value.unwrap_or_default()] {
        out.extend_from_slice(part);
    }
    out.len() - before
}

fn decode(mut rest: &[u8]) -> Option<Vec<Change<'_>>> {
    let mut rows = Vec::new();
    while !rest.is_empty() {
        let (head, content) = rest.split_first_chunk()?;
        let [table, key_bytes, value_bytes] = fields(head);
        let is_put = value_bytes != DELETED;
        let (key, content) = content.split_at_checked(key_bytes as usize)?;
        let value;
        (value, rest) = content.split_at_checked(if is_put { value_bytes as usize } else { 0 })?;
        rows.push((table, key, is_put.then_some(value)));
    }
    Some(rows)
}
