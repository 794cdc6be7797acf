//! The uncommitted writes of a batch of entries, layered over a view.
//!
//! If a batch traps, its overlay is dropped and the state is unaffected. Each table's writes are in
//! one ordered map, with a separate undo log for the current entry, so reading one's own writes
//! takes one lookup.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::Xxh3;

use super::derived::Leaf;
use super::table_writes::{TableWrites, Written};
use crate::limits;
use crate::tables::{
    Checksum, ChecksumRequest, TableId, TableKind, Tables, Visit, VisitValue, bounds, get_each,
};
use crate::{StorageError, View};

/// A batch in progress.
pub struct Overlay {
    base: Arc<View>,
    tables: Vec<(TableId, TableWrites)>,
    /// The sequence number of the current entry within the batch.
    entry: u64,
    /// The rows that were replaced, in order: by the current entry, and by all entries since the
    /// first savepoint.
    undo: Vec<(TableId, Bytes, Option<Written>)>,
    /// Where the current entry begins in `undo`.
    entry_start: usize,
    /// The entries whose later insertions `undo` omits, and where each begins in it. For a million
    /// keys those would take a third of all memory.
    large_entries: Vec<(u64, usize)>,
    has_savepoints: bool,
    digest: Xxh3,
    /// An arena for keys and values, so that many rows share one allocation.
    arena: BytesMut,
    next_arena_bytes: usize,
    /// The table, leaf and position of the row after the one that `remove` found last in `base`.
    next_row: Option<(TableId, Leaf, usize)>,
}

/// A position between two entries of an [`Overlay`], to which it can be rolled back.
#[derive(Debug, Clone, Copy)]
pub struct Savepoint(usize);

/// The writes of a whole batch.
#[derive(Clone)]
pub struct Writes {
    pub(super) tables: Vec<(TableId, Vec<(Bytes, Option<Bytes>)>)>,
    /// The applied index of the view that the batch started from.
    pub(super) base_index: u64,
}

impl Writes {
    /// Iterates over `(table, key, value)`. The value is `None` for a deletion.
    pub fn rows(&self) -> impl Iterator<Item = (TableId, &Bytes, Option<&Bytes>)> {
        self.tables.iter().flat_map(|(table, rows)| {
            rows.iter().map(move |(key, value)| (*table, key, value.as_ref()))
        })
    }

    /// The total size of keys and values.
    pub fn bytes(&self) -> usize {
        self.rows().map(|(_, key, value)| key.len() + value.map_or(0, Bytes::len)).sum()
    }
}

const PUT: u8 = 1;
const DELETE: u8 = 2;

impl Overlay {
    pub fn new(base: Arc<View>) -> Self {
        let tables = base.table_ids().map(|id| (id, TableWrites::default())).collect();
        Self {
            base,
            tables,
            entry: 0,
            undo: Vec::new(),
            entry_start: 0,
            large_entries: Vec::new(),
            has_savepoints: false,
            digest: Xxh3::new(),
            arena: BytesMut::new(),
            next_arena_bytes: limits::OVERLAY_FIRST_ARENA_BYTES,
            next_row: None,
        }
    }

    /// The number of distinct rows that the batch has put or deleted.
    pub fn rows_written(&self) -> usize {
        self.tables.iter().map(|(_, writes)| writes.len()).sum()
    }

