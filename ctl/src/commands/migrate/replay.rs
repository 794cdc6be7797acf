//! Replays the old cluster's revisions on the new one. Each revision becomes one request, whatever
//! its size.
//!
//! Every request is idempotent, so it can be retried after a lost connection.

use std::cell::Cell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::sync::watch;

use super::leases::LeaseMirror;
use crate::client::Client;
use crate::commands::rpc;
use crate::commands::support::watch_stream::WatchStream;
use crate::failure::Failure;

/// The hint for a copy that can no longer equal the original.
pub const START_OVER: &str = "start over with new data directories";

/// The default `--max-txn-ops`. Nested transactions share this limit.
const OPERATIONS_MAX: usize = 128;

pub struct Replayer<'a> {
    old: &'a Client,
    new: &'a Client,
    leases: &'a LeaseMirror<'a>,
    /// The revision up to which the new cluster has everything.
    revision: watch::Sender<i64>,
    /// When the old cluster's latest revision was received.
    written: Cell<Instant>,
}

impl<'a> Replayer<'a> {
    /// `revision` is the new cluster's current revision.
    pub fn new(
        old: &'a Client,
        new: &'a Client,
        leases: &'a LeaseMirror<'a>,
        revision: i64,
    ) -> Self {
        let revision = watch::Sender::new(revision);
        let written = Cell::new(Instant::now());
        Self { old, new, leases, revision, written }
    }

    /// The last revision replayed.
    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Waits until `goal` has been replayed.
    pub async fn wait_for(&self, goal: i64) {
        // Cannot fail: `self` holds the sender.
        drop(self.revision.subscribe().wait_for(|revision| *revision >= goal).await);
    }

    pub fn since_last_write(&self) -> Duration {
        self.written.get().elapsed()
    }

    /// Watches the old cluster and replays each revision.
    pub async fn run(&self) -> Result<(), Failure> {
        let request = pb::WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.revision() + 1,
            ..Default::default()
        };
        let mut stream = WatchStream::open(self.old, request).await?;
        while let Some(response) = stream.next(self.old).await? {
            if response.compact_revision != 0 {
                let message = "the old cluster was compacted past the new cluster's revision";
                return Err(Failure::error(message).with_hint(START_OVER));
            }
            if response.canceled {
                let message =
                    format!("the old cluster ended the watch: {}", response.cancel_reason);
                return Err(Failure::error(message));
            }
            for events in response.events.chunk_by(|a, b| revision(a) == revision(b)) {
                self.replay_revision(revision(&events[0]), events).await?;
            }
        }
        Err(Failure::error("the old cluster ended the watch"))
    }

    async fn replay_revision(&self, revision: i64, events: &[Event]) -> Result<(), Failure> {
        self.written.set(Instant::now());
        for event in events {
            let lease = event.kv.as_ref().map_or(0, |pair| pair.lease);
            if lease != 0 {
                self.leases.grant(lease).await?;
            }
        }
        let header = match self.whole_range(events).await? {
            Some(request) => {
                rpc!(self.new, Idempotent, kv.delete_range(request)).map(|response| response.header)
            }
            None => {
                let request = transaction(revision, events);
                rpc!(self.new, Idempotent, kv.txn(request)).map(|response| response.header)
            }
        };
        let header = header.map_err(|failure| {
            let hint = "if the request is too large, give the new cluster the old one's \
                 --max-request-bytes";
            failure.map(|why| format!("revision {revision}: {why}")).with_hint(hint)
        })?;
        let made = header.map_or(0, |header| header.revision);
        if made != revision {
            let message = format!(
                "revision {revision} was replayed as {made}: another client wrote to the new cluster"
            );
            return Err(Failure::error(message).with_hint(START_OVER));
        }
        self.revision.send_replace(revision);
        Ok(())
    }

    /// Returns a single range deletion for a large revision that deletes every key between its
    /// first and last.
    async fn whole_range(
        &self,
        events: &[Event],
    ) -> Result<Option<pb::DeleteRangeRequest>, Failure> {
        let is_range = events.len() > OPERATIONS_MAX
            && events.iter().all(is_deletion)
            && events.is_sorted_by(|a, b| key(a) < key(b));
        let (Some(first), Some(last), true) = (events.first(), events.last(), is_range) else {
            return Ok(None);
        };
        let key_range = (key(first), Bytes::from([&key(last)[..], b"\0"].concat()));
        let (key, range_end) = key_range.clone();
        let request = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
        let found = rpc!(self.new, Read, kv.range(request))?;
        let (key, range_end) = key_range;
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        Ok((usize::try_from(found.count) == Ok(events.len())).then_some(request))
    }
}

fn revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |pair| pair.mod_revision)
}

fn key(event: &Event) -> Bytes {
    event.kv.as_ref().map(|pair| pair.key.clone()).unwrap_or_default()
}

fn is_deletion(event: &Event) -> bool {
    event.r#type == EventType::Delete as i32
}

/// Converts the events of a revision into one transaction, in order.
fn transaction(revision: i64, events: &[Event]) -> pb::TxnRequest {
    // Deletions are idempotent already. Puts need a guard.
    let first_put = events.iter().find(|event| !is_deletion(event));
    let is_new = first_put.map(|event| pb::Compare {
        result: CompareResult::Less as i32,
        target: CompareTarget::Mod as i32,
        key: key(event),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(revision)),
    });
    let operations = events.iter().map(operation).collect();
    pb::TxnRequest {
        compare: is_new.into_iter().collect(),
        success: nested(operations),
        failure: Vec::new(),
    }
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
}
