//! An ordered in-memory set of rows, with O(1) snapshots and range counts in logarithmic time.
//!
//! There is one row for each key in the store, so rows are packed (`leaf`). No library offers a
//! persistent map that counts ranges.

use std::borrow::Cow;

use super::leaf::Leaf;
use super::node::Node;
use crate::tables::{Visit, bounds};

/// Rows by key. A clone is a snapshot.
#[derive(Debug, Clone)]
pub struct RowSet {
    pub(super) root: Node,
    pub(super) bytes: u64,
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

    /// Passes the value of a key to `read`.
    pub fn get<T>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let leaf = self.leaf(key);
        leaf.find(key).ok().map(|at| read(leaf.value(at)))
    }

    /// Compresses the rows from the key `first` to the key `last`, and a few around them.
    pub fn pack(&mut self, first: &[u8], last: &[u8]) {
        self.root.pack(first, last);
    }

    /// The only leaf that can have this key.
    pub fn leaf(&self, key: &[u8]) -> Cow<'_, Leaf> {
        self.root.leaf(key)
    }

    /// Asserts the invariants of the whole tree, or of the nodes above the key `only`.
    pub fn assert_valid(&self, only: Option<&[u8]>) {
        self.root.assert_valid(&[], None, only);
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
            let _ = self.root.scan(Some(start), end, reverse, visit);
        }
    }
}
