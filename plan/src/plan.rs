//! A plan, and its text.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_config::logging::printable;
use prost::Message;
use proto::PlanSize;
use proto::mvccpb::KeyValue;
use xxhash_rust::xxh3::Xxh3;

use crate::derived::Reaction;
use crate::error::Error;
use crate::spool::{Spool, Storage};

/// What a plan does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Action {
    Create = 0,
    Update = 1,
    Delete = 2,
    /// It already is as wanted.
    Unchanged = 3,
    /// It exists with another value.
    Keep = 4,
    /// The source had a lease, which a copy would lack.
    SkipLeased = 5,
    /// A later write must not be lost.
    SkipChanged = 6,
    SkipLeaseGone = 7,
    /// A module derives it from other keys.
    Leave = 8,
}

const ACTIONS: usize = Action::Leave as usize + 1;

#[derive(Clone, PartialEq, Message)]
pub struct Item {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// `None` deletes the key.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
    #[prost(int64, tag = "3")]
    pub lease: i64,
    /// The `mod_revision` that the key has now, or 0 if it does not exist. `None` if the user may not read it.
    #[prost(int64, optional, tag = "4")]
    pub guard: Option<i64>,
    #[prost(enumeration = "Action", tag = "5")]
    pub action: i32,
    /// For [`Action::Leave`]: the name of the module that derives the key.
    #[prost(string, tag = "6")]
    pub module: String,
}

impl Item {
    /// The write that turns `current` into `wanted`.
    pub(crate) fn new(key: Bytes, wanted: Option<KeyValue>, current: Option<&KeyValue>) -> Self {
        let action = match (&wanted, current) {
            (None, _) => Action::Delete,
            (Some(_), None) => Action::Create,
            (Some(_), Some(_)) => Action::Update,
        };
        let guard = Some(current.map_or(0, |it| it.mod_revision));
        let lease = wanted.as_ref().map_or(0, |it| it.lease);
        Self {
            key,
            value: wanted.map(|it| it.value),
            lease,
            guard,
            action: action.into(),
            module: String::new(),
        }
    }

    pub(crate) fn is_done(&self, current: Option<&KeyValue>) -> bool {
        current.map(|it| (&it.value, it.lease)) == self.value.as_ref().map(|it| (it, self.lease))
    }

    pub(crate) fn size(&self) -> PlanSize {
        PlanSize::of_key(&self.key, self.value.as_deref().unwrap_or_default())
    }

    /// Why the key is not written.
    pub fn reason(&self) -> Option<String> {
        Some(match self.action() {
            Action::Create | Action::Update | Action::Delete | Action::Unchanged => return None,
            Action::Keep => "it exists with another value".to_owned(),
            Action::SkipLeased => "it had a lease".to_owned(),
            Action::SkipChanged => "it has changed since".to_owned(),
            Action::SkipLeaseGone => format!("its lease {:016x} is gone", self.lease),
            Action::Leave => format!("the module {} derives it", self.module),
        })
    }
}

/// What a job calls its two kinds of put.
#[derive(Debug, Clone, Copy)]
pub struct Words {
    pub create: &'static str,
    pub update: &'static str,
}

impl Words {
    pub const UNDO: Self = Self { create: "restore", update: "revert" };
    pub const IMPORT: Self = Self { create: "create", update: "overwrite" };

    pub fn verb(self, action: Action) -> &'static str {
        match action {
            Action::Create => self.create,
            Action::Update => self.update,
            Action::Delete => "delete",
            Action::Unchanged | Action::Keep => "keep",
            Action::SkipLeased | Action::SkipChanged | Action::SkipLeaseGone => "skip",
            Action::Leave => "leave",
        }
    }

    pub fn line(self, item: &Item) -> String {
        let width = self.update.len().max(8);
        let reason = item.reason().map_or_else(String::new, |reason| format!(" ({reason})"));
        format!("{:<width$} {}{reason}", self.verb(item.action()), printable(&item.key))
    }
}

pub struct Plan {
    /// The plan's items in the order in which they were planned, without those for unchanged keys.
    pub(crate) items: Spool<Item>,
    counts: [u64; ACTIONS],
    /// The total size of the planned creates, updates and deletes.
    pub size: PlanSize,
    /// The modules that are granted its keys, by name.
    pub modules: BTreeMap<String, Reaction>,
    digest: Box<Xxh3>,
}

impl Plan {
    pub(crate) fn new(storage: Storage) -> Self {
        let (size, modules, digest) = Default::default();
        Self { items: Spool::new(storage), counts: [0; ACTIONS], size, modules, digest }
    }

    pub(crate) fn add(&mut self, mut item: Item) -> Result<(), Error> {
        self.counts[item.action() as usize] += 1;
        match item.action() {
            Action::Unchanged => return Ok(()),
            Action::Create | Action::Update | Action::Delete => self.size = self.size + item.size(),
            _ => item.value = None,
        }
        self.digest.update(&item.encode_length_delimited_to_vec());
        self.items.push(&item)
    }

    pub fn count(&self, action: Action) -> u64 {
        self.counts[action as usize]
    }

    /// The keys that cannot be made what they were.
    pub fn conflicts(&self) -> u64 {
        self.count(Action::SkipChanged) + self.count(Action::SkipLeaseGone)
    }

    /// It differs if the plan would write other values, or has found other ones.
    pub fn digest(&self) -> String {
        format!("{:032x}", self.digest.digest128())
    }

    /// Visits the items, but of each action only as many as `limit` says.
    pub fn list<E: From<Error>>(
        &mut self,
        limit: impl Fn(Action) -> u64,
        mut visit: impl FnMut(&Item) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut position, mut seen) = (0, [0; ACTIONS]);
        while let Some(item) = self.items.read(&mut position)? {
            seen[item.action() as usize] += 1;
            if seen[item.action() as usize] <= limit(item.action()) {
                visit(&item)?;
            }
        }
        Ok(())
    }
}
