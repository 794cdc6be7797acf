//! In-memory implementations of `Tables` and `Answer`, for tests.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use crate::mvcc::compaction_hash::checksum_by_scan;
use crate::tables::{Answer, Checksum, DESCRIPTIONS, PastCount, Table, TableKind, Tables, Visit};
use crate::wire;

/// All tables of a state machine, in ordered maps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemoryTables {
    rows: BTreeMap<Table, BTreeMap<Vec<u8>, Vec<u8>>>,
    page_rows: Option<u32>,
    pub(crate) allows_compact_outcomes: bool,
    /// The total number of puts and deletes.
    writes: u64,
    /// The total number of rows read.
    reads: Cell<u64>,
    /// The revisions that `count_at` knows, in order, each with the length that `journal` had.
    batches: Vec<(u64, usize)>,
    /// The rows inserted (1) and removed (-1) since the first of `batches`.
    journal: Vec<(Table, Vec<u8>, i64)>,
}

impl MemoryTables {
    /// Creates tables whose scans return at most `page_rows` rows, whatever the requested limit.
    pub fn with_page_rows(page_rows: u32) -> Self {
        MemoryTables { page_rows: Some(page_rows), ..Self::default() }
    }

    /// Returns a copy without the derived tables, which is the state of a member that has just
    /// started.
    pub fn durable_only(&self) -> Self {
        let mut tables = MemoryTables { batches: Vec::new(), journal: Vec::new(), ..self.clone() };
        for description in DESCRIPTIONS.iter().filter(|d| d.kind == TableKind::Derived) {
            tables.rows.remove(&description.table);
        }
        tables
    }

    /// Records that the tables are at `revision`, as a host does after a batch of entries.
    /// `count_at` knows only such revisions.
    pub fn end_batch(&mut self, revision: u64) {
        self.batches.push((revision, self.journal.len()));
    }

    fn note_change(&mut self, table: Table, key: &[u8], change: i64) {
        if !self.batches.is_empty() && is_derived(table) {
            self.journal.push((table, key.to_vec(), change));
        }
    }

    /// Whether both have the same rows.
    pub fn has_rows_of(&self, other: &Self) -> bool {
        DESCRIPTIONS.iter().all(|d| self.table(d.table).eq(other.table(d.table)))
    }

    /// The number of puts and deletes so far, including those that changed nothing.
    pub fn writes(&self) -> u64 {
        self.writes
    }

    /// The number of lookups and of scanned or counted rows so far.
    pub fn reads(&self) -> u64 {
        self.reads.get()
    }

    fn note_reads(&self, rows: u64) {
        self.reads.set(self.reads.get() + rows);
    }

    /// The rows of a table, in order.
    pub fn table(&self, table: Table) -> impl Iterator<Item = (&[u8], &[u8])> {
        let rows = self.rows.get(&table).into_iter().flatten();
        rows.map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    fn range(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
    ) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &Vec<u8>)> {
        let inverted = !end.is_empty() && start >= end;
        let upper = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let rows = self.rows.get(&table).filter(|_| !inverted).into_iter();
        rows.flat_map(move |rows| rows.range::<[u8], _>((Bound::Included(start), upper)))
    }
}

fn is_derived(table: Table) -> bool {
    DESCRIPTIONS.iter().any(|it| it.table == table && it.kind == TableKind::Derived)
}

impl Tables for MemoryTables {
    fn get<R>(&self, table: Table, key: &[u8], read: impl FnOnce(&[u8]) -> R) -> Option<R> {
        assert!(!key.is_empty(), "an empty key");
        self.note_reads(1);
        self.rows.get(&table)?.get(key).map(|value| read(value))
    }

    fn scan(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        limit: u32,
        visit: &mut Visit<'_>,
    ) -> Option<Vec<u8>> {
        let limit = self.page_rows.unwrap_or(limit).min(limit);
        let mut rows = self.range(table, start, end);
        for _ in 0..limit.max(1) {
            let (key, value) = rows.next()?;
            self.note_reads(1);
            if visit(key, value).is_break() {
                break;
            }
        }
        rows.next().map(|(key, _)| key.clone())
    }

    fn last<R>(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        read: impl FnOnce(&[u8], &[u8]) -> R,
    ) -> Option<R> {
        self.note_reads(1);
        self.range(table, start, end).next_back().map(|(key, value)| read(key, value))
    }

    fn count(&self, table: Table, start: &[u8], end: &[u8]) -> u64 {
        let rows = self.range(table, start, end).count() as u64;
        self.note_reads(rows);
        rows
    }

    /// Counts as one read.
    fn count_at(&self, table: Table, start: &[u8], end: &[u8], revision: u64) -> Option<PastCount> {
        let mut batches = self.batches.iter().filter(|_| is_derived(table));
        let &(revision, since) = batches.find(|(known, _)| *known >= revision)?;
        self.note_reads(1);
        let is_within = |key: &[u8]| key >= start && (end.is_empty() || key < end);
        let changes = self.journal[since..].iter().filter(|it| it.0 == table && is_within(&it.1));
        let added: i64 = changes.map(|(.., change)| change).sum();
        let rows = self.range(table, start, end).count() as i64 - added;
        Some(PastCount { revision, rows: rows as u64 })
    }

    fn checksum(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        rows: u32,
        bytes: u32,
    ) -> Option<Checksum> {
        Some(checksum_by_scan(self, table, start, end, rows, bytes))
    }

    fn has_compact_outcomes(&self) -> bool {
        self.allows_compact_outcomes
    }

    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) {
        assert!(!key.is_empty(), "an empty key");
        self.writes += 1;
        if self.rows.entry(table).or_default().insert(key.to_vec(), value.to_vec()).is_none() {
            self.note_change(table, key, 1);
        }
    }

    fn delete(&mut self, table: Table, key: &[u8]) {
        assert!(!key.is_empty(), "an empty key");
        self.writes += 1;
        if self.rows.get_mut(&table).and_then(|rows| rows.remove(key)).is_some() {
            self.note_change(table, key, -1);
        }
    }
}

/// A response buffer. `append_rows` reads from `tables`.
#[derive(Debug)]
pub struct MemoryAnswer<'t> {
    pub tables: &'t MemoryTables,
    pub bytes: Vec<u8>,
}

impl<'t> MemoryAnswer<'t> {
    pub fn new(tables: &'t MemoryTables) -> Self {
        MemoryAnswer { tables, bytes: Vec::new() }
    }
}

impl Answer for MemoryAnswer<'_> {
    fn append(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    fn append_rows(&mut self, table: Table, keys: &[u8], key_length: u32, field: u32) {
        let key_length = key_length as usize;
        assert!(key_length > 0 && keys.len().is_multiple_of(key_length), "keys of {key_length}");
        for key in keys.chunks(key_length) {
            let row =
                self.tables.get(table, key, |row| wire::put_message(&mut self.bytes, field, row));
            assert!(row.is_some(), "no row under {key:?}");
        }
    }

    fn length(&self) -> u64 {
        self.bytes.len() as u64
    }
}
