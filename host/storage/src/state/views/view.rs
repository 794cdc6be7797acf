//! Immutable point-in-time views of the state.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::budget::DiskBudget;
use crate::state::derived::{DerivedTable, Leaf, RowSet, packed_table};
use crate::state::file::pages::VerifiedFile;
use crate::state::file::size::{Size, Totals};
use crate::state::pending::buffered_rows::BufferedRows;
use crate::state::pending::write_buffer::WriteBuffer;
use crate::state::pending::writes::Writes;
use crate::state::rows::blocks::BlockReader;
use crate::state::rows::file_rows::FileRows;
use crate::state::rows::removals::Removals;
use crate::state::rows::stored::Stored;
use crate::state::rows::value::Value;
use crate::tables::{
    Checksum, ChecksumRequest, PastCount, TableId, TableKind, TableSpec, Tables, Visit, VisitValue,
    bounds, get_each,
};
use crate::{AppliedState, MustEnd, StorageError};

/// One table of a view.
#[derive(Clone)]
enum TableView {
    /// The buffered writes, which hide rows in the file.
    Durable(BufferedRows),
    Derived(DerivedTable),
}

/// An open table.
enum Open<'a> {
    Durable(FileRows<'a>, &'a BufferedRows),
    Derived(&'a DerivedTable),
}

/// All tables and the applied state, as of one committed batch. Cheap to share. Do not hold it
/// longer than a query takes: it prevents the reuse of pages that have since been overwritten.
pub struct View {
    applied_state: AppliedState,
    specs: Arc<[TableSpec]>,
    stored: Arc<Stored>,
    tables: Vec<(TableId, TableView)>,
    size: Size,
    /// See `WriteBuffer::first_uncounted_deletion`.
    deleted_at: Option<u64>,
    /// Whether the derived tables are known to match the durable ones. Never set in a private view.
    pub(crate) has_complete_derived: bool,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("applied_state", &self.applied_state).finish_non_exhaustive()
    }
}

impl View {
    pub(crate) fn new(
        applied_state: AppliedState,
        specs: &Arc<[TableSpec]>,
        stored: &Arc<Stored>,
        buffer: &WriteBuffer,
        derived: &[(TableId, DerivedTable)],
        size: Size,
    ) -> Self {
        let table = |spec: &TableSpec| match derived.iter().find(|(id, _)| *id == spec.id) {
            Some((_, set)) => (spec.id, TableView::Derived(set.clone())),
            None => (spec.id, TableView::Durable(buffer.table(spec.id))),
        };
        let tables = specs.iter().map(table).collect();
        let deleted_at = buffer.first_uncounted_deletion();
        Self {
            applied_state,
            specs: specs.clone(),
            stored: stored.clone(),
            tables,
            size,
            deleted_at,
            has_complete_derived: false,
        }
    }

    pub fn applied_state(&self) -> &AppliedState {
        &self.applied_state
    }

    /// The first damage that any thread found in this view's file.
    pub fn damage(&self) -> Option<&StorageError> {
        self.stored.file.damage()
    }

    pub fn size(&self) -> &Size {
        &self.size
    }

    pub fn budget(&self) -> &DiskBudget {
        &self.stored.budget
    }

    /// Fails once the disk needs the pages that this view keeps from being reused. A task that holds the view
    /// for as long as a client takes to read must then stop.
    pub fn check_pinned(&self) -> Result<(), MustEnd> {
        self.budget().check_pinned(self.pinned_bytes())
    }

    /// The size of the pages that this view keeps from being reused.
    pub fn pinned_bytes(&self) -> u64 {
        self.stored.pin.bytes()
    }

    /// Whether the rows that were deleted up to this applied index have been removed from the file, and so no
    /// longer count in its size.
    pub fn has_freed(&self, index: u64) -> bool {
        self.stored.removals.first_index().or(self.deleted_at).is_none_or(|first| first > index)
    }

