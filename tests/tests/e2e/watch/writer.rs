//! Who writes while others watch, and knows each event that comes of it, whatever becomes of the answers.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tests::client::{Client, within};
use tests::cluster::POLL_EVERY;

use super::load::REQUEST_WITHIN;

/// Keys of a writer beside its counter.
const KEYS: usize = 3;
/// One transaction in so many has large values.
const LARGE_EVERY: u32 = 20;

/// A key, and its new value; none if it is deleted.
type Change = (Bytes, Option<Bytes>);

/// One writer, and the keys that only it writes.
pub struct Writer {
    random: StdRng,
    /// What its keys begin with.
    directory: String,
    /// Put by every transaction: so its version tells how many there were.
    counter: Bytes,
    /// What is there now.
    kvs: BTreeMap<Bytes, KeyValue>,
    /// The client that is asked.
    at: usize,
    large_value_bytes: usize,
    /// All there ever were.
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

    /// One transaction. It happens once, however often it has to be sent until somebody answers.
    pub async fn write(&mut self, clients: &[Client]) {
        let changes = self.draw();
        let txn = self.transaction(&changes);
        let revision = loop {
            let client = &clients[self.at % clients.len()];
            match within(REQUEST_WITHIN, client.txn(txn.clone())).await {
                Ok(answer) => break revision(answer),
                Err(_) => {
                    self.at += 1;
                    tokio::time::sleep(POLL_EVERY).await;
                }
            }
        };
        for change in changes {
            self.note(revision, change);
        }
    }

    fn count(&self) -> i64 {
        self.kvs.get(&self.counter).map_or(0, |kv| kv.version)
    }

    /// The counter is put; the other keys are put, deleted, or left alone.
    fn draw(&mut self) -> Vec<Change> {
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

    /// Where the counter has moved on, an earlier copy has been applied: then the counter is read, and nothing written.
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

    /// Notes the event of a change, which a deletion has only where something was.
    fn note(&mut self, mod_revision: i64, (key, value): Change) {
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

/// The revision in which a transaction was applied: now, or when an earlier copy was, which the counter tells.
fn revision(answer: pb::TxnResponse) -> i64 {
    let counter = answer.responses.into_iter().find_map(|operation| match operation.response {
        Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
        _ => None,
    });
    let now = answer.header.unwrap_or_default().revision;
    counter.map_or(now, |counter| counter.mod_revision)
}
