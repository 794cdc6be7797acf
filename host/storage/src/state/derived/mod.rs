//! Derived tables in memory: their rows (`row_set`, a B-tree of `node` and `leaf`), and the keys
//! that changed recently (`key_changes`).

mod builder;
mod key_changes;
mod leaf;
mod merge;
mod node;
mod row_set;
#[cfg(test)]
mod tests;

pub use self::builder::RowSetBuilder;
use self::key_changes::{Batch, KeyChanges};
pub use self::leaf::{Leaf, Part};
pub use self::row_set::RowSet;
use crate::limits;
use crate::tables::PastCount;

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

    /// See `Tables::count_at`.
    pub fn count_at(&self, start: &[u8], end: &[u8], revision: u64) -> PastCount {
        self.changes.rewind(self.rows.count(start, end), start, end, revision)
    }
}
