//! The uncommitted writes of a batch of entries, layered over a view.
//!
//! If a batch traps, its overlay is dropped and the state is unaffected. Each table's writes are in
//! one ordered map, with a separate undo log for the current entry, so reading one's own writes
//! takes one lookup. Only deletes, and the reactions of modules to them, can write more than their requests
//! hold. After many such writes the maps are spilled (`spill`).

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::Xxh3;

use super::view::View;
use crate::StorageError;
use crate::limits;
use crate::state::derived::{KeySet, KeySetBuilder, Leaf};
use crate::state::pending::layers::{self, Write};
use crate::state::pending::spill::Spilled;
use crate::state::pending::table_writes::{TableWrites, Written};
use crate::state::pending::writes::Writes;
use crate::tables::{
    Checksum, ChecksumRequest, TableId, TableKind, Tables, Visit, VisitValue, bounds, get_each,
};

/// Lower in this crate's tests, so that their batches spill.
const SPILL_DELETIONS: usize = if cfg!(test) { 7 } else { limits::SPILL_DELETIONS };

/// A batch in progress.
pub struct Overlay {
    base: Arc<View>,
    tables: Vec<(TableId, TableWrites)>,
    spilled: Spilled,
    /// The number of deletions and other bulk writes since the last spill, and their size.
    bulk_writes: (usize, usize),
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
pub struct Savepoint {
    /// The position in the undo log.
    position: usize,
    entry: u64,
}

const PUT: u8 = 1;
const DELETE: u8 = 2;

impl Overlay {
    pub fn new(base: Arc<View>) -> Self {
        let tables = base.table_ids().map(|id| (id, TableWrites::default())).collect();
        Self {
            base,
            tables,
            spilled: Spilled::default(),
            bulk_writes: (0, 0),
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

    /// The number of distinct rows that the batch has put or deleted. After a spill, one may count twice.
    pub fn rows_written(&self) -> usize {
        self.tables.iter().map(|(id, writes)| writes.len() + self.spilled.counts(*id).rows).sum()
    }

    /// Whether the batch has deleted so many rows that some are no longer in memory.
    pub fn has_spilled(&self) -> bool {
        !self.spilled.is_empty()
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
        self.write_deletion(table, key)?;
        self.count_bulk_writes(1, key.len());
        Ok(())
    }

    /// Like `delete`. Returns whether the row existed, and the current entry had not written it.
    pub fn remove(&mut self, table: TableId, key: &[u8]) -> Result<bool, StorageError> {
        let entry = self.entry;
        let existed = match self.write_deletion(table, key)? {
            Some(before) => before.entry != entry && before.value.is_some(),
            None => match self.spilled.get(table, key)? {
                Some(before) => before.entry() != entry && before.value().is_some(),
                None => self.base_has(table, key)?,
            },
        };
        self.spilled.hash_searched_runs(table)?;
        self.count_bulk_writes(1, key.len());
        Ok(existed)
    }

    /// Counts rows whose number the size of their request does not bound, and spills all rows if that is due.
    pub fn count_bulk_writes(&mut self, new_rows: usize, new_bytes: usize) {
        let (rows, bytes) = self.bulk_writes;
        self.bulk_writes = (rows + new_rows, bytes + new_bytes);
        if rows >= SPILL_DELETIONS || bytes >= limits::SPILL_KEY_BYTES {
            for (table, writes) in &mut self.tables {
                self.spilled.add(*table, &writes.take(), self.base.budget());
            }
            self.bulk_writes = (0, 0);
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
        self.next_row = leaf.find(key).ok().map(|at| (table, leaf.into_owned(), at + 1));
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
            self.delete(table, &key)?;
        }
        Ok(count)
    }

    /// Whether the current entry has put or deleted this row.
    pub fn wrote(&self, table: TableId, key: &[u8]) -> Result<bool, StorageError> {
        let entry = match self.writes(table)?.get(key) {
            Some(written) => Some(written.entry),
            None => self.spilled.get(table, key)?.map(|row| row.entry()),
        };
        Ok(entry == Some(self.entry))
    }

    /// The keys under a prefix that the current entry has put or deleted.
    pub fn written_keys(&self, table: TableId, prefix: &[u8]) -> Result<KeySet, StorageError> {
        let mut keys = KeySetBuilder::default();
        self.visit_writes(table, (Bound::Included(prefix), Bound::Unbounded), |key, entry, _| {
            if entry == self.entry && key.starts_with(prefix) {
                keys.insert(key);
            }
            Ok(())
        })?;
        Ok(keys.finish())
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
        self.roll_back(Savepoint { position: self.entry_start, entry: self.entry });
    }

    /// The position before the current entry.
    pub fn savepoint(&mut self) -> Savepoint {
        self.has_savepoints = true;
        Savepoint { position: self.entry_start, entry: self.entry }
    }

    /// Visits the rows that were put since the savepoint and still exist. One may come twice.
    pub fn visit_puts_since(
        &self,
        Savepoint { position, .. }: Savepoint,
        mut visit: impl FnMut(TableId, &[u8], &[u8]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        for (table, key, _) in &self.undo[position..] {
            let mut visited = Ok(());
            self.get(*table, key, &mut |value| visited = visit(*table, key, value))?;
            visited?;
        }
        let Some((first, _)) = self.large_entries.iter().find(|(_, start)| *start >= position)
        else {
            return Ok(());
        };
        self.tables.iter().try_for_each(|(table, _)| {
            self.visit_writes(*table, (Bound::Unbounded, Bound::Unbounded), |key, entry, value| {
                value.filter(|_| entry >= *first).map_or(Ok(()), |value| visit(*table, key, value))
            })
        })
    }

    /// Undoes all writes since the savepoint, and returns whether there were any. Later savepoints
    /// become invalid.
    pub fn roll_back(&mut self, Savepoint { position, entry }: Savepoint) -> bool {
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
        self.spilled.remove_from_entry(entry);
        self.begin_entry();
        has_writes
    }

    pub fn into_writes(self) -> Writes {
        let tables =
            self.tables.into_iter().map(|(table, writes)| (table, writes.into_rows())).collect();
        let spilled = (!self.spilled.is_empty()).then(|| Arc::new(self.spilled));
        Writes { tables, spilled, base_index: self.base.applied_state().applied_index() }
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
        if self.undo.len() - self.entry_start < limits::BULK_ROWS {
            self.undo.push((table, key, before));
        } else if let Some(Written { value, entry }) = before {
            // Copies, because a row in the arena would keep its neighbours in memory after they are spilled.
            let before = Written { value: value.as_deref().map(Bytes::copy_from_slice), entry };
            self.undo.push((table, Bytes::copy_from_slice(&key), Some(before)));
        } else {
            if self.large_entries.last().is_none_or(|(entry, _)| *entry != self.entry) {
                self.large_entries.push((self.entry, self.entry_start));
            }
            return Ok(None);
        }
        Ok(self.undo.last().and_then(|(_, _, before)| before.as_ref()))
    }

    /// Visits the key, the entry and the value of the newest write of each row in a range, in order.
    fn visit_writes(
        &self,
        table: TableId,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        mut visit: impl FnMut(&[u8], u64, Option<&[u8]>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut newer = self.writes(table)?.range(range).peekable();
        for row in self.spilled.rows(table, range, false) {
            let row = row?;
            while let Some((key, written)) = newer.next_if(|(key, _)| key[..] < *row.key()) {
                visit(key, written.entry, written.value.as_deref())?;
            }
            if newer.peek().is_none_or(|(key, _)| key[..] != *row.key()) {
                visit(row.key(), row.entry(), row.value())?;
            }
        }
        newer.try_for_each(|(key, written)| visit(key, written.entry, written.value.as_deref()))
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
            None => match self.spilled.get(table, key)? {
                Some(row) => Ok(row.value().map(visit).is_some()),
                None => self.base.get(table, key, visit),
            },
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
        let base = |visit: Visit<'_>| self.base.scan(table, start, end, reverse, visit);
        if !self.spilled.has(table) {
            return if writes.is_empty() {
                base(visit)
            } else {
                writes.scan(range, reverse, base, visit)
            };
        }
        let mut read = Ok(());
        let spilled = self.spilled.rows(table, range, reverse);
        let spilled = spilled.map_while(|row| row.map_err(|error| read = Err(error)).ok());
        writes.scan(range, reverse, |visit| layers::merge(spilled, reverse, base, visit), visit)?;
        read
    }

    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        let Some(range) = bounds(start, end) else { return self.writes(table).map(|_| 0) };
        let mut added = 0;
        let mut replaced = 0;
        self.visit_writes(table, range, |key, _, value| {
            added += u64::from(value.is_some());
            replaced += u64::from(self.base.get(table, key, &mut |_| ())?);
            Ok(())
        })?;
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
            Some(range) if self.spilled.has(table) || writes.range(range).next().is_some() => {
                request.by_scan(self, table)
            }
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
        if self.writes(table)?.is_empty() && !self.spilled.has(table) {
            return self.base.get_many(table, keys, key_length, visit);
        }
        get_each(self, table, keys.chunks_exact(key_length.max(1)), visit)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.base.kind(table)
    }
}
