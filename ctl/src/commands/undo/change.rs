//! The change of one key.

use bytes::Bytes;
use prost::Message;
use proto::mvccpb::KeyValue;

use crate::commands::support::spool::{Batches, Keyed};

pub type Changes = Batches<Change>;

#[derive(Clone, PartialEq, Message)]
pub struct Change {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
    /// The `mod_revision` that the key must have. 0 if it must not exist.
    #[prost(int64, tag = "4")]
    pub guard: i64,
    #[prost(enumeration = "Fate", tag = "5")]
    pub fate: i32,
}

/// What the plan does with a key that is not as it was, unless a module derives that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Fate {
    Write = 0,
    /// The flags say to leave it.
    Keep = 1,
    ChangedSince = 2,
    LeaseGone = 3,
}

impl Change {
    /// The change that turns `current` into `wanted`.
    pub fn new(key: Bytes, wanted: Option<&KeyValue>, current: Option<&KeyValue>) -> Self {
        let value = wanted.map(|it| it.value.clone());
        let lease = wanted.map_or(0, |it| it.lease);
        let guard = current.map_or(0, |it| it.mod_revision);
        Self { key, value, lease, guard, fate: Fate::Write.into() }
    }

    pub fn is_done(&self, current: Option<&KeyValue>) -> bool {
        current.map(|it| (&it.value, it.lease)) == self.value.as_ref().map(|it| (it, self.lease))
    }
}

impl Keyed for Change {
    fn key(&self) -> &Bytes {
        &self.key
    }
}
