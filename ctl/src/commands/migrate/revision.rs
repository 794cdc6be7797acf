//! One revision of the old cluster, and the transaction that repeats it, whatever its size.
//!
//! A transaction must have no effect if it arrives twice or too early, but etcd's API cannot compare the store's
//! revision. The transaction therefore compares the mod revisions of a key from this revision and of a key from the
//! previous one. One case escapes: a duplicate of a put that created a key, if it arrives after that key was
//! deleted. It is applied, and `migrate` then reports it as another client's write.

use std::time::Instant;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

/// The default `--max-txn-ops`. Nested transactions share this limit.
const OPERATIONS_MAX: usize = 128;
/// Revisions up to this size arrive in the order in which they are sent: it is about one frame of HTTP/2.
const ORDERED_BYTES: usize = 15 << 10;

pub struct Revision {
    pub number: i64,
    events: Vec<Event>,
    /// About its size in memory.
    pub bytes: usize,
    pub received: Instant,
}

impl Revision {
    pub fn new(number: i64, events: Vec<Event>) -> Self {
        let bytes = events.iter().map(|event| event.encoded_len() + size_of::<Event>()).sum();
        Self { number, events, bytes, received: Instant::now() }
    }

    pub fn leases(&self) -> impl Iterator<Item = i64> {
        self.puts().map(|pair| pair.lease).filter(|id| *id != 0)
    }

    fn puts(&self) -> impl Iterator<Item = &KeyValue> {
        self.events.iter().filter(|event| !is_deletion(event)).flat_map(|event| &event.kv)
    }

    fn first_key(&self) -> Bytes {
        self.events.first().map(key).unwrap_or_default()
    }

    /// Whether it must wait until nothing else is in flight. A further condition could exceed the size limit.
    pub fn goes_alone(&self) -> bool {
        self.bytes > 1 << 20 || self.events.len() > OPERATIONS_MAX
    }

    /// A condition with which the next transaction checks that this revision has been applied. It
    /// is false at, and just before, each of the revisions `in_flight`. `None` if the next revision
    /// must wait for this one's response.
    pub fn applied<'a>(&self, in_flight: impl Iterator<Item = &'a Self>) -> Option<pb::Compare> {
        if self.bytes > ORDERED_BYTES {
            return None;
        }
        if let Some(put) = self.puts().next() {
            return Some(modified(&put.key, CompareResult::Equal, self.number));
        }
        let deleted = self.first_key();
        // The key is also absent before its creation.
        if in_flight.flat_map(Self::puts).any(|put| put.version == 1 && put.key == deleted) {
            return None;
        }
        Some(modified(&deleted, CompareResult::Equal, 0))
    }

    /// Converts the events into one transaction, in order. It has no effect if `blocking_key` exists.
    pub fn transaction(
        &self,
        previous_applied: Option<pb::Compare>,
        blocking_key: &Bytes,
    ) -> pb::TxnRequest {
        let (key, exists) = match self.puts().next() {
            Some(put) => (put.key.clone(), put.version > 1),
            None => (self.first_key(), true),
        };
        let mut compare = vec![modified(&key, CompareResult::Less, self.number)];
        if exists {
            compare.push(modified(&key, CompareResult::Greater, 0));
        }
        compare.extend(previous_applied);
        compare.push(modified(blocking_key, CompareResult::Equal, 0));
        let success = nested(self.events.iter().map(operation).collect());
        pb::TxnRequest { compare, success, failure: Vec::new() }
    }

    /// For a large revision that only deletes, in order: the range of its keys, and their number.
    pub fn deleted_range(&self) -> Option<(pb::DeleteRangeRequest, usize)> {
        let events = &self.events;
        if events.len() <= OPERATIONS_MAX
            || !events.iter().all(is_deletion)
            || !events.is_sorted_by(|a, b| key(a) < key(b))
        {
            return None;
        }
        let range_end = [&key(events.last()?)[..], b"\0"].concat().into();
        Some((
            pb::DeleteRangeRequest { key: self.first_key(), range_end, prev_kv: false },
            events.len(),
        ))
    }
}

fn modified(key: &Bytes, result: CompareResult, revision: i64) -> pb::Compare {
    pb::Compare {
        result: result.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    }
}

