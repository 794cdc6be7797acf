//! Rows of the `key` table that are deleted, but still in the file.
//!
//! The `key` table is ordered by revision, but a compaction finds obsolete rows in the order of the clients'
//! keys. Each step of a compaction therefore deletes rows from all over the table, and removing them
//! immediately would rewrite one page per row. From state format 4 on, a batch's deletions are only
//! *collected*, and views hide the rows. A *pass* later removes the rows in table order, in small steps
//! (*slices*), which frees most pages entirely.
//!
//! Invariants:
//! - The file has a record of each collected batch, written in the batch's transaction. A pass deletes
//!   its records in the transaction of its last slice. Removing a row twice changes nothing.
//! - No row is put at or below the highest recorded key, because a restart repeats the pass, and could then
//!   remove the new row.
//! - The records are local: they are in no snapshot or backup, and a defragmentation drops them together
//!   with their rows.
//!
//! A record is its plain length (4 bytes) and an LZ4 block of ascending keys, each after its length (4 bytes).

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use redb::{ReadableTable, TableDefinition, TableError};

use super::blocks::BlockReader;
use super::row_writer::RowWriter;
use super::value::Row;
use crate::StorageError;
use crate::limits;
use crate::state::derived::{Leaf, Part};
use crate::state::file::database::{FILE, failed};
use crate::tables::{TableId, TableKind, TableSpec};

/// The name of the durable table whose deletions are collected.
const KEYS: &str = "key";
const TABLE: &str = "removals";
const RECORDS: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new(TABLE);
/// The fewest deletions that are collected. Lower in this crate's tests, whose batches are small.
const LEAST_ROWS: usize = if cfg!(test) { 2 } else { limits::SMALL_BATCH_ROWS };

/// A clone is a snapshot.
#[derive(Clone, Default)]
pub(crate) struct Removals {
    collected: Group,
    /// What the running pass removes.
    due: Group,
    /// The key at which that pass resumes.
    cursor: Vec<u8>,
}

/// The deletions of consecutive records.
#[derive(Clone, Default)]
struct Group {
    /// Sorted lists of keys, which get shorter towards the end.
    runs: Vec<Leaf>,
    records: Range<u64>,
    /// The applied index of the first record's batch, or a lower one.
    first_index: u64,
}

/// The table whose deletions are collected, if a state has it.
pub(crate) fn table_of(specs: &[TableSpec]) -> Option<TableId> {
    let is_keys = |spec: &&TableSpec| spec.name == KEYS && spec.kind == TableKind::Durable;
    specs.iter().find(is_keys).map(|spec| spec.id)
}

