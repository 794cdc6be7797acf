//! The host state of a state machine instance: its tables, the response it builds, and its limits.
//! It lives in the instance's store and is recovered from there even after a trap.

use std::sync::Arc;

use instar_config::{Environment, GuestRules};
use instar_storage::{Overlay, Rebuild, StorageError, TableId, TableKind, Tables};

use super::apply_instance::BatchSlot;
use super::batch::ApplyBatch;
use super::outcome::{self, UncheckedOutcome};
use super::written::{Written, key_too_long};
use crate::limits::{ROW_KEY_BYTES, ROW_VALUE_BYTES};
use crate::sandbox::{self, CallState, StoreData};
use crate::{Budget, CallError, Description, Fault};

/// An instance of a state machine.
pub(crate) type Instance = sandbox::Instance<HostState>;

/// The tables that a call sees.
pub(crate) enum Source {
    /// No tables: every access is a fault.
    Nothing,
    View(Arc<dyn Tables + Send + Sync>),
    Writable(Writable),
}

/// Tables that a call may write. They are boxed to be cheap to move: an import takes them out of
/// the store so that it can write them while it borrows guest memory, which the store also owns.
pub(crate) enum Writable {
    All(Box<Overlay>),
    /// In `rebuild`.
    Derived(Box<Rebuild>),
}

impl Writable {
    pub fn for_reading(&self) -> &dyn Tables {
        match self {
            Writable::All(overlay) => &**overlay,
            Writable::Derived(rebuild) => &**rebuild,
        }
    }

    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        match self {
            Writable::All(overlay) => overlay.put(table, key, value),
            Writable::Derived(rebuild) => rebuild.put(table, key, value),
        }
    }

    pub fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        match self {
            Writable::All(overlay) => overlay.delete(table, key),
            Writable::Derived(rebuild) => rebuild.delete(table, key),
        }
    }

    pub fn delete_range(
        &mut self,
        table: TableId,
        start: &[u8],
        end: &[u8],
    ) -> Result<u64, StorageError> {
        match self {
            Writable::Derived(rebuild) => rebuild.delete_range(table, start, end),
            Writable::All(overlay) => overlay.delete_range(table, start, end),
        }
    }
}

#[repr(C)]
pub(crate) struct HostState {
    pub call: CallState,
    pub source: Source,
    /// The body of a query response. `None` if the call may not build one.
    pub answer: Option<Vec<u8>>,
    /// The limit on the size of `answer`.
    pub answer_bytes: usize,
    /// Whether the call may get counts at past revisions. They differ between members, so it must
    /// be false wherever the call's result or fuel is replicated.
    pub has_past_counts: bool,
    /// The entries to apply. Empty unless the call is `apply`.
    pub batch: ApplyBatch,
    /// Where an apply instance waits for its next batch. `None` for other instances.
    pub slot: Option<Arc<BatchSlot>>,
    /// Tables that must not be written yet: see [`super::Machine::with_locked`].
    pub locked: Arc<[TableId]>,
    /// Decides the prices and limits of imports, and how outcomes are digested.
    pub environment: Environment,
    /// What this call has written so far.
    pub written: Written,
    /// The most rows that one scan of this call has returned.
    pub page_rows: u64,
    /// `None` until `describe` has returned. Before that the guest has no tables.
    pub description: Option<Arc<Description>>,
}

impl HostState {
    pub fn new(description: Option<Arc<Description>>, source: Source, budget: Budget) -> Self {
        HostState {
            call: CallState::new(budget),
            source,
            answer: None,
            answer_bytes: 0,
            has_past_counts: false,
            batch: ApplyBatch::default(),
            slot: None,
            locked: Arc::default(),
            environment: Environment::OLDEST,
            written: Written::default(),
            page_rows: 0,
            description,
        }
    }

    /// The tables, for reading.
    pub fn tables(&self) -> Result<&dyn Tables, Fault> {
        match &self.source {
            Source::Nothing => Err(Fault::new("it reached for its tables where it has none")),
            Source::View(view) => Ok(&**view),
            Source::Writable(writable) => Ok(writable.for_reading()),
        }
    }

    pub fn kind(&self, table: TableId) -> Result<TableKind, Fault> {
        match &self.description {
            Some(description) => description.kind(table),
            None => Err(Fault::new("it reached for its tables before it had declared them")),
        }
    }

