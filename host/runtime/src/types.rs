//! Inputs and outputs of a state machine, as host types.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use instar_storage::{TableId, TableKind, TableSpec, View};

use super::{Fault, Rejection};

/// A state machine's self-description, validated by [`super::Runtime::load`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Description {
    pub name: String,
    pub version: String,
    /// The schema version of the durable rows.
    pub schema_version: u32,
    pub tables: Vec<TableSpec>,
}

impl Description {
    /// Returns the kind of a declared table.
    pub fn kind(&self, table: TableId) -> Result<TableKind, Fault> {
        self.tables
            .iter()
            .find(|spec| spec.id == table)
            .map(|spec| spec.kind)
            .ok_or_else(|| Fault::new(format!("it named table {table}, which it does not declare")))
    }
}

/// One committed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The log index.
    pub index: u64,
    /// Replicated time in milliseconds. Never lower than that of the previous entry.
    pub time_ms: u64,
    pub command: Bytes,
}

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The response body, without the header that the host prepends.
    pub response: Result<Bytes, Rejection>,
    /// The state's revision after the entry.
    pub revision: u64,
    /// Durable rows that the entry wrote or removed, for watchers and timers, in order.
    pub events: crate::Events,
    /// Whether [`super::Querier::next_task`] has something to propose.
    pub task_pending: bool,
    /// XXH3-128 over the entry's writes, response, revision and events. Equal on all replicas.
    pub digest: u128,
    /// Set if the state machine faulted on the entry and the host generated the rejection.
    pub fault: Option<Fault>,
    /// Set for the proposer if the response has deferred reads: the view that they must read.
    pub view: Option<PinnedView>,
    /// The fuel that modules have used for the entry.
    pub module_fuel: u64,
}

/// A view that is kept for later reads. It is equal only to itself.
#[derive(Clone)]
pub struct PinnedView(pub Arc<View>);

impl PartialEq for PinnedView {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for PinnedView {}

impl fmt::Debug for PinnedView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the view at index {}", self.0.applied_state().applied_index())
    }
}

/// Resources used to apply a batch. No response depends on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cost {
    pub fuel: u64,
    pub time: Duration,
}

/// How a request is to be served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Through the log.
    Write,
    /// By a linearizable query.
    Read,
    /// By a serializable query, on this member's current state.
    LocalRead,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Admission {
    pub route: Route,
    /// Whether the query may touch many rows, and must run where it cannot block other requests.
    pub heavy: bool,
}

/// The response to a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryResponse {
    /// The state's revision, for the header.
    pub revision: u64,
    pub body: Bytes,
    /// The query that produces the next message of a stream.
    pub next: Option<Bytes>,
}