    /// Looks up a durable table by name.
    pub fn table_named(&self, name: &str) -> Option<TableId> {
        let is_named = |spec: &&TableSpec| spec.name == name && spec.kind == TableKind::Durable;
        self.specs.iter().find(is_named).map(|spec| spec.id)
    }

    /// The durable tables, ordered by ID.
    pub fn durable_tables(&self) -> Vec<TableSpec> {
        let tables = self.specs.iter().filter(|spec| spec.kind == TableKind::Durable);
        let mut tables: Vec<TableSpec> = tables.cloned().collect();
        tables.sort_by_key(|spec| spec.id);
        tables
    }

    /// The derived tables, or none if they may be incomplete.
    pub(crate) fn complete_derived_tables(&self) -> Vec<TableSpec> {
        if !self.has_complete_derived {
            return Vec::new();
        }
        self.specs.iter().filter(|spec| spec.kind == TableKind::Derived).cloned().collect()
    }

    /// A private view that also has the tables which this one lacks, empty and in memory. Writes to
    /// it must not be committed.
    pub fn with_tables(self: &Arc<Self>, specs: &[TableSpec]) -> Arc<Self> {
        let mut missing = specs.iter().filter(|spec| self.kind(spec.id).is_none()).peekable();
        if missing.peek().is_none() {
            return self.clone();
        }
        let mut copy = self.copy();
        copy.tables.extend(missing.map(|spec| (spec.id, self.empty_table())));
        Arc::new(copy)
    }

    /// A private view with these writes, which it holds in memory. Its applied state and its size
    /// stay the same.
    pub fn with_writes(&self, writes: &Writes) -> Result<Arc<Self>, StorageError> {
        self.with_batch(writes, self.applied_state.clone())
    }

    /// Like `with_writes`, for writes that lead to another applied state.
    pub fn with_batch(
        &self,
        writes: &Writes,
        applied_state: AppliedState,
    ) -> Result<Arc<Self>, StorageError> {
        let (before, after) = (self.applied_state.revision, applied_state.revision);
        let mut copy = Self { applied_state, ..self.copy() };
        for (id, table) in &mut copy.tables {
            match table {
                TableView::Durable(buffer) => {
                    writes.visit(*id, |key, value| buffer.set(key, value))?
                }
                TableView::Derived(derived) => {
                    writes.apply_to(*id, derived, (before, after), || {
                        self.packed_table() == Some(*id)
                    })?;
                }
            }
        }
        Ok(Arc::new(copy))
    }

    pub(crate) fn packed_table(&self) -> Option<TableId> {
        packed_table(&self.specs)
    }

    /// A copy whose derived tables are empty.
    pub(crate) fn without_derived(&self) -> Self {
        let mut copy = self.copy();
        for (id, table) in &mut copy.tables {
            if self.specs.iter().any(|spec| spec.id == *id && spec.kind == TableKind::Derived) {
                *table = self.empty_table();
            }
        }
        copy
    }

    pub(crate) fn copy(&self) -> Self {
        Self {
            applied_state: self.applied_state.clone(),
            specs: self.specs.clone(),
            stored: self.stored.clone(),
            tables: self.tables.clone(),
            size: self.size.clone(),
            deleted_at: self.deleted_at,
            has_complete_derived: false,
        }
    }

    fn empty_table(&self) -> TableView {
        TableView::Derived(DerivedTable::new(RowSet::default(), self.applied_state.revision))
    }

    /// The exact totals of what `scan_stored` visits. `Size` counts a row twice while a buffered write
    /// hides it, so this looks up each buffered key in the file.
    pub(crate) fn stored_totals(&self) -> Result<Totals, StorageError> {
        let mut totals = self.stored.totals;
        let values = self.stored.values();
        for (table, view) in &self.tables {
            let TableView::Durable(buffer) = view else { continue };
            let rows = self.stored.table(*table)?;
            for key in rows.removals.into_iter().flat_map(Removals::keys) {
                self.stored.read(|| {
                    if let Some(hidden) = (FileRows { removals: None, ..rows }).get(key)? {
                        totals.remove(key.len() + values.encoded_bytes(hidden.value()));
                    }
                    Ok(())
                })?;
            }
            for (key, written) in buffer.rows() {
                self.stored.read(|| {
                    if let Some(hidden) = rows.get(key)? {
                        totals.remove(key.len() + values.encoded_bytes(hidden.value()));
                    }
                    Ok(())
                })?;
                written.into_iter().for_each(|value| totals.add(key.len() + value.len()));
            }
        }
        Ok(totals)
    }

