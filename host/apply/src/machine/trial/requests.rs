//! Builders of the requests that trials and the checks of `machine test` send.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::instar::kv::request::Kind;
use proto::instar::kv::{self, Asker, Request};

/// A message that can be sent to a state machine.
pub trait IntoKind {
    fn into_kind(self) -> Kind;
}

impl IntoKind for Kind {
    fn into_kind(self) -> Kind {
        self
    }
}

/// Implements [`IntoKind`] for the fields of etcd's `InternalRaftRequest`.
macro_rules! etcd_requests {
    ($($field:ident: $message:ident,)*) => {$(
        impl IntoKind for pb::$message {
            fn into_kind(self) -> Kind {
                Kind::Etcd(InternalRaftRequest { $field: Some(self), ..Default::default() })
            }
        }
    )*};
}

etcd_requests! {
    range: RangeRequest,
    put: PutRequest,
    delete_range: DeleteRangeRequest,
    txn: TxnRequest,
    compaction: CompactionRequest,
    lease_grant: LeaseGrantRequest,
    lease_revoke: LeaseRevokeRequest,
    lease_checkpoint: LeaseCheckpointRequest,
    alarm: AlarmRequest,
    auth_enable: AuthEnableRequest,
    auth_disable: AuthDisableRequest,
    auth_status: AuthStatusRequest,
    auth_user_add: AuthUserAddRequest,
    auth_user_get: AuthUserGetRequest,
    auth_user_list: AuthUserListRequest,
    auth_user_delete: AuthUserDeleteRequest,
    auth_user_change_password: AuthUserChangePasswordRequest,
    auth_user_grant_role: AuthUserGrantRoleRequest,
    auth_user_revoke_role: AuthUserRevokeRoleRequest,
    auth_role_add: AuthRoleAddRequest,
    auth_role_get: AuthRoleGetRequest,
    auth_role_list: AuthRoleListRequest,
    auth_role_delete: AuthRoleDeleteRequest,
    auth_role_grant_permission: AuthRoleGrantPermissionRequest,
    auth_role_revoke_permission: AuthRoleRevokePermissionRequest,
}

pub fn encoded(request: impl IntoKind, caller: &Asker) -> Bytes {
    let request = Request { kind: Some(request.into_kind()) };
    [request.encode_to_vec(), caller.encode_to_vec()].concat().into()
}

/// Builds requests for the keys under a prefix.
#[derive(Clone, Copy)]
pub struct Keys<'a>(pub &'a str);

impl Keys<'_> {
    pub fn key(self, name: &str) -> Bytes {
        format!("{}{name}", self.0).into()
    }

    /// Sorts after every key that the checks write under the prefix.
    pub fn end(self) -> Bytes {
        self.key("~")
    }

    pub fn put(self, name: &str, value: &str) -> pb::PutRequest {
        pb::PutRequest { key: self.key(name), value: value.to_owned().into(), ..Default::default() }
    }

    pub fn get(self, name: &str) -> pb::RangeRequest {
        pb::RangeRequest { key: self.key(name), ..Default::default() }
    }

    pub fn all(self) -> pb::RangeRequest {
        pb::RangeRequest { range_end: self.end(), ..self.get("") }
    }

    pub fn delete(self, name: &str) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest { key: self.key(name), ..Default::default() }
    }

    pub fn compare(self, name: &str, result: CompareResult, operand: TargetUnion) -> pb::Compare {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        pb::Compare {
            result: result.into(),
            target: target.into(),
            key: self.key(name),
            range_end: Bytes::new(),
            target_union: Some(operand),
        }
    }
}

pub fn operations(list: Vec<Op>) -> Vec<pb::RequestOp> {
    list.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect()
}

pub fn txn(compare: Vec<pb::Compare>, success: Vec<Op>, failure: Vec<Op>) -> pb::TxnRequest {
    pb::TxnRequest { compare, success: operations(success), failure: operations(failure) }
}

pub fn compact(revision: i64) -> pb::CompactionRequest {
    pb::CompactionRequest { revision, physical: false }
}

pub fn grant(id: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { id, ttl: 60 }
}

pub fn time_to_live(id: i64) -> Kind {
    Kind::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: true })
}

pub fn hash_kv(revision: i64) -> Kind {
    Kind::HashKv(pb::HashKvRequest { revision })
}

pub fn watch_page(revision: i64, target_bytes: u64) -> Kind {
    Kind::WatchStep(kv::WatchStep { revision, target_bytes })
}

/// A RangeStream with small messages, so that it takes several steps.
pub fn stream(range: pb::RangeRequest) -> Kind {
    let step = kv::RangeStreamStep { range: Some(range), target_bytes: 64, ..Default::default() };
    Kind::RangeStreamStep(step)
}

pub fn etcd_request(command: &[u8]) -> Option<InternalRaftRequest> {
    match Request::decode(command).ok()?.kind? {
        Kind::Etcd(request) => Some(request),
        _ => None,
    }
}

/// A transaction that takes its success branch on any state. `None` for a command that is none, or
/// that does so already.
pub fn without_comparisons(command: &[u8]) -> Option<Bytes> {
    fn strip(txn: &mut pb::TxnRequest) {
        txn.compare.clear();
        for operation in &mut txn.success {
            if let Some(Op::RequestTxn(nested)) = &mut operation.request {
                strip(nested);
            }
        }
    }
    let mut request = etcd_request(command)?;
    let txn = request.txn.as_mut()?;
    let before = txn.encoded_len();
    strip(txn);
    if txn.encoded_len() == before {
        return None;
    }
    let mut stripped = Request { kind: Some(Kind::Etcd(request)) }.encode_to_vec();
    stripped.extend(Asker::decode(command).ok()?.encode_to_vec());
    Some(stripped.into())
}

/// Deletes the first key that a command puts, as the same caller, and then repeats the command.
pub fn recreating(command: &Bytes) -> Vec<Bytes> {
    let (Some(request), Ok(caller)) = (etcd_request(command), Asker::decode(&command[..])) else {
        return Vec::new();
    };
    let operations =
        request.txn.into_iter().flat_map(|txn| txn.success).filter_map(|it| it.request);
    for operation in operations.chain(request.put.map(Op::RequestPut)) {
        if let Op::RequestPut(pb::PutRequest { key, .. }) = operation {
            let delete = encoded(pb::DeleteRangeRequest { key, ..Default::default() }, &caller);
            return vec![delete, without_comparisons(command).unwrap_or(command.clone())];
        }
    }
    Vec::new()
}
