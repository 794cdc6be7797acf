//! Clients that read and write a few keys and make a recording for `check`.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tonic::Status;

use super::{Control, RETRY_DELAY};
use crate::check::{
    Action, Condition, Effect, Operation, Outcome, Recording, Row, Rows, Timeline, Write,
};
use crate::client::{Client, Target, connect_all, prefix, within};

/// The prefix of all keys of the recording.
pub const PREFIX: &str = "recorded/";
const KEYS: [&str; 6] =
    ["recorded/a", "recorded/b", "recorded/c", "recorded/d", "recorded/e", "recorded/f"];
/// Short, so that a client soon fails over from a paused member.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
/// The maximum think time between a client's requests. It limits the size of the recording, which is
/// read back revision by revision.
const THINK_MAX: Duration = Duration::from_millis(15);
/// How many revisions are read back concurrently.
const READ_BACK_CONCURRENCY: usize = 16;

/// How the clients behave.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The clients that read and write. Each moves to the next member after an error.
    pub writers: usize,
    /// Further clients that only read, from another member each time.
    pub readers: usize,
    /// The longest pause between two requests of a client.
    pub think_max: Duration,
}

/// Running clients.
#[derive(Debug)]
pub struct Recorder {
    control: Control,
    clients: JoinSet<Vec<Operation>>,
    /// The store's revision when the clients started.
    first: i64,
}

impl Recorder {
    /// Starts `count` clients, spread over `members`. The prefix `recorded/` must be empty.
    pub async fn start(
        members: &[impl Into<Target> + Clone],
        count: usize,
        seed: u64,
    ) -> Result<Self> {
        let any = members.first().context("no member")?.clone().into().connect();
        let first = any.get("any").await.context("read the first revision")?;
        let first = first.header.unwrap_or_default().revision;
        let mix = Mix { writers: count, readers: 0, think_max: THINK_MAX };
        Ok(Self::start_at(first, || connect_all(members), mix, seed))
    }

    /// Like `start`, for a store at revision `first`. `connect` returns one client's connections.
    pub fn start_at(first: i64, connect: impl Fn() -> Vec<Client>, mix: Mix, seed: u64) -> Self {
        let control = Control::default();
        let epoch = Instant::now();
        let mut clients = JoinSet::new();
        for number in 0..mix.writers + mix.readers {
            let client = Session {
                number,
                random: StdRng::seed_from_u64(seed.wrapping_add(number as u64)),
                members: connect().into(),
                is_reader: number >= mix.writers,
                think_max: mix.think_max,
                member: number,
                epoch,
                seen: None,
                writes: 0,
            };
            clients.spawn(client.run(control.clone()));
        }
        Self { control, clients, first }
    }

    /// Waits until this many more requests have completed.
    pub async fn wait_progress(&self, more: u64) -> Result<()> {
        self.control.wait_progress(more).await
    }

    /// Stops the clients and reads back every revision through `client`.
    pub async fn finish(self, client: &Client) -> Result<Recording> {
        let first = self.first;
        Ok(Recording { operations: self.stop().await?, timeline: timeline(client, first).await? })
    }

    /// Stops the clients and returns their operations.
    pub async fn stop(mut self) -> Result<Vec<Operation>> {
        self.control.stop.store(true, Ordering::Relaxed);
        let mut operations = Vec::new();
        while let Some(part) = self.clients.join_next().await {
            operations.extend(part.context("a client task failed")?);
        }
        Ok(operations)
    }
}

/// The keys under `recorded/` at every revision from `first` to the latest.
pub async fn timeline(client: &Client, first: i64) -> Result<Timeline> {
    let latest = client.get("any").await.context("read the last revision")?;
    let latest = latest.header.unwrap_or_default().revision;
    Ok(Timeline { first, states: states(client, first..=latest).await? })
}

/// The keys under `recorded/` at each of these revisions, which the member must have applied.
pub async fn states(client: &Client, revisions: RangeInclusive<i64>) -> Result<Vec<Rows>, Status> {
    let mut states = Vec::new();
    let revisions: Vec<i64> = revisions.collect();
    for part in revisions.chunks(READ_BACK_CONCURRENCY) {
        let mut reads = JoinSet::new();
        for &revision in part {
            let client = client.clone();
            let range = pb::RangeRequest { revision, serializable: true, ..prefix(PREFIX) };
            reads.spawn(async move { client.range(range).await.map(|reply| (revision, reply)) });
        }
        let mut replies = reads.join_all().await.into_iter().collect::<Result<Vec<_>, Status>>()?;
        replies.sort_by_key(|&(revision, _)| revision);
        states.extend(replies.into_iter().map(|(_, reply)| rows(&reply.kvs)));
    }
    Ok(states)
}

fn rows(kvs: &[KeyValue]) -> Rows {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    kvs.iter()
        .map(|kv| {
            let row = Row {
                value: text(&kv.value),
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                version: kv.version,
            };
            (text(&kv.key), row)
        })
        .collect()
}

/// One client.
struct Session {
    number: usize,
    random: StdRng,
    members: Arc<[Client]>,
    is_reader: bool,
    think_max: Duration,
    /// The index of the member that it currently uses.
    member: usize,
    epoch: Instant,
    /// The last key that the client read, so that its conditional writes have a chance to succeed.
    seen: Option<(String, Option<Row>)>,
    writes: u64,
}

