//! Applies many sorted changes to a `RowSet` in one pass.
//!
//! A single put or delete copies a leaf. Here each node that changes is built once, and the others
//! are shared with the old tree. Nodes that become small are not joined until a later delete. The leaves that
//! replace a packed leaf are packed too.

use super::builder::{Change, branches, leaves, root};
use super::leaf::{Leaf, Part};
use super::node::{Node, Sibling, fits, separator};
use super::row_set::RowSet;

/// Applies changes whose keys ascend. Calls `note` with each key that is inserted (true) or removed.
pub fn merge(set: &mut RowSet, changes: &[Change<'_>], note: impl FnMut(&[u8], bool)) {
    let mut merge = Merge { bytes: set.bytes, note };
    let mut level = Vec::new();
    merge.node(&[], &set.root, changes, &mut level);
    *set = RowSet { root: root(level), bytes: merge.bytes };
}

struct Merge<F> {
    /// The total size of keys and values.
    bytes: u64,
    note: F,
}

impl<F: FnMut(&[u8], bool)> Merge<F> {
    /// Appends the nodes that replace `node` to `level`. `lower` is the separator before it.
    fn node<'a>(
        &mut self,
        mut lower: &'a [u8],
        node: &'a Node,
        mut changes: &[Change<'_>],
        level: &mut Vec<Sibling>,
    ) {
        match node {
            _ if changes.is_empty() => level.push((lower.to_vec(), node.clone())),
            Node::Leaf(leaf) => {
                let mut before: Option<Leaf> = None;
                for leaf in self.leaf(leaf, changes) {
                    let last = before.as_ref().map(|before| before.key(before.len() - 1));
                    let lower = last.map_or(lower, |last| separator(last, leaf.key(0)));
                    level.push((lower.to_vec(), Node::Leaf(leaf.clone())));
                    before = Some(leaf);
                }
            }
            Node::Packed(packed) => {
                let first = level.len();
                self.node(lower, &Node::Leaf(packed.unpack()), changes, level);
                level[first..].iter_mut().for_each(|(_, leaf)| leaf.pack(&[], &[]));
            }
            Node::Branch(branch) => {
                let mut children = Vec::new();
                for (child, upper) in branch.children() {
                    let is_below = |(key, _): &Change<'_>| upper.is_none_or(|upper| *key < upper);
                    let own;
                    (own, changes) = changes.split_at(changes.partition_point(is_below));
                    self.node(lower, child, own, &mut children);
                    lower = upper.unwrap_or_default();
                }
                level.extend(branches(&children));
            }
        }
    }

    /// The leaves that replace `leaf`. None is empty.
    fn leaf(&mut self, leaf: &Leaf, changes: &[Change<'_>]) -> Vec<Leaf> {
        let mut old = (0..leaf.len()).map(|at| (leaf.key(at), leaf.value(at))).peekable();
        let mut rows = Vec::with_capacity(leaf.len() + changes.len());
        for &(key, value) in changes {
            rows.extend(std::iter::from_fn(|| old.next_if(|(next, _)| *next < key)));
            let existed = old.next_if(|(next, _)| *next == key).is_some();
            if existed != value.is_some() {
                (self.note)(key, !existed);
            }
            rows.extend(value.map(|value| (key, value)));
        }
        rows.extend(old);
        let bytes: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.bytes = self.bytes + bytes as u64 - leaf.bytes() as u64;
        if rows.is_empty() || !fits(rows.len(), bytes) {
            return leaves(&rows);
        }
        let parts: Vec<_> = rows.iter().map(|(key, value)| Part::Row(key, value)).collect();
        vec![Leaf::new(&parts)]
    }
}
