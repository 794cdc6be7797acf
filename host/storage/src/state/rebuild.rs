//! Derived tables while they are rebuilt from the durable ones.
//!
//! No reader sees these tables yet. `State::rebuild` starts with empty tables, and publishes them when they
//! are complete.

use std::ops::ControlFlow;

use super::derived::RowSet;
use super::view::View;
use crate::StorageError;
use crate::tables::{TableId, TableKind, Tables, Visit};

/// A private view with writable derived tables.
pub struct Rebuild(pub(super) View);

impl Rebuild {
    /// The durable rows of a view, with empty derived tables.
    pub fn empty(view: &View) -> Self {
        Self(view.without_derived())
    }

    /// A view's derived tables as they are, for a copy of its state.
    pub fn copied(view: &View) -> Self {
        Self(view.copy())
    }

    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.rows(table)?.put(key, value);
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
        Ok(before.count(start, end))
    }

    fn rows(&mut self, table: TableId) -> Result<&mut RowSet, StorageError> {
        self.0.derived_mut(table).ok_or(StorageError::NoTable(table))
    }
}

impl Tables for Rebuild {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        self.0.get(table, key, visit)
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        self.0.scan(table, start, end, reverse, visit)
    }

    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        self.0.count_up_to(table, start, end, limit)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.0.kind(table)
    }
}
