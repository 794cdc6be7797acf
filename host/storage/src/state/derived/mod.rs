//! Derived tables in memory: their rows (`row_set`, a B-tree of `node`, `separators` and `leaf`), and the keys
//! that changed recently (`key_changes`).
//!
//! A deleted key has two rows in the table of superseded revisions, which take twice the memory of the live
//! key's row. That table is seldom read, so its leaves are *packed* (compressed) wherever many are written at
//! once: by a large delete, and at a start. Deleting keys then does not make the index larger.

mod builder;
mod key_changes;
mod key_set;
mod leaf;
mod merge;
mod node;
mod row_set;
mod separators;
#[cfg(test)]
mod tests;

pub use self::builder::{Change, RowSetBuilder};
use self::key_changes::{Batch, KeyChanges};
pub use self::key_set::{KeySet, KeySetBuilder};
pub use self::leaf::{Leaf, Packed, Part};
pub use self::row_set::RowSet;
use crate::limits;
use crate::tables::{PastCount, TableId, TableSpec};

/// The table whose leaves are packed, if a state has it.
pub fn packed_table(specs: &[TableSpec]) -> Option<TableId> {
    specs.iter().find(|spec| spec.name == "history").map(|spec| spec.id)
}

/// A clone is a snapshot.
#[derive(Clone)]
pub struct DerivedTable {
    pub rows: RowSet,
    changes: KeyChanges,
}

impl DerivedTable {
    /// A table that has these rows at `revision`.
    pub fn new(rows: RowSet, revision: u64) -> Self {
        Self { rows, changes: KeyChanges::starting_at(revision) }
    }

    /// Applies the writes of a batch that takes the state from one revision to another. Their
    /// keys must ascend.
    pub fn write<'a>(
        &mut self,
        writes: impl ExactSizeIterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone,
        revision_before: u64,
        revision_after: u64,
    ) {
        let mut batch = Batch::new(revision_before, revision_after);
        let deletions = writes.clone().filter(|(_, value)| value.is_none()).count();
        if writes.len() >= limits::BULK_ROWS || deletions >= limits::BULK_DELETIONS {
            let changes: Vec<_> = writes.collect();
            merge::merge(&mut self.rows, &changes, |key, is_new| batch.push(key, is_new));
            return self.changes.push(batch);
        }
        for (key, value) in writes {
            let is_changed = match value {
                Some(value) => self.rows.put(key, value),
                None => self.rows.delete(key),
            };
            if is_changed {
                batch.push(key, value.is_some());
            }
        }
        self.changes.push(batch);
    }

    /// Applies a part of a batch that is too large for its changes to be remembered. `revision` is the one
    /// after the batch.
    pub fn write_part(&mut self, changes: &[Change<'_>], revision: u64, is_packed: bool) {
        merge::merge(&mut self.rows, changes, |_, _| ());
        if is_packed && let (Some((first, _)), Some((last, _))) = (changes.first(), changes.last())
        {
            self.rows.pack(first, last);
        }
        self.changes = KeyChanges::starting_at(revision);
    }

    /// See `Tables::count_at`.
    pub fn count_at(&self, start: &[u8], end: &[u8], revision: u64) -> PastCount {
        self.changes.rewind(self.rows.count(start, end), start, end, revision)
    }
}
