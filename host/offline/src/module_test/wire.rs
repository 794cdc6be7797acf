//! The module test protocol: one line of JSON per request and response. Byte strings are arrays of
//! numbers. The other end is `sdk/src/testing/wire.rs`.
//!
//! A project keeps its copy of the SDK, so earlier forms of a request must stay valid. New fields
//! need a default, and the SDK ignores fields of a response that it does not know.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{Actor, Rejection, Reply, Timer, TouchedKey, Written};
use serde::{Deserialize, Serialize};

use crate::limits::MODULE_TIMER_INTERVAL_MS;

/// The call to run, and all the state that it sees.
#[derive(Deserialize)]
pub struct Request {
    pub export: Export,
    pub moment: Moment,
    /// The key prefixes granted to the module.
    pub grants: Vec<Vec<u8>>,
    pub keys: Vec<KeyValue>,
    /// The module's own rows.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
    /// The IDs of all leases.
    #[serde(default)]
    pub leases: Vec<i64>,
    #[serde(default)]
    pub config: Vec<u8>,
    #[serde(default)]
    pub caller: Caller,
    #[serde(default)]
    pub wall_time_ms: u64,
    /// For the two budgets, `None` and 0 select the default.
    pub fuel: Option<u64>,
    pub memory_bytes: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Caller {
    #[default]
    Anonymous,
    User {
        name: String,
        roles: Vec<String>,
    },
    LeaseExpiry,
    Timer(String),
}

/// An export and its arguments.
#[derive(Deserialize)]
pub enum Export {
    Init,
    /// The procedure and its argument.
    Call(String, Vec<u8>),
    /// The procedure, its argument and the cursor.
    Query(String, Vec<u8>, Vec<u8>),
    Admit(Vec<Operation>),
    React(Vec<Event>),
    /// The timer's name and payload.
    Timer(Vec<u8>, Vec<u8>),
}

#[derive(Deserialize)]
pub struct Moment {
    index: u64,
    time_ms: u64,
    revision: u64,
}

#[derive(Deserialize)]
pub struct KeyValue {
    pub key: Vec<u8>,
    value: Vec<u8>,
    create_revision: u64,
    pub mod_revision: u64,
    version: u64,
    pub lease: i64,
}

#[derive(Deserialize)]
pub enum Operation {
    Put { key: Vec<u8>, value: Vec<u8>, lease: i64 },
    Delete { key: Vec<u8>, range_end: Option<Vec<u8>> },
}

#[derive(Deserialize)]
pub struct Event {
    key: Vec<u8>,
    current: Option<KeyValue>,
    previous: Option<KeyValue>,
}

/// The result of a call.
#[derive(Serialize)]
pub struct Answer {
    /// The error is the fault that aborted the call.
    pub ended: Result<Done, String>,
    pub log: Vec<String>,
    pub fuel: u64,
}

/// A call's response and writes. A rejection is its code and message. A deletion has no value.
#[derive(Serialize)]
pub struct Done {
    answer: Result<Vec<u8>, (u32, String)>,
    /// A query's cursor.
    next: Vec<u8>,
    warnings: Vec<String>,
    /// Values with their leases.
    keys: Vec<(Vec<u8>, Option<(Vec<u8>, i64)>)>,
    rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The replicated time at which each is due, its interval and its payload.
    timers: Vec<(Vec<u8>, Option<(u64, u64, Vec<u8>)>)>,
    /// The ID and TTL of each new lease. This and the next list are in order of ID.
    granted: Vec<(i64, u32)>,
    revoked: Vec<i64>,
}

impl Done {
    pub fn new(reply: Result<Reply, Rejection>, written: Written, time_ms: u64) -> Self {
        let Written { keys, rows, timers, mut granted, mut revoked } = written;
        granted.sort_unstable();
        revoked.sort_unstable();
        let Reply { body, next, warnings } = reply.clone().unwrap_or_default();
        let timer = |Timer { after_ms, every_ms, payload }| {
            let every_ms = if every_ms == 0 { 0 } else { every_ms.max(MODULE_TIMER_INTERVAL_MS) };
            (time_ms.saturating_add(after_ms), every_ms, payload.into())
        };
        Done {
            answer: reply.map(|_| body.into()).map_err(|it| (it.code, it.message)),
            next: next.into(),
            warnings,
            keys: changes(keys, |(value, lease)| (value.into(), lease)),
            rows: changes(rows, Vec::from),
            timers: changes(timers, timer),
            granted,
            revoked,
        }
    }
}

fn changes<T, U>(
    written: BTreeMap<Bytes, Option<T>>,
    convert: impl Fn(T) -> U,
) -> Vec<(Vec<u8>, Option<U>)> {
    written.into_iter().map(|(key, change)| (key.into(), change.map(&convert))).collect()
}

impl From<Caller> for Actor {
    fn from(caller: Caller) -> Self {
        match caller {
            Caller::Anonymous => Self::Anonymous,
            Caller::User { name, roles } => Self::User { name, roles },
            Caller::LeaseExpiry => Self::LeaseExpiry,
            Caller::Timer(module) => Self::Timer(module),
        }
    }
}

impl From<Moment> for instar_runtime::Moment {
    fn from(moment: Moment) -> Self {
        let Moment { index, time_ms, revision } = moment;
        Self { index, time_ms, revision }
    }
}

impl From<KeyValue> for instar_runtime::KeyValue {
    fn from(kv: KeyValue) -> Self {
        let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
        let (key, value) = (key.into(), value.into());
        Self { key, value, create_revision, mod_revision, version, lease }
    }
}

/// The form that the state machine stores.
impl From<KeyValue> for proto::mvccpb::KeyValue {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key.into(),
            value: kv.value.into(),
            create_revision: kv.create_revision as i64,
            mod_revision: kv.mod_revision as i64,
            version: kv.version as i64,
            lease: kv.lease,
        }
    }
}

impl From<Operation> for instar_runtime::Operation {
    fn from(operation: Operation) -> Self {
        match operation {
            Operation::Put { key, value, lease } => {
                Self::Put { key: key.into(), value: value.into(), lease }
            }
            Operation::Delete { key, range_end } => {
                Self::Delete { key: key.into(), range_end: range_end.map(Bytes::from) }
            }
        }
    }
}

impl From<Event> for TouchedKey {
    fn from(event: Event) -> Self {
        Self {
            key: event.key.into(),
            current: event.current.map(Into::into),
            previous: event.previous.map(Into::into),
        }
    }
}
