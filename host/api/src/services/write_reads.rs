//! Refuses a write whose response could not be sent, before the write changes anything.
//!
//! A delete can return the previous values of a range, and a transaction can read ranges. If those may exceed the
//! member's memory for a response, they are read once beforehand. Keys that are written after that can still make
//! the response too large, and so can a nested transaction.

use bytes::Bytes;
use instar_node::scheduler::{Refused, WriteCost};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use crate::backend::{KvBackend, RequestError};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest};
use crate::identity::Caller;
use crate::{admission, limits};

/// Whether a write of this cost can touch enough keys for the check.
pub(super) fn may_be_too_large<C: KvBackend>(service: &Service<C>, cost: WriteCost) -> bool {
    let WriteCost::Rows(work_bytes) = cost else { return false };
    let keys = work_bytes / limits::LISTED_KEY_WORK_BYTES;
    let largest_bytes = service.backend.scheduler().response_memory().largest_bytes();
    keys.saturating_mul(service.settings.max_request_bytes as usize) > largest_bytes
}

/// `request` is an `instar.kv.Request`.
pub(super) async fn check<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: &Bytes,
) -> Result<(), Status> {
    let request = decode::<proto::instar::kv::Request>(request)?;
    let Some(proto::instar::kv::request::Kind::Etcd(request)) = request.kind else { return Ok(()) };
    let mut ranges = Vec::from_iter(request.delete_range.and_then(previous_values));
    if let Some(pb::TxnRequest { compare, success, failure }) = request.txn {
        let [success, failure] = [success, failure].map(ranges_of);
        if success.is_empty() && failure.is_empty() {
            return Ok(());
        }
        let compare = pb::TxnRequest { compare, ..Default::default() };
        let Some(body) = read(service, caller, EtcdRequest::Txn, &compare).await? else {
            return Ok(());
        };
        ranges = if decode::<pb::TxnResponse>(&body)?.succeeded { success } else { failure };
    }
    let largest_bytes = service.backend.scheduler().response_memory().largest_bytes();
    let mut bytes = 0;
    for range in ranges {
        bytes +=
            read(service, caller, EtcdRequest::Range, &range).await?.map_or(0, |body| body.len());
        if bytes > largest_bytes {
            return Err(unchanged(RequestError::from(Refused::TooLarge { largest_bytes }).into()));
        }
    }
    Ok(())
}

/// Returns `None` if the read fails for another reason than its size. Applying the write then gives the error.
async fn read<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: EtcdRequest,
    message: &impl Message,
) -> Result<Option<Bytes>, Status> {
    let request = wire::etcd_request(kind, &message.encode_to_vec());
    match admission::read(service, caller, request, true).await {
        Ok(response) => Ok(Some(response.body)),
        Err(status) if status.code == Code::ResourceExhausted as u32 => Err(unchanged(status)),
        Err(_) => Ok(None),
    }
}

fn unchanged(status: Status) -> Status {
    match status.message.strip_prefix("instar: ") {
        Some(cause) => {
            Status { message: format!("instar: nothing was changed: {cause}"), ..status }
        }
        None => status,
    }
}

fn ranges_of(operations: Vec<pb::RequestOp>) -> Vec<pb::RangeRequest> {
    let ranges = operations.into_iter().filter_map(|operation| match operation.request? {
        Request::RequestRange(range) if !range.range_end.is_empty() && range.limit == 0 => {
            Some(range)
        }
        Request::RequestDeleteRange(delete) => previous_values(delete),
        _ => None,
    });
    ranges.filter(|range| !range.count_only).collect()
}

fn previous_values(delete: pb::DeleteRangeRequest) -> Option<pb::RangeRequest> {
    let pb::DeleteRangeRequest { key, range_end, prev_kv } = delete;
    (prev_kv && !range_end.is_empty()).then(|| pb::RangeRequest {
        key,
        range_end,
        ..Default::default()
    })
}