impl Session {
    async fn run(mut self, control: Control) -> Vec<Operation> {
        let mut operations = Vec::new();
        while control.is_running() {
            self.member += usize::from(self.is_reader);
            let action = self.action();
            let invoked_ns = self.now();
            let reply = within(REQUEST_TIMEOUT, self.perform(&action)).await;
            let returned_ns = self.now();
            let is_read = matches!(action, Action::Read { .. });
            let outcome = match reply {
                Ok(outcome) => outcome,
                Err(_) => {
                    self.member += 1;
                    tokio::time::sleep(RETRY_DELAY.max(self.think_max / 2)).await;
                    // A failed read adds nothing to the recording.
                    if is_read {
                        continue;
                    }
                    Outcome::Unknown
                }
            };
            if outcome != Outcome::Unknown {
                control.count();
            }
            self.remember(&action, &outcome);
            let client = self.number;
            operations.push(Operation { client, invoked_ns, returned_ns, action, outcome });
            let think = self.random.random_range(Duration::ZERO..self.think_max);
            tokio::time::sleep(think).await;
        }
        operations
    }

    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn action(&mut self) -> Action {
        let key = (*KEYS.choose(&mut self.random).expect("keys")).to_owned();
        match self.random.random_range(0..if self.is_reader { 45 } else { 100 }) {
            0..25 => Action::Read { key: Some(key), serializable: false },
            25..35 => Action::Read { key: None, serializable: false },
            35..45 => Action::Read { key: Some(key), serializable: true },
            45..65 => self.write(None, vec![Effect::Put { key }]),
            65..75 => {
                let marker = format!("{PREFIX}marker/{}", self.number);
                self.write(None, vec![Effect::Delete { key }, Effect::Put { key: marker }])
            }
            _ => {
                let (key, row) = self.seen.clone().unwrap_or((key, None));
                let condition = Condition { key: key.clone(), value: row.map(|row| row.value) };
                self.write(Some(condition), vec![Effect::Put { key }])
            }
        }
    }

    fn write(&mut self, condition: Option<Condition>, effects: Vec<Effect>) -> Action {
        self.writes += 1;
        let value = format!("{}-{}", self.number, self.writes);
        Action::Write(Write { value, condition, effects })
    }

    fn remember(&mut self, action: &Action, outcome: &Outcome) {
        let Outcome::Saw { rows, .. } = outcome else { return };
        let key = match action {
            Action::Read { key: Some(key), serializable: false } => key,
            Action::Write(Write { condition: Some(condition), .. }) => &condition.key,
            _ => return,
        };
        self.seen = Some((key.clone(), rows.get(key).cloned()));
    }

    async fn perform(&self, action: &Action) -> Result<Outcome, Status> {
        let client = &self.members[self.member % self.members.len()];
        match action {
            Action::Read { key, serializable } => {
                let mut range = match key {
                    None => prefix(PREFIX),
                    Some(key) => pb::RangeRequest { key: key.clone().into(), ..Default::default() },
                };
                range.serializable = *serializable;
                let reply = client.range(range).await?;
                let revision = reply.header.unwrap_or_default().revision;
                Ok(Outcome::Saw { revision, rows: rows(&reply.kvs) })
            }
            Action::Write(write) => {
                let reply = client.txn(self.txn(write)).await?;
                let revision = reply.header.unwrap_or_default().revision;
                if reply.succeeded {
                    return Ok(Outcome::Wrote { revision });
                }
                let first = reply.responses.into_iter().next().and_then(|op| op.response);
                match first {
                    Some(Response::ResponseRange(seen)) => {
                        Ok(Outcome::Saw { revision, rows: rows(&seen.kvs) })
                    }
                    other => Err(Status::internal(format!("unexpected else branch: {other:?}"))),
                }
            }
        }
    }

    /// Encodes a write as an etcd transaction. The condition compares the mod revision that the
    /// client last saw, or 0 if it saw no value.
    fn txn(&self, write: &Write) -> pb::TxnRequest {
        let mut txn = pb::TxnRequest::default();
        if let Some(condition) = &write.condition {
            let key = condition.key.clone();
            let seen = self.seen.as_ref().filter(|(seen, _)| *seen == key);
            let mod_revision =
                seen.and_then(|(_, row)| row.as_ref()).map_or(0, |row| row.mod_revision);
            txn.compare.push(pb::Compare {
                key: key.clone().into(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(mod_revision)),
                ..Default::default()
            });
            let range = pb::RangeRequest { key: key.into(), ..Default::default() };
            txn.failure.push(pb::RequestOp { request: Some(Request::RequestRange(range)) });
        }
        for effect in &write.effects {
            let request = match effect {
                Effect::Delete { key } => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: key.clone().into(),
                    ..Default::default()
                }),
                Effect::Put { key } => Request::RequestPut(pb::PutRequest {
                    key: key.clone().into(),
                    value: write.value.clone().into(),
                    ..Default::default()
                }),
            };
            txn.success.push(pb::RequestOp { request: Some(request) });
        }
        txn
    }
}
