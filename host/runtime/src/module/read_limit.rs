//! Bounds what the host collects for one read of a module.
//!
//! A result that exceeds the module's fuel or memory could never be delivered, so the host stops
//! collecting it. Both bounds depend only on the data, so every member stops at the same read.

use bytes::Bytes;

use crate::limits::MODULE_DEFAULT_MEMORY_BYTES;
use crate::{Budget, CallError, Fault, QueryError};

#[derive(Debug, Clone, Copy)]
pub(super) struct ReadLimit {
    pub fuel: u64,
    /// The module's memory. `None` in environments that charge only after a read.
    pub memory_bytes: Option<usize>,
}

impl ReadLimit {
    /// The most that the read may collect. A byte costs at least one unit of fuel.
    pub fn bytes(self) -> usize {
        let fuel = usize::try_from(self.fuel).unwrap_or(usize::MAX);
        self.memory_bytes.map_or(usize::MAX, |memory_bytes| memory_bytes.min(fuel))
    }

    /// The budget of a state machine that collects the result in its own memory.
    pub fn of_machine(self) -> Option<Budget> {
        let memory_bytes = self.memory_bytes?.max(MODULE_DEFAULT_MEMORY_BYTES);
        Some(Budget { fuel: self.fuel, memory_bytes })
    }

    /// The fault of a read that needs more than [`Self::bytes`].
    pub fn exceeded(self) -> Fault {
        match self.memory_bytes {
            Some(memory_bytes) if self.bytes() == memory_bytes => {
                Fault::read_too_much(memory_bytes)
            }
            _ => Fault::out_of_fuel(),
        }
    }

    /// Whether the state machine's response passed [`Self::bytes`].
    pub fn has_ended(self, error: &QueryError) -> bool {
        let QueryError::Failed(CallError::Fault(fault)) = error else { return false };
        self.memory_bytes.is_some() && fault.is_answer_too_long()
    }

    /// Replaces such an error with the module's fault.
    pub fn explain(self, error: QueryError) -> QueryError {
        if self.has_ended(&error) { self.exceeded().into() } else { error }
    }
}

/// The first rows of a scan. It copies only what it will return.
pub(super) struct RowPage {
    rows: Vec<(Bytes, Bytes)>,
    limit: usize,
    keys_only: bool,
    bytes: usize,
    read_limit: ReadLimit,
}

impl RowPage {
    pub fn new(limit: u32, keys_only: bool, read_limit: ReadLimit) -> Self {
        RowPage { rows: Vec::new(), limit: limit as usize, keys_only, bytes: 0, read_limit }
    }

    /// Adds the next row, unless the page is full.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        if self.rows.len() == self.limit {
            return;
        }
        let value = if self.keys_only { &[] } else { value };
        self.bytes += key.len() + value.len();
        if !self.is_too_large() {
            self.rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        }
    }

    pub fn is_too_large(&self) -> bool {
        self.bytes > self.read_limit.bytes()
    }

    pub fn finish(self) -> Result<Vec<(Bytes, Bytes)>, Fault> {
        if self.is_too_large() { Err(self.read_limit.exceeded()) } else { Ok(self.rows) }
    }
}
