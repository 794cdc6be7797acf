//! The host state of a state machine instance: its tables, the response it builds, and its limits.
//! It lives in the instance's store and is recovered from there even after a trap.

use std::sync::Arc;

use instar_config::Environment;
use instar_config::limits::{ENTRY_WRITE_BYTES, ENTRY_WRITES, ROW_KEY_BYTES, ROW_VALUE_BYTES};
use instar_storage::{Overlay, Rebuild, StorageError, TableId, TableKind, Tables, View};
use wasmtime::ResourceLimiter;

use super::apply_instance::BatchSlot;
use super::batch::ApplyBatch;
use crate::runtime::error::FaultKind;
use crate::runtime::{Budget, Description, Fault, LocalFailure};

/// The tables that a call sees.
pub(crate) enum Source {
    /// No tables: every access is a fault.
    Nothing,
    View(Arc<View>),
    Writable(Writable),
}

/// Tables that a call may write. They are boxed to be cheap to move: an import takes them out of
/// the store so that it can write them while it borrows guest memory, which the store also owns.
pub(crate) enum Writable {
    All(Box<Overlay>),
    /// In `rebuild`.
    Derived(Box<Rebuild>),
    /// In a dry run of `rebuild`.
    DryRun(Box<Overlay>),
}

impl Writable {
    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        match self {
            Writable::All(overlay) | Writable::DryRun(overlay) => overlay.put(table, key, value),
            Writable::Derived(rebuild) => rebuild.put(table, key, value),
        }
    }

    pub fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        match self {
            Writable::All(overlay) | Writable::DryRun(overlay) => overlay.delete(table, key),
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
            Writable::All(overlay) | Writable::DryRun(overlay) => {
                overlay.delete_range(table, start, end)
            }
        }
    }
}

/// Why the host aborted a call.
pub(crate) enum Abort {
    Fault(Fault),
    Local(LocalFailure),
}

impl From<Fault> for Abort {
    fn from(fault: Fault) -> Self {
        Abort::Fault(fault)
    }
}

pub(crate) struct HostState {
    pub source: Source,
    /// The call's budget. It is renewed whenever entries begin; entries that begin together share
    /// it.
    pub budget: Budget,
    /// The body of a query response. `None` if the call may not build one.
    pub answer: Option<Vec<u8>>,
    /// The entries to apply. Empty unless the call is `apply`.
    pub batch: ApplyBatch,
    /// Fuel used up to the last renewal of the budget or the end of the last call.
    pub fuel_used: u64,
    /// Whether the instance has grown its memory.
    pub has_grown: bool,
    /// Where an apply instance waits for its next batch. `None` for other instances.
    pub slot: Option<Arc<BatchSlot>>,
    /// Set when an import or the resource limiter aborts the call.
    pub ended: Option<Abort>,
    pub log_lines: u32,
    /// Tables that must not be written yet: see [`super::Machine::with_locked`].
    pub locked: Arc<[TableId]>,
    /// Decides how outcomes are digested.
    pub environment: Environment,
    /// What this call has written so far.
    pub written: Written,
    /// `None` until `describe` has returned. Before that the guest has no tables.
    pub description: Option<Arc<Description>>,
}

impl HostState {
    pub fn new(description: Option<Arc<Description>>, source: Source, budget: Budget) -> Self {
        HostState {
            source,
            budget,
            answer: None,
            batch: ApplyBatch::default(),
            fuel_used: 0,
            has_grown: false,
            slot: None,
            ended: None,
            log_lines: 0,
            locked: Arc::default(),
            environment: Environment::OLDEST,
            written: Written::default(),
            description,
        }
    }

    /// Resets the counters that are kept per call and per entry.
    pub fn begin_call(&mut self) {
        self.ended = None;
        self.log_lines = 0;
        self.written = Written::default();
    }

    /// The tables, for reading.
    pub fn tables(&self) -> Result<&dyn Tables, Fault> {
        match &self.source {
            Source::Nothing => Err(Fault::new("it reached for its tables where it has none")),
            Source::View(view) => Ok(&**view),
            Source::Writable(Writable::Derived(rebuild)) => Ok(&**rebuild),
            Source::Writable(Writable::All(overlay) | Writable::DryRun(overlay)) => Ok(&**overlay),
        }
    }

    pub fn kind(&self, table: TableId) -> Result<TableKind, Fault> {
        match &self.description {
            Some(description) => description.kind(table),
            None => Err(Fault::new("it reached for its tables before it had declared them")),
        }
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
}

/// Counts the writes of an entry or other call against the per-entry limits.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Written {
    rows: u64,
    bytes: u64,
}

impl Written {
    pub fn add(&mut self, rows: u64, bytes: usize) -> Result<(), Fault> {
        self.rows += rows;
        self.bytes += bytes as u64;
        if self.rows > ENTRY_WRITES {
            return Err(Fault::new(format!("it wrote more than {ENTRY_WRITES} rows in one step")));
        }
        if self.bytes > ENTRY_WRITE_BYTES {
            let limit = ENTRY_WRITE_BYTES;
            return Err(Fault::new(format!("it wrote more than {limit} bytes in one step")));
        }
        Ok(())
    }
}

/// Checks the key of a row that is read or written.
pub(crate) fn check_key(key: &[u8]) -> Result<(), Fault> {
    match key.len() {
        0 => Err(Fault::new("it named a row with an empty key")),
        length if length > ROW_KEY_BYTES => {
            Err(Fault::new(format!("it named a row with a key of more than {ROW_KEY_BYTES} bytes")))
        }
        _ => Ok(()),
    }
}

pub(crate) fn check_value(value: &[u8]) -> Result<(), Fault> {
    if value.len() > ROW_VALUE_BYTES {
        return Err(Fault::new(format!("it wrote a value of more than {ROW_VALUE_BYTES} bytes")));
    }
    Ok(())
}

/// A guest could observe a failed `memory.grow` and react to it. To prevent that, exceeding the
/// limit aborts the call, so a result never depends on how much the instance had grown before.
impl ResourceLimiter for HostState {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        self.has_grown |= current > 0;
        let limit = self.budget.memory_bytes.min(maximum.unwrap_or(usize::MAX));
        if desired <= limit {
            return Ok(true);
        }
        self.ended = Some(Fault::from(FaultKind::MemoryLimit).into());
        Err(wasmtime::Error::msg("the memory limit is reached"))
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        // The request was within all limits, so the operating system is out of memory.
        self.ended = Some(Abort::Local(LocalFailure::Resources(format!("{error:#}"))));
        Err(error)
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        if maximum.is_none_or(|maximum| desired <= maximum) {
            return Ok(true);
        }
        self.ended = Some(Fault::new("it asked for a larger function table than allowed").into());
        Err(wasmtime::Error::msg("the limit on function tables is reached"))
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.ended = Some(Abort::Local(LocalFailure::Resources(format!("{error:#}"))));
        Err(error)
    }
}