    /// The view that the batch started from.
    pub fn base(&self) -> &Arc<View> {
        &self.base
    }

    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.hash_write(PUT, table, key, value);
        let (key, value) = self.copy(key, value);
        self.write(table, key, Some(value)).map(drop)
    }

    pub fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        self.write_deletion(table, key).map(drop)
    }

    /// Like `delete`. Returns whether the row existed, and the current entry had not written it.
    pub fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StorageError> {
        let entry = self.entry;
        match self.write_deletion(table, key)? {
            Some(before) => Ok(before.entry != entry && before.value.is_some()),
            None => self.base_has(table, key),
        }
    }

    /// A large delete or a compaction removes adjacent rows, so this tries the next row before it searches.
    fn base_has(&mut self, table: TableId, key: &[u8]) -> Result<bool, StorageError> {
        if let Some((last_table, leaf, at)) = &mut self.next_row
            && *last_table == table
            && *at < leaf.len()
            && leaf.key(*at) == key
        {
            *at += 1;
            return Ok(true);
        }
        let Some(leaf) = self.base.leaf(table, key)? else {
            return Ok(self.base.value_bytes(table, key)?.is_some());
        };
        self.next_row = leaf.find(key).ok().map(|at| (table, leaf.clone(), at + 1));
        Ok(self.next_row.is_some())
    }

    /// Deletes a range, with bounds as in `Tables::scan`. Returns the number of deleted rows.
    pub fn delete_range(
        &mut self,
        table: TableId,
        start: &[u8],
        end: &[u8],
    ) -> Result<u64, StorageError> {
        let mut keys = Vec::new();
        self.scan(table, start, end, false, &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        let count = keys.len() as u64;
        for key in keys {
            self.hash_write(DELETE, table, &key, &[]);
            self.write(table, key, None)?;
        }
        Ok(count)
    }

    /// Whether the current entry has put or deleted this row.
    pub fn wrote(&self, table: TableId, key: &[u8]) -> bool {
        let written = self.writes(table).ok().and_then(|writes| writes.get(key));
        written.is_some_and(|written| written.entry == self.entry)
    }

    /// The keys under a prefix that the current entry has put or deleted, in order.
    pub fn written_keys(&self, table: TableId, prefix: &[u8]) -> impl Iterator<Item = &Bytes> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let rows = self.writes(table).into_iter().flat_map(move |it| it.range(from));
        let rows = rows.take_while(move |(key, _)| key.starts_with(prefix));
        rows.filter(|(_, written)| written.entry == self.entry).map(|(key, _)| key)
    }

    /// Whether the current entry has written nothing.
    pub fn entry_is_empty(&self) -> bool {
        self.undo.len() == self.entry_start
    }

    /// Adds the current entry to the batch. Returns the XXH3-128 of its writes, in call order.
    pub fn finish_entry(&mut self) -> u128 {
        let digest = self.digest.digest128();
        self.begin_entry();
        digest
    }

    /// Rolls back the writes of the current entry.
    pub fn discard_entry(&mut self) {
        self.roll_back(Savepoint(self.entry_start));
    }

    /// The position before the current entry.
    pub fn savepoint(&mut self) -> Savepoint {
        self.has_savepoints = true;
        Savepoint(self.entry_start)
    }

    /// The rows that were put since the savepoint and still exist, in no order. One may come twice.
    pub fn puts_since(
        &self,
        Savepoint(position): Savepoint,
    ) -> impl Iterator<Item = (TableId, &[u8], &[u8])> {
        let recorded = self.undo[position..]
            .iter()
            .filter_map(|(table, key, _)| Some((*table, key, self.writes(*table).ok()?.get(key)?)));
        let first_large = self.large_entries.iter().find(|(_, start)| *start >= position);
        let omitted = first_large.into_iter().flat_map(|(first, _)| {
            let rows = self.tables.iter().flat_map(|(table, writes)| {
                let rows = writes.range((Bound::Unbounded, Bound::Unbounded));
                rows.map(|(key, written)| (*table, key, written))
            });
            rows.filter(|(.., written)| written.entry >= *first)
        });
        let rows = recorded.chain(omitted);
        rows.filter_map(|(table, key, written)| Some((table, &key[..], written.value.as_deref()?)))
    }

    /// Undoes all writes since the savepoint, and returns whether there were any. Later savepoints
    /// become invalid.
    pub fn roll_back(&mut self, Savepoint(position): Savepoint) -> bool {
        debug_assert!(position <= self.entry_start, "the savepoint was already rolled back");
        let has_writes = position < self.undo.len();
        for (table, key, before) in self.undo.drain(position..).rev() {
            let Some((_, writes)) = self.tables.iter_mut().find(|(id, _)| *id == table) else {
                continue;
            };
            match before {
                Some(written) => drop(writes.insert(key, written)),
                None => writes.remove(&key),
            }
        }
        while let Some((entry, _)) = self.large_entries.pop_if(|(_, start)| *start >= position) {
            for (_, writes) in &mut self.tables {
                writes.remove_from_entry(entry);
            }
        }
        self.begin_entry();
        has_writes
    }

    pub fn into_writes(self) -> Writes {
        let tables =
            self.tables.into_iter().map(|(table, writes)| (table, writes.into_rows())).collect();
        Writes { tables, base_index: self.base.applied_state().applied_index() }
    }

    fn begin_entry(&mut self) {
        self.entry += 1;
        if !self.has_savepoints {
            self.undo.clear();
            self.large_entries.clear();
        }
        self.entry_start = self.undo.len();
        self.digest.reset();
    }

    fn copy(&mut self, key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
        let length = key.len() + value.len();
        if self.arena.capacity() < length {
            self.arena = BytesMut::with_capacity(length.max(self.next_arena_bytes));
            self.next_arena_bytes = limits::OVERLAY_ARENA_BYTES.min(8 * self.next_arena_bytes);
        }
        self.arena.extend_from_slice(key);
        self.arena.extend_from_slice(value);
        let mut row = self.arena.split().freeze();
        (row.split_to(key.len()), row)
    }

    fn hash_write(&mut self, operation: u8, table: TableId, key: &[u8], value: &[u8]) {
        let mut head = [0; 13];
        head[0] = operation;
        head[1..5].copy_from_slice(&table.to_le_bytes());
        head[5..9].copy_from_slice(&(key.len() as u32).to_le_bytes());
        head[9..].copy_from_slice(&(value.len() as u32).to_le_bytes());
        self.digest.update(&head);
        self.digest.update(key);
        self.digest.update(value);
    }

    fn write_deletion(
        &mut self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<&Written>, StorageError> {
        self.hash_write(DELETE, table, key, &[]);
        let (key, _) = self.copy(key, &[]);
        self.write(table, key, None)
    }

    /// Returns the write of this batch that it replaces.
    fn write(
        &mut self,
        table: TableId,
        key: Bytes,
        value: Option<Bytes>,
    ) -> Result<Option<&Written>, StorageError> {
        let found = self.tables.iter_mut().find(|(id, _)| *id == table);
        let (_, writes) = found.ok_or(StorageError::NoTable(table))?;
        let before = writes.insert(key.clone(), Written { value, entry: self.entry });
        if before.is_none() && self.undo.len() - self.entry_start >= limits::BULK_ROWS {
            if self.large_entries.last().is_none_or(|(entry, _)| *entry != self.entry) {
                self.large_entries.push((self.entry, self.entry_start));
            }
            return Ok(None);
        }
        self.undo.push((table, key, before));
        Ok(self.undo.last().and_then(|(_, _, before)| before.as_ref()))
    }

    fn writes(&self, table: TableId) -> Result<&TableWrites, StorageError> {
        let found = self.tables.iter().find(|(id, _)| *id == table);
        found.map(|(_, writes)| writes).ok_or(StorageError::NoTable(table))
    }
}

