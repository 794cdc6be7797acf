//! The session shared by `lock` and `elect`: a lease that is kept alive, and a queue of keys under
//! a name.
//!
//! The queue is ordered by create revision. Each client watches only the key directly ahead of its
//! own.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::{etcdserverpb as pb, prefix_end};

use crate::client::Client;
use crate::commands::lease::renewal;
use crate::commands::rpc;
use crate::commands::support::interrupts::interrupted;
use crate::commands::support::watch_stream::{WatchStream, key_request};
use crate::failure::Failure;

const RENEW_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Each new watch authenticates again, which is expensive for the server.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(3);
/// The failed reads of the session's key in a row that are reported. A leader change causes fewer.
const READ_FAILURES_REPORTED: u32 = 3;

/// Why a session has lost its turn.
#[derive(Debug, PartialEq, Eq)]
pub enum Loss {
    /// The end of a lease deletes the key too, and a watch reports that before the next renewal.
    KeyDeleted,
    LeaseEnded,
    Unconfirmed {
        ttl: i64,
        last_error: Option<String>,
    },
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::KeyDeleted => {
                write!(out, "its key was deleted, or its lease was revoked or has expired")
            }
            Self::LeaseEnded => write!(out, "its lease was revoked or has expired"),
            Self::Unconfirmed { ttl, last_error } => {
                write!(out, "its lease may have expired, as no renewal was confirmed for {ttl} s")?;
                last_error.iter().try_for_each(|error| write!(out, " ({error})"))
            }
        }
    }
}

/// Unlike `eprintln`, this does not panic if stderr is closed, which would leave a command running.
pub fn warn(message: &str) {
    err_line!("Warning: {message}");
}

/// A session's key in the queue.
#[derive(Clone, Debug)]
pub struct QueueEntry {
    pub key: Bytes,
    pub revision: i64,
    /// The header revision of the latest response that confirmed the key.
    pub confirmed_at: i64,
}

/// A lease and the client that renews it.
#[derive(Debug)]
pub struct Session {
    client: Rc<Client>,
    lease: i64,
    ttl: i64,
    /// When the last confirmed renewal was sent. The lease lasts for at least its TTL from then.
    renewed_at: Cell<Instant>,
}

impl Session {
    pub async fn new(client: Client, ttl: i64) -> Result<Self, Failure> {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let renewed_at = Cell::new(Instant::now());
        let granted = rpc!(client, Never, lease.lease_grant(request))?;
        Ok(Self { client: Rc::new(client), lease: granted.id, ttl: granted.ttl, renewed_at })
    }

    /// Renews the lease. Returns when the lease is gone, or may be.
    pub async fn keep_alive(&self) -> Loss {
        let mut last_error = None;
        loop {
            let renewed_at = self.renewed_at.get();
            tokio::time::sleep_until((renewed_at + renewal::between_renewals(self.ttl)).into())
                .await;
            let expiry = renewed_at + renewal::duration(self.ttl);
            let sent_at = Instant::now();
            if sent_at >= expiry {
                return Loss::Unconfirmed { ttl: self.ttl, last_error };
            }
            match renewal::renew_before(&self.client, self.lease, expiry).await {
                Ok(Some(response)) if response.ttl > 0 => {
                    self.renewed_at.set(sent_at);
                    last_error = None;
                }
                Ok(Some(_)) => return Loss::LeaseEnded,
                Ok(None) => return Loss::Unconfirmed { ttl: self.ttl, last_error },
                // The lease lasts until its expiry, and the next attempt may succeed.
                Err(failure) => {
                    last_error = Some(failure.message);
                    tokio::time::sleep_until(expiry.min(sent_at + RENEW_RETRY_DELAY).into()).await;
                }
            }
        }
    }

    /// Renews the lease, and returns when `entry` has lost its turn.
    pub async fn lost(&self, entry: &QueueEntry) -> Loss {
        tokio::select! {
            loss = self.keep_alive() => loss,
            () = self.key_deleted(entry) => Loss::KeyDeleted,
        }
    }

