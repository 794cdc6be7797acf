//! The separators of a branch: the keys between its children.
//!
//! Short ones share one allocation, which every change copies. Keys with a long common prefix have long separators,
//! and split a leaf at nearly every insertion. Those get an allocation each, so that a change copies only the new one.
//!
//! Invariant: the keys ascend. Which form holds them changes no result.

use std::ops::Range;
use std::sync::Arc;

use super::leaf::{Leaf, Part};

/// The most that the separators in one allocation take.
const SHORT_BYTES: usize = 4 << 10;

#[derive(Debug, Clone)]
pub enum Separators {
    /// Rows with empty values.
    Short(Leaf),
    Long(Box<[Arc<[u8]>]>),
}

impl Separators {
    pub fn new<'a>(keys: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        if keys.clone().map(<[u8]>::len).sum::<usize>() > SHORT_BYTES {
            return Self::Long(keys.map(Arc::from).collect());
        }
        Self::Short(Leaf::new(&Vec::from_iter(keys.map(|key| Part::Row(key, &[])))))
    }

    pub fn len(&self) -> usize {
        match self {
            Self::Short(leaf) => leaf.len(),
            Self::Long(keys) => keys.len(),
        }
    }

    pub fn key(&self, at: usize) -> &[u8] {
        match self {
            Self::Short(leaf) => leaf.key(at),
            Self::Long(keys) => &keys[at],
        }
    }

    pub fn keys(&self, within: Range<usize>) -> impl Iterator<Item = &[u8]> + Clone {
        within.map(|at| self.key(at))
    }

    /// How many are at or below a key.
    #[inline]
    pub fn position(&self, key: &[u8]) -> usize {
        match self {
            Self::Short(leaf) => leaf.find(key).map_or_else(|at| at, |at| at + 1),
            Self::Long(keys) => keys.partition_point(|own| own[..] <= *key),
        }
    }

    pub fn slice(&self, within: Range<usize>) -> Self {
        match self {
            Self::Short(leaf) => Self::Short(leaf.slice(within)),
            Self::Long(keys) => Self::Long(keys[within].into()),
        }
    }

    pub fn insert(&mut self, at: usize, key: &[u8]) {
        match self {
            Self::Short(leaf) if leaf.bytes() + key.len() <= SHORT_BYTES => {
                leaf.splice(at..at, Some((key, &[])));
            }
            Self::Short(_) => {
                *self = Self::new(self.keys(0..at).chain([key]).chain(self.keys(at..self.len())));
            }
            Self::Long(keys) => *keys = [&keys[..at], &[key.into()], &keys[at..]].concat().into(),
        }
    }

    pub fn remove(&mut self, at: usize) {
        match self {
            Self::Short(leaf) => leaf.splice(at..at + 1, None),
            Self::Long(keys) => *keys = [&keys[..at], &keys[at + 1..]].concat().into(),
        }
    }
}
