//! The queue of keys under the name of a lock or an election.
//!
//! The queue is ordered by create revision. Each client watches only the key directly ahead of its
//! own. A watch is only a reason to read again: its revision may be compacted, or its token expired.

use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::event::EventType;
use proto::{etcdserverpb as pb, prefix_end};

use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::watch_stream::{WatchStream, key_request};
use crate::failure::{self, Failure};
use crate::go;

/// Each new watch authenticates again, which is expensive for the server.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The failed reads of a holder's key in a row that are reported. A leader change causes fewer.
const READ_FAILURES_REPORTED: u32 = 9;

/// A client's key in the queue.
#[derive(Clone, Debug)]
pub struct Entry {
    pub key: Bytes,
    revision: i64,
    /// The header revision of the latest response that confirmed the key.
    pub confirmed_at: i64,
}

impl Entry {
    /// Puts the key of `lease` under `name`.
    pub async fn enqueue(
        client: &Client,
        name: &str,
        value: &str,
        lease: i64,
    ) -> Result<Self, Failure> {
        let key: Bytes = format!("{name}/{lease:x}").into();
        let value = value.to_owned().into();
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let mut entry = Self { key, revision: 0, confirmed_at: 0 };
        let response = entry.put_if_unchanged(client, put).await?;
        entry.confirmed_at = response.header.map_or(0, |header| header.revision);
        entry.revision = if response.succeeded {
            entry.confirmed_at
        } else {
            // An attempt whose response was lost has created the key.
            entry.read(client).await?.kvs.first().map_or(0, |pair| pair.create_revision)
        };
        Ok(entry)
    }

    /// Attaches the key to another lease, which keeps its place. Returns whether the key exists.
    pub async fn move_to(&self, client: &Client, lease: i64) -> Result<bool, Failure> {
        let put = pb::PutRequest { key: self.key.clone(), lease, ..Default::default() };
        Ok(self.put_if_unchanged(client, put).await?.succeeded)
    }

    async fn put_if_unchanged(
        &self,
        client: &Client,
        put: pb::PutRequest,
    ) -> Result<pb::TxnResponse, Failure> {
        let compare = vec![pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            key: self.key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(self.revision)),
        }];
        let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
        rpc!(client, Idempotent, kv.txn(pb::TxnRequest { compare, success, failure: Vec::new() }))
    }

    pub async fn read(&self, client: &Client) -> Result<pb::RangeResponse, Failure> {
        let request = pb::RangeRequest { key: self.key.clone(), ..Default::default() };
        rpc!(client, Read, kv.range(request))
    }

    /// The revision at which the key is known to exist, if it does.
    async fn confirm(&self, client: &Client) -> Result<Option<i64>, Failure> {
        let response = self.read(client).await?;
        let exists = response.kvs.first().is_some_and(|pair| pair.create_revision == self.revision);
        Ok(exists.then(|| response.header.map_or(0, |header| header.revision)))
    }

    /// Waits until this is the oldest key under `name`, but for other keys only until `deadline`.
    pub async fn wait_for_turn(
        &mut self,
        client: &Client,
        name: &str,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        loop {
            let before = pb::RangeRequest {
                max_create_revision: self.revision - 1,
                ..ordered(name, SortOrder::Descend)
            };
            let response = rpc!(client, Read, kv.range(before))?;
            let now = response.header.map_or(0, |header| header.revision);
            let Some(ahead) = response.kvs.into_iter().next() else { break };
            let changed = next_change(client, key_request(ahead.key, now + 1));
            match deadline {
                None => changed.await,
                Some(deadline) if Instant::now() < deadline => {
                    // After a timeout, the next read decides.
                    _ = tokio::time::timeout_at(deadline.into(), changed).await;
                }
                Some(_) => {
                    let name = go::quote(name.as_bytes());
                    let message = format!("another client holds the lock {name}");
                    return Err(Failure::new(failure::LOCK_HELD, message));
                }
            }
        }
        // The client's own key may have expired in the meantime.
        let confirmed = self.confirm(client).await?;
        self.confirmed_at = confirmed.ok_or_else(|| Failure::error("mutex: session is expired"))?;
        Ok(())
    }

    /// Returns when the key is gone.
    pub async fn deleted(&self, client: &Client) {
        let (mut confirmed_at, mut failures) = (self.confirmed_at, 0);
        loop {
            next_change(client, key_request(self.key.clone(), confirmed_at + 1)).await;
            match self.confirm(client).await {
                Ok(None) => return,
                Ok(Some(now)) => (confirmed_at, failures) = (now, 0),
                Err(failure) => {
                    failures += 1;
                    if failures == READ_FAILURES_REPORTED {
                        err_line!("Warning: cannot check whether the key still exists: {failure}");
                    }
                    tokio::time::sleep(WATCH_RETRY_DELAY).await;
                }
            }
        }
    }

    /// Deletes the key. Returns false if the key is known to have been gone already.
    pub async fn leave(&self, client: &Client) -> Result<bool, Failure> {
        let request = pb::DeleteRangeRequest { key: self.key.clone(), ..Default::default() };
        match rpc!(client, Never, kv.delete_range(request.clone())) {
            Ok(response) => Ok(response.deleted > 0),
            // The first attempt may have deleted the key. An error that lasts is returned now.
            Err(_) => rpc!(client, Idempotent, kv.delete_range(request)).map(|_| true),
        }
    }
}

