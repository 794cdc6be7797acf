//! An ordered in-memory set of rows, with O(1) snapshots and range counts in logarithmic time.
//!
//! There is one row for each key in the store, so rows are packed (`leaf`). No library offers a
//! persistent map that counts ranges.

use super::leaf::{Leaf, Part};
use super::node::{BRANCH_CHILDREN, LEAF_BYTES, LEAF_ROWS, Node, Sibling, separator};
use crate::tables::{Visit, bounds};

/// Rows by key. A clone is a snapshot.
#[derive(Debug, Clone)]
pub struct RowSet {
    root: Node,
    bytes: u64,
}

impl Default for RowSet {
    fn default() -> Self {
        Self { root: Node::Leaf(Leaf::default()), bytes: 0 }
    }
}

impl RowSet {
    /// Returns whether the key is new.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> bool {
        let replaced = self.root.put(key, value);
        if let Some(right) = self.root.split() {
            self.root = Node::branch(&[(Vec::new(), self.root.clone()), right]);
        }
        self.bytes += (key.len() + value.len()) as u64;
        self.bytes -= replaced.map_or(0, |value_bytes| key.len() + value_bytes) as u64;
        replaced.is_none()
    }

    /// Returns whether the key existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let Some(value_bytes) = self.root.delete(key) else { return false };
        self.root.collapse();
        self.bytes -= (key.len() + value_bytes) as u64;
        true
    }

    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.root.get(key)
    }

    /// The total size of keys and values.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts a range, with bounds as in `Tables::scan`.
    pub fn count(&self, start: &[u8], end: &[u8]) -> u64 {
        let through = if end.is_empty() { self.root.rows() } else { self.root.rank(end) };
        through.saturating_sub(self.root.rank(start))
    }

    /// Visits a range, with bounds as in `Tables::scan`.
    pub fn scan(&self, start: &[u8], end: &[u8], reverse: bool, visit: Visit<'_>) {
        if bounds(start, end).is_some() {
            let end = (!end.is_empty()).then_some(end);
            let _ = self.root.scan((Some(start), end), reverse, visit);
        }
    }
}

/// Builds a set from rows in ascending order, without a search or a copy for each row.
#[derive(Default)]
pub struct RowSetBuilder {
    leaves: Vec<Sibling>,
    bytes: u64,
}

impl RowSetBuilder {
    /// Appends rows. Returns `None` if their keys do not ascend.
    pub fn extend(&mut self, mut rows: &[(&[u8], &[u8])]) -> Option<()> {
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

    pub fn finish(self) -> RowSet {
        let mut level = self.leaves;
        while level.len() > 1 {
            let groups = level.chunks(BRANCH_CHILDREN * 3 / 4);
            level = groups.map(|group| (group[0].0.clone(), Node::branch(group))).collect();
        }
        level.pop().map_or_else(RowSet::default, |(_, root)| RowSet { root, bytes: self.bytes })
    }
}
