//! The database quota (server/storage/quota.go). A request that could exceed it is rejected and
//! raises the NOSPACE alarm. Until the alarm is disarmed, every member rejects requests that grow
//! the database.
//!
//! A replica rejects the request but raises no alarm: its quota may be smaller than the voters',
//! and the alarm would stop writes in the whole cluster.
//!
//! etcd compares the quota with its file's size. Instar compares it with the keys and values of the
//! rows, which etcd's file holds too, so whatever fits in etcd fits here.
//!
//! A request that does not fit on the disks gets the same error, but raises no alarm (`WriteRoom`).
//!
//! Only here does the host decode a whole put or transaction, and only near a limit: nothing is
//! decoded while the worst-case cost for the message's size fits.

use bytes::Bytes;
use instar_apply::command::NO_SPACE;
use instar_raft::status::{Claim, NoRoom};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{Alarm, AlarmKind};

use crate::admission::{self, Rate};
use crate::backend::{KvBackend, MemberBackend, RequestError};
use crate::context::Service;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest};
use crate::identity::{Caller, Principal};

/// etcd's estimate of the overhead per key.
const KV_OVERHEAD_BYTES: u64 = 256;
/// etcd's estimate of the size of a lease.
const LEASE_OVERHEAD_BYTES: u64 = 64;
/// The smallest encoded put in a transaction: the tags and lengths of two empty messages.
const SMALLEST_OP_BYTES: u64 = 4;

/// The largest call that runs on full disks. Even a rejected one takes space in the log.
const FULL_DISK_CALL_BYTES: u64 = 4 << 10;

/// The quota as etcd reports it, where a negative value means none.
pub(crate) fn reported_quota(backend: &impl MemberBackend) -> i64 {
    backend.reload_limits();
    backend.quota_bytes().map_or(-1, u64::cast_signed)
}

/// Rejects a request that would exceed the quota or the disks. Hold the claim until it is applied.
pub(crate) async fn check<'s, C: KvBackend>(
    service: &'s Service<C>,
    caller: Caller<'_>,
    kind: EtcdRequest,
    message: &Bytes,
) -> Result<(Option<Claim<'s>>, Rate), Status> {
    let max_cost = max_cost(kind, message.len() as u64);
    let mut rate = Rate::Uncounted;
    if max_cost == 0 {
        return Ok((None, rate));
    }
    // A throttled write must not claim room on the disks while it waits.
    if service.backend.scheduler().has_throttled_writes() && cost(kind, message, 0) > 0 {
        rate = Box::pin(admission::wait_for_rate(service, caller, message.len())).await?;
    }
    if has_room(service, max_cost)
        && !service.backend.write_room().is_tight()
        && let Ok(claim) = service.backend.write_room().try_claim(disk_bytes(message))
    {
        return Ok((Some(claim), rate));
    }
    // Boxed, because it is rare and would enlarge every put's future.
    Ok((Box::pin(check_near_limit(service, kind, message)).await?, rate))
}

async fn check_near_limit<'s, C: KvBackend>(
    service: &'s Service<C>,
    kind: EtcdRequest,
    message: &Bytes,
) -> Result<Option<Claim<'s>>, Status> {
    let with_old_values = cost(kind, message, service.settings.max_request_bytes.into());
    let cost = cost(kind, message, 0);
    if cost == 0 {
        return Ok(None);
    }
    if !fits_quota(service, cost).await? {
        if !service.backend.raft_status().is_replica {
            raise_alarm(service).await;
        }
        return Err(no_space());
    }
    let bytes = disk_bytes(message) + with_old_values - cost;
    service.backend.write_room().claim(bytes).await.map(Some).map_err(refusal)
}

/// Rejects transactions that together would exceed the quota or the disks, and raises no alarm.
pub(crate) async fn check_plan<C: KvBackend>(
    service: &Service<C>,
    transactions: &[pb::TxnRequest],
) -> Result<(), Status> {
    let cost = transactions.iter().map(|txn| txn_cost(txn, 0)).sum();
    let is_full = || service.backend.write_room().try_claim(cost).err() == Some(NoRoom::Full);
    if cost == 0 || fits_quota(service, cost).await? && !is_full() {
        Ok(())
    } else {
        Err(no_space())
    }
}

/// The rows of a finished compaction do not count, even if this member is still removing them.
async fn fits_quota<C: KvBackend>(service: &Service<C>, cost: u64) -> Result<bool, RequestError> {
    if has_room(service, cost) {
        return Ok(true);
    }
    service.backend.reload_limits();
    if !has_room(service, cost) && !has_raised_alarm(service) {
        return service.backend.wait_for_removals(cost).await;
    }
    Ok(has_room(service, cost))
}

fn disk_bytes(message: &Bytes) -> u64 {
    KV_OVERHEAD_BYTES + message.len() as u64
}

fn refusal(reason: NoRoom) -> Status {
    match reason {
        NoRoom::Full => no_space(),
        NoRoom::Busy => RequestError::NotProposed.into(),
    }
}

