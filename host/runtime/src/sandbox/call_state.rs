//! The limits and counters that every guest call has, and the reason why the host aborted one.

use instar_storage::StorageError;
use wasmtime::ResourceLimiter;

use crate::engine::meter::{counter_of, fuel_of};
use crate::error::FaultKind;
use crate::limits::LOG_LINES_PER_CALL;
use crate::limits::TABLE_ELEMENTS;
use crate::{Budget, CallError, Fault, LocalFailure};

/// The data of a component's store: a [`CallState`], plus whatever the guest's imports need. The
/// [`CallState`] must be the first field of a `repr(C)` struct.
pub(crate) trait StoreData: Send + 'static {
    fn call_state(&mut self) -> &mut CallState;

    /// Resets the counters that are kept per call.
    fn begin_call(&mut self) {
        self.call_state().reset();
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

impl From<StorageError> for Abort {
    fn from(error: StorageError) -> Self {
        Abort::Local(LocalFailure::Storage(error))
    }
}

impl From<CallError> for Abort {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Fault(fault) => Abort::Fault(fault),
            CallError::Local(failure) => Abort::Local(failure),
        }
    }
}

/// The part of a store's data that state machines and modules have in common.
#[repr(C)]
pub(crate) struct CallState {
    /// The guest's code reads and writes this at the address of the store's data.
    counter: i64,
    /// Renewed whenever entries begin. Entries that begin together share it.
    budget: Budget,
    /// Fuel used up to the last renewal of the budget or the end of the last call.
    fuel_used: u64,
    has_grown: bool,
    memory_bytes: usize,
    /// Set when an import or the resource limiter aborts the call.
    abort: Option<Abort>,
    log_lines: u32,
    /// The share of the member's response memory that this call's memory counts against. It is set only in a
    /// read for a client.
    pub claim: Option<std::sync::Arc<crate::Claim>>,
}

impl CallState {
    pub fn new(budget: Budget) -> Self {
        CallState {
            counter: counter_of(budget.fuel),
            budget,
            fuel_used: 0,
            has_grown: false,
            memory_bytes: 0,
            abort: None,
            log_lines: 0,
            claim: None,
        }
    }

    pub fn budget(&self) -> Budget {
        self.budget
    }

    /// Sets the budget of the next call.
    pub fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
    }

    pub fn fuel_used(&self) -> u64 {
        self.fuel_used
    }

    pub fn fuel_left(&self) -> u64 {
        fuel_of(self.counter)
    }

    pub(super) fn counter(&mut self) -> &mut i64 {
        &mut self.counter
    }

    /// Adds the spent part of the budget to the fuel used.
    pub fn record_fuel(&mut self) {
        self.fuel_used += self.budget.fuel.saturating_sub(self.fuel_left());
    }

    /// Gives the guest its whole budget.
    pub fn renew_fuel(&mut self) {
        self.counter = counter_of(self.budget.fuel);
    }

    /// Adds `fuel` to what is left, up to the budget.
    pub fn refill(&mut self, fuel: u64) {
        let left = self.fuel_left();
        let added = fuel.min(self.budget.fuel.saturating_sub(left));
        self.fuel_used += added;
        self.counter = counter_of(left + added);
    }

    /// Whether the instance has grown its memory.
    pub fn has_grown(&self) -> bool {
        self.has_grown
    }

    /// The size of the instance's memory.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Counts a log line, and returns whether it is within the per-call limit.
    pub fn count_log_line(&mut self) -> bool {
        self.log_lines += 1;
        self.log_lines <= LOG_LINES_PER_CALL
    }

    /// Resets the counters that are kept per call and per entry.
    pub fn reset(&mut self) {
        self.abort = None;
        self.log_lines = 0;
    }

    pub(super) fn set_abort(&mut self, abort: Abort) {
        self.abort = Some(abort);
    }

    pub(super) fn take_abort(&mut self) -> Option<Abort> {
        self.abort.take()
    }
}

/// A guest could observe a failed `memory.grow` and react to it. To prevent that, exceeding the
/// limit aborts the call, so a result never depends on how much the instance had grown before.
impl ResourceLimiter for CallState {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        self.has_grown |= current > 0;
        let limit = self.budget.memory_bytes.min(maximum.unwrap_or(usize::MAX));
        if desired <= limit {
            if self.claim.as_ref().is_some_and(|claim| !claim.take(desired - current)) {
                self.abort = Some(StorageError::Interrupted.into());
                return Err(wasmtime::Error::msg("the member has no memory for the response"));
            }
            self.memory_bytes = desired;
            return Ok(true);
        }
        self.abort = Some(Fault::from(FaultKind::MemoryLimit).into());
        Err(wasmtime::Error::msg("the memory limit is reached"))
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        // The request was within all limits, so the operating system is out of memory.
        self.abort = Some(Abort::Local(LocalFailure::Resources(format!("{error:#}"))));
        Err(error)
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> wasmtime::Result<bool> {
        // Only a pool includes its own limit in `maximum`.
        if desired <= TABLE_ELEMENTS.min(maximum.unwrap_or(usize::MAX)) {
            return Ok(true);
        }
        self.abort = Some(Fault::new("it asked for a larger function table than allowed").into());
        Err(wasmtime::Error::msg("the limit on function tables is reached"))
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.abort = Some(Abort::Local(LocalFailure::Resources(format!("{error:#}"))));
        Err(error)
    }
}
