//! A sorted set of keys in packed leaves, for lists that are as long as an entry's changes.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::merge::merge;
use super::row_set::RowSet;
use crate::limits;

/// The keys that an iterator unpacks at once: about those of a leaf.
const PAGE_KEYS: usize = 48;

/// A clone shares the keys.
#[derive(Debug, Clone, Default)]
pub struct KeySet(RowSet);

impl KeySet {
    pub fn count(&self) -> usize {
        self.0.count(&[], &[]) as usize
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.get(key, |_| ()).is_some()
    }

    /// The keys from `start` on, in ascending order.
    pub fn keys_from(&self, start: &[u8]) -> impl Iterator<Item = Bytes> + use<'_> {
        let mut next = Some(Bytes::copy_from_slice(start));
        let pages = std::iter::from_fn(move || {
            let mut page = Vec::with_capacity(PAGE_KEYS + 1);
            self.0.scan(&next.take()?, &[], false, &mut |key, _| {
                page.push(Bytes::copy_from_slice(key));
                if page.len() > PAGE_KEYS {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            next = page.split_off(page.len().min(PAGE_KEYS)).pop();
            Some(page)
        });
        pages.flatten()
    }
}

/// Takes keys in any order. It is quickest if they ascend.
#[derive(Default)]
pub struct KeySetBuilder {
    set: RowSet,
    pending: Vec<Box<[u8]>>,
    pending_bytes: usize,
}

impl KeySetBuilder {
    pub fn insert(&mut self, key: &[u8]) {
        self.pending.push(key.into());
        self.pending_bytes += key.len();
        if self.pending_bytes >= limits::KEY_SET_PENDING_BYTES {
            let merged = self.merge_pending();
            self.set.pack(&merged[0], &merged[merged.len() - 1]);
        }
    }

    pub fn finish(mut self) -> KeySet {
        self.merge_pending();
        KeySet(self.set)
    }

    /// Returns the keys in ascending order.
    fn merge_pending(&mut self) -> Vec<Box<[u8]>> {
        let mut keys = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        keys.sort_unstable();
        keys.dedup();
        let changes = Vec::from_iter(keys.iter().map(|key| (&key[..], Some(&[][..]))));
        merge(&mut self.set, &changes, |_, _| ());
        keys
    }
}
