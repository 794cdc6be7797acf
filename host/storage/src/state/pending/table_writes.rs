//! One table's uncommitted writes, in the order of their keys.
//!
//! A large delete writes each of its tables in ascending order. Such writes are appended to a vector,
//! which takes a fraction of a tree's time and memory.
//!
//! Invariant: the vector (`run`) is sorted by key, and shares no key with the tree (`tree`).

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::layers;
use crate::StorageError;
use crate::tables::Visit;

/// The size of `tree` from which ascending keys go to `run`. Lower in this crate's tests, so that
/// their batches take both paths.
const RUN_FROM_ROWS: usize = if cfg!(test) { 3 } else { 64 };

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A written row: its value (`None` for a deletion), and the entry that wrote it last.
#[derive(Debug, Clone)]
pub(crate) struct Written {
    pub(crate) value: Option<Bytes>,
    pub(crate) entry: u64,
}

#[derive(Clone, Default)]
pub(crate) struct TableWrites {
    tree: BTreeMap<Bytes, Written>,
    run: Vec<(Bytes, Written)>,
}

impl TableWrites {
    pub(crate) fn len(&self) -> usize {
        self.tree.len() + self.run.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The place of a key in `run`, or where it would go.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        match self.run.last() {
            Some((last, _)) if key <= last => {
                self.run.binary_search_by(|(own, _)| own[..].cmp(key))
            }
            _ => Err(self.run.len()),
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Written> {
        self.find(key).map_or_else(|_| self.tree.get(key), |at| Some(&self.run[at].1))
    }

    /// Returns the write that it replaces.
    pub(crate) fn insert(&mut self, key: Bytes, written: Written) -> Option<Written> {
        match self.find(&key) {
            Ok(at) => Some(std::mem::replace(&mut self.run[at].1, written)),
            Err(at) if at == self.run.len() && self.is_for_run(&key) => {
                self.run.push((key, written));
                None
            }
            Err(_) => self.tree.insert(key, written),
        }
    }

    fn is_for_run(&self, key: &Bytes) -> bool {
        self.tree.len() >= RUN_FROM_ROWS
            && (self.tree.last_key_value().is_some_and(|(last, _)| key > last)
                || !self.tree.contains_key(key))
    }

    /// Forgets a write.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        match self.find(key) {
            Ok(at) if at + 1 == self.run.len() => drop(self.run.pop()),
            // Further removals from the middle of the vector would each move its end.
            Ok(_) => {
                self.tree.append(&mut self.run.drain(..).collect());
                self.tree.remove(key);
            }
            Err(_) => drop(self.tree.remove(key)),
        }
    }

    /// Forgets the writes of an entry and of later ones.
    pub(crate) fn remove_from_entry(&mut self, entry: u64) {
        self.tree.retain(|_, written| written.entry < entry);
        self.run.retain(|(_, written)| written.entry < entry);
    }

    /// The writes of a range, in ascending order.
    pub(crate) fn range(
        &self,
        bounds: Bounds<'_>,
    ) -> impl Iterator<Item = (&Bytes, &Written)> + use<'_> {
        let run = layers::within(&self.run, bounds).iter().map(|(key, written)| (key, written));
        merged(self.tree.range::<[u8], _>(bounds), run)
    }

    /// Scans a range with these writes over the rows of `below`.
    pub(crate) fn scan(
        &self,
        bounds: Bounds<'_>,
        reverse: bool,
        below: impl FnOnce(Visit<'_>) -> Result<(), StorageError>,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        let tree =
            self.tree.range::<[u8], _>(bounds).map(|(key, it)| (&key[..], it.value.as_deref()));
        let run = layers::within(&self.run, bounds)
            .iter()
            .map(|(key, it)| (&key[..], it.value.as_deref()));
        if run.len() == 0 {
            return layers::scan(tree, reverse, below, visit);
        }
        layers::scan(tree, reverse, |visit| layers::scan(run, reverse, below, visit), visit)
    }

    /// Removes all writes, and returns them in ascending order.
    pub(crate) fn take(&mut self) -> Vec<(Bytes, Written)> {
        merged(std::mem::take(&mut self.tree).into_iter(), self.run.drain(..)).collect()
    }

    pub(crate) fn into_rows(self) -> Vec<(Bytes, Option<Bytes>)> {
        let mut rows = Vec::with_capacity(self.len());
        let all = merged(self.tree.into_iter(), self.run.into_iter());
        rows.extend(all.map(|(key, written)| (key, written.value)));
        rows
    }
}

/// Merges two ascending sequences that share no key.
fn merged<K: Ord, V>(
    one: impl Iterator<Item = (K, V)>,
    other: impl Iterator<Item = (K, V)>,
) -> impl Iterator<Item = (K, V)> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || match (one.peek(), other.peek()) {
        (Some((first, _)), Some((second, _))) if second < first => other.next(),
        _ => one.next().or_else(|| other.next()),
    })
}
