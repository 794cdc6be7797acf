//! Derived tables while they are rebuilt from the durable ones.
//!
//! No reader sees these tables yet. `State::rebuild` starts with empty tables, and publishes them when they
//! are complete.

use std::ops::ControlFlow;

use super::view::View;
use crate::state::derived::RowSet;
use crate::tables::{TableId, TableKind, Tables, Visit};
use crate::{StorageError, limits};

/// A private view with writable derived tables.
pub struct Rebuild {
    pub(crate) view: View,
    packed_table: Option<TableId>,
    /// The latest puts to that table whose keys ascend, as those of a large delete do.
    ascending: Ascending,
}

#[derive(Default)]
struct Ascending {
    first: Vec<u8>,
    last: Vec<u8>,
    rows: usize,
}

impl Ascending {
    fn note_put(&mut self, key: &[u8], table: &mut RowSet) {
        if self.rows == limits::PACKED_ASCENDING_ROWS {
            table.pack(&self.first, &self.last);
            self.rows = 0;
        }
        if self.rows == 0 || *key < *self.last {
            key.clone_into(&mut self.first);
            self.rows = 0;
        }
        key.clone_into(&mut self.last);
        self.rows += 1;
    }
}

impl Rebuild {
    pub(crate) fn new(view: View) -> Self {
        Self { packed_table: view.packed_table(), view, ascending: Ascending::default() }
    }

    /// The durable rows of a view, with empty derived tables.
    pub fn empty(view: &View) -> Self {
        Self::new(view.without_derived())
    }

    /// A view's derived tables as they are, for a copy of its state.
    pub fn copied(view: &View) -> Self {
        Self::new(view.copy())
    }

    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let rows = self.view.derived_mut(table).ok_or(StorageError::NoTable(table))?;
        rows.put(key, value);
        if self.packed_table == Some(table) {
            self.ascending.note_put(key, rows);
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
        Ok(before.count(start, end))
    }

    fn rows(&mut self, table: TableId) -> Result<&mut RowSet, StorageError> {
        self.view.derived_mut(table).ok_or(StorageError::NoTable(table))
    }
}

impl Tables for Rebuild {
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        self.view.get(table, key, visit)
    }

    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        self.view.scan(table, start, end, reverse, visit)
    }

    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        self.view.count_up_to(table, start, end, limit)
    }

    fn kind(&self, table: TableId) -> Option<TableKind> {
        self.view.kind(table)
    }
}
