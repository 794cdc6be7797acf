//! The quota on the database (server/storage/quota.go): a request that might cross it is refused, and an alarm raised
//! that makes every member refuse what adds to the database until it is disarmed.
//!
//! This is the one place where the host reads a transaction, or a put whole, and only close to the quota: as long as even
//! the most that its bytes could cost would fit, nothing is decoded.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::api::Settings;
use crate::api::auth::identity::Asker;
use crate::api::backend::Backend;
use crate::api::grpc::Service;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::wire::{self, EtcdRequest};

/// etcd's estimate of what it stores beside a key and its value.
const KV_OVERHEAD_BYTES: u64 = 256;
/// etcd's estimate of what a lease takes.
const LEASE_OVERHEAD_BYTES: u64 = 64;
/// The smallest put in a transaction's encoding: the tags and lengths of two empty messages.
const SMALLEST_OP_BYTES: u64 = 4;

/// The quota that is in force; a negative one is none.
pub(crate) fn quota_bytes(settings: &Settings) -> i64 {
    match settings.quota_backend_bytes {
        // etcd's default.
        0 => 2 << 30,
        given => given,
    }
}

/// Refuses a request that the quota has no room for.
pub(crate) async fn check<C: Backend>(
    service: &Service<C>,
    kind: EtcdRequest,
    message: &Bytes,
) -> Result<(), Status> {
    if has_room(service, most_cost(kind, message.len() as u64))
        || has_room(service, cost(kind, message))
    {
        return Ok(());
    }
    raise_alarm(service).await;
    Err(Status::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"))
}

/// To be called before a module's procedure is. What it writes nobody knows before it runs, and perhaps it makes room: so
/// it is let go on, and under the alarm what it puts is refused, be it keys or rows of its own.
pub(crate) async fn check_procedure<C: Backend>(service: &Service<C>, argument: &Bytes) {
    if !has_room(service, KV_OVERHEAD_BYTES + argument.len() as u64) {
        raise_alarm(service).await;
    }
}

/// Refuses a component that the quota has no room for. That is no reason for an alarm: others may go on writing.
pub(crate) fn check_component<C: Backend>(
    service: &Service<C>,
    component: &Bytes,
) -> Result<(), Status> {
    if has_room(service, component.len() as u64) {
        return Ok(());
    }
    let message = format!(
        "instar: the database has no room for a component of {} bytes: compact and defragment it, or start the members \
         with a larger --quota-backend-bytes",
        component.len()
    );
    Err(Status::new(Code::ResourceExhausted, message))
}

fn has_room<C: Backend>(service: &Service<C>, cost: u64) -> bool {
    let Ok(quota_bytes) = u64::try_from(quota_bytes(&service.settings)) else { return true };
    cost == 0 || service.coordinator.db_size_bytes().saturating_add(cost) < quota_bytes
}

async fn raise_alarm<C: Backend>(service: &Service<C>) {
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: service.settings.member_id,
        alarm: pb::AlarmType::Nospace.into(),
    };
    let request = wire::etcd_request(EtcdRequest::Alarm, &alarm.encode_to_vec());
    if let Err(error) = service.coordinator.propose(Asker::host().ask(request)).await {
        tracing::warn!(error = %error, "the database is full, and the alarm cannot be raised");
    }
}

/// What a request of so many bytes costs at most; 0 if its kind adds nothing.
fn most_cost(kind: EtcdRequest, message_bytes: u64) -> u64 {
    match kind {
        EtcdRequest::Put => KV_OVERHEAD_BYTES + message_bytes,
        EtcdRequest::Txn => message_bytes / SMALLEST_OP_BYTES * KV_OVERHEAD_BYTES + message_bytes,
        EtcdRequest::LeaseGrant => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

/// What a request costs, by etcd's reckoning. One that cannot be decoded costs nothing: it is refused elsewhere.
fn cost(kind: EtcdRequest, message: &Bytes) -> u64 {
    match kind {
        EtcdRequest::Put => pb::PutRequest::decode(message.clone()).map_or(0, |put| put_cost(&put)),
        EtcdRequest::Txn => pb::TxnRequest::decode(message.clone()).map_or(0, |txn| txn_cost(&txn)),
        EtcdRequest::LeaseGrant => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

fn put_cost(put: &pb::PutRequest) -> u64 {
    KV_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

/// The dearer one of its branches. prost has bounded the depth.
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
    fn costs_are_etcds() {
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
            (EtcdRequest::Txn, Bytes::from_static(b"\xff"), 0),
            (EtcdRequest::DeleteRange, Bytes::new(), 0),
            (EtcdRequest::LeaseGrant, Bytes::new(), 64),
            (EtcdRequest::LeaseRevoke, Bytes::new(), 0),
        ];
        for (kind, message, expected) in cases {
            assert_eq!(cost(kind, &message), expected, "{kind:?}");
            assert!(most_cost(kind, message.len() as u64) >= expected, "{kind:?}");
        }
        // The most puts that fit into the fewest bytes.
        let empty = pb::TxnRequest {
            success: vec![op(Op::RequestPut(pb::PutRequest::default())); 100],
            ..Default::default()
        };
        let message = Bytes::from(empty.encode_to_vec());
        assert_eq!(message.len() as u64, 100 * SMALLEST_OP_BYTES);
        assert_eq!(cost(EtcdRequest::Txn, &message), 25_600);
        assert!(most_cost(EtcdRequest::Txn, message.len() as u64) >= 25_600);
    }
}
