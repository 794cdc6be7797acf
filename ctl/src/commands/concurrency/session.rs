//! The session shared by `lock` and `elect`: a lease that is kept alive, and a queue of keys under
//! a name.
//!
//! The queue is ordered by create revision. Each client watches only the key directly ahead of its
//! own.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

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
    /// When the lease expires unless it is renewed.
    expiry: Cell<Instant>,
}

impl Session {
    pub async fn new(client: Client, ttl: i64) -> Result<Self, Failure> {
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let sent_at = Instant::now();
        let granted = rpc!(client, Never, lease.lease_grant(request))?;
        let expiry = Cell::new(sent_at + renewal::duration(granted.ttl));
        Ok(Self { client: Rc::new(client), lease: granted.id, ttl: granted.ttl, expiry })
    }

    /// Renews the lease. Returns when renewal fails, the lease is gone, or no response arrives
    /// within its TTL.
    pub async fn keep_alive(&self) {
        loop {
            tokio::time::sleep(renewal::between_renewals(self.ttl)).await;
            let sent_at = Instant::now();
            match renewal::renew_before(&self.client, self.lease, self.expiry.get()).await {
                Ok(response) if response.ttl > 0 => {
                    self.expiry.set(sent_at + renewal::duration(response.ttl));
                }
                _ => return,
            }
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
            () = self.keep_alive() => Err(expired),
            signal = interrupted() => {
                signal?;
                self.leave(entry).await?;
                Err(Failure::error("context canceled"))
            }
        }
    }

    /// Keeps the turn until an interrupt. Fails with `expired` if the lease expires first.
    pub async fn hold(&self, entry: &QueueEntry, expired: Failure) -> Result<(), Failure> {
        tokio::select! {
            signal = interrupted() => {
                signal?;
                self.leave(entry).await
            }
            () = self.keep_alive() => Err(expired),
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

    pub async fn leave(&self, entry: &QueueEntry) -> Result<(), Failure> {
        let client = &self.client;
        let request = pb::DeleteRangeRequest { key: entry.key.clone(), ..Default::default() };
        rpc!(client, Never, kv.delete_range(request))?;
        Ok(())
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

async fn wait_until_deleted(client: &Client, key: Bytes, from: i64) -> Result<(), Failure> {
    let mut stream = WatchStream::open(client, key_request(key, from)).await?;
    while let Some(response) = stream.next(client).await? {
        if response.canceled {
            return Err(Failure::error("lost watcher waiting for delete"));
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
                return Err(Failure::error("elect: observer lost"));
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
        let put = response.events.into_iter().find(|event| event.r#type == EventType::Put as i32);
        if let Some(pair) = put.and_then(|event| event.kv) {
            return Ok((response.header, pair));
        }
    }
    Err(Failure::error("elect: observer lost"))
}
