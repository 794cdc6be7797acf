//! The entries that one instance applies, one after the other, and what has come of them so far.

use std::collections::VecDeque;
use std::sync::Arc;

use instar_config::limits::ENTRIES_AT_ONCE_BYTES;

use super::host_state::{HostState, Source, Writable};
use super::outcome::{self, Claim};
use super::{abi, codec};
use crate::runtime::{Entry, Fault, Outcome};

/// Says whether another entry is to be begun.
pub(crate) type GoOn = Arc<dyn Fn() -> bool + Send + Sync>;

/// What is to be applied, what is being, and what came of what has been.
#[derive(Default)]
pub(crate) struct Work {
    /// Those that have not begun.
    pub entries: VecDeque<Entry>,
    /// Those that have, and have not ended.
    pub under_way: VecDeque<Entry>,
    pub outcomes: Vec<Outcome>,
    /// The state's revision after the last outcome.
    pub revision: u64,
    /// Asked before entries begin; without it they all do.
    pub go_on: Option<GoOn>,
}

impl Work {
    /// Whether there is an entry that has not begun, and time for it.
    pub fn is_to_begin(&self) -> bool {
        !self.entries.is_empty() && self.has_time()
    }

    /// Begins the next entry, if there is one, and time for it.
    pub fn begin(&mut self) -> Option<abi::Entry> {
        if !self.is_to_begin() {
            return None;
        }
        let entry = self.entries.pop_front()?;
        let Entry { index, time_ms, command } = entry.clone();
        self.under_way.push_back(entry);
        Some(abi::Entry { index, time_ms, command: command.to_vec() })
    }

    /// Begins as many entries as a machine is given at once, packed.
    fn begin_many(&mut self) -> Option<Vec<u8>> {
        if !self.is_to_begin() {
            return None;
        }
        let mut packed = Vec::with_capacity(ENTRIES_AT_ONCE_BYTES);
        while let Some(entry) = self.entries.pop_front() {
            codec::push_entry(&mut packed, &entry);
            self.under_way.push_back(entry);
            if packed.len() >= ENTRIES_AT_ONCE_BYTES {
                break;
            }
        }
        Some(packed)
    }

    /// Has the entries under way not begun, and says how many they were.
    pub fn take_back(&mut self) -> usize {
        let count = self.under_way.len();
        self.under_way.append(&mut self.entries);
        std::mem::swap(&mut self.under_way, &mut self.entries);
        count
    }

    /// Ends the first entry under way.
    pub fn end(&mut self, outcome: Outcome) {
        self.revision = outcome.revision;
        self.outcomes.push(outcome);
        self.under_way.pop_front();
    }

    fn has_time(&self) -> bool {
        self.go_on.as_ref().is_none_or(|go_on| go_on())
    }
}

impl HostState {
    /// Ends the first entry under way with what the machine says of it, unless that breaks a rule.
    pub fn end_entry(&mut self, claim: Claim) -> Result<(), Fault> {
        let (Source::Writable(Writable::All(overlay)), false, Some(description)) =
            (&mut self.source, self.work.under_way.is_empty(), &self.description)
        else {
            return Err(Fault::new("it ended an entry where there is none"));
        };
        let kind = |table| description.kind(table);
        let outcome = outcome::accept(claim, overlay, self.work.revision, self.environment, kind)?;
        self.work.end(outcome);
        self.begin_call();
        Ok(())
    }

    /// Begins entries, packed; none if there are no others.
    pub fn begin_entries(&mut self) -> Result<Option<Vec<u8>>, Fault> {
        let Source::Writable(Writable::All(overlay)) = &self.source else {
            return Err(Fault::new("it asked for entries in a call that applies none"));
        };
        if !self.work.under_way.is_empty() || !overlay.entry_is_empty() {
            return Err(Fault::new("it asked for entries before it had ended those that it had"));
        }
        Ok(self.work.begin_many())
    }
}