fn key(event: &Event) -> Bytes {
    event.kv.as_ref().map(|pair| pair.key.clone()).unwrap_or_default()
}

fn is_deletion(event: &Event) -> bool {
    event.r#type == EventType::Delete as i32
}

fn operation(event: &Event) -> pb::RequestOp {
    let pair = event.kv.clone().unwrap_or_default();
    let key = pair.key;
    let value = pair.value;
    let lease = pair.lease;
    let request = if is_deletion(event) {
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
    } else {
        Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
    };
    pb::RequestOp { request: Some(request) }
}

/// Fits any number of operations within `OPERATIONS_MAX` by nesting transactions.
fn nested(mut operations: Vec<pb::RequestOp>) -> Vec<pb::RequestOp> {
    let is_enough = |levels: &usize| {
        let length = OPERATIONS_MAX / levels;
        length.saturating_pow(u32::try_from(*levels).unwrap_or(u32::MAX)) >= operations.len()
    };
    let levels = (1..OPERATIONS_MAX / 2).find(is_enough).unwrap_or(1);
    let length = OPERATIONS_MAX / levels;
    while operations.len() > length {
        let lists = operations.chunks(length).map(|list| {
            let list = pb::TxnRequest { success: list.to_vec(), ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestTxn(list)) }
        });
        operations = lists.collect();
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Collects the keys in order, and checks etcd's limit: each level may use what the outer
    /// levels leave.
    fn flat(operations: &[pb::RequestOp], allowed: usize, keys: &mut Vec<Bytes>) {
        assert!(operations.len() <= allowed, "{} operations, limit {allowed}", operations.len());
        for operation in operations {
            match &operation.request {
                Some(Request::RequestDeleteRange(delete)) => keys.push(delete.key.clone()),
                Some(Request::RequestTxn(txn)) => {
                    flat(&txn.success, allowed - operations.len(), keys);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn revision_of_any_size_fits_in_one_transaction() {
        for count in [0, 1, 128, 129, 4_096, 4_097, 80_000] {
            let expected: Vec<Bytes> = (0..count).map(|at: u32| at.to_string().into()).collect();
            let delete = |key: &Bytes| {
                let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
                pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
            };
            let mut keys = Vec::new();
            flat(&nested(expected.iter().map(delete).collect()), OPERATIONS_MAX, &mut keys);
            assert!(keys == expected, "{count} operations");
        }
    }

    /// Tries every history of six writes to two keys, with every set of revisions in flight.
    #[test]
    fn transaction_in_flight_applies_only_at_its_own_revision() {
        for history in 0..1 << 12 {
            let (mut states, mut revisions) = (vec![[0; 2]], Vec::new());
            for step in 0..6 {
                let (key, number) = (history >> (2 * step) & 1, step as i64 + 1);
                let mut state = states[step];
                let deletes = history >> (2 * step) & 2 != 0 && state[key] != 0;
                let version = 1 + i64::from(state[key] != 0);
                let kv =
                    Some(KeyValue { key: vec![key as u8].into(), version, ..Default::default() });
                revisions.push(Revision::new(
                    number,
                    vec![Event { r#type: deletes.into(), kv, prev_kv: None }],
                ));
                state[key] = if deletes { 0 } else { number };
                states.push(state);
            }
            for first in 0..5 {
                let Some(applied) = revisions[4].applied(revisions[first..5].iter()) else {
                    continue;
                };
                let mut conditions = revisions[5].transaction(Some(applied), &"b".into()).compare;
                assert_eq!(conditions.pop(), Some(modified(&"b".into(), CompareResult::Equal, 0)));
                for (at, state) in states.iter().enumerate().skip(first) {
                    let holds = conditions.iter().all(|it| {
                        let Some(TargetUnion::ModRevision(target)) = it.target_union else {
                            panic!()
                        };
                        let order = state[usize::from(it.key[0])].cmp(&target);
                        [order.is_eq(), order.is_gt(), order.is_lt()][it.result as usize]
                    });
                    assert_eq!(holds, at == 5, "history {history:b}, from {first}, at {at}");
                }
            }
        }
    }
}
