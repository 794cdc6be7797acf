//! The nodes of a copy-on-write B-tree in which every branch knows the row count of each child.
//!
//! Invariants:
//! - All leaves are at the same depth, and only the root may be empty.
//! - A branch with `k` children has `k - 1` separators. Separator `n` is greater than every key of child `n`,
//!   and less than or equal to every key of child `n + 1`.
//! - Packing a leaf changes no result. A single write to a packed leaf leaves it unpacked.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::leaf::{Leaf, Packed, Part};
use super::separators::Separators;
use crate::tables::Visit;

/// A leaf is split when it has more rows than this, or more bytes and at least two rows. Every
/// write copies a leaf.
pub const LEAF_ROWS: usize = 32;
pub const LEAF_BYTES: usize = 4 << 10;
/// The first write below a branch in each batch increments the reference counts of all its
/// children, each a likely cache miss.
pub const BRANCH_CHILDREN: usize = 16;

#[derive(Debug, Clone)]
pub enum Node {
    Leaf(Leaf),
    Packed(Packed),
    Branch(Arc<Branch>),
}

#[derive(Debug, Clone)]
pub struct Branch {
    separators: Separators,
    /// Each child, with its row count.
    children: Vec<(Node, u64)>,
}

/// A node, and the separator between it and the node before it.
pub type Sibling = (Vec<u8>, Node);

impl Node {
    /// A branch with these children. The separator of the first is ignored.
    pub fn branch(children: &[Sibling]) -> Self {
        let separators = Separators::new(children.iter().skip(1).map(|(key, _)| &key[..]));
        let children = children.iter().map(|(_, child)| (child.clone(), child.rows())).collect();
        Self::Branch(Arc::new(Branch { separators, children }))
    }