    /// The length of a row's value, which costs far less than reading a large one.
    pub(crate) fn value_bytes(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<usize>, StorageError> {
        match self.table(table)? {
            Open::Derived(derived) => Ok(derived.rows.get(key, <[u8]>::len)),
            Open::Durable(rows, buffer) => match buffer.get(key) {
                Some(written) => Ok(written.map(<[u8]>::len)),
                None => self.stored.read(|| {
                    let stored = rows.get(key)?;
                    Ok(stored.map(|stored| self.stored.values().value_bytes(stored.value())))
                }),
            },
        }
    }

    /// The only leaf of a derived table that can have this key. `None` for a durable table.
    pub(crate) fn leaf(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<Cow<'_, Leaf>>, StorageError> {
        Ok(match self.table(table)? {
            Open::Derived(derived) => Some(derived.rows.leaf(key)),
            Open::Durable(..) => None,
        })
    }

    /// Scans a durable table from `start` on, and leaves compressed values as they are.
    pub(crate) fn scan_stored(
        &self,
        table: TableId,
        start: &[u8],
        visit: &mut dyn FnMut(&[u8], Value<'_>) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let Open::Durable(rows, buffer) = self.table(table)? else {
            return Err(StorageError::NoTable(table));
        };
        let bounds = (Bound::Included(start), Bound::Unbounded);
        let unresolved = || BlockReader::new(None, &self.stored.file);
        let below = &mut |visit: Visit<'_>| rows.scan(unresolved(), bounds, false, visit);
        let mut values = self.stored.values();
        self.stored.read(|| {
            let mut result = Ok(());
            buffer.scan(bounds, false, below, &mut |key, bytes| {
                if buffer.get(key).is_some() {
                    return visit(key, Value::plain(bytes));
                }
                match values.stored_value(bytes) {
                    Ok(value) => visit(key, value),
                    Err(error) => {
                        result = Err(error);
                        ControlFlow::Break(())
                    }
                }
            })?;
            result
        })
    }

    /// The file that this view reads.
    pub(crate) fn file(&self) -> &VerifiedFile {
        &self.stored.file
    }

    /// The IDs of all tables, durable and derived.
    pub(crate) fn table_ids(&self) -> impl Iterator<Item = TableId> {
        self.tables.iter().map(|(id, _)| *id)
    }

    /// A derived table of a view that is not shared yet.
    pub(crate) fn derived_mut(&mut self, table: TableId) -> Option<&mut RowSet> {
        self.tables.iter_mut().find_map(|(id, found)| match found {
            TableView::Derived(derived) if *id == table => Some(&mut derived.rows),
            _ => None,
        })
    }

    /// O(1) snapshots of the derived tables.
    pub(crate) fn derived(&self) -> Vec<(TableId, DerivedTable)> {
        let derived = self.tables.iter().filter_map(|(id, table)| match table {
            TableView::Derived(rows) => Some((*id, rows.clone())),
            TableView::Durable(_) => None,
        });
        derived.collect()
    }

    fn table(&self, table: TableId) -> Result<Open<'_>, StorageError> {
        let found = self.tables.iter().find(|(id, _)| *id == table);
        match found.ok_or(StorageError::NoTable(table))? {
            (_, TableView::Derived(rows)) => Ok(Open::Derived(rows)),
            (_, TableView::Durable(buffer)) => Ok(Open::Durable(self.stored.table(table)?, buffer)),
        }
    }
}