fn no_space() -> Status {
    Status::new(Code::ResourceExhausted, NO_SPACE)
}

/// Call this before a module's procedure. Its writes are unknown in advance and it may free space,
/// so it still runs: under the alarm and on full disks, it is rejected if it puts keys or adds to its
/// own rows. A replica rejects a call above its quota, because it raises no alarm.
pub(crate) async fn check_procedure<'s, C: KvBackend>(
    service: &'s Service<C>,
    argument: &Bytes,
) -> Result<Option<Claim<'s>>, Status> {
    let bytes = disk_bytes(argument);
    if !fits_quota(service, bytes).await? {
        if service.backend.raft_status().is_replica {
            return Err(no_space());
        }
        raise_alarm(service).await;
    }
    let room = service.backend.write_room();
    let may_free = bytes <= FULL_DISK_CALL_BYTES;
    if room.is_full() && may_free {
        return Ok(None);
    }
    match room.claim(bytes).await {
        Err(NoRoom::Full) if may_free => Ok(None),
        claimed => claimed.map(Some).map_err(refusal),
    }
}

/// Rejects a component that would exceed the quota or the disks. Raises no alarm, because other writes may still
/// fit.
pub(crate) fn check_component<C: MemberBackend>(
    service: &Service<C>,
    component: &Bytes,
) -> Result<(), Status> {
    if service.backend.write_room().try_claim(disk_bytes(component)).err() == Some(NoRoom::Full) {
        let message = "instar: the disks have no room for the component: free some space";
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    if has_room(service, component.len() as u64) {
        return Ok(());
    }
    let message = format!(
        "instar: the database has no room for a component of {} bytes: compact it, or raise the quota \
         with `instarctl limits set`",
        component.len()
    );
    Err(Status::new(Code::ResourceExhausted, message))
}

fn has_room<C: MemberBackend>(service: &Service<C>, cost: u64) -> bool {
    let Some(quota_bytes) = service.backend.quota_bytes() else { return true };
    cost == 0 || service.backend.db_size_in_use_bytes().saturating_add(cost) < quota_bytes
}

fn has_raised_alarm<C: MemberBackend>(service: &Service<C>) -> bool {
    let own = Alarm { member_id: service.settings.member_id, kind: AlarmKind::NoSpace };
    service.backend.alarms().contains(&own)
}

async fn raise_alarm<C: KvBackend>(service: &Service<C>) {
    // Otherwise each rejected request would add an entry to the log, and a warning on every member.
    if has_raised_alarm(service) {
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
/// the state machine may still apply it, because it skips fields of the wrong wire type. A put with
/// `ignore_value` stores the old value again, which counts as `old_bytes`.
fn cost(kind: EtcdRequest, message: &Bytes, old_bytes: u64) -> u64 {
    let by_size = max_cost(EtcdRequest::Put, message.len() as u64);
    let message = message.clone();
    match kind {
        EtcdRequest::Put => {
            pb::PutRequest::decode(message).map_or(by_size, |put| put_cost(&put, old_bytes))
        }
        EtcdRequest::Txn => {
            pb::TxnRequest::decode(message).map_or(by_size, |txn| txn_cost(&txn, old_bytes))
        }
        EtcdRequest::LeaseGrant => LEASE_OVERHEAD_BYTES,
        _ => 0,
    }
}

fn put_cost(put: &pb::PutRequest, old_bytes: u64) -> u64 {
    KV_OVERHEAD_BYTES
        + (put.key.len() + put.value.len()) as u64
        + u64::from(put.ignore_value) * old_bytes
}

/// The cost of the more expensive branch. prost limits the nesting depth.
fn txn_cost(txn: &pb::TxnRequest, old_bytes: u64) -> u64 {
    let branch = |ops: &[pb::RequestOp]| {
        let cost = |op: &pb::RequestOp| match &op.request {
            Some(Op::RequestPut(put)) => put_cost(put, old_bytes),
            Some(Op::RequestTxn(txn)) => txn_cost(txn, old_bytes),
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
            assert_eq!(cost(kind, &message, 0), expected, "{kind:?}");
            assert!(max_cost(kind, message.len() as u64) >= expected, "{kind:?}");
        }
        // The worst case: the most puts in the fewest bytes.
        let empty = pb::TxnRequest {
            success: vec![op(Op::RequestPut(pb::PutRequest::default())); 100],
            ..Default::default()
        };
        let message = Bytes::from(empty.encode_to_vec());
        assert_eq!(message.len() as u64, 100 * SMALLEST_OP_BYTES);
        assert_eq!(cost(EtcdRequest::Txn, &message, 1_000), 25_600);
        let again = pb::PutRequest { ignore_value: true, ..put(0) }.encode_to_vec();
        assert_eq!(cost(EtcdRequest::Put, &again.into(), 1_000), 1_259);
        assert!(max_cost(EtcdRequest::Txn, message.len() as u64) >= 25_600);
    }
}
