//! Builds a `RowSet` in bulk, from sorted rows and later changes to those rows.
//!
//! Putting each row into the tree would cost a search and the copy of a leaf. Instead, each slice
//! of the rows becomes a run of leaves, on any thread, and the runs are joined.

use std::ops::Range;

use super::leaf::{Leaf, Part};
use super::node::{BRANCH_CHILDREN, LEAF_BYTES, LEAF_ROWS, Node, Sibling, separator};
use super::row_set::RowSet;

type Row<'a> = (&'a [u8], &'a [u8]);
/// A key with its new value, or with `None` if it was deleted.
pub type Change<'a> = (&'a [u8], Option<&'a [u8]>);

pub struct RowSetBuilder<'a> {
    /// The last change of each key, by key.
    changes: Vec<Change<'a>>,
    is_packed: bool,
}

/// The leaves for a slice of the rows.
pub struct Run {
    /// The first has no separator.
    leaves: Vec<Sibling>,
    /// The size of their keys and values.
    bytes: u64,
    /// The positions of the changes that they include.
    changes: Range<usize>,
}

impl<'a> RowSetBuilder<'a> {
    /// The changes of each key must be in the order in which they were made. Parts that are already
    /// sorted by key are only merged.
    pub fn new(mut changes: Vec<Change<'a>>, is_packed: bool) -> Self {
        changes.sort_by_key(|(key, _)| *key);
        changes.dedup_by(|later, kept| {
            let is_same_key = later.0 == kept.0;
            if is_same_key {
                *kept = *later;
            }
            is_same_key
        });
        Self { changes, is_packed }
    }

    /// Applies the changes from the first row's key to the last row's. Returns `None` if there are
    /// no rows, or the keys do not ascend.
    pub fn run(&self, rows: &[Row<'_>]) -> Option<Run> {
        if !rows.is_sorted_by(|(before, _), (key, _)| before < key) {
            return None;
        }
        let (first, _) = rows.first()?;
        let start = self.changes.partition_point(|(key, _)| key < first);
        let mut merged = Vec::with_capacity(rows.len());
        let mut end = start;
        for &(key, value) in rows {
            let mut is_changed = false;
            while let Some(&(changed, new)) = self.changes.get(end).filter(|it| it.0 <= key) {
                merged.extend(new.map(|new| (changed, new)));
                is_changed = changed == key;
                end += 1;
            }
            if !is_changed {
                merged.push((key, value));
            }
        }
        Some(self.run_of(&merged, start..end))
    }

    fn run_of(&self, rows: &[Row<'_>], changes: Range<usize>) -> Run {
        let mut run = Run { leaves: Vec::new(), bytes: 0, changes };
        let mut at = 0;
        for leaf in leaves(rows) {
            let lower = if at == 0 { &[] } else { separator(rows[at - 1].0, rows[at].0) };
            at += leaf.len();
            run.bytes += leaf.bytes() as u64;
            let node = if self.is_packed { Node::Packed(leaf.pack()) } else { Node::Leaf(leaf) };
            run.leaves.push((lower.to_vec(), node));
        }
        run
    }

    /// Joins the runs and the changes between them. Returns `None` if the runs do not ascend.
    pub fn finish(self, runs: Vec<Run>) -> Option<RowSet> {
        let mut level = Vec::<Sibling>::new();
        let mut bytes = 0;
        let mut done = 0;
        let end = self.run_of(&[], self.changes.len()..self.changes.len());
        for run in runs.into_iter().chain([end]) {
            let between = self.changes.get(done..run.changes.start)?.iter();
            let between: Vec<_> = between.filter_map(|&(key, value)| Some((key, value?))).collect();
            done = run.changes.end;
            for mut run in [self.run_of(&between, 0..0), run] {
                if let (Some((_, previous)), Some((lower, next))) =
                    (level.last(), run.leaves.first_mut())
                {
                    let (previous, next) = (previous.leaf(&[]), next.leaf(&[]));
                    let (before, first) = (previous.key(previous.len() - 1), next.key(0));
                    if before >= first {
                        return None;
                    }
                    *lower = separator(before, first).to_vec();
                }
                bytes += run.bytes;
                level.append(&mut run.leaves);
            }
        }
        Some(RowSet { root: root(level), bytes })
    }
}

/// The tree above nodes of one height.
pub(super) fn root(mut level: Vec<Sibling>) -> Node {
    while level.len() > 1 {
        level = branches(&level);
    }
    let mut root = level.pop().map_or_else(|| Node::Leaf(Leaf::default()), |(_, root)| root);
    root.collapse();
    root
}

/// The parents of nodes of one height. Unless one is enough, each has room for more children.
pub(super) fn branches(level: &[Sibling]) -> Vec<Sibling> {
    let fits = level.len() <= BRANCH_CHILDREN;
    let groups = level.chunks(if fits { BRANCH_CHILDREN } else { BRANCH_CHILDREN * 3 / 4 });
    groups.map(|group| (group[0].0.clone(), Node::branch(group))).collect()
}

pub(super) fn leaves(mut rows: &[Row<'_>]) -> Vec<Leaf> {
    let mut leaves = Vec::new();
    let mut parts = Vec::with_capacity(LEAF_ROWS);
    while !rows.is_empty() {
        // Leave room, so that the first put into each leaf does not split it.
        let mut bytes = 0;
        parts.clear();
        for (key, value) in rows.iter().take(LEAF_ROWS * 3 / 4) {
            bytes += key.len() + value.len();
            if !parts.is_empty() && bytes > LEAF_BYTES * 3 / 4 {
                break;
            }
            parts.push(Part::Row(key, value));
        }
        leaves.push(Leaf::new(&parts));
        rows = &rows[parts.len()..];
    }
    leaves
}
