//! What the tests of a module ask, and what they are answered: JSON, a line each. Keys, values and rows are lists of
//! numbers. `sdk/src/testing/engine.rs` is the other end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::runtime::{self, Rejection, TouchedKey, Written};

/// What to run, and all that it is to see.
#[derive(Deserialize)]
pub struct Request {
    pub export: Export,
    pub moment: Moment,
    /// The prefixes that the module is granted.
    pub grants: Vec<Vec<u8>>,
    pub keys: Vec<KeyValue>,
    /// The module's own.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
}

/// An export, and what it is called with.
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

/// What came of a call.
#[derive(Serialize)]
pub struct Answer {
    /// Or why the host ended it.
    pub ended: Result<Done, String>,
    pub log: Vec<String>,
    pub fuel: u64,
}

/// What a call answered and wrote. A refusal is its code and its message; what was deleted has no value.
#[derive(Serialize)]
pub struct Done {
    answer: Result<Vec<u8>, (u32, String)>,
    /// With their leases.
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

/// As the machine stores it.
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
