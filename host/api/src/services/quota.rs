//! The database quota (server/storage/quota.go). A request that could exceed it is rejected and
//! raises the NOSPACE alarm. Until the alarm is disarmed, every member rejects requests that grow
//! the database.
//!
//! A replica only rejects the request. Its quota may be smaller than that of the voters, and it must
//! not stop them.
//!
//! etcd compares the quota with its file's size. Instar compares it with the keys and values of the
//! rows, which etcd's file holds too, so whatever fits in etcd fits here.
//!
//! Only here does the host decode a whole put or transaction, and only near the quota: nothing is
//! decoded while the worst-case cost for the message's size fits.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{Alarm, AlarmKind};

use crate::backend::{KvBackend, MemberBackend};
use crate::context::Service;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest};
use crate::identity::Principal;
use crate::settings::Settings;

/// etcd's estimate of the overhead per key.
const KV_OVERHEAD_BYTES: u64 = 256;
/// etcd's estimate of the size of a lease.
const LEASE_OVERHEAD_BYTES: u64 = 64;
/// The smallest encoded put in a transaction: the tags and lengths of two empty messages.
const SMALLEST_OP_BYTES: u64 = 4;

/// The effective quota. A negative value disables it.
pub(crate) fn quota_bytes(settings: &Settings) -> i64 {
    instar_config::effective_quota(settings.quota_backend_bytes)
}

/// Rejects a request that would exceed the quota.
pub(crate) async fn check<C: KvBackend>(
    service: &Service<C>,
    kind: EtcdRequest,
    message: &Bytes,
) -> Result<(), Status> {
    if has_room(service, max_cost(kind, message.len() as u64))
        || has_room(service, cost(kind, message))
    {
        return Ok(());
    }
    if !service.backend.raft_status().is_replica {
        raise_alarm(service).await;
    }
    Err(no_space())
}

fn no_space() -> Status {
    Status::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
}

/// Call this before a module's procedure. Its writes are unknown in advance and it may free space,
/// so it still runs: under the alarm it is rejected if it puts keys or adds to its own rows. Only a
/// replica rejects the call, because it raises no alarm.
pub(crate) async fn check_procedure<C: KvBackend>(
    service: &Service<C>,
    argument: &Bytes,
) -> Result<(), Status> {
    if has_room(service, KV_OVERHEAD_BYTES + argument.len() as u64) {
        return Ok(());
    }
    if service.backend.raft_status().is_replica {
        return Err(no_space());
    }
    raise_alarm(service).await;
    Ok(())
}

/// Rejects a component that would exceed the quota. Raises no alarm, because other writes may still
/// fit.
pub(crate) fn check_component<C: MemberBackend>(
    service: &Service<C>,
    component: &Bytes,
) -> Result<(), Status> {
    if has_room(service, component.len() as u64) {
        return Ok(());
    }
    let message = format!(
        "instar: the database has no room for a component of {} bytes: compact it, or start the members \
         with a larger --quota-backend-bytes",
        component.len()
    );
    Err(Status::new(Code::ResourceExhausted, message))
}

fn has_room<C: MemberBackend>(service: &Service<C>, cost: u64) -> bool {
    let Ok(quota_bytes) = u64::try_from(quota_bytes(&service.settings)) else { return true };
    cost == 0 || service.backend.db_size_in_use_bytes().saturating_add(cost) < quota_bytes
}

async fn raise_alarm<C: KvBackend>(service: &Service<C>) {
    // Otherwise each rejected request would add an entry to the log, and a warning on every member.
    let own = Alarm { member_id: service.settings.member_id, kind: AlarmKind::NoSpace };
    if service.backend.alarms().contains(&own) {
        return;
    }
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: service.settings.member_id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let request = wire::etcd_request(EtcdRequest::Alarm, &alarm.encode_to_vec());
    if let Err(error) = service.backend.propose(Principal::host().attach(request), None).await {
        tracing::warn!(error = %error, "database quota exceeded, but raising the NOSPACE alarm failed");
    }
}

