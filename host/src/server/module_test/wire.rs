//! The module test protocol: one line of JSON per request and response. Byte strings are arrays of
//! numbers. The other end is `sdk/src/testing/engine.rs`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::runtime::{self, Rejection, TouchedKey, Written};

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
}

/// An export and its arguments.
#[derive(Deserialize)]
pub enum Export {
    Call(String, Vec<u8>),
    Admit(Vec<Operation>),
    React(Vec<Event>),
}

#[derive(Deserialize)]
pub struct Moment {
    index: u64,
    time_ms: u64,
    revision: u64,
}

#[derive(Deserialize)]
pub struct KeyValue {
    key: Vec<u8>,
    value: Vec<u8>,
    create_revision: u64,
    pub mod_revision: u64,
    version: u64,
    lease: i64,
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
    /// Values with their leases.
    keys: Vec<(Vec<u8>, Option<(Vec<u8>, i64)>)>,
    rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Done {
    pub fn new(answer: Result<Bytes, Rejection>, written: Written) -> Self {
        let value = |(value, lease): (Bytes, i64)| (value.into(), lease);
        Done {
            answer: answer.map(Vec::from).map_err(|it| (it.code, it.message)),
            keys: written.keys.into_iter().map(|(key, it)| (key.into(), it.map(value))).collect(),
            rows: written
                .rows
                .into_iter()
                .map(|(key, it)| (key.into(), it.map(Vec::from)))
                .collect(),
        }
    }
}

impl From<Moment> for runtime::Moment {
    fn from(moment: Moment) -> Self {
        let Moment { index, time_ms, revision } = moment;
        Self { index, time_ms, revision }
    }
}

impl From<KeyValue> for runtime::KeyValue {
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

impl From<Operation> for runtime::Operation {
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
