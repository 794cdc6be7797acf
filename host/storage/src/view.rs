//! The state of one moment.

use std::convert::Infallible;
use std::ops::{Bound, ControlFlow};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition};

use crate::catch_panic::guarded;
use crate::pages::VerifiedFile;
use crate::row_set::{RowSet, bounds};
use crate::state_file::{FILE, Size, table_name};
use crate::tables::{TableId, TableKind, TableSpec, Tables, Visit};
use crate::write_buffer::{Recent, RecentRows};
use crate::{AppliedState, StorageError, layers};

/// Bytes to bytes: every table of a machine.
pub type Rows = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// The state's file as one of its transactions left it. The views of batches that are not in the file yet share it.
pub(super) struct Stored {
    pub(super) transaction: ReadTransaction,
    /// The durable tables, opened when they are first asked for: most batches touch few.
    pub(super) tables: Vec<(TableId, OnceLock<Rows>)>,
    pub(super) file: VerifiedFile,
    /// Tells the state's writer that its file is still needed.
    pub(super) _in_use: Sender<Infallible>,
}

impl Stored {
    fn read<T>(&self, work: impl FnOnce() -> Result<T, StorageError>) -> Result<T, StorageError> {
        guarded(FILE, work).map_err(|error| self.file.explain(error))
    }

    fn table(&self, table: TableId) -> Result<&Rows, StorageError> {
        let found = self.tables.iter().find(|(id, _)| *id == table);
        let (_, rows) = found.ok_or(StorageError::NoTable(table))?;
        if let Some(rows) = rows.get() {
            return Ok(rows);
        }
        let opened = self.read(|| {
            let name = table_name(table);
            let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
            self.transaction.open_table(definition).map_err(failed)
        })?;
        Ok(rows.get_or_init(|| opened))
    }
}

/// One table of a view.
pub(super) enum TableView {
    /// What has been written over the rows of the file.
    Durable(RecentRows),
    Derived(RowSet),
}

/// A table, open.
enum Open<'a> {
    Durable(&'a Rows, &'a RecentRows),
    Derived(&'a RowSet),
}

/// All tables and the mark, as of one applied batch. Cheap to share; not to be held longer than a query takes, because
/// the disk space of what has been overwritten since is not reused meanwhile.
pub struct View {
    pub(super) mark: AppliedState,
    pub(super) specs: Arc<[TableSpec]>,
    pub(super) stored: Arc<Stored>,
    pub(super) tables: Vec<(TableId, TableView)>,
    pub(super) size: Size,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("mark", &self.mark).finish_non_exhaustive()
    }
}

impl View {
    pub(super) fn new(
        mark: AppliedState,
        specs: &Arc<[TableSpec]>,
        stored: &Arc<Stored>,
        recent: &Recent,
        derived: &[(TableId, RowSet)],
        size: Size,
    ) -> Self {
        let table = |spec: &TableSpec| match derived.iter().find(|(id, _)| *id == spec.id) {
            Some((_, set)) => (spec.id, TableView::Derived(set.clone())),
            None => (spec.id, TableView::Durable(recent.table(spec.id))),
        };
        let tables = specs.iter().map(table).collect();
        Self { mark, specs: specs.clone(), stored: stored.clone(), tables, size }
    }

    pub fn mark(&self) -> &AppliedState {
        &self.mark
    }

    /// The first damage that was found in this view's file, by anyone.
    pub fn damage(&self) -> Option<&StorageError> {
        self.stored.file.damage()
    }

    /// What the state takes on the disk, with what a defragmentation would give back.
    pub fn size_bytes(&self) -> u64 {
        self.size.bytes()
    }

    /// How much of it is in use.
    pub fn size_in_use_bytes(&self) -> u64 {
        self.size.in_use_bytes()
    }

    /// The durable table of a name.
    pub fn table_named(&self, name: &str) -> Option<TableId> {
        let is_named = |spec: &&TableSpec| spec.name == name && spec.kind == TableKind::Durable;
        self.specs.iter().find(is_named).map(|spec| spec.id)
    }

    /// The durable tables, in the order of their ids.
    pub fn durable_tables(&self) -> Vec<TableSpec> {
        let tables = self.specs.iter().filter(|spec| spec.kind == TableKind::Durable);
        let mut tables: Vec<TableSpec> = tables.cloned().collect();
        tables.sort_by_key(|spec| spec.id);
        tables
    }

    /// The derived tables; they cost nothing to have.
    pub(super) fn derived(&self) -> Vec<(TableId, RowSet)> {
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
            (_, TableView::Durable(recent)) => Ok(Open::Durable(self.stored.table(table)?, recent)),
        }
    }
}

fn failed(error: impl std::fmt::Display) -> StorageError {
    StorageError::io(FILE, error)
}