/// An upper bound on the cost of a request of this size. 0 for kinds that add no data.
fn max_cost(kind: EtcdRequest, message_bytes: u64) -> u64 {
    match kind {
        EtcdRequest::Put => KV_OVERHEAD_BYTES + message_bytes,
        EtcdRequest::Txn => message_bytes / SMALLEST_OP_BYTES * KV_OVERHEAD_BYTES + message_bytes,
        EtcdRequest::LeaseGrant => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

/// A request's cost by etcd's formula. One that prost rejects costs as much as a put of its size:
/// the state machine may still apply it, because it skips fields of the wrong wire type.
fn cost(kind: EtcdRequest, message: &Bytes) -> u64 {
    let by_size = max_cost(EtcdRequest::Put, message.len() as u64);
    let message = message.clone();
    match kind {
        EtcdRequest::Put => pb::PutRequest::decode(message).map_or(by_size, |put| put_cost(&put)),
        EtcdRequest::Txn => pb::TxnRequest::decode(message).map_or(by_size, |txn| txn_cost(&txn)),
        EtcdRequest::LeaseGrant => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

fn put_cost(put: &pb::PutRequest) -> u64 {
    KV_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

/// The cost of the more expensive branch. prost limits the nesting depth.
fn txn_cost(txn: &pb::TxnRequest) -> u64 {
    let branch = |ops: &[pb::RequestOp]| {
        let cost = |op: &pb::RequestOp| match &op.request {
            Some(Op::RequestPut(put)) => put_cost(put),
            Some(Op::RequestTxn(txn)) => txn_cost(txn),
            _ => 0,
        };
        ops.iter().map(cost).sum::<u64>()
    };
    branch(&txn.success).max(branch(&txn.failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_match_etcd() {
        let put = |value_bytes| pb::PutRequest {
            key: "key".into(),
            value: vec![0; value_bytes].into(),
            ..Default::default()
        };
        let op = |request| pb::RequestOp { request: Some(request) };
        let inner = pb::TxnRequest {
            success: vec![op(Op::RequestPut(put(1)))],
            failure: vec![op(Op::RequestPut(put(2))), op(Op::RequestPut(put(3)))],
            ..Default::default()
        };
        let outer = pb::TxnRequest {
            success: vec![op(Op::RequestTxn(inner)), op(Op::RequestRange(Default::default()))],
            failure: vec![op(Op::RequestPut(put(100)))],
            ..Default::default()
        };
        let encoded = |message: &dyn Fn() -> Vec<u8>| Bytes::from(message());
        let cases = [
            (EtcdRequest::Put, encoded(&|| put(10).encode_to_vec()), 269),
            (EtcdRequest::Put, Bytes::new(), 256),
            (EtcdRequest::Txn, encoded(&|| outer.encode_to_vec()), 2 * 256 + 3 + 2 + 3 + 3),
            (EtcdRequest::Txn, Bytes::new(), 0),
            // `lease` with the wire type of bytes, and `compare` with that of a number.
            (EtcdRequest::Put, Bytes::from_static(b"\x0a\x01k\x1a\x00"), 261),
            (EtcdRequest::Txn, Bytes::from_static(b"\x08\x01\x12\x02\x12\x00"), 262),
            (EtcdRequest::DeleteRange, Bytes::new(), 0),
            (EtcdRequest::LeaseGrant, Bytes::new(), 64),
            (EtcdRequest::LeaseRevoke, Bytes::new(), 0),
        ];
        for (kind, message, expected) in cases {
            assert_eq!(cost(kind, &message), expected, "{kind:?}");
            assert!(max_cost(kind, message.len() as u64) >= expected, "{kind:?}");
        }
        // The worst case: the most puts in the fewest bytes.
        let empty = pb::TxnRequest {
            success: vec![op(Op::RequestPut(pb::PutRequest::default())); 100],
            ..Default::default()
        };
        let message = Bytes::from(empty.encode_to_vec());
        assert_eq!(message.len() as u64, 100 * SMALLEST_OP_BYTES);
        assert_eq!(cost(EtcdRequest::Txn, &message), 25_600);
        assert!(max_cost(EtcdRequest::Txn, message.len() as u64) >= 25_600);
    }
}
