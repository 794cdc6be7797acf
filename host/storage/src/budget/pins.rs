//! Estimates the disk space that old views of the state *pin*: redb cannot reuse a page while a view may read
//! it.
//!
//! The state keeps a running total of the bytes in the pages that it replaces or frees. A view pins the
//! amount by which this total has grown since the view was taken.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Clones share the counts.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pins(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    replaced_bytes: u64,
    /// The number of pins that were taken at each value of `replaced_bytes`.
    pins: BTreeMap<u64, usize>,
}

impl Counts {
    fn unpinned_bytes(&self) -> u64 {
        self.pins.first_key_value().map_or(self.replaced_bytes, |(at, _)| *at)
    }
}

/// Held by the views of one read transaction.
pub(crate) struct Pin {
    pins: Pins,
    taken_at: u64,
}

impl Pins {
    pub fn note_replaced(&self, bytes: u64) {
        self.0.lock().replaced_bytes += bytes;
    }

    pub fn pin(&self) -> Pin {
        let mut counts = self.0.lock();
        let taken_at = counts.replaced_bytes;
        *counts.pins.entry(taken_at).or_default() += 1;
        Pin { pins: self.clone(), taken_at }
    }

    /// The total size of the replaced pages that no view can read any more. It never decreases.
    pub fn unpinned_bytes(&self) -> u64 {
        self.0.lock().unpinned_bytes()
    }

    /// The number of read transactions that have views.
    pub fn count(&self) -> usize {
        self.0.lock().pins.values().sum()
    }

    pub fn pinned_bytes(&self) -> u64 {
        let counts = self.0.lock();
        counts.replaced_bytes - counts.unpinned_bytes()
    }
}

impl Pin {
    pub fn bytes(&self) -> u64 {
        self.pins.0.lock().replaced_bytes - self.taken_at
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut counts = self.pins.0.lock();
        if let Some(count @ 2..) = counts.pins.remove(&self.taken_at) {
            counts.pins.insert(self.taken_at, count - 1);
        }
    }
}
