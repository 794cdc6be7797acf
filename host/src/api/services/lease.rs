//! The Lease service. Grants and revocations go through the log. The leader tracks the remaining
//! TTLs.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::kv::auth_check::Right;

use super::checks::check_metadata;
use super::kv;
use super::quota;
use crate::api::backend::{LeaseBackend, RequestError};
use crate::api::context::Service;
use crate::api::grpc::backpressure::SendPermit;
use crate::api::grpc::call::Disconnected;
use crate::api::grpc::decode::{decode, decode_streamed};
use crate::api::grpc::method::Method;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::streaming::{Requests, Responses};
use crate::api::grpc::wire::{self, EtcdRequest, Frame, InternalRequest};
use crate::api::identity::{self, Caller};

/// The TTL that etcd reports for a lease that does not exist.
const NOT_FOUND_TTL: i64 = -1;

/// Serves a unary call.
pub(crate) async fn unary<C: LeaseBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
    permit: &mut SendPermit<'_>,
) -> Result<Frame, Status> {
    match method {
        Method::LeaseGrant => grant(service, caller, message).await,
        Method::LeaseRevoke => {
            decode::<pb::LeaseRevokeRequest>(message)?;
            check_metadata(service, caller, false)?;
            let request = wire::etcd_request(EtcdRequest::LeaseRevoke, message);
            service.backend.admit(&request)?;
            kv::propose(service, caller, EtcdRequest::LeaseRevoke, request, message.len()).await
        }
        Method::LeaseTimeToLive => time_to_live(service, caller, message, permit).await,
        _ => {
            let request = wire::internal_request(InternalRequest::LeaseLeases, message);
            let admission = service.backend.admit(&request)?;
            check_metadata(service, caller, false)?;
            kv::query(service, caller, request, admission, permit).await
        }
    }
}

/// Grants a lease. Picks a random ID if the client gave none, and raises the TTL so that it
/// outlasts an election.
async fn grant<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let mut grant = decode::<pb::LeaseGrantRequest>(message)?;
    check_metadata(service, caller, false)?;
    quota::check(service, EtcdRequest::LeaseGrant, message).await?;
    while grant.id == 0 {
        grant.id = rand::random::<i64>() & i64::MAX;
    }
    grant.ttl = grant.ttl.max(service.settings.minimum_lease_ttl_s);
    let request = wire::etcd_request(EtcdRequest::LeaseGrant, &grant.encode_to_vec());
    if let Err(rejection) = service.backend.admit(&request) {
        // etcd reports an invalid grant only to authenticated clients.
        identity::require_authenticated(service, caller).await?;
        return Err(rejection.into());
    }
    let bytes = grant.encoded_len();
    kv::propose(service, caller, EtcdRequest::LeaseGrant, request, bytes).await
}

async fn time_to_live<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    permit: &mut SendPermit<'_>,
) -> Result<Frame, Status> {
    let request = decode::<pb::LeaseTimeToLiveRequest>(message)?;
    check_metadata(service, caller, false)?;
    // Authenticate here, because the leader is queried before the state machine.
    identity::require_authenticated(service, caller).await?;
    let remaining = service.backend.lease_remaining(request.id).await?;
    let known = match remaining {
        Some(seconds) => {
            known(service, caller, message, permit).await?.map(|known| (seconds, known))
        }
        None => None,
    };
    let (revision, response) = match known {
        Some((seconds, (revision, response))) => {
            (revision, pb::LeaseTimeToLiveResponse { ttl: seconds, ..response })
        }
        None => {
            let response = pb::LeaseTimeToLiveResponse {
                id: request.id,
                ttl: NOT_FOUND_TTL,
                ..Default::default()
            };
            (service.backend.revision(), response)
        }
    };
    Ok(service.response(revision, &response))
}

/// The state machine's record of a lease. `None` if it has been revoked in the meantime.
async fn known<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    permit: &mut SendPermit<'_>,
) -> Result<Option<(u64, pb::LeaseTimeToLiveResponse)>, Status> {
    let request = wire::internal_request(InternalRequest::LeaseTimeToLive, message);
    let admission = service.backend.admit(&request)?;
    permit.wait_for_room(admission.heavy).await;
    let request = identity::principal(service, caller).await?.attach(request);
    match service.backend.query(request, admission.heavy).await {
        Ok(response) => Ok(Some((response.revision, decode(&response.body)?))),
        Err(RequestError::Rejected(rejection)) if rejection.code == Code::NotFound as u32 => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Serves LeaseKeepAlive: one response per request, in order.
pub(crate) async fn keep_alive<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    loop {
        let message = tokio::select! {
            biased;
            driven = responses.drive() => {
                driven?;
                continue;
            }
            message = requests.next(), if responses.has_room() => message,
        };
        let message = match message {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(Ok(())),
            Err(status) => return Ok(Err(status)),
        };
        match responses.drive_until(renew(service, caller, &message)).await? {
            Ok(frame) => responses.push(frame),
            Err(status) => return Ok(Err(status)),
        }
    }
}

/// Serves one request. A lease that does not exist gets a TTL of 0.
async fn renew<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode_streamed::<pb::LeaseKeepAliveRequest>(message)?;
    // Built before the renewal: a client must not see a lease alive at a revision at which it is
    // revoked.
    let header = service.header(service.backend.revision());
    // As in etcd, this uses the local state, even on a follower.
    identity::require(service, caller, Right::RenewLease(request.id)).await?;
    let seconds = service.backend.renew_lease(request.id).await?;
    let response = pb::LeaseKeepAliveResponse {
        header: None,
        id: request.id,
        ttl: seconds.unwrap_or_default(),
    };
    Ok(Frame::response(&header, response.encode_to_vec().into()))
}
