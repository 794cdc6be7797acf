//! Inputs and outputs of a module, as host types.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_config::Environment;
use instar_storage::{TableId, Tables};

use crate::{Budget, QueryError, Rejection};

/// The first word of the rejection with which a procedure answers "not yet".
pub const WAIT_MARK: &str = "instar.wait";

/// Splits `push/mail` into the procedure's name and the rest, which begins with the slash.
pub fn split_path(procedure: &str) -> (&str, &str) {
    procedure.split_at(procedure.find('/').unwrap_or(procedure.len()))
}

/// A module's validated self-description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleDescription {
    pub name: String,
    pub version: String,
    pub serves: Hooks,
    /// The version of the module interface, 1 or 2.
    pub interface: u32,
    /// Whether the module declares that no result of a query depends on the replicated time.
    pub queries_ignore_time: bool,
    /// Whether the module asks for an `on-timer` call when it is enabled after having been disabled.
    pub notices_enabling: bool,
}

/// The exports that the module wants called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hooks {
    pub call: bool,
    pub admit: bool,
    pub react: bool,
}

/// The log index, replicated time and revision at which a call runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    pub index: u64,
    pub time_ms: u64,
    pub revision: u64,
}

/// An export that serves requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Export {
    Call,
    Admit,
    React,
    Query,
    Timer,
}

impl Export {
    pub const ALL: [Self; 5] = [Self::Call, Self::Admit, Self::React, Self::Query, Self::Timer];

    /// The name in the WIT interface.
    pub fn name(self) -> &'static str {
        match self {
            Export::Call => "call",
            Export::Admit => "admit",
            Export::React => "react",
            Export::Query => "query",
            Export::Timer => "on-timer",
        }
    }

    pub(super) fn may_write(self) -> bool {
        !matches!(self, Export::Admit | Export::Query)
    }
}

/// An export with its arguments.
#[derive(Debug, Clone, Copy)]
pub enum Hook<'a> {
    Call { procedure: &'a str, argument: &'a [u8] },
    Query { procedure: &'a str, argument: &'a [u8], cursor: &'a [u8] },
    Admit(&'a [Operation]),
    React(&'a [TouchedKey]),
    Timer { name: &'a [u8], payload: &'a [u8] },
}

impl Hook<'_> {
    pub fn export(self) -> Export {
        match self {
            Hook::Call { .. } => Export::Call,
            Hook::Query { .. } => Export::Query,
            Hook::Admit(_) => Export::Admit,
            Hook::React(_) => Export::React,
            Hook::Timer { .. } => Export::Timer,
        }
    }
}

/// What a hook returns unless it rejects. Each hook sets only its own fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reply {
    /// The result of `call` or `query`.
    pub body: Bytes,
    /// The cursor of the next page of a `query`. Empty after the last page.
    pub next: Bytes,
    /// The warnings that `admit` returns.
    pub warnings: Vec<String>,
}

/// The result of a hook that did not fail.
#[derive(Debug)]
pub struct Finished {
    pub reply: Result<Reply, Rejection>,
    /// The hook's writes. The caller must discard them if the reply is a rejection.
    pub written: Written,
    /// The wall-clock time, if the module asked for it.
    pub wall_time_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    pub lease: i64,
}

impl KeyValue {
    /// A key as the module that put it sees it. Its revisions are not known yet.
    pub fn unwritten(key: Bytes, value: Bytes, lease: i64) -> Self {
        KeyValue { key, value, create_revision: 0, mod_revision: 0, version: 0, lease }
    }
}

/// A write that a client requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    /// `range_end` follows the WIT interface: `None` for a single key, empty for all keys from
    /// `key` on.
    Delete {
        key: Bytes,
        range_end: Option<Bytes>,
    },
}

/// An entry's change to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TouchedKey {
    pub key: Bytes,
    pub current: Option<KeyValue>,
    pub previous: Option<KeyValue>,
}

