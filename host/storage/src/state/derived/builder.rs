//! Builds a set from sorted rows and later changes to them, in one pass.
//!
//! Putting each row into the tree would cost a search and the copy of a leaf.

use std::iter::Peekable;
use std::vec;

use super::leaf::{Leaf, Part};
use super::node::{BRANCH_CHILDREN, LEAF_BYTES, LEAF_ROWS, Node, Sibling, separator};
use super::row_set::RowSet;

/// A key with its new value, or with `None` if it was deleted.
type Change<'a> = (&'a [u8], Option<&'a [u8]>);

pub struct RowSetBuilder<'a> {
    /// The last change of each key that no row has reached yet, by key.
    changes: Peekable<vec::IntoIter<Change<'a>>>,
    leaves: Vec<Sibling>,
    bytes: u64,
}

impl<'a> RowSetBuilder<'a> {
    /// `changes` are in the order in which they were made.
    pub fn new(mut changes: Vec<Change<'a>>) -> Self {
        // The sort is stable, and the first of equal keys is kept.
        changes.reverse();
        changes.sort_by_key(|(key, _)| *key);
        changes.dedup_by_key(|(key, _)| *key);
        Self { changes: changes.into_iter().peekable(), leaves: Vec::new(), bytes: 0 }
    }

    /// Appends rows, with the changes up to the last of them. Returns `None` if the keys do not
    /// ascend.
    pub fn extend<'r>(&mut self, rows: impl Iterator<Item = (&'r [u8], &'r [u8])>) -> Option<()>
    where
        'a: 'r,
    {
        let mut merged = Vec::new();
        for (key, value) in rows {
            let mut is_changed = false;
            while let Some((changed, new)) = self.changes.next_if(|(changed, _)| *changed <= key) {
                merged.extend(new.map(|new| (changed, new)));
                is_changed = changed == key;
            }
            if !is_changed {
                merged.push((key, value));
            }
        }
        self.append(&merged)
    }

    fn append(&mut self, mut rows: &[(&[u8], &[u8])]) -> Option<()> {
        rows.is_sorted_by(|(before, _), (key, _)| before < key).then_some(())?;
        let mut parts = Vec::with_capacity(LEAF_ROWS);
        while let Some((first, _)) = rows.first() {
            let separator = match self.leaves.last() {
                Some((_, Node::Leaf(leaf))) => {
                    let before = leaf.key(leaf.len() - 1);
                    (before < *first).then(|| separator(before, first))?
                }
                _ => &[],
            };
            // Leave room, so that the first put into each leaf does not split it.
            let mut bytes = 0;
            parts.clear();
            for (key, value) in rows.iter().take(LEAF_ROWS * 3 / 4) {
                if !parts.is_empty() && bytes + key.len() + value.len() > LEAF_BYTES * 3 / 4 {
                    break;
                }
                bytes += key.len() + value.len();
                parts.push(Part::Row(key, value));
            }
            self.leaves.push((separator.to_vec(), Node::Leaf(Leaf::new(&parts))));
            self.bytes += bytes as u64;
            rows = &rows[parts.len()..];
        }
        Some(())
    }

    /// Returns `None` if the keys did not ascend.
    pub fn finish(mut self) -> Option<RowSet> {
        let rest = self.changes.by_ref().filter_map(|(key, value)| Some((key, value?)));
        let rest: Vec<_> = rest.collect();
        self.append(&rest)?;
        let mut level = self.leaves;
        while level.len() > 1 {
            let groups = level.chunks(BRANCH_CHILDREN * 3 / 4);
            level = groups.map(|group| (group[0].0.clone(), Node::branch(group))).collect();
        }
        Some(
            level
                .pop()
                .map_or_else(RowSet::default, |(_, root)| RowSet { root, bytes: self.bytes }),
        )
    }
}
