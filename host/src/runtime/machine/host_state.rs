//! What stands behind one instance of a machine: the tables that it sees, the answer that it builds, and the limits it
//! is under. It lives in the instance's store, and is taken back from there even after a trap.

use std::sync::Arc;

use instar_config::Environment;
use instar_config::limits::{ENTRY_WRITE_BYTES, ENTRY_WRITES, ROW_KEY_BYTES, ROW_VALUE_BYTES};
use instar_storage::{Overlay, Rebuild, StorageError, TableId, TableKind, Tables, View};
use wasmtime::ResourceLimiter;

use super::apply_instance::Exchange;
use super::batch::Work;
use crate::runtime::error::FaultKind;
use crate::runtime::{Budget, Description, Fault, LocalFailure};

/// The tables that a call sees.
pub(crate) enum Source {
    /// None: every access is a fault.
    Nothing,
    View(Arc<View>),
    Writable(Writable),
}

/// Tables that a call may write. The box makes them cheap to move out of the store and back, which an import does so that
/// it can read the guest's memory, owned by the store as well, while it writes.
pub(crate) enum Writable {
    All(Box<Overlay>),
    /// In `rebuild`.
    Derived(Box<Rebuild>),
    /// In a rehearsal of `rebuild`.
    Rehearsed(Box<Overlay>),
}

impl Writable {
    pub fn put(&mut self, table: TableId, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        match self {
            Writable::All(overlay) | Writable::Rehearsed(overlay) => overlay.put(table, key, value),
            Writable::Derived(derivation) => derivation.put(table, key, value),
        }
    }

    pub fn delete(&mut self, table: TableId, key: &[u8]) -> Result<(), StorageError> {
        match self {
            Writable::All(overlay) | Writable::Rehearsed(overlay) => overlay.delete(table, key),
            Writable::Derived(derivation) => derivation.delete(table, key),
        }
    }

    pub fn delete_range(
        &mut self,
        table: TableId,
        start: &[u8],
        end: &[u8],
    ) -> Result<u64, StorageError> {
        match self {
            Writable::Derived(derivation) => derivation.delete_range(table, start, end),
            Writable::All(overlay) | Writable::Rehearsed(overlay) => {
                overlay.delete_range(table, start, end)
            }
        }
    }
}

/// Why a call was ended by the host.
pub(crate) enum Ended {
    Fault(Fault),
    Local(LocalFailure),
}

impl From<Fault> for Ended {
    fn from(fault: Fault) -> Self {
        Ended::Fault(fault)
    }
}

pub(crate) struct HostState {
    pub source: Source,
    /// For the call; entries that begin have it anew, those that begin together have it together.
    pub budget: Budget,
    /// The body of a query's answer; none if the call may not build one.
    pub answer: Option<Vec<u8>>,
    /// What the call is to apply; nothing if it is not `apply`.
    pub work: Work,
    /// What calls have used, but for what entries, or the call, have used since they began.
    pub fuel_used: u64,
    /// Whether the instance has asked for more memory than it began with.
    pub has_grown: bool,
    /// Where an instance that applies waits for its next batch; none if it is there for something else.
    pub exchange: Option<Arc<Exchange>>,
    /// Set by whatever ends a call from inside: an import, or the limiter.
    pub ended: Option<Ended>,
    pub log_lines: u32,
    /// Tables that nobody writes yet: see [`super::Machine::with_locked`].
    pub locked: Arc<[TableId]>,
    /// Decides how outcomes are digested.
    pub environment: Environment,
    /// What this call has written so far.
    pub written: Written,
    /// None until the machine has described itself; it has no tables before.
    pub description: Option<Arc<Description>>,
}

impl HostState {
    pub fn new(description: Option<Arc<Description>>, source: Source, budget: Budget) -> Self {
        HostState {
            source,
            budget,
            answer: None,
            work: Work::default(),
            fuel_used: 0,
            has_grown: false,
            exchange: None,
            ended: None,
            log_lines: 0,
            locked: Arc::default(),
            environment: Environment::OLDEST,
            written: Written::default(),
            description,
        }
    }

    /// Before each call and each entry: what is counted by them starts at nothing.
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
            Source::Writable(Writable::Derived(derivation)) => Ok(&**derivation),
            Source::Writable(Writable::All(overlay) | Writable::Rehearsed(overlay)) => {
                Ok(&**overlay)
            }
        }
    }

    pub fn kind(&self, table: TableId) -> Result<TableKind, Fault> {
        match &self.description {
            Some(description) => description.kind(table),
            None => Err(Fault::new("it reached for its tables before it had declared them")),
        }
    }

    /// Whether one of the tables that were taken out may be written.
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

    /// Takes the tables out, for writing; whoever takes them puts them back as the source.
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

/// What an entry or another call has written, against the limits on an entry.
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

/// Memory is the one resource whose refusal a guest could see and answer to. It does not get to: a refusal ends the
/// call, so that what a call answers never depends on how much an instance had grown before.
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
        // The growth was within all limits: it is the operating system that has no memory.
        self.ended = Some(Ended::Local(LocalFailure::Resources(format!("{error:#}"))));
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
        self.ended = Some(Ended::Local(LocalFailure::Resources(format!("{error:#}"))));
        Err(error)
    }
}
