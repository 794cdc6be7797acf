//! A writer for watch tests. It knows every event that it causes, even if responses are lost.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tests::client::{Client, within};
use tests::cluster::POLL_INTERVAL;

use super::load::REQUEST_TIMEOUT;

/// The number of keys per writer, in addition to its counter.
const KEYS: usize = 3;
/// One transaction in this many has large values.
const LARGE_EVERY: u32 = 20;

/// A key and its new value, or `None` for a deletion.
type Change = (Bytes, Option<Bytes>);

/// A writer with its own set of keys.
pub struct Writer {
    random: StdRng,
    /// The prefix of the writer's keys.
    directory: String,
    /// A key that every transaction puts, so its version counts the transactions.
    counter: Bytes,
    /// The current state of the writer's keys.
    kvs: BTreeMap<Bytes, KeyValue>,
    /// The index of the client in use.
    at: usize,
    large_value_bytes: usize,
    /// All events that the writer has caused.
    pub events: Vec<Event>,
}

impl Writer {
    pub fn new(number: usize, seed: u64, large_value_bytes: usize) -> Self {
        let directory = format!("w/{number}/");
        Self {
            random: StdRng::seed_from_u64(seed),
            counter: format!("{directory}counter").into(),
            directory,
            kvs: BTreeMap::new(),
            at: number,
            large_value_bytes,
            events: Vec::new(),
        }
    }

    /// Sends one transaction, retrying until a member responds. It is applied exactly once.
    pub async fn write(&mut self, clients: &[Client]) {
        let changes = self.random_changes();
        let txn = self.transaction(&changes);
        let revision = loop {
            let client = &clients[self.at % clients.len()];
            match within(REQUEST_TIMEOUT, client.txn(txn.clone())).await {
                Ok(response) => break revision(response),
                Err(_) => {
                    self.at += 1;
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        };
        for change in changes {
            self.record(revision, change);
        }
    }

    fn count(&self) -> i64 {
        self.kvs.get(&self.counter).map_or(0, |kv| kv.version)
    }

    /// Picks random changes: the counter is always put, and each other key is put, deleted or left
    /// alone.
    fn random_changes(&mut self) -> Vec<Change> {
        let mut value = self.count().to_string();
        if self.random.random_ratio(1, LARGE_EVERY) {
            value += &".".repeat(self.random.random_range(0..=self.large_value_bytes));
        }
        let value = Bytes::from(value);
        let mut changes = vec![(self.counter.clone(), Some(value.clone()))];
        for number in 0..KEYS {
            let key = format!("{}{number}", self.directory).into();
            match self.random.random_range(0..4) {
                0 => changes.push((key, None)),
                1 | 2 => changes.push((key, Some(value.clone()))),
                _ => {}
            }
        }
        changes
    }

    /// Builds an idempotent transaction. If the counter has advanced, an earlier attempt was
    /// applied, and the transaction only reads the counter.
    fn transaction(&self, changes: &[Change]) -> pb::TxnRequest {
        let operation = |request| pb::RequestOp { request: Some(request) };
        let request = |(key, value): &Change| match (key.clone(), value.clone()) {
            (key, Some(value)) => {
                Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })
            }
            (key, None) => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
            }
        };
        let key = self.counter.clone();
        let is_next = pb::Compare {
            key: key.clone(),
            target_union: Some(TargetUnion::Version(self.count())),
            ..Default::default()
        };
        let read = Request::RequestRange(pb::RangeRequest { key, ..Default::default() });
        pb::TxnRequest {
            compare: vec![is_next],
            success: changes.iter().map(request).map(operation).collect(),
            failure: vec![operation(read)],
        }
    }

    /// Records the event of a change. Deleting a missing key causes none.
    fn record(&mut self, mod_revision: i64, (key, value): Change) {
        let prev_kv = self.kvs.remove(&key);
        let (kind, kv) = match (value, &prev_kv) {
            (Some(value), before) => {
                let before = before.as_ref().map(|kv| (kv.create_revision, kv.version));
                let (create_revision, version) = before.unwrap_or((mod_revision, 0));
                let version = version + 1;
                let kv = KeyValue { key, create_revision, mod_revision, version, value, lease: 0 };
                self.kvs.insert(kv.key.clone(), kv.clone());
                (EventType::Put, kv)
            }
            (None, Some(_)) => {
                (EventType::Delete, KeyValue { key, mod_revision, ..Default::default() })
            }
            (None, None) => return,
        };
        self.events.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv });
    }
}

/// The revision at which a transaction was applied. If an earlier attempt succeeded, that is the
/// counter's `mod_revision`.
fn revision(response: pb::TxnResponse) -> i64 {
    let counter = response.responses.into_iter().find_map(|operation| match operation.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    });
    let now = response.header.unwrap_or_default().revision;
    counter.map_or(now, |counter| counter.mod_revision)
}
