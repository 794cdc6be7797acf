//! The modules' access to the KV machine: reads its keys, extracts operations and events from its
//! requests and outcomes, and turns the modules' writes into one request.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_storage::{Overlay, StorageError, Tables, View};
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;
use proto::instar::kv::request::Kind;

use crate::apply::events::event::REVISION_KEY_BYTES;
use crate::apply::events::feed::KEYS;
use crate::apply::internal_request::internal_request;
use crate::runtime::{
    CallError, Fault, KeyValue, Keys, Operation, Outcome, Querier, QueryError, Written,
};

/// etcd's range end for "all following keys". It is also the smallest possible key.
const NO_END: &[u8] = &[0];

/// Reads the machine's keys in one view.
pub struct MachineKeys {
    pub view: Arc<View>,
    pub reader: Querier,
}

impl Keys for MachineKeys {
    fn range(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: u32,
        fuel: u64,
    ) -> Result<(Vec<KeyValue>, u64), CallError> {
        if limit == 0 {
            return Ok((Vec::new(), 0));
        }
        let first = if start.is_empty() { NO_END } else { start };
        let range_end = match end {
            None => Bytes::new(),
            Some([]) => Bytes::from_static(NO_END),
            Some(end) => Bytes::copy_from_slice(end),
        };
        let range = pb::RangeRequest {
            key: Bytes::copy_from_slice(first),
            range_end,
            limit: i64::from(limit),
            ..Default::default()
        };
        let request = etcd(InternalRaftRequest { range: Some(range), ..Default::default() });
        let result = self.reader.query_within(&self.view, &request, fuel);
        let (reply, used) = result.map_err(|error| match error {
            QueryError::Failed(error) => error,
            QueryError::Rejected(rejection) => Fault::new(rejection.message).into(),
        })?;
        let response = pb::RangeResponse::decode(reply.body)
            .map_err(|_| Fault::new("the machine gave no keys for it to read"))?;
        Ok((response.kvs.into_iter().map(key_value).collect(), used))
    }
}

fn key_value(kv: proto::mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision as u64,
        mod_revision: kv.mod_revision as u64,
        version: kv.version as u64,
        lease: kv.lease,
    }
}

/// A module acts under its own grants, not under its caller's permissions.
fn etcd(request: InternalRaftRequest) -> Bytes {
    internal_request(Kind::Etcd(request))
}

/// The transaction that performs a call's writes.
pub fn txn(written: &Written) -> Bytes {
    let txn = pb::TxnRequest { success: operations_for(written), ..Default::default() };
    etcd(InternalRaftRequest { txn: Some(txn), ..Default::default() })
}

/// Appends operations to a request. They are applied in the same revision.
pub fn with_also(request: &Bytes, written: &Written) -> Bytes {
    let also = kv::Also { operations: operations_for(written) };
    // Concatenating protobuf messages merges their fields.
    [request, &*also.encode_to_vec()].concat().into()
}

/// Shortens a lease expiry that produced too many events. The first attempt drops the last lease,
/// at which the machine stopped because of the key count. A retry halves the list. The leader
/// proposes the remaining leases again, as it does when the machine leaves some. Returns `None` for
/// other requests, or if no lease would remain.
pub fn with_fewer_leases(request: &Bytes, outcome: &Outcome, is_retry: bool) -> Option<Bytes> {
    let request = kv::Request::decode(request.clone()).ok()?;
    let Some(Kind::LeaseExpiry(mut expiry)) = request.kind else { return None };
    let reply = outcome.response.as_ref().ok()?;
    let ended = kv::LeaseExpiryProgress::decode(reply.clone()).ok()?.handled as usize;
    let ended = ended.min(expiry.leases.len());
    let fewer = if is_retry { ended / 2 } else { ended.saturating_sub(1) };
    expiry.leases.truncate(fewer);
    let request = kv::Request { kind: Some(Kind::LeaseExpiry(expiry)) };
    (fewer > 0).then(|| request.encode_to_vec().into())
}

fn operations_for(written: &Written) -> Vec<pb::RequestOp> {
    let operation = |(key, value): (&Bytes, &Option<(Bytes, i64)>)| {
        let key = key.clone();
        let request = match value.clone() {
            Some((value, lease)) => {
                Op::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
            }
            None => Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
        };
        pb::RequestOp { request: Some(request) }
    };
    written.keys.iter().map(operation).collect()
}

/// The effects that a request may have on keys.
pub enum Effects {
    /// These operations. For a transaction, those of both branches.
    Operations(Vec<Operation>),
    /// It ends leases, so it may delete keys that it does not name.
    OfLeases,
    /// It writes no keys.
    Nothing,
}

pub fn effects(request: &Bytes) -> Effects {
    let Ok(request) = kv::Request::decode(request.clone()) else { return Effects::Nothing };
    let request = match request.kind {
        Some(Kind::Etcd(request)) => request,
        Some(Kind::LeaseExpiry(_)) => return Effects::OfLeases,
        _ => return Effects::Nothing,
    };
    if request.lease_revoke.is_some() {
        return Effects::OfLeases;
    }
    let mut operations = Vec::new();
    operations.extend(request.put.map(put));
    operations.extend(request.delete_range.map(delete));
    let mut txns: Vec<_> = request.txn.into_iter().collect();
    while let Some(txn) = txns.pop() {
        for operation in txn.success.into_iter().chain(txn.failure) {
            match operation.request {
                Some(Op::RequestPut(request)) => operations.push(put(request)),
                Some(Op::RequestDeleteRange(request)) => operations.push(delete(request)),
                Some(Op::RequestTxn(nested)) => txns.push(nested),
                Some(Op::RequestRange(_)) | None => {}
            }
        }
    }
    match operations.is_empty() {
        true => Effects::Nothing,
        false => Effects::Operations(operations),
    }
}

fn put(request: pb::PutRequest) -> Operation {
    Operation::Put { key: request.key, value: request.value, lease: request.lease }
}

fn delete(request: pb::DeleteRangeRequest) -> Operation {
    let range_end = match &*request.range_end {
        [] => None,
        NO_END => Some(Bytes::new()),
        _ => Some(request.range_end),
    };
    Operation::Delete { key: request.key, range_end }
}

/// Whether an operation may touch a key under a prefix.
pub fn touches(operation: &Operation, prefix: &[u8]) -> bool {
    match operation {
        Operation::Put { key, .. } | Operation::Delete { key, range_end: None } => {
            key.starts_with(prefix)
        }
        Operation::Delete { key, range_end: Some(end) } => {
            let starts_after = **key > *prefix && !key.starts_with(prefix);
            !starts_after && (end.is_empty() || (**end > *prefix && end > key))
        }
    }
}

/// The keys that an outcome changed, with `None` for deleted ones. Its writes are in `overlay`.
pub fn touched(
    overlay: &Overlay,
    outcome: &Outcome,
) -> Result<BTreeMap<Bytes, Option<KeyValue>>, StorageError> {
    let mut touched = BTreeMap::new();
    let Some(keys) = overlay.base().table_named(KEYS) else { return Ok(touched) };
    for row in outcome.events.iter().filter(|row| row.table == keys) {
        let mut decoded = Ok(proto::mvccpb::KeyValue::default());
        overlay.get(row.table, &row.key, &mut |value| {
            decoded = proto::mvccpb::KeyValue::decode(value);
        })?;
        let kv = decoded.map_err(|error| StorageError::corrupt("the machine's keys", error))?;
        let is_delete = row.key.len() > REVISION_KEY_BYTES;
        touched.insert(kv.key.clone(), (!is_delete).then(|| key_value(kv)));
    }
    Ok(touched)
}
