//! The progress of a batch: pending entries, in-flight entries and outcomes.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{abi, codec};
use crate::limits::ENTRIES_AT_ONCE_BYTES;
use crate::{Entry, Outcome};

/// Decides whether to begin another entry.
pub(crate) type ContinueFn = Arc<dyn Fn() -> bool + Send + Sync>;

#[derive(Default)]
pub(crate) struct ApplyBatch {
    /// Entries that have not begun.
    pub entries: VecDeque<Entry>,
    /// Entries that have begun but not ended.
    pub in_flight: VecDeque<Entry>,
    pub outcomes: Vec<Outcome>,
    /// The state's revision after the last outcome.
    pub revision: u64,
    /// Consulted before entries begin. If `None`, all entries are applied.
    pub should_continue: Option<ContinueFn>,
}

impl ApplyBatch {
    /// Whether there is a pending entry and time to apply it.
    pub fn can_begin(&self) -> bool {
        !self.entries.is_empty() && self.has_time()
    }

    /// Begins the next entry, if there is one and time allows.
    pub fn begin(&mut self) -> Option<abi::Entry> {
        if !self.can_begin() {
            return None;
        }
        let entry = self.entries.pop_front()?;
        let Entry { index, time_ms, command } = entry.clone();
        self.in_flight.push_back(entry);
        Some(abi::Entry { index, time_ms, command: command.to_vec() })
    }

    /// Begins as many entries as the guest gets at once, and returns them encoded.
    pub fn begin_many(&mut self) -> Option<Vec<u8>> {
        if !self.can_begin() {
            return None;
        }
        let mut packed = Vec::with_capacity(ENTRIES_AT_ONCE_BYTES);
        while let Some(entry) = self.entries.pop_front() {
            codec::push_entry(&mut packed, &entry);
            self.in_flight.push_back(entry);
            if packed.len() >= ENTRIES_AT_ONCE_BYTES {
                break;
            }
        }
        Some(packed)
    }

    /// Moves the in-flight entries back to the front of the queue, and returns their number.
    pub fn requeue_in_flight(&mut self) -> usize {
        let count = self.in_flight.len();
        self.in_flight.append(&mut self.entries);
        std::mem::swap(&mut self.in_flight, &mut self.entries);
        count
    }

    /// Ends the oldest in-flight entry.
    pub fn end(&mut self, outcome: Outcome) {
        // `outcome::accept` turns a lower revision into a fault, and a fault keeps the revision.
        assert!(outcome.revision >= self.revision, "an outcome must not lower the revision");
        self.revision = outcome.revision;
        self.outcomes.push(outcome);
        self.in_flight.pop_front();
    }

    fn has_time(&self) -> bool {
        self.should_continue.as_ref().is_none_or(|should_continue| should_continue())
    }
}
