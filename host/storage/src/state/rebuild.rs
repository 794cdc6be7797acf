//! Derived tables while they are rebuilt from the durable ones.
//!
//! They have no readers yet, so inserts happen in place, without copy-on-write. `State::rebuild`
//! starts with empty tables, and publishes them when they are complete.
//!
//! Rows arrive in revision order, which is random for a table that is ordered by key. They are
//! buffered until their table is read or the buffer is full, and then sorted: sorted inserts are
//! several times faster.

use std::ops::ControlFlow;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use instar_config::limits;

use super::row_set::{Row, RowSet, sorted};
use super::view::View;
use crate::StorageError;
use crate::tables::{TableId, TableKind, Tables, Visit};

/// A private view with writable derived tables. One thread owns it, so the lock is never contended:
/// it only lets a read through `&self` flush buffered rows.
pub struct Rebuild(RwLock<Inner>);

struct Inner {
    view: View,
    /// Buffered rows, by table.
    buffered: Vec<(TableId, Vec<Row>)>,
}

impl Rebuild {
    pub(super) fn new(view: View) -> Self {
        let buffered = view.derived().into_iter().map(|(id, _)| (id, Vec::new())).collect();
        Self(RwLock::new(Inner { view, buffered }))
    }

    /// Flushes all buffered rows, and returns the view.
    pub(super) fn into_view(self) -> View {
        let mut inner = self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        for at in 0..inner.buffered.len() {
            inner.flush(at);
        }
        inner.view
    }

    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let inner = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let at = inner.position(table).ok_or(StorageError::NoTable(table))?;
        let (_, rows) = &mut inner.buffered[at];
        rows.push(Row::new(key, value));
        if rows.len() >= limits::REBUILD_BUFFER_ROWS {
            inner.flush(at);
        }
        Ok(())
    }

    pub fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        self.rows(table)?.delete(key);
        Ok(())
    }

    /// Deletes a range, with bounds as in `Tables::scan`. Returns the number of deleted rows.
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

    /// Flushes a derived table, and returns it.
    fn rows(&mut self, table: TableId) -> Result<&mut RowSet, StorageError> {
        let inner = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let at = inner.position(table).ok_or(StorageError::NoTable(table))?;
        inner.flush(at);
        inner.view.derived_mut(table).ok_or(StorageError::NoTable(table))
    }

    /// Flushes one table, and returns the view for reading.
    fn flushed(&self, table: TableId) -> RwLockReadGuard<'_, Inner> {
        let buffered = {
            let inner = self.read();
            inner.position(table).filter(|at| !inner.buffered[*at].1.is_empty())
        };
        if let Some(at) = buffered {
            self.0.write().unwrap_or_else(PoisonError::into_inner).flush(at);
        }
        self.read()
    }

    fn read(&self) -> RwLockReadGuard<'_, Inner> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn position(&self, table: TableId) -> Option<usize> {
        self.buffered.iter().position(|(id, _)| *id == table)
    }

    /// Inserts the buffered rows into their table.
    fn flush(&mut self, at: usize) {
        let (table, rows) = &mut self.buffered[at];
        let (table, rows) = (*table, std::mem::take(rows));
        let Some(set) = self.view.derived_mut(table) else { return };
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
        self.flushed(table).view.get(table, key, visit)
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        self.flushed(table).view.scan(table, start, end, reverse, visit)
    }

    fn count(&self, table: TableId, start: &[u8], end: &[u8]) -> Result<u64, StorageError> {
        self.flushed(table).view.count(table, start, end)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.read().view.kind(table)
    }
}
