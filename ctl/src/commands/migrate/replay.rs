//! What the old cluster did, done by the new one: a revision is one request, however much has changed in it.
//!
//! Each request does nothing the second time, so that it may be sent again when a server is lost.

use std::time::Instant;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::{BEGIN_ANEW, Migration};
use crate::commands::ask;
use crate::commands::kv::watching::Watching;
use crate::failure::Failure;

/// The operations that a server allows a transaction by default. Each level of nesting takes from them.
const OPERATIONS_MAX: usize = 128;

impl Migration {
    /// Follows the old cluster.
    pub(super) async fn replay(&self) -> Result<(), Failure> {
        let request = pb::WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.at() + 1,
            ..Default::default()
        };
        let mut watching = Watching::begin(&self.old, request).await?;
        while let Some(response) = watching.next(&self.old).await? {
            if response.compact_revision != 0 {
                let message = "the old cluster was compacted beyond what the new one has";
                return Err(Failure::error(message).with_hint(BEGIN_ANEW));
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
                self.grant(lease).await?;
            }
        }
        let header = match self.whole_range(events).await? {
            Some(request) => {
                ask!(self.new, Idempotent, kv.delete_range(request)).map(|response| response.header)
            }
            None => {
                let request = transaction(revision, events);
                ask!(self.new, Idempotent, kv.txn(request)).map(|response| response.header)
            }
        };
        let header = header.map_err(|failure| {
            let hint =
                "if it is too large, the new cluster needs the old one's --max-request-bytes";
            failure.map(|why| format!("revision {revision}: {why}")).with_hint(hint)
        })?;
        let made = header.map_or(0, |header| header.revision);
        if made != revision {
            let message = format!("revision {revision} became {made}: something else has written");
            return Err(Failure::error(message).with_hint(BEGIN_ANEW));
        }
        self.revision.send_replace(revision);
        Ok(())
    }

    /// Many deletions, if they are all keys that the new cluster has between the first and the last.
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
        let found = ask!(self.new, Reading, kv.range(request))?;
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

/// The events of a revision as one transaction, in their order.
fn transaction(revision: i64, events: &[Event]) -> pb::TxnRequest {
    // Deletions do nothing the second time by themselves.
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
    let (key, value, lease) = (pair.key, pair.value, pair.lease);
    let request = match is_deletion(event) {
        true => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
        false => Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() }),
    };
    pb::RequestOp { request: Some(request) }
}

/// Any number of operations, in lists that a server allows: what is too much for one stands in transactions within it.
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

    /// The keys in their order, if no list is longer than etcd allows: each level leaves the next what it does not take.
    fn flat(operations: &[pb::RequestOp], allowed: usize, keys: &mut Vec<Bytes>) {
        assert!(
            operations.len() <= allowed,
            "{} operations where {allowed} may be",
            operations.len()
        );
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
    fn a_revision_of_any_size_is_one_transaction() {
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