impl Tables for View {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        match self.table(table)? {
            Open::Durable(rows, recent) => {
                if let Some(written) = recent.get(key) {
                    written.into_iter().for_each(visit);
                    return Ok(written.is_some());
                }
                return self.stored.read(|| match rows.get(key).map_err(failed)? {
                    Some(value) => {
                        visit(value.value());
                        Ok(true)
                    }
                    None => Ok(false),
                });
            }
            Open::Derived(rows) => match rows.get(key) {
                Some(value) => visit(value),
                None => return Ok(false),
            },
        }
        Ok(true)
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
            Open::Derived(rows) => {
                rows.scan(start, end, reverse, visit);
                Ok(())
            }
            Open::Durable(rows, recent) if recent.is_empty() => {
                self.stored.read(|| scan_stored(rows, bounds, reverse, visit))
            }
            Open::Durable(rows, recent) => {
                let below = |visit: Visit<'_>| {
                    self.stored.read(|| scan_stored(rows, bounds, reverse, visit))
                };
                layers::scan(recent.range(bounds), reverse, below, visit)
            }
        }
    }

    /// The whole table is counted without looking at its rows.
    fn count(&self, table: TableId, start: &[u8], end: &[u8]) -> Result<u64, StorageError> {
        if start.is_empty() && end.is_empty() {
            return match self.table(table)? {
                Open::Durable(rows, recent) => self.stored.read(|| count_stored(rows, recent)),
                Open::Derived(rows) => Ok(rows.len() as u64),
            };
        }
        let mut count = 0;
        self.scan(table, start, end, false, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// Rows that lie side by side, as those of keys that were written together do, are found by stepping on from one to
    /// the next, which costs a fraction of a search.
    fn get_many(
        &self,
        table: TableId,
        keys: &[u8],
        key_length: usize,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        let keys = keys.chunks_exact(key_length.max(1));
        match self.table(table)? {
            Open::Durable(rows, recent) => {
                self.stored.read(|| get_stepping(rows, recent, keys, visit).map_err(failed))
            }
            Open::Derived(rows) => {
                for key in keys {
                    let Some(value) = rows.get(key) else { return Ok(false) };
                    visit(value);
                }
                Ok(true)
            }
        }
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.tables.iter().find(|(id, _)| *id == table).map(|(_, view)| match view {
            TableView::Durable(_) => TableKind::Durable,
            TableView::Derived(_) => TableKind::Derived,
        })
    }
}

fn scan_stored(
    rows: &Rows,
    bounds: (Bound<&[u8]>, Bound<&[u8]>),
    reverse: bool,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let mut range = ReadableTable::range::<&[u8]>(rows, bounds).map_err(failed)?;
    loop {
        let Some(row) = (if reverse { range.next_back() } else { range.next() }) else {
            return Ok(());
        };
        let (key, value) = row.map_err(failed)?;
        if let ControlFlow::Break(()) = visit(key.value(), value.value()) {
            return Ok(());
        }
    }
}

fn count_stored(rows: &Rows, recent: &RecentRows) -> Result<u64, StorageError> {
    let mut count = rows.len().map_err(failed)?;
    for (key, written) in recent.rows() {
        let was_there = rows.get(key).map_err(failed)?.is_some();
        count = count + u64::from(written.is_some()) - u64::from(was_there);
    }
    Ok(count)
}

/// Searches that are made at most before stepping is tried again.
const MOST_SEARCHES: u32 = 64;

/// Finds rows by keys: by a step where the next row is the one that is wanted, else by a search. Beginning to step
/// costs twice a search, so the more often it was in vain, the rarer it is tried.
fn get_stepping<'a>(
    rows: &Rows,
    recent: &RecentRows,
    keys: impl Iterator<Item = &'a [u8]>,
    visit: &mut dyn FnMut(&[u8]),
) -> Result<bool, redb::StorageError> {
    let mut walk: Option<redb::Range<'_, &[u8], &[u8]>> = None;
    let (mut pause, mut searches) = (0, 0);
    let first_recent = recent.first();
    for key in keys {
        if first_recent.is_some_and(|first| first <= key)
            && let Some(written) = recent.get(key)
        {
            let Some(value) = written else { return Ok(false) };
            visit(value);
            continue;
        }
        if let Some(mut range) = walk.take() {
            if let Some(next) = range.next()
                && let (found, value) = next?
                && found.value() == key
            {
                visit(value.value());
                walk = Some(range);
                pause = 0;
                continue;
            }
            pause = (2 * pause + 1).min(MOST_SEARCHES);
            searches = pause;
        }
        if searches > 0 {
            searches -= 1;
            match rows.get(key)? {
                Some(value) => visit(value.value()),
                None => return Ok(false),
            }
            continue;
        }
        let mut range = ReadableTable::range::<&[u8]>(rows, key..)?;
        let Some(first) = range.next() else { return Ok(false) };
        let (found, value) = first?;
        if found.value() != key {
            return Ok(false);
        }
        visit(value.value());
        walk = Some(range);
    }
    Ok(true)
}

/// Where the latest view is to be had, by anyone, without waiting.
#[derive(Clone)]
pub struct Views(pub(super) Arc<ArcSwap<View>>);

impl Views {
    pub fn latest(&self) -> Arc<View> {
        self.0.load_full()
    }
}