impl Removals {
    /// Reads the records of a file. Their pass begins again.
    pub(crate) fn load(
        transaction: &redb::ReadTransaction,
        mut values: BlockReader<'_>,
    ) -> Result<Self, StorageError> {
        let records = match transaction.open_table(RECORDS) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(Self::default()),
            opened => opened.map_err(failed)?,
        };
        let malformed = || StorageError::corrupt(FILE, "its list of deleted rows is malformed");
        let mut removals = Self::default();
        for row in records.iter().map_err(failed)? {
            let (number, record) = row.map_err(failed)?;
            let number = u64::from_be_bytes(number.value().try_into().map_err(|_| malformed())?);
            let record = lz4_flex::block::decompress_size_prepended(values.value(record.value())?);
            let record = record.map_err(|_| malformed())?;
            if removals.is_empty() {
                removals.collected.records = number..number;
            }
            let keys = decode(&record).filter(|_| number == removals.collected.records.end);
            removals.collected.add(keys.ok_or_else(malformed)?.into_iter());
        }
        removals.begin_pass();
        Ok(removals)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs().next().is_none()
    }

    /// Whether a pass is running, or must begin because nothing more can be collected.
    pub(crate) fn is_due(&self) -> bool {
        !self.due.runs.is_empty() || self.is_full()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.collected.runs.iter().map(Leaf::bytes).sum::<usize>() >= limits::REMOVALS_BYTES
    }

    /// All rows that were deleted before this applied index have been removed. `None` if no row awaits
    /// removal.
    pub(crate) fn first_index(&self) -> Option<u64> {
        let groups = [&self.due, &self.collected];
        groups.into_iter().find(|it| !it.runs.is_empty()).map(|it| it.first_index)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.runs().any(|run| key <= last(run) && run.find(key).is_ok())
    }

    /// Whether any recorded key is greater than or equal to `start`.
    pub(crate) fn reach(&self, start: &[u8]) -> bool {
        self.runs().any(|run| start <= last(run))
    }

    /// All recorded keys in ascending order, each once.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        merged(self.runs(), &[])
    }

    fn runs(&self) -> impl Iterator<Item = &Leaf> {
        self.due.runs.iter().chain(&self.collected.runs)
    }

    /// Collects the leading deletions of `rows`, the sorted rows of the batch at `index`, if there are enough
    /// of them. Returns the remaining rows, which the caller must write.
    pub(crate) fn collect<'r>(
        &mut self,
        writer: &mut RowWriter<'_>,
        rows: &'r [Row<'r>],
        index: u64,
    ) -> Result<&'r [Row<'r>], StorageError> {
        let count = rows.iter().take_while(|(_, value)| value.is_none()).count();
        if count < LEAST_ROWS || self.is_full() {
            return Ok(rows);
        }
        let (deleted, rest) = rows.split_at(count);
        let keys = deleted.iter().map(|(key, _)| *key);
        let record = lz4_flex::block::compress_prepend_size(&encode(keys.clone()));
        let number = self.collected.records.end.to_be_bytes();
        writer.write_records(TABLE, [(&number[..], Some(&record[..]))].into_iter())?;
        if self.collected.runs.is_empty() {
            self.collected.first_index = index;
        }
        self.collected.add(keys);
        Ok(rest)
    }

    /// Removes the next rows, until that has read or written about `work_bytes`. Begins a pass if none
    /// is running.
    pub(crate) fn remove_slice(
        &mut self,
        writer: &mut RowWriter<'_>,
        table: TableId,
        work_bytes: usize,
    ) -> Result<(), StorageError> {
        if self.due.runs.is_empty() {
            self.begin_pass();
        }
        let keys = merged(self.due.runs.iter(), &self.cursor);
        if let Some(next) = writer.remove(table, keys, work_bytes)? {
            self.cursor = next.to_vec();
            return Ok(());
        }
        let done = std::mem::take(&mut self.due);
        self.cursor.clear();
        let numbers = Vec::from_iter(done.records.map(u64::to_be_bytes));
        writer.write_records(TABLE, numbers.iter().map(|number| (&number[..], None)))
    }

    fn begin_pass(&mut self) {
        assert!(self.due.runs.is_empty(), "a pass would be abandoned");
        let next = self.collected.records.end;
        let empty = Group { records: next..next, ..Group::default() };
        self.due = std::mem::replace(&mut self.collected, empty);
    }
}

impl Group {
    /// Adds the keys of the next record. Runs of similar lengths are merged, so that a search has few.
    fn add<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut run = run_of(keys);
        let is_similar = |before: &Leaf, run: &Leaf| {
            before.len() < 2 * run.len() && before.len() + run.len() <= limits::REMOVALS_RUN_ROWS
        };
        while let Some(before) = self.runs.pop_if(|before| is_similar(before, &run)) {
            run = run_of(merged([&before, &run].into_iter(), &[]));
        }
        self.runs.push(run);
        self.records.end += 1;
    }
}

fn run_of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Leaf {
    Leaf::new(&Vec::from_iter(keys.map(|key| Part::Row(key, &[]))))
}

/// No run is empty.
fn last(run: &Leaf) -> &[u8] {
    run.key(run.len() - 1)
}

/// The keys of some runs from `start` on, in ascending order and each once.
fn merged<'r>(
    runs: impl Iterator<Item = &'r Leaf>,
    start: &[u8],
) -> impl Iterator<Item = &'r [u8]> {
    let runs = Vec::from_iter(runs);
    let mut heads = BinaryHeap::new();
    for (number, run) in runs.iter().enumerate() {
        let at = run.find(start).unwrap_or_else(|at| at);
        if at < run.len() {
            heads.push(Reverse((run.key(at), number, at)));
        }
    }
    let mut before = None;
    std::iter::from_fn(move || {
        loop {
            let mut head = heads.peek_mut()?;
            let Reverse((key, number, at)) = *head;
            if at + 1 < runs[number].len() {
                *head = Reverse((runs[number].key(at + 1), number, at + 1));
            } else {
                PeekMut::pop(head);
            }
            if before.replace(key) != Some(key) {
                return Some(key);
            }
        }
    })
}

fn encode<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Vec<u8> {
    let mut record = Vec::new();
    for key in keys {
        record.extend_from_slice(&(key.len() as u32).to_le_bytes());
        record.extend_from_slice(key);
    }
    record
}

/// Returns `None` unless the record has keys, and they ascend.
fn decode(mut record: &[u8]) -> Option<Vec<&[u8]>> {
    let mut keys = Vec::new();
    while !record.is_empty() {
        let (length, rest) = record.split_first_chunk()?;
        let key;
        (key, record) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        keys.push(key);
    }
    (!keys.is_empty() && keys.is_sorted_by(|one, next| one < next)).then_some(keys)
}
