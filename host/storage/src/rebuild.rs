//! Derived tables while they are made anew from the durable ones.
//!
//! Nobody else sees them, so that a row is put where it belongs, and nothing is copied: a table that has readers keeps
//! for them each part that is changed. `State::rebuild` begins with empty ones, and shows them when they are whole.
//!
//! Rows come in the order of revisions, which is none for a table by keys. So they wait until one of their table is asked
//! for, or there are many, and are put in order then: a tree takes them several times as fast.

use std::ops::ControlFlow;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use instar_config::limits;

use crate::StorageError;
use crate::row_set::{Row, RowSet, sorted};
use crate::tables::{TableId, TableKind, Tables, Visit};
use crate::view::{TableView, View};

/// A view of its own, whose derived tables can be written. One thread has it, and the lock is never waited for: it lets a
/// reader put rows in their places.
pub struct Rebuild(RwLock<Growing>);

struct Growing {
    view: View,
    /// Rows that are not in their tables yet.
    waiting: Vec<(TableId, Vec<Row>)>,
}

impl Rebuild {
    pub(super) fn new(view: View) -> Self {
        let waiting = view.derived().into_iter().map(|(id, _)| (id, Vec::new())).collect();
        Self(RwLock::new(Growing { view, waiting }))
    }

    /// The view with all rows in their places.
    pub(super) fn into_view(self) -> View {
        let mut growing = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        for at in 0..growing.waiting.len() {
            growing.settle(at);
        }
        growing.view
    }

    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let growing = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let at = growing.position(table).ok_or(StorageError::NoTable(table))?;
        let (_, rows) = &mut growing.waiting[at];
        rows.push(Row::new(key, value));
        if rows.len() >= limits::DERIVED_ROWS_WAITING {
            growing.settle(at);
        }
        Ok(())
    }

    pub fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        self.rows(table)?.delete(key);
        Ok(())
    }

    /// Removes the rows of a range, as `Tables::scan` understands it, and says how many there were.
    pub fn delete_range(
        &mut self,
        table: TableId,
        start: &[u8],
        end: &[u8],
    ) -> Result<u64, StorageError> {
        let rows = self.rows(table)?;
        let before = rows.clone();
        before.scan(start, end, false, &mut |key, _| {
            rows.delete(key);
            ControlFlow::Continue(())
        });
        Ok((before.len() - rows.len()) as u64)
    }

    /// A derived table with all its rows.
    fn rows(&mut self, table: TableId) -> Result<&mut RowSet, StorageError> {
        let growing = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let at = growing.position(table).ok_or(StorageError::NoTable(table))?;
        growing.settle(at);
        growing.table(table).ok_or(StorageError::NoTable(table))
    }

    /// The view with all rows of one table.
    fn with(&self, table: TableId) -> RwLockReadGuard<'_, Growing> {
        let waiting = {
            let growing = self.read();
            growing.position(table).filter(|at| !growing.waiting[*at].1.is_empty())
        };
        if let Some(at) = waiting {
            self.0.write().unwrap_or_else(PoisonError::into_inner).settle(at);
        }
        self.read()
    }

    fn read(&self) -> RwLockReadGuard<'_, Growing> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Growing {
    fn position(&self, table: TableId) -> Option<usize> {
        self.waiting.iter().position(|(id, _)| *id == table)
    }

    fn table(&mut self, table: TableId) -> Option<&mut RowSet> {
        self.view.tables.iter_mut().find_map(|(id, found)| match found {
            TableView::Derived(rows) if *id == table => Some(rows),
            _ => None,
        })
    }

    /// Puts the rows that wait into their table.
    fn settle(&mut self, at: usize) {
        let (table, rows) = &mut self.waiting[at];
        let (table, rows) = (*table, std::mem::take(rows));
        let Some(set) = self.table(table) else { return };
        sorted(rows).for_each(|row| set.insert(row));
    }
}

impl Tables for Rebuild {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        self.with(table).view.get(table, key, visit)
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        self.with(table).view.scan(table, start, end, reverse, visit)
    }

    fn count(&self, table: TableId, start: &[u8], end: &[u8]) -> Result<u64, StorageError> {
        self.with(table).view.count(table, start, end)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.read().view.kind(table)
    }
}