/// On whose behalf a module runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Actor {
    Anonymous,
    User {
        name: String,
        roles: Vec<String>,
    },
    LeaseExpiry,
    /// A timer of the module with this name.
    Timer(String),
}

/// A read of the first `limit` keys in `start..end`, or of `start` alone if `end` is `None`. An
/// empty `end` is unbounded.
#[derive(Debug, Clone, Copy)]
pub struct Read<'a> {
    pub start: &'a [u8],
    pub end: Option<&'a [u8]>,
    pub limit: u32,
    pub keys_only: bool,
    /// The read fails with [`crate::Fault::is_answer_too_long`] once its result exceeds this size.
    pub max_bytes: usize,
}

impl<'a> Read<'a> {
    pub fn key(key: &'a [u8]) -> Self {
        Read { start: key, end: None, limit: 1, keys_only: false, max_bytes: usize::MAX }
    }
}

/// Answers a module's questions about the state before the entry. The caller of the module
/// implements it, because the runtime does not know the state machine's request format.
///
/// A rejection from any method ends the call with that rejection. A fault of the state machine
/// counts as the module's.
pub trait StateReader: Send {
    /// Returns the keys in order, and the fuel to charge. It may stop once that exceeds `fuel`.
    fn range(&mut self, read: Read<'_>, fuel: u64) -> Result<(Vec<KeyValue>, u64), QueryError>;

    /// The keys that are attached to a lease, or `None` if it does not exist. Fails if listing them
    /// exceeds `budget`.
    fn lease_keys(
        &mut self,
        id: i64,
        budget: Option<Budget>,
    ) -> Result<Option<Vec<Bytes>>, QueryError>;

    fn caller(&mut self) -> Result<Actor, QueryError>;

    fn wall_time_ms(&mut self) -> Result<u64, QueryError>;

    /// Checks that the module's private rows may be read.
    fn check_rows(&mut self) -> Result<(), QueryError>;
}

/// What a module may access in one call.
pub struct Access {
    pub prefixes: Arc<[Bytes]>,
    pub reader: Box<dyn StateReader>,
    /// The module's own rows are in `table`, under `row_prefix`.
    pub tables: Arc<dyn Tables + Send + Sync>,
    pub table: TableId,
    pub row_prefix: Bytes,
    /// Determines the call's random bytes and lease IDs.
    pub seed: u128,
    pub environment: Environment,
}

/// A timer that a module sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timer {
    pub after_ms: u64,
    /// The interval at which the timer repeats, or 0 if it fires only once.
    pub every_ms: u64,
    pub payload: Bytes,
}

/// A module's buffered writes in one call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// Keys with their values and leases. `None` is a deletion.
    pub keys: BTreeMap<Bytes, Option<(Bytes, i64)>>,
    /// The module's own rows.
    pub rows: BTreeMap<Bytes, Option<Bytes>>,
    /// The timers to set, by name. `None` cancels the timer.
    pub timers: BTreeMap<Bytes, Option<Timer>>,
    /// The IDs and TTLs, in seconds, of the leases to grant before the keys are written.
    pub granted: Vec<(i64, u32)>,
    /// The leases to revoke afterwards.
    pub revoked: Vec<i64>,
}

impl Written {
    /// The size of the keys, rows and timers.
    pub fn bytes(&self) -> usize {
        self.key_bytes() + size_of_writes(&self.rows, Bytes::len) + self.timer_bytes()
    }

    /// The size of the timers' names and payloads.
    pub fn timer_bytes(&self) -> usize {
        size_of_writes(&self.timers, |timer| timer.payload.len())
    }

    /// The size of the keys and their values.
    pub fn key_bytes(&self) -> usize {
        size_of_writes(&self.keys, |(value, _)| value.len())
    }
}

fn size_of_writes<T>(writes: &BTreeMap<Bytes, Option<T>>, size: impl Fn(&T) -> usize) -> usize {
    writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, &size)).sum()
}
