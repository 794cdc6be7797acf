//! Tables of rows, as a state machine sees them.

use std::ops::{Bound, ControlFlow};

use crate::StorageError;

pub type TableId = u32;

/// Where a table is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableKind {
    /// On disk and in snapshots.
    Durable,
    /// In memory; loaded from a saved copy, or else rebuilt from the durable tables.
    Derived,
}

/// The declaration of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSpec {
    pub id: TableId,
    pub name: String,
    pub kind: TableKind,
}

/// The number of rows that a range had at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastCount {
    pub revision: u64,
    pub rows: u64,
}

/// The bounds of a range as the WIT interface defines it; `None` if the range is empty or inverted.
pub fn bounds<'a>(start: &'a [u8], end: &'a [u8]) -> Option<(Bound<&'a [u8]>, Bound<&'a [u8]>)> {
    if end.is_empty() {
        return Some((Bound::Included(start), Bound::Unbounded));
    }
    (start < end).then_some((Bound::Included(start), Bound::Excluded(end)))
}

/// A row visitor. It returns whether to continue.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Read access to a consistent set of tables.
pub trait Tables {
    /// Visits the value of a key. Returns false if the row does not exist.
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError>;

    /// Visits the rows from `start` (empty: the first) to `end` (exclusive; empty: unbounded), in
    /// descending order if `reverse` is set. An inverted range has no rows.
    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError>;

    /// Counts the rows of a range, with bounds as in `scan`.
    fn count(&self, table: TableId, start: &[u8], end: &[u8]) -> Result<u64, StorageError> {
        let mut count = 0;
        self.scan(table, start, end, false, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// Counts a range of a derived table as it was at `revision`. If that revision is inside a
    /// batch or too old, the count is for the nearest later one that is known.
    ///
    /// Members differ in what they know, so only a view answers, and no replicated result may
    /// depend on the answer.
    fn count_at(
        &self,
        _table: TableId,
        _start: &[u8],
        _end: &[u8],
        _revision: u64,
    ) -> Result<Option<PastCount>, StorageError> {
        Ok(None)
    }

    /// Visits the values of concatenated fixed-length keys. Returns false at the first missing row.
    fn get_many(
        &self,
        table: TableId,
        keys: &[u8],
        key_length: usize,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError> {
        for key in keys.chunks_exact(key_length.max(1)) {
            if !self.get(table, key, visit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The table's kind; `None` if the table does not exist.
    fn kind(&self, table: TableId) -> Option<TableKind>;
}
