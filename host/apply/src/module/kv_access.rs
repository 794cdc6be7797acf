//! Translates between modules and the KV machine: extracts operations and events from its requests
//! and outcomes, and turns the modules' writes into requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use instar_runtime::{KeyValue, Operation, Written};
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv;
use proto::instar::kv::request::Kind;

use crate::internal_request::internal_request;
use crate::limits::{MODULE_EVENT_BYTES, MODULE_EVENTS};

/// etcd's range end for "all following keys". It is also the smallest possible key.
pub(super) const NO_END: &[u8] = &[0];

/// A module's writes, as in [`Written::keys`].
pub type KeyWrites = BTreeMap<Bytes, Option<(Bytes, i64)>>;
/// The writes of several modules.
pub(super) type AddedKeys<'a> = BTreeMap<&'a Bytes, &'a Option<(Bytes, i64)>>;

pub(super) fn key_value(kv: proto::mvccpb::KeyValue) -> KeyValue {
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
pub(super) fn etcd(request: InternalRaftRequest) -> Bytes {
    internal_request(Kind::Etcd(request))
}

/// The transaction that performs a call's writes.
pub fn txn(written: &Written) -> Bytes {
    let txn = pb::TxnRequest { success: operations_for(&written.keys), ..Default::default() };
    etcd(InternalRaftRequest { txn: Some(txn), ..Default::default() })
}

pub fn lease_grant(id: i64, ttl_s: u32, holder: Option<kv::Identity>) -> Bytes {
    let lease_grant = Some(pb::LeaseGrantRequest { id, ttl: ttl_s.into() });
    let request = etcd(InternalRaftRequest { lease_grant, ..Default::default() });
    with_fields(request, &kv::Asker { identity: holder, by_host: false }.encode_to_vec())
}

/// Appends encoded fields to a request.
pub(super) fn with_fields(request: Bytes, fields: &[u8]) -> Bytes {
    if fields.is_empty() { request } else { [&request, fields].concat().into() }
}

pub fn lease_revoke(id: i64) -> Bytes {
    let lease_revoke = Some(pb::LeaseRevokeRequest { id });
    etcd(InternalRaftRequest { lease_revoke, ..Default::default() })
}

/// The caller of a request. A malformed request has none.
pub fn asker(request: &Bytes) -> kv::Asker {
    kv::Asker::decode(request.clone()).unwrap_or_default()
}

/// A request that needs the same permissions as a put, delete or transaction, but does nothing: it
/// is the branch of a transaction that is never taken.
pub fn permission_check(request: &Bytes) -> Option<Bytes> {
    let Kind::Etcd(original) = kv::Request::decode(request.clone()).ok()?.kind? else {
        return None;
    };
    let InternalRaftRequest { put, delete_range, txn, .. } = original;
    let operation = put.map(Op::RequestPut).or(delete_range.map(Op::RequestDeleteRange));
    let failure = vec![pb::RequestOp { request: operation.or(txn.map(Op::RequestTxn)) }];
    Some(txn_of(pb::TxnRequest { failure, ..Default::default() }, &asker(request)))
}

/// A transaction with the permissions of `asker`.
pub(super) fn txn_of(txn: pb::TxnRequest, asker: &kv::Asker) -> Bytes {
    let kind = Some(Kind::Etcd(InternalRaftRequest { txn: Some(txn), ..Default::default() }));
    [kv::Request { kind }.encode_to_vec(), asker.encode_to_vec()].concat().into()
}

/// The operations of a transaction that has one branch and is not nested, as transactions without comparisons.
pub(super) fn pages(request: &Bytes) -> Option<Vec<Bytes>> {
    let Kind::Etcd(etcd) = kv::Request::decode(request.clone()).ok()?.kind? else { return None };
    let pb::TxnRequest { success, failure, .. } = etcd.txn?;
    let is_nested = success.iter().any(|it| matches!(it.request, Some(Op::RequestTxn(_))));
    if is_nested || !failure.is_empty() {
        return None;
    }
    let mut pages = Vec::<Vec<pb::RequestOp>>::new();
    let mut bytes = 0;
    for operation in success {
        bytes += operation.encoded_len();
        match pages.last_mut() {
            Some(page) if page.len() < MODULE_EVENTS && bytes <= MODULE_EVENT_BYTES => {
                page.push(operation);
            }
            _ => {
                bytes = operation.encoded_len();
                pages.push(vec![operation]);
            }
        }
    }
    let asker = asker(request);
    let page = |success| txn_of(pb::TxnRequest { success, ..Default::default() }, &asker);
    Some(pages.into_iter().map(page).collect())
}

/// Appends operations, which are applied in the same revision, and then encoded fields to a request.
pub(super) fn with_also(request: &Bytes, added: &AddedKeys<'_>, fields: &[u8]) -> Bytes {
    let mut command = request.to_vec();
    // Concatenating protobuf messages merges their fields, so only one operation is in memory twice.
    for (key, write) in added {
        command.extend(kv::Also { operations: vec![operation(key, write)] }.encode_to_vec());
    }
    command.extend(fields);
    command.into()
}

/// Shortens a lease expiry that produced too many events. The first attempt drops the last lease,
/// at which the machine stopped because of the key count. A retry halves the list. The leader
/// proposes the remaining leases again, as it does when the machine leaves some. Returns `None` for
/// other requests, or if no lease would remain.
pub fn with_fewer_leases(request: &Bytes, response: &Bytes, is_retry: bool) -> Option<Bytes> {
    let mut leases = handled_leases(request, response)?;
    let fewer = if is_retry { leases.len() / 2 } else { leases.len().saturating_sub(1) };
    leases.truncate(fewer);
    if leases.is_empty() { None } else { Some(expiry(leases)) }
}

/// Splits a lease expiry into one request for each lease that the machine handled. Returns `None`
/// for other requests, and if there is only one such lease.
pub fn single_expiries(request: &Bytes, response: &Bytes) -> Option<Vec<Bytes>> {
    let leases = handled_leases(request, response).filter(|leases| leases.len() > 1)?;
    Some(leases.into_iter().map(|lease| expiry(vec![lease])).collect())
}

fn handled_leases(request: &Bytes, response: &Bytes) -> Option<Vec<kv::lease_expiry::Lease>> {
    let Kind::LeaseExpiry(mut expiry) = kv::Request::decode(request.clone()).ok()?.kind? else {
        return None;
    };
    expiry
        .leases
        .truncate(kv::LeaseExpiryProgress::decode(response.clone()).ok()?.handled as usize);
    Some(expiry.leases)
}

fn expiry(leases: Vec<kv::lease_expiry::Lease>) -> Bytes {
    kv::Request { kind: Some(Kind::LeaseExpiry(kv::LeaseExpiry { leases })) }.encode_to_vec().into()
}

pub(super) fn operations_for(keys: &KeyWrites) -> Vec<pb::RequestOp> {
    keys.iter().map(|(key, write)| operation(key, write)).collect()
}

fn operation(key: &Bytes, write: &Option<(Bytes, i64)>) -> pb::RequestOp {
    let key = key.clone();
    let request = match write.clone() {
        Some((value, lease)) => {
            Op::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
        }
        None => Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
    };
    pb::RequestOp { request: Some(request) }
}

/// The effects that a request may have on keys.
pub enum Effects {
    /// These operations. For a transaction, those of both branches.
    Operations(Vec<Requested>),
    /// It ends leases, so it may delete keys that it does not name.
    OfLeases { is_expiry: bool },
    /// It writes no keys.
    Nothing,
    /// The host cannot decode it. The machine may still apply it: like etcd, it skips fields of the
    /// wrong type, and allows deeper nesting.
    Unknown,
}

/// An operation, and whether it is a put that keeps the key's value or lease.
pub struct Requested {
    pub operation: Operation,
    pub keeps_value: bool,
    pub keeps_lease: bool,
}

pub fn effects(request: &Bytes) -> Effects {
    let Ok(request) = kv::Request::decode(request.clone()) else { return Effects::Unknown };
    let request = match request.kind {
        Some(Kind::Etcd(request)) => request,
        Some(Kind::LeaseExpiry(_)) => return Effects::OfLeases { is_expiry: true },
        _ => return Effects::Nothing,
    };
    if request.lease_revoke.is_some() {
        return Effects::OfLeases { is_expiry: false };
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
    if operations.is_empty() { Effects::Nothing } else { Effects::Operations(operations) }
}

fn put(request: pb::PutRequest) -> Requested {
    let pb::PutRequest { key, value, lease, ignore_value, ignore_lease, .. } = request;
    let operation = Operation::Put { key, value, lease };
    Requested { operation, keeps_value: ignore_value, keeps_lease: ignore_lease }
}

fn delete(request: pb::DeleteRangeRequest) -> Requested {
    let range_end = match &*request.range_end {
        [] => None,
        NO_END => Some(Bytes::new()),
        _ => Some(request.range_end),
    };
    let operation = Operation::Delete { key: request.key, range_end };
    Requested { operation, keeps_value: false, keeps_lease: false }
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
