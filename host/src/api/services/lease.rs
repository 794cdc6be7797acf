//! The Lease service. Grants and revocations go through the log; what is left of a lease's time is the leader's to say.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::kv::auth_check::Right;

use super::kv::{self, decode, decode_streamed};
use super::quota;
use crate::api::auth::identity::{self, Caller};
use crate::api::backend::{Backend, RequestError};
use crate::api::grpc::backpressure::Turn;
use crate::api::grpc::call::Gone;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::streaming::{Requests, Responses};
use crate::api::grpc::wire::{self, EtcdRequest, Frame, OwnRequest};
use crate::api::grpc::{Method, Service, check_metadata};

/// What etcd says of the time of a lease that is not there.
const NO_TIME: i64 = -1;

/// Serves a call with one response message.
pub(crate) async fn unary<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    match method {
        Method::LeaseGrant => grant(service, caller, message).await,
        Method::LeaseRevoke => {
            decode::<pb::LeaseRevokeRequest>(message)?;
            check_metadata(service, caller, false)?;
            let request = wire::etcd_request(EtcdRequest::LeaseRevoke, message);
            service.coordinator.admit(&request)?;
            kv::propose(service, caller, EtcdRequest::LeaseRevoke, request, message.len()).await
        }
        Method::LeaseTimeToLive => time_to_live(service, caller, message, turn).await,
        _ => {
            let request = wire::own_request(OwnRequest::LeaseLeases, message);
            let admission = service.coordinator.admit(&request)?;
            check_metadata(service, caller, false)?;
            kv::query(service, caller, request, admission, turn).await
        }
    }
}

/// Grants a lease, of an id that is drawn here if the client has chosen none, and of a time that survives an election.
async fn grant<C: Backend>(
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
    if let Err(refusal) = service.coordinator.admit(&request) {
        // etcd tells nobody what is wrong with a lease who has not shown who it is.
        identity::require_known(service, caller).await?;
        return Err(refusal.into());
    }
    let bytes = grant.encoded_len();
    kv::propose(service, caller, EtcdRequest::LeaseGrant, request, bytes).await
}

async fn time_to_live<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    let ask = decode::<pb::LeaseTimeToLiveRequest>(message)?;
    check_metadata(service, caller, false)?;
    // The leader is asked before the machine is.
    identity::require_known(service, caller).await?;
    let remaining = service.coordinator.lease_remaining(ask.id).await?;
    let known = match remaining {
        Some(seconds) => known(service, caller, message, turn).await?.map(|known| (seconds, known)),
        None => None,
    };
    let (revision, response) = match known {
        Some((seconds, (revision, response))) => {
            (revision, pb::LeaseTimeToLiveResponse { ttl: seconds, ..response })
        }
        None => {
            let response =
                pb::LeaseTimeToLiveResponse { id: ask.id, ttl: NO_TIME, ..Default::default() };
            (service.coordinator.revision(), response)
        }
    };
    Ok(service.response(revision, &response))
}

/// What the machine knows of a lease; none if it was revoked in between.
async fn known<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Option<(u64, pb::LeaseTimeToLiveResponse)>, Status> {
    let request = wire::own_request(OwnRequest::LeaseTimeToLive, message);
    let admission = service.coordinator.admit(&request)?;
    turn.may_answer(admission.heavy).await;
    let request = identity::asker(service, caller).await?.ask(request);
    match service.coordinator.query(request, admission.heavy).await {
        Ok(answered) => Ok(Some((answered.revision, decode(&answered.body)?))),
        Err(RequestError::Rejected(rejection)) if rejection.code == Code::NotFound as u32 => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Serves LeaseKeepAlive: one answer for each message, in turn.
pub(crate) async fn keep_alive<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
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

/// Answers one message. A lease that is not there has no time.
async fn renew<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode_streamed::<pb::LeaseKeepAliveRequest>(message)?;
    // Made before the lease is renewed: a client must not see a lease alive at a revision at which it is revoked.
    let header = service.header(service.coordinator.revision());
    // By this member's state, as in etcd, wherever the leader is.
    identity::require(service, caller, Right::RenewLease(request.id)).await?;
    let seconds = service.coordinator.renew_lease(request.id).await?;
    let response = pb::LeaseKeepAliveResponse {
        header: None,
        id: request.id,
        ttl: seconds.unwrap_or_default(),
    };
    Ok(Frame::response(&header, response.encode_to_vec().into()))
}
