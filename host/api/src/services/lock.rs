//! The Lock service (server/etcdserver/api/v3lock, client/v3/concurrency/mutex.go).

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::SortOrder;
use proto::etcdserverpb::request_op::Request as Op;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};

use super::checks::check_metadata;
use super::concurrency::{
    LocalClient, ReleaseGuard, created_in, first_or_last, found, get, holder_key, op, put,
};
use crate::backend::{KvBackend, WatchBackend};
use crate::context::Service;
use crate::grpc::decode::decode;
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{EtcdRequest, Frame};
use crate::identity::Caller;

pub(crate) async fn unary<C: KvBackend + WatchBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let client = LocalClient { service, caller };
    match method {
        Method::Lock => {
            let request = decode::<LockRequest>(message)?;
            check_metadata(service, caller, false)?;
            let (revision, key) = lock(&client, request).await?;
            let response = LockResponse { header: None, key };
            Ok(service.response(revision, &response))
        }
        _ => {
            let request = decode::<UnlockRequest>(message)?;
            check_metadata(service, caller, false)?;
            let deleted = client.delete(request.key).await?;
            Ok(Frame::response(&service.header(deleted.revision), &Bytes::new()))
        }
    }
}

/// Waits until the caller holds the lock. Returns the header's revision and the owner's key.
async fn lock<C: KvBackend + WatchBackend>(
    client: &LocalClient<'_, C>,
    request: LockRequest,
) -> Result<(u64, Bytes), Status> {
    let lease = client.session(request.lease).await?;
    let prefix = [&request.name[..], b"/"].concat();
    let key = holder_key(&prefix, lease);
    let owner = op(Op::RequestRange(first_or_last(&prefix, SortOrder::Ascend)));
    let claim = pb::TxnRequest {
        compare: vec![created_in(&key, 0)],
        success: vec![put(&key, &Bytes::new(), lease), owner.clone()],
        failure: vec![get(&key), owner],
    };
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    let claimed = client.txn(claim).await?;
    let guard = ReleaseGuard::new(client.service, EtcdRequest::DeleteRange, &delete);
    let own = if claimed.message.succeeded {
        claimed.revision as i64
    } else {
        found(&claimed.message, 0).first().map_or(0, |kv| kv.create_revision)
    };
    if found(&claimed.message, 1).first().is_none_or(|owner| owner.create_revision == own) {
        guard.forget();
        return Ok((claimed.revision, key));
    }
    client.wait_deletes(&prefix, own - 1).await?;
    // The lease may have expired in the meantime, which deletes the key.
    let still = client.range(pb::RangeRequest { key: key.clone(), ..Default::default() }).await?;
    guard.forget();
    if still.message.kvs.is_empty() {
        return Err(Status::new(Code::Unknown, "mutex: session is expired"));
    }
    Ok((still.revision, key))
}