impl Tables for View {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        match self.table(table)? {
            Open::Durable(rows, buffer) => {
                if let Some(written) = buffer.get(key) {
                    written.into_iter().for_each(visit);
                    return Ok(written.is_some());
                }
                self.stored.read(|| match rows.get(key)? {
                    Some(value) => {
                        visit(self.stored.values().value(value.value())?);
                        Ok(true)
                    }
                    None => Ok(false),
                })
            }
            Open::Derived(derived) => Ok(derived.rows.get(key, visit).is_some()),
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
        let Some(bounds) = bounds(start, end) else { return Ok(()) };
        match self.table(table)? {
            Open::Derived(derived) => {
                derived.rows.scan(start, end, reverse, visit);
                Ok(())
            }
            Open::Durable(rows, buffer) => {
                let below = &mut |visit: Visit<'_>| {
                    let values = self.stored.values();
                    self.stored.read(|| rows.scan(values, bounds, reverse, visit))
                };
                buffer.scan(bounds, reverse, below, visit)
            }
        }
    }

    /// Scans only for a part of a durable table, and never reads blocks.
    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        let Some(bounds) = bounds(start, end) else { return Ok(0) };
        match self.table(table)? {
            Open::Durable(rows, buffer) => self.stored.read(|| rows.count(buffer, bounds, limit)),
            Open::Derived(derived) => Ok(derived.rows.count(start, end)),
        }
    }

    /// Reads no value whose pointer has its CRC.
    fn checksum(
        &self,
        table: TableId,
        request: &ChecksumRequest<'_>,
    ) -> Result<Checksum, StorageError> {
        let (Open::Durable(rows, buffer), Some(bounds)) =
            (self.table(table)?, bounds(request.start, request.end))
        else {
            return request.by_scan(self, table);
        };
        let below = &mut |visit: Visit<'_>| rows.scan_directly(request.start, bounds.1, visit);
        let first_buffered = buffer.first();
        let mut values = self.stored.values();
        let mut checksum = Checksum::default();
        self.stored.read(|| {
            let mut result = Ok(());
            buffer.scan(bounds, false, below, &mut |key, bytes| {
                checksum.begin_row(key, request)?;
                if first_buffered.is_some_and(|first| first <= key) && buffer.get(key).is_some() {
                    checksum.add(bytes);
                } else {
                    result = values.add_to(&mut checksum, bytes);
                }
                if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            result
        })?;
        Ok(checksum)
    }

    fn count_at(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        revision: u64,
    ) -> Result<Option<PastCount>, StorageError> {
        Ok(match self.table(table)? {
            Open::Derived(derived) => {
                Some(derived.count_at(start, end, revision.min(self.applied_state.revision)))
            }
            Open::Durable(..) => None,
        })
    }

    /// Finds adjacent rows, such as those of keys that were written together, by advancing a
    /// cursor, which costs a fraction of a search.
    fn get_many(
        &self,
        table: TableId,
        keys: &[u8],
        key_length: usize,
        visit: VisitValue<'_>,
    ) -> Result<bool, StorageError> {
        let keys = keys.chunks_exact(key_length.max(1));
        match self.table(table)? {
            Open::Durable(rows, buffer) => {
                self.stored.read(|| rows.get_many(self.stored.values(), buffer, keys, visit))
            }
            Open::Derived(_) => get_each(self, table, keys, visit),
        }
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.tables.iter().find(|(id, _)| *id == table).map(|(_, view)| match view {
            TableView::Durable(_) => TableKind::Durable,
            TableView::Derived(_) => TableKind::Derived,
        })
    }
}

/// A lock-free handle to the latest view.
#[derive(Clone)]
pub struct Views(Arc<ArcSwap<View>>);

impl Views {
    pub(crate) fn new(view: Arc<View>) -> Self {
        Self(Arc::new(ArcSwap::new(view)))
    }

    pub(crate) fn publish(&self, view: Arc<View>) {
        self.0.store(view);
    }

    pub fn latest(&self) -> Arc<View> {
        self.0.load_full()
    }

    /// That of the latest view. Unlike `latest`, it writes no memory that threads share.
    pub fn applied_index(&self) -> u64 {
        self.0.load().applied_state().applied_index()
    }
}
