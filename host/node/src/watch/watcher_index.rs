//! Finds the watchers of a key.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use instar_apply::{End, Intervals};

use super::watcher::WatcherKey;

/// Watchers indexed by what they watch: a hash map for single keys, the common case, and an
/// interval tree for ranges.
#[derive(Debug, Default)]
pub struct WatcherIndex {
    keys: HashMap<Bytes, BTreeSet<WatcherKey>>,
    ranges: Intervals<WatcherKey>,
}

impl WatcherIndex {
    /// `end` is `None` for a single key.
    pub fn insert(&mut self, key: &Bytes, end: Option<&End>, watcher: WatcherKey) {
        match end {
            Some(end) => self.ranges.insert(key, end, watcher),
            None => {
                self.keys.entry(key.clone()).or_default().insert(watcher);
            }
        }
    }

    pub fn remove(&mut self, key: &Bytes, end: Option<&End>, watcher: WatcherKey) {
        match end {
            Some(end) => {
                self.ranges.remove(key, end, watcher);
            }
            None => {
                if let Some(watchers) = self.keys.get_mut(key) {
                    watchers.remove(&watcher);
                    if watchers.is_empty() {
                        self.keys.remove(key);
                    }
                }
            }
        }
    }

    pub fn visit(&self, key: &[u8], visit: &mut impl FnMut(WatcherKey)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().copied().for_each(&mut *visit);
        }
        self.ranges.containing(key, visit);
    }
}