impl Tables for Overlay {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        match self.writes(table)?.get(key) {
            Some(Written { value: Some(value), .. }) => {
                visit(value);
                Ok(true)
            }
            Some(Written { value: None, .. }) => Ok(false),
            None => self.base.get(table, key, visit),
        }
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        let writes = self.writes(table)?;
        let Some(range) = bounds(start, end) else { return Ok(()) };
        if writes.is_empty() {
            return self.base.scan(table, start, end, reverse, visit);
        }
        let below = |visit: Visit<'_>| self.base.scan(table, start, end, reverse, visit);
        writes.scan(range, reverse, below, visit)
    }

    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        let writes = self.writes(table)?;
        let Some(range) = bounds(start, end) else { return Ok(0) };
        let mut added = 0;
        let mut replaced = 0;
        for (key, written) in writes.range(range) {
            added += u64::from(written.value.is_some());
            replaced += u64::from(self.base.get(table, key, &mut |_| ())?);
        }
        let enough = limit.saturating_add(replaced);
        let stored = self.base.count_up_to(table, start, end, enough)?;
        Ok(stored + added - replaced)
    }

    fn checksum(
        &self,
        table: TableId,
        request: &ChecksumRequest<'_>,
    ) -> Result<Checksum, StorageError> {
        let writes = self.writes(table)?;
        match bounds(request.start, request.end) {
            Some(range) if writes.range(range).next().is_some() => request.by_scan(self, table),
            _ => self.base.checksum(table, request),
        }
    }

    fn get_many(
        &self,
        table: TableId,
        keys: &[u8],
        key_length: usize,
        visit: VisitValue<'_>,
    ) -> Result<bool, StorageError> {
        if self.writes(table)?.is_empty() {
            return self.base.get_many(table, keys, key_length, visit);
        }
        get_each(self, table, keys.chunks_exact(key_length.max(1)), visit)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.base.kind(table)
    }
}