    pub fn rules(&self) -> &'static GuestRules {
        &self.environment.rules().guests
    }

    /// Whether this call is in the middle of an entry.
    pub fn is_applying(&self) -> bool {
        !self.batch.in_flight.is_empty()
    }

    /// Checks the key of a row that is read or written. Whether an entry has earned a long key is
    /// checked when it ends.
    pub fn check_key(&self, table: TableId, key: &[u8]) -> Result<(), Fault> {
        if key.is_empty() {
            return Err(Fault::new("it named a row with an empty key"));
        }
        let fits = key.len() <= ROW_KEY_BYTES
            || key.len() <= self.rules().derived_key_bytes
                && self.kind(table)? == TableKind::Derived;
        if fits { Ok(()) } else { Err(key_too_long()) }
    }

    /// Checks that `table` may be written through `tables`.
    pub fn check_writable(&self, tables: &Writable, table: TableId) -> Result<(), Fault> {
        let kind = self.kind(table)?;
        if self.locked.contains(&table) {
            return Err(Fault::new("it wrote a table of a schema that the rows do not have yet"));
        }
        if kind == TableKind::Durable && !matches!(tables, Writable::All(_)) {
            return Err(Fault::new("it wrote a durable table while it rebuilt derived ones"));
        }
        Ok(())
    }

    /// Takes the tables out for writing. The caller must put them back in `source`.
    pub fn take_writable(&mut self) -> Result<Writable, Fault> {
        match std::mem::replace(&mut self.source, Source::Nothing) {
            Source::Writable(writable) => Ok(writable),
            other => {
                self.source = other;
                Err(Fault::new("it wrote to its tables in a call that only reads"))
            }
        }
    }

    /// Validates the guest's outcome for the oldest in-flight entry, and ends that entry.
    pub fn end_entry(&mut self, unchecked: UncheckedOutcome) -> Result<(), CallError> {
        let no_entry = || Fault::new("it ended an entry where there is none");
        if !self.is_applying() {
            return Err(no_entry().into());
        }
        let Source::Writable(Writable::All(overlay)) = &mut self.source else {
            return Err(no_entry().into());
        };
        let description = self.description.as_ref().ok_or_else(no_entry)?;
        self.written.check_keys()?;
        let kind = |table| description.kind(table);
        let outcome =
            outcome::accept(unchecked, overlay, self.batch.revision, self.environment, kind)?;
        self.batch.end(outcome);
        self.begin_call();
        Ok(())
    }

    /// Begins the next entries and returns them encoded, or `None` if there are no more.
    pub fn begin_entries(&mut self) -> Result<Option<Vec<u8>>, Fault> {
        let Source::Writable(Writable::All(overlay)) = &self.source else {
            return Err(Fault::new("it asked for entries in a call that applies none"));
        };
        if !self.batch.in_flight.is_empty() || !overlay.entry_is_empty() {
            return Err(Fault::new("it asked for entries before it had ended those that it had"));
        }
        Ok(self.batch.begin_many())
    }

    /// Takes the overlay out, leaving the instance without tables.
    pub fn take_overlay(&mut self) -> Option<Box<Overlay>> {
        match std::mem::replace(&mut self.source, Source::Nothing) {
            Source::Writable(Writable::All(overlay)) => Some(overlay),
            _ => None,
        }
    }

    pub fn into_overlay(mut self) -> Option<Box<Overlay>> {
        self.take_overlay()
    }

    pub fn into_rebuild(self) -> Option<Box<Rebuild>> {
        match self.source {
            Source::Writable(Writable::Derived(rebuild)) => Some(rebuild),
            _ => None,
        }
    }
}

impl StoreData for HostState {
    fn call_state(&mut self) -> &mut CallState {
        &mut self.call
    }

    fn begin_call(&mut self) {
        self.call.reset();
        self.written = Written::default();
    }
}

pub(crate) fn check_value(value: &[u8]) -> Result<(), Fault> {
    if value.len() > ROW_VALUE_BYTES {
        return Err(Fault::new(format!("it wrote a value of more than {ROW_VALUE_BYTES} bytes")));
    }
    Ok(())
}