    /// A failed watch is no loss: its revision may be compacted, or its token expired.
    async fn key_deleted(&self, entry: &QueueEntry) {
        let mut watched =
            wait_until_deleted(&self.client, entry.key.clone(), entry.confirmed_at).await;
        let mut failures = 0;
        while watched.is_err() {
            tokio::time::sleep(WATCH_RETRY_DELAY).await;
            let response = match self.get(entry.key.clone()).await {
                Ok(response) => response,
                Err(failure) => {
                    failures += 1;
                    if failures == READ_FAILURES_REPORTED {
                        warn(&format!("cannot check whether the key still exists: {failure}"));
                    }
                    continue;
                }
            };
            failures = 0;
            if response.kvs.first().is_none_or(|pair| pair.create_revision != entry.revision) {
                return;
            }
            let now = response.header.map_or(0, |header| header.revision);
            watched = wait_until_deleted(&self.client, entry.key.clone(), now).await;
        }
    }

    fn prefix(name: &str) -> Bytes {
        format!("{name}/").into()
    }

    /// Puts the session's key under `name`, unless it already exists.
    pub async fn enqueue(&self, name: &str, value: &str) -> Result<QueueEntry, Failure> {
        let key: Bytes = format!("{name}/{:x}", self.lease).into();
        let client = &self.client;
        let missing = pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            key: key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(0)),
        };
        let put = Request::RequestPut(pb::PutRequest {
            key: key.clone(),
            value: value.to_owned().into(),
            lease: self.lease,
            ..Default::default()
        });
        let get =
            Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() });
        let one = |request| vec![pb::RequestOp { request: Some(request) }];
        let request =
            pb::TxnRequest { compare: vec![missing], success: one(put), failure: one(get) };
        let response = rpc!(client, Never, kv.txn(request))?;
        let now = response.header.map_or(0, |header| header.revision);
        let found = response.responses.into_iter().next().and_then(|first| first.response);
        let revision = match found {
            Some(Response::ResponseRange(range)) if !response.succeeded => {
                range.kvs.first().map_or(now, |pair| pair.create_revision)
            }
            _ => now,
        };
        Ok(QueueEntry { key, revision, confirmed_at: now })
    }

    /// Waits for the turn of `entry`. Fails with `expired` if the lease expires first, and leaves
    /// the queue on an interrupt.
    pub async fn acquire(
        &self,
        name: &str,
        entry: &mut QueueEntry,
        expired: Failure,
    ) -> Result<(), Failure> {
        tokio::select! {
            turn = self.wait_for_turn(name, entry) => turn,
            _ = self.keep_alive() => Err(expired),
            signal = interrupted() => {
                signal?;
                self.leave(entry).await?;
                Err(Failure::error("context canceled"))
            }
        }
    }

    /// Keeps the turn until an interrupt, and calls `on_loss` if it is lost. Fails with `expired`
    /// if the lease expires first.
    pub async fn hold(
        &self,
        entry: &QueueEntry,
        expired: Failure,
        on_loss: impl FnOnce(&Loss) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let held = async {
            let loss = self.lost(entry).await;
            on_loss(&loss)?;
            if loss == Loss::KeyDeleted {
                self.keep_alive().await;
            }
            Err(expired)
        };
        tokio::select! {
            signal = interrupted() => {
                signal?;
                self.leave(entry).await.map(drop)
            }
            ended = held => ended,
        }
    }

    /// Waits until `entry` is the oldest key under `name`.
    async fn wait_for_turn(&self, name: &str, entry: &mut QueueEntry) -> Result<(), Failure> {
        let client = &self.client;
        loop {
            let before = pb::RangeRequest {
                max_create_revision: entry.revision - 1,
                ..ordered(name, SortOrder::Descend)
            };
            let response = rpc!(client, Read, kv.range(before))?;
            let now = response.header.map_or(0, |header| header.revision);
            let Some(ahead) = response.kvs.into_iter().next() else { break };
            wait_until_deleted(client, ahead.key, now).await?;
        }
        // The session's own key may have expired in the meantime.
        let own = pb::RangeRequest { key: entry.key.clone(), ..Default::default() };
        let response = rpc!(client, Read, kv.range(own))?;
        entry.confirmed_at = response.header.map_or(0, |header| header.revision);
        if response.kvs.is_empty() {
            Err(Failure::error("mutex: session is expired"))
        } else {
            Ok(())
        }
    }

    /// Deletes the key. Returns a loss if the key was already gone.
    pub async fn leave(&self, entry: &QueueEntry) -> Result<Option<Loss>, Failure> {
        let client = &self.client;
        let request = pb::DeleteRangeRequest { key: entry.key.clone(), ..Default::default() };
        let response = rpc!(client, Never, kv.delete_range(request))?;
        Ok((response.deleted == 0).then_some(Loss::KeyDeleted))
    }

    pub async fn get(&self, key: Bytes) -> Result<pb::RangeResponse, Failure> {
        let client = &self.client;
        rpc!(client, Read, kv.range(pb::RangeRequest { key, ..Default::default() }))
    }
}