/// Builds a request for the oldest or newest key under `name`.
fn ordered(name: &str, order: SortOrder) -> pb::RangeRequest {
    let key = Bytes::from(format!("{name}/"));
    pb::RangeRequest {
        range_end: prefix_end(&key),
        key,
        limit: 1,
        sort_order: order as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

/// Returns at the watch's first event, or soon after the watch fails. The caller then reads, and
/// that read reports an error that lasts, such as a missing permission.
async fn next_change(client: &Client, request: pb::WatchCreateRequest) {
    if let Ok(mut stream) = WatchStream::open(client, request).await {
        while let Ok(Some(response)) = stream.next(client).await
            && !response.canceled
        {
            if !response.events.is_empty() {
                return;
            }
        }
    }
    tokio::time::sleep(WATCH_RETRY_DELAY).await;
}

/// Calls `notify` whenever the election's leader or its proposal changes.
pub async fn observe(
    client: &Client,
    name: &str,
    mut notify: impl FnMut(pb::RangeResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut notified_revision = 0;
    let mut notify_once = |header, pair: proto::mvccpb::KeyValue| {
        if std::mem::replace(&mut notified_revision, pair.mod_revision) == pair.mod_revision {
            return Ok(());
        }
        notify(pb::RangeResponse { header, kvs: vec![pair], ..Default::default() })
    };
    'read: loop {
        let oldest = ordered(name, SortOrder::Ascend);
        let response = rpc!(client, Read, kv.range(oldest.clone()))?;
        let next = response.header.map_or(0, |header| header.revision) + 1;
        let mut leader = None;
        if let Some(pair) = response.kvs.into_iter().next() {
            leader = Some(pair.key.clone());
            notify_once(response.header, pair)?;
        }
        let request =
            pb::WatchCreateRequest { range_end: oldest.range_end, ..key_request(oldest.key, next) };
        let mut stream = WatchStream::open(client, request).await?;
        while let Some(response) = stream.next(client).await?
            && !response.canceled
        {
            for event in response.events {
                let pair = event.kv.unwrap_or_default();
                // In an empty queue, the first candidate leads.
                if *leader.get_or_insert_with(|| pair.key.clone()) != pair.key {
                    continue;
                }
                if event.r#type == EventType::Delete as i32 {
                    continue 'read;
                }
                notify_once(response.header, pair)?;
            }
        }
        tokio::time::sleep(WATCH_RETRY_DELAY).await;
    }
}