    pub fn rows(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.len() as u64,
            Self::Packed(packed) => packed.len() as u64,
            Self::Branch(branch) => branch.children.iter().map(|(_, rows)| rows).sum(),
        }
    }

    /// The only leaf that can have this key.
    pub fn leaf(&self, key: &[u8]) -> Cow<'_, Leaf> {
        match self {
            Self::Leaf(leaf) => Cow::Borrowed(leaf),
            Self::Packed(packed) => Cow::Owned(packed.unpack()),
            Self::Branch(branch) => branch.children[branch.position(key)].0.leaf(key),
        }
    }

    /// The number of keys below `key`.
    pub fn rank(&self, key: &[u8]) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.find(key).unwrap_or_else(|at| at) as u64,
            Self::Packed(packed) => Self::Leaf(packed.unpack()).rank(key),
            Self::Branch(branch) => {
                let (before, rest) = branch.children.split_at(branch.position(key));
                before.iter().map(|(_, rows)| rows).sum::<u64>() + rest[0].0.rank(key)
            }
        }
    }

    /// Visits the rows from `start` up to, but excluding, `end`. `None` is unbounded.
    pub fn scan(
        &self,
        start: Option<&[u8]>,
        end: Option<&[u8]>,
        reverse: bool,
        visit: Visit<'_>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(leaf) => {
                let rank = |key| leaf.find(key).unwrap_or_else(|at| at);
                let rows = start.map_or(0, rank)..end.map_or(leaf.len(), rank);
                in_order(rows, reverse, |at| visit(leaf.key(at), leaf.value(at)))
            }
            Self::Packed(packed) => Self::Leaf(packed.unpack()).scan(start, end, reverse, visit),
            Self::Branch(branch) => {
                let first = start.map_or(0, |key| branch.position(key));
                let last = end.map_or(branch.separators.len(), |key| branch.position(key));
                in_order(first..last + 1, reverse, |at| {
                    let start = if at == first { start } else { None };
                    let end = if at == last { end } else { None };
                    branch.children[at].0.scan(start, end, reverse, visit)
                })
            }
        }
    }

    /// Returns the length of the value that was replaced. The caller must then call `split`.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Option<usize> {
        match self {
            Self::Leaf(leaf) => {
                let (rows, replaced) = match leaf.find(key) {
                    Ok(at) => (at..at + 1, Some(leaf.value(at).len())),
                    Err(at) => (at..at, None),
                };
                leaf.splice(rows, Some((key, value)));
                replaced
            }
            Self::Packed(packed) => {
                *self = Self::Leaf(packed.unpack());
                self.put(key, value)
            }
            Self::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let at = branch.position(key);
                let (child, rows) = &mut branch.children[at];
                let replaced = child.put(key, value);
                *rows += u64::from(replaced.is_none());
                if let Some((separator, right)) = child.split() {
                    let moved = right.rows();
                    *rows -= moved;
                    branch.children.insert(at + 1, (right, moved));
                    branch.separators.insert(at, &separator);
                }
                replaced
            }
        }
    }

    /// Moves the upper half of a node that is too large to a new one.
    pub fn split(&mut self) -> Option<Sibling> {
        match self {
            Self::Leaf(leaf) if leaf.len() > 1 && !fits(leaf.len(), leaf.bytes()) => {
                let middle = leaf.len() / 2;
                let separator = separator(leaf.key(middle - 1), leaf.key(middle)).to_vec();
                let right = leaf.slice(middle..leaf.len());
                *leaf = leaf.slice(0..middle);
                Some((separator, Self::Leaf(right)))
            }
            Self::Branch(branch) if branch.children.len() > BRANCH_CHILDREN => {
                let Branch { separators, children } = Arc::make_mut(branch);
                let middle = children.len() / 2;
                let separator = separators.key(middle - 1).to_vec();
                let right = Branch {
                    separators: separators.slice(middle..separators.len()),
                    children: children.split_off(middle),
                };
                *separators = separators.slice(0..middle - 1);
                children.shrink_to_fit();
                Some((separator, Self::Branch(Arc::new(right))))
            }
            Self::Leaf(_) | Self::Packed(_) | Self::Branch(_) => None,
        }
    }

    /// Returns the length of the value that was removed.
    pub fn delete(&mut self, key: &[u8]) -> Option<usize> {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.find(key).ok()?;
                let removed = leaf.value(at).len();
                leaf.splice(at..at + 1, None);
                Some(removed)
            }
            Self::Packed(packed) => {
                *self = Self::Leaf(packed.unpack());
                self.delete(key)
            }
            Self::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let at = branch.position(key);
                let (child, rows) = &mut branch.children[at];
                let removed = child.delete(key)?;
                *rows -= 1;
                branch.shrink(at);
                Some(removed)
            }
        }
    }

    /// Packs the leaves that can have the keys from `first` to `last`.
    pub fn pack(&mut self, first: &[u8], last: &[u8]) {
        match self {
            Self::Leaf(leaf) => *self = Self::Packed(leaf.pack()),
            Self::Packed(_) => {}
            Self::Branch(branch) => {
                let within = branch.position(first)..=branch.position(last);
                for (child, _) in &mut Arc::make_mut(branch).children[within] {
                    child.pack(first, last);
                }
            }
        }
    }

    /// Removes the levels of a root that has fewer than two children.
    pub fn collapse(&mut self) {
        while let Self::Branch(branch) = self {
            *self = match branch.children.as_slice() {
                [] => Self::Leaf(Leaf::default()),
                [(only, _)] => only.clone(),
                _ => return,
            };
        }
    }

    /// Asserts the invariants of a node whose keys must be from `lower` up to `upper`. With `only`,
    /// it descends only towards that key.
    pub fn assert_valid(&self, lower: &[u8], upper: Option<&[u8]>, only: Option<&[u8]>) {
        // The keys of a leaf are checked like separators.
        let keys = match self {
            Self::Leaf(leaf) => &Separators::Short(leaf.clone()),
            Self::Packed(packed) => &Separators::Short(packed.unpack()),
            Self::Branch(branch) => &branch.separators,
        };
        assert!((1..keys.len()).all(|at| keys.key(at - 1) < keys.key(at)), "keys do not ascend");
        if let Some(last) = keys.len().checked_sub(1) {
            assert!(lower <= keys.key(0), "a key is below its separator");
            assert!(upper.is_none_or(|upper| keys.key(last) < upper), "a key is in the wrong node");
        }
        let Self::Branch(branch) = self else { return };
        assert_eq!(keys.len() + 1, branch.children.len(), "wrong number of separators");
        let positions = match only {
            Some(key) => branch.position(key)..=branch.position(key),
            None => 0..=keys.len(),
        };
        for at in positions {
            let (child, rows) = &branch.children[at];
            assert!(*rows > 0, "a node other than the root is empty");
            assert_eq!(*rows, child.rows(), "a branch has the wrong count for a child");
            assert_eq!(child.height() + 1, self.height(), "leaves are at different depths");
            let lower = if at == 0 { lower } else { keys.key(at - 1) };
            let upper = if at == keys.len() { upper } else { Some(keys.key(at)) };
            child.assert_valid(lower, upper, only);
        }
    }

    fn height(&self) -> usize {
        match self {
            Self::Leaf(_) | Self::Packed(_) => 0,
            Self::Branch(branch) => 1 + branch.children[0].0.height(),
        }
    }

    /// Joins this node and the next one, if the result is at most three quarters full. The margin
    /// keeps alternating puts and deletes from splitting and joining every time.
    fn join(&self, separator: &[u8], next: &Self) -> Option<Self> {
        let padded = |size: usize| size + size / 3;
        let all = |leaf| Part::Rows(leaf, 0, Leaf::len(leaf));
        match (self, next) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                if !fits(padded(left.len() + right.len()), padded(left.bytes() + right.bytes())) {
                    return None;
                }
                Some(Self::Leaf(Leaf::new(&[all(left), all(right)])))
            }
            (Self::Branch(left), Self::Branch(right)) => {
                if padded(left.children.len() + right.children.len()) > BRANCH_CHILDREN {
                    return None;
                }
                let [before, after] =
                    [left, right].map(|it| it.separators.keys(0..it.separators.len()));
                let separators = Separators::new(before.chain([separator]).chain(after));
                let children = [&left.children[..], &right.children].concat();
                Some(Self::Branch(Arc::new(Branch { separators, children })))
            }
            (Self::Packed(_), _) | (_, Self::Packed(_)) => None,
            _ => unreachable!("siblings have the same height"),
        }
    }
}