/// Builds a request for the oldest or newest key under `name`.
fn ordered(name: &str, order: SortOrder) -> pb::RangeRequest {
    let key = Session::prefix(name);
    pb::RangeRequest {
        range_end: prefix_end(&key),
        key,
        limit: 1,
        sort_order: order as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

/// etcdctl's message, with the server's reason if there is one.
fn cancelled(message: &str, response: pb::WatchResponse) -> Failure {
    match response.cancel_reason {
        reason if reason.is_empty() => Failure::error(message),
        reason => Failure::relayed(reason).map(|reason| format!("{message}: {reason}")),
    }
}

async fn wait_until_deleted(client: &Client, key: Bytes, from: i64) -> Result<(), Failure> {
    let mut stream = WatchStream::open(client, key_request(key, from)).await?;
    while let Some(response) = stream.next(client).await? {
        if response.canceled {
            return Err(cancelled("lost watcher waiting for delete", response));
        }
        let is_delete = |event: &proto::mvccpb::Event| event.r#type == EventType::Delete as i32;
        if response.events.iter().any(is_delete) {
            return Ok(());
        }
    }
    Err(Failure::error("lost watcher waiting for delete"))
}

/// Calls `notify` whenever the election's leader or its proposal changes.
pub async fn observe(
    client: &Client,
    name: &str,
    mut notify: impl FnMut(pb::RangeResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    loop {
        let response = rpc!(client, Read, kv.range(ordered(name, SortOrder::Ascend)))?;
        let now = response.header.map_or(0, |header| header.revision);
        let (header, leader) = match response.kvs.into_iter().next() {
            Some(leader) => (response.header, leader),
            None => first_candidate(client, name, now + 1).await?,
        };
        let key = leader.key.clone();
        let now = header.map_or(now, |header| header.revision);
        notify(range_response(header, leader))?;
        let mut stream = WatchStream::open(client, key_request(key, now + 1)).await?;
        'leads: while let Some(response) = stream.next(client).await? {
            if response.canceled {
                return Err(cancelled("elect: observer lost", response));
            }
            for event in response.events {
                if event.r#type == EventType::Delete as i32 {
                    break 'leads;
                }
                notify(range_response(response.header, event.kv.unwrap_or_default()))?;
            }
        }
    }
}

fn range_response(header: Option<pb::ResponseHeader>, pair: KeyValue) -> pb::RangeResponse {
    pb::RangeResponse { header, kvs: vec![pair], ..Default::default() }
}

async fn first_candidate(
    client: &Client,
    name: &str,
    from: i64,
) -> Result<(Option<pb::ResponseHeader>, KeyValue), Failure> {
    let key = Session::prefix(name);
    let range_end = prefix_end(&key);
    let request = pb::WatchCreateRequest { range_end, ..key_request(key, from) };
    let mut stream = WatchStream::open(client, request).await?;
    while let Some(response) = stream.next(client).await? {
        if response.canceled {
            return Err(cancelled("elect: observer lost", response));
        }
        let put = response.events.into_iter().find(|event| event.r#type == EventType::Put as i32);
        if let Some(pair) = put.and_then(|event| event.kv) {
            return Ok((response.header, pair));
        }
    }
    Err(Failure::error("elect: observer lost"))
}
