//! The test host's data, and how writes change it.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Rejection;
use crate::kv::{KeyValue, behind};
use crate::lease;
use crate::module::{Event, Operation};

/// Writes by key. A deletion has no value.
pub type Changes<V> = BTreeMap<Vec<u8>, Option<V>>;
/// Each value comes with its lease ID.
pub type KeyChanges = Changes<(Vec<u8>, i64)>;

/// A timer that has not fired yet, or that repeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timer {
    /// The replicated time at which it fires next: see [`Host::time_ms`](super::Host::time_ms).
    pub due_ms: u64,
    /// 0 if it does not repeat.
    pub every_ms: u64,
    pub payload: Vec<u8>,
}

/// When a lease expires.
#[derive(Debug, Clone, Copy)]
pub struct Expiry {
    pub ttl_seconds: u32,
    pub due_ms: u64,
}

impl Expiry {
    pub fn new(ttl_seconds: u32, now_ms: u64) -> Self {
        Expiry { ttl_seconds, due_ms: now_ms.saturating_add(u64::from(ttl_seconds) * 1_000) }
    }
}

/// Everything that one call changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub keys: KeyChanges,
    pub rows: Changes<Vec<u8>>,
    pub timers: Changes<Timer>,
    /// The ID and the TTL in seconds of each new lease.
    pub granted: BTreeMap<i64, u32>,
    pub revoked: BTreeSet<i64>,
}

impl Effects {
    /// Adds those of a later call.
    pub fn append(&mut self, mut later: Effects) {
        self.keys.append(&mut later.keys);
        self.rows.append(&mut later.rows);
        self.timers.append(&mut later.timers);
        self.granted.append(&mut later.granted);
        self.revoked.append(&mut later.revoked);
    }
}

#[derive(Debug, Clone, Default)]
pub struct State {
    pub grants: Vec<Vec<u8>>,
    pub keys: BTreeMap<Vec<u8>, KeyValue>,
    pub rows: BTreeMap<Vec<u8>, Vec<u8>>,
    pub timers: BTreeMap<Vec<u8>, Timer>,
    /// A lease without an expiry lasts until the test ends it.
    pub leases: BTreeMap<i64, Option<Expiry>>,
    pub revision: u64,
}

impl State {
    pub fn new(grants: Vec<Vec<u8>>) -> Self {
        State { grants, revision: 1, ..State::default() }
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.grants.iter().any(|prefix| key.starts_with(prefix))
    }

    /// Whether the whole range lies under one granted prefix.
    pub fn covers_range(&self, start: &[u8], end: &[u8]) -> bool {
        self.grants.iter().any(|prefix| {
            let behind = behind(prefix);
            start.starts_with(prefix) && (behind.is_empty() || (!end.is_empty() && end <= &*behind))
        })
    }

    /// Whether the operation may touch a granted key.
    pub fn is_granted(&self, operation: &Operation) -> bool {
        match operation {
            Operation::Put { key, .. } | Operation::Delete { key, range_end: None } => {
                self.covers(key)
            }
            Operation::Delete { key, range_end: Some(end) } => self.grants.iter().any(|prefix| {
                let is_after = key > prefix && !key.starts_with(prefix);
                !is_after && (end.is_empty() || (end > prefix && end > key))
            }),
        }
    }

    pub fn attached(&self, lease: i64) -> impl Iterator<Item = &KeyValue> {
        self.keys.values().filter(move |kv| kv.lease == lease)
    }

    /// Rejects puts with an unknown lease, with the same error as the real state machine.
    pub fn check_leases(&self, effects: &Effects) -> Result<(), Rejection> {
        let exists = |lease| self.leases.contains_key(lease) || effects.granted.contains_key(lease);
        if effects.keys.values().flatten().all(|(_, lease)| *lease == 0 || exists(lease)) {
            Ok(())
        } else {
            Err(lease::Refusal::NotFound.into())
        }
    }

    pub fn changes(&self, operations: Vec<Operation>) -> KeyChanges {
        let mut changes = Changes::new();
        for operation in operations {
            match operation {
                Operation::Put { key, value, lease } => {
                    changes.insert(key, Some((value, lease)));
                }
                Operation::Delete { key, range_end } => {
                    let is_deleted = |other: &&Vec<u8>| match &range_end {
                        None => **other == key,
                        Some(end) => end.is_empty() || *other < end,
                    };
                    let keys = self.keys.range(key.clone()..).map(|(key, _)| key);
                    changes.extend(keys.take_while(is_deleted).map(|key| (key.clone(), None)));
                }
            }
        }
        changes
    }

    /// The events that the changes cause if they form the next revision.
    pub fn events(&self, changes: &KeyChanges) -> Vec<Event> {
        let revision = self.revision + 1;
        let event = |(key, change): (&Vec<u8>, &Option<(Vec<u8>, i64)>)| {
            let previous = self.keys.get(key).cloned();
            let current = change.as_ref().map(|(value, lease)| KeyValue {
                key: key.clone(),
                value: value.clone(),
                create_revision: previous.as_ref().map_or(revision, |kv| kv.create_revision),
                mod_revision: revision,
                version: previous.as_ref().map_or(1, |kv| kv.version + 1),
                lease: *lease,
            });
            Event { key: key.clone(), current, previous }
        };
        let events = changes.iter().map(event);
        events.filter(|event| event.current.is_some() || event.previous.is_some()).collect()
    }

    /// Becomes the state that `react` reads after a page of events and its reaction to them.
    pub fn pass_page(&mut self, page: &[Event], reaction: &Effects) {
        let unwritten = |key: &Vec<u8>, (value, lease): (Vec<u8>, i64)| KeyValue {
            key: key.clone(),
            value,
            lease,
            ..KeyValue::default()
        };
        let own = reaction.keys.iter();
        let own = own.map(|(key, put)| (key.clone(), put.clone().map(|it| unwritten(key, it))));
        let changed = page.iter().map(|event| (event.key.clone(), event.current.clone()));
        apply(&mut self.keys, changed.chain(own));
        apply(&mut self.rows, reaction.rows.clone());
        self.leases.extend(reaction.granted.keys().map(|id| (*id, None)));
    }

    /// Applies everything but the revocations. The keys form one revision.
    pub fn write(&mut self, effects: Effects, now_ms: u64) {
        let events = self.events(&effects.keys);
        self.revision += u64::from(!events.is_empty());
        apply(&mut self.keys, events.into_iter().map(|event| (event.key, event.current)));
        apply(&mut self.rows, effects.rows);
        apply(&mut self.timers, effects.timers);
        let granted = effects.granted.into_iter();
        self.leases.extend(granted.map(|(id, ttl)| (id, Some(Expiry::new(ttl, now_ms)))));
    }
}

fn apply<V>(
    map: &mut BTreeMap<Vec<u8>, V>,
    changes: impl IntoIterator<Item = (Vec<u8>, Option<V>)>,
) {
    for (key, change) in changes {
        match change {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}