impl Branch {
    /// Each child, with the separator after it unless it is the last.
    pub fn children(&self) -> impl Iterator<Item = (&Node, Option<&[u8]>)> {
        let separator = |at| (at < self.separators.len()).then(|| self.separators.key(at));
        self.children.iter().enumerate().map(move |(at, (child, _))| (child, separator(at)))
    }

    /// The child in which a key belongs.
    fn position(&self, key: &[u8]) -> usize {
        self.separators.position(key)
    }

    /// After a deletion in a child: drops it if it is empty, or joins it with a neighbour.
    fn shrink(&mut self, at: usize) {
        let left = at.saturating_sub(1);
        if self.children[at].1 == 0 {
            self.children.remove(at);
        } else if let [(first, rows), (second, more), ..] = &self.children[left..]
            && let Some(joined) = first.join(self.separators.key(left), second)
        {
            self.children[left] = (joined, rows + more);
            self.children.remove(left + 1);
        } else {
            return;
        }
        if !self.children.is_empty() {
            self.separators.remove(left);
        }
    }
}

pub fn fits(rows: usize, bytes: usize) -> bool {
    rows <= LEAF_ROWS && bytes <= LEAF_BYTES
}

/// The shortest prefix of `right` that is above `left`.
pub fn separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    const CHUNK_BYTES: usize = 64;
    let skipped = CHUNK_BYTES * shared(left.as_chunks::<CHUNK_BYTES>().0, right.as_chunks().0);
    &right[..=skipped + shared(&left[skipped..], &right[skipped..])]
}

/// The length of the common prefix.
fn shared<T: Eq>(left: &[T], right: &[T]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

fn in_order(
    mut positions: std::ops::Range<usize>,
    reverse: bool,
    visit: impl FnMut(usize) -> ControlFlow<()>,
) -> ControlFlow<()> {
    if reverse { positions.rev().try_for_each(visit) } else { positions.try_for_each(visit) }
}
