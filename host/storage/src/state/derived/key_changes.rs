//! The keys that recent batches inserted into a derived table or removed from it.
//!
//! They let a range be counted at an earlier revision without a scan: take the current count, and undo these
//! changes. Overwritten rows are not recorded, so the cost depends neither on the size of the range nor on
//! the rate of updates.

use std::sync::Arc;

use imbl::Vector;

use crate::limits;
use crate::tables::PastCount;

/// The memory of a batch apart from its keys.
const BATCH_OVERHEAD_BYTES: usize = 80;

/// A clone is a snapshot.
#[derive(Clone)]
pub struct KeyChanges {
    batches: Vector<Arc<Batch>>,
    bytes: usize,
    /// Changes up to this revision are no longer known.
    known_from: u64,
}

/// The changes of one batch, which took the state from one revision to another.
pub struct Batch {
    revision_before: u64,
    revision_after: u64,
    /// For each change: 1 for an insertion or 0, the key length as a `u32`, and the key.
    keys: Vec<u8>,
}

impl Batch {
    pub fn new(revision_before: u64, revision_after: u64) -> Self {
        Self { revision_before, revision_after, keys: Vec::new() }
    }

    pub fn push(&mut self, key: &[u8], is_inserted: bool) {
        // A batch over the limit is forgotten at once.
        if self.keys.len() > limits::RECENT_KEY_BYTES {
            return;
        }
        self.keys.reserve(1 + size_of::<u32>() + key.len());
        self.keys.push(u8::from(is_inserted));
        self.keys.extend_from_slice(&(key.len() as u32).to_ne_bytes());
        self.keys.extend_from_slice(key);
    }

    fn bytes(&self) -> usize {
        BATCH_OVERHEAD_BYTES + self.keys.capacity()
    }

    /// Insertions minus removals in a range.
    fn growth(&self, start: &[u8], end: &[u8]) -> i64 {
        let mut growth = 0;
        let mut rest = self.keys.as_slice();
        while let Some((&[is_inserted, a, b, c, d], after)) = rest.split_first_chunk() {
            let key;
            (key, rest) = after.split_at(u32::from_ne_bytes([a, b, c, d]) as usize);
            if start <= key && (end.is_empty() || key < end) {
                growth += if is_inserted == 1 { 1 } else { -1 };
            }
        }
        growth
    }
}

impl KeyChanges {
    pub fn starting_at(revision: u64) -> Self {
        Self { batches: Vector::new(), bytes: 0, known_from: revision }
    }

    /// Records a batch, and forgets the oldest ones that exceed the limit.
    pub fn push(&mut self, mut batch: Batch) {
        debug_assert!(
            self.batches.back().is_none_or(|last| last.revision_after <= batch.revision_before),
            "the batches of a derived table overlap"
        );
        // An empty batch can be skipped only if it spans at most one revision. Within a longer batch, a key
        // may have been inserted and removed without a record.
        if batch.keys.is_empty() && batch.revision_after - batch.revision_before <= 1 {
            return;
        }
        batch.keys.shrink_to_fit();
        self.bytes += batch.bytes();
        self.batches.push_back(Arc::new(batch));
        while self.bytes > limits::RECENT_KEY_BYTES
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.known_from = oldest.revision_after;
        }
    }

    /// Takes a range's current count back to `revision`, or as near to it as is known.
    pub fn rewind(&self, rows: u64, start: &[u8], end: &[u8], revision: u64) -> PastCount {
        let mut count = PastCount { revision: revision.max(self.known_from), rows };
        for batch in self.batches.iter().rev() {
            if batch.revision_after <= count.revision {
                break;
            }
            if batch.revision_before < count.revision {
                count.revision = batch.revision_after;
                break;
            }
            count.rows = count.rows.saturating_add_signed(-batch.growth(start, end));
        }
        count
    }
}
