//! The Lease service. Grants and revocations go through the log. The leader tracks the remaining
//! TTLs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::kv::auth_check::Right;

use super::checks::check_metadata;
use super::quota;
use super::request::{Request, query};
use crate::accounting::{self, Ended};
use crate::admission;
use crate::backend::LeaseBackend;
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::{decode, decode_streamed};
use crate::grpc::method::{KEEP_ALIVE, Method};
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::{self, EtcdRequest, Frame, InternalRequest};
use crate::identity::{self, Caller};
use crate::limits;
use crate::renewal_rounds::Renewed;

/// The TTL that etcd reports for a lease that does not exist.
const NOT_FOUND_TTL: i64 = -1;

/// Serves a unary call.
pub(crate) async fn unary<C: LeaseBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    match method {
        Method::LeaseGrant => grant(service, caller, message).await,
        Method::LeaseRevoke => {
            let revoke = decode::<pb::LeaseRevokeRequest>(message)?;
            check_metadata(service, caller, false)?;
            let request = Request::new(service, caller, EtcdRequest::LeaseRevoke, message);
            let admission = request.admit()?;
            accounting::note_revoked_lease(service, caller, revoke.id).await?;
            request.serve(admission).await
        }
        Method::LeaseTimeToLive => time_to_live(service, caller, message).await,
        _ => {
            let request = wire::internal_request(InternalRequest::LeaseLeases, message);
            let admission = service.backend.admit(&request)?;
            check_metadata(service, caller, false)?;
            query(service, caller, request, admission).await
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
    let kind = EtcdRequest::LeaseGrant;
    let (_claim, rate) = quota::check(service, caller, kind, message).await?;
    while grant.id == 0 {
        grant.id = rand::random::<i64>() & i64::MAX;
    }
    grant.ttl = grant.ttl.max(service.settings.minimum_lease_ttl_s);
    let mut request = Request::new(service, caller, kind, &grant.encode_to_vec());
    request.rate = rate;
    let admission = request.admit();
    if admission.is_err() {
        // etcd reports an invalid grant only to authenticated clients.
        identity::require_authenticated(service, caller).await?;
    }
    let granted = request.serve(admission?).await?;
    service.load.leases.granted(grant.id, caller.known_source().row("Lease/LeaseGrant"));
    Ok(granted)
}

async fn time_to_live<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<pb::LeaseTimeToLiveRequest>(message)?;
    check_metadata(service, caller, false)?;
    // Authenticate here, because the leader is queried before the state machine.
    identity::require_authenticated(service, caller).await?;
    let remaining = service.backend.lease_remaining(request.id).await?;
    let known = match remaining {
        Some(seconds) => known(service, caller, message).await?.map(|known| (seconds, known)),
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
) -> Result<Option<(u64, pb::LeaseTimeToLiveResponse)>, Status> {
    let request = wire::internal_request(InternalRequest::LeaseTimeToLive, message);
    let admission = service.backend.admit(&request)?;
    match admission::read(service, caller, request, admission.heavy).await {
        Ok(response) => Ok(Some((response.revision, decode(&response.body)?))),
        Err(status) if status.code == Code::NotFound as u32 => Ok(None),
        Err(status) => Err(status),
    }
}

/// Serves LeaseKeepAlive: one response per request, in order.
///
/// A client renews all its leases on one stream. The renewals therefore run concurrently, and share
/// their quorum checks. The stream ends, whether by an error or a half-close, only after the
/// responses to all earlier requests.
pub(crate) async fn keep_alive<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let mut renewals = Renewals { open: FuturesOrdered::new(), of_thread: &service.open_renewals };
    let mut end = None;
    let mut previous = None;
    loop {
        if renewals.is_empty()
            && let Some(end) = end.take()
        {
            return Ok(end);
        }
        let reads = end.is_none() && renewals.has_room() && responses.has_room();
        tokio::select! {
            biased;
            // Before `drive`, so that the responses of one batch are sent together.
            Some(renewed) = renewals.next() => match renewed {
                Ok((frame, renewed)) => {
                    responses.push_later(frame);
                    previous = Some(renewed);
                }
                Err(status) => return Ok(Err(status)),
            },
            driven = responses.drive() => driven?,
            message = requests.next(), if reads => {
                let request = |message: Bytes| {
                    Ok((decode_streamed::<pb::LeaseKeepAliveRequest>(&message)?.id, message.len()))
                };
                match message.and_then(|message| message.map(request).transpose()) {
                    Ok(Some((id, bytes))) => {
                        renewals.push(renew_and_record(service, caller, id, bytes, previous));
                    }
                    Ok(None) => end = Some(Ok(())),
                    Err(status) => end = Some(Err(status)),
                }
            }
        }
    }
}

/// The renewals of one stream whose responses are not queued yet.
struct Renewals<'a, F: Future> {
    open: FuturesOrdered<F>,
    /// The number of renewals in flight on all streams of this thread.
    of_thread: &'a AtomicUsize,
}

impl<F: Future> Renewals<'_, F> {
    fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn has_room(&self) -> bool {
        let others = self.of_thread.load(Ordering::Relaxed) - self.open.len();
        self.open.len() < limits::fair_share(limits::RENEWALS_PER_WORKER, others, 1)
    }

    fn push(&mut self, renewal: F) {
        self.of_thread.fetch_add(1, Ordering::Relaxed);
        self.open.push_back(renewal);
    }

    /// The result of the oldest renewal, or `None` if there is none. Cancel-safe.
    async fn next(&mut self) -> Option<F::Output> {
        let renewed = self.open.next().await?;
        self.of_thread.fetch_sub(1, Ordering::Relaxed);
        Some(renewed)
    }
}

impl<F: Future> Drop for Renewals<'_, F> {
    fn drop(&mut self) {
        self.of_thread.fetch_sub(self.open.len(), Ordering::Relaxed);
    }
}

async fn renew_and_record<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    id: i64,
    request_bytes: usize,
    previous: Option<Renewed>,
) -> Result<(Frame, Renewed), Status> {
    let arrived = Instant::now();
    let started = service.renewal_rounds.start_of(id, previous, arrived);
    if started > arrived {
        tokio::time::sleep_until(started.into()).await;
    }
    let renewed = renew(service, caller, id).await;
    caller.account.notes().request_bytes = request_bytes;
    let sent_bytes = renewed.as_ref().map_or(0, |(frame, _)| frame.message_bytes());
    let error = renewed.as_ref().err();
    let took = started.elapsed();
    let method = Method::LeaseKeepAlive;
    let path = KEEP_ALIVE;
    accounting::record(service, caller, &Ended { method, path, error, sent_bytes, started, took });
    renewed.map(|(frame, ttl)| (frame, Renewed { id, arrived, ttl }))
}

/// Serves one request, and also returns the TTL. A lease that does not exist gets a TTL of 0.
async fn renew<C: LeaseBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    id: i64,
) -> Result<(Frame, Duration), Status> {
    // Built before the renewal: a client must not see a lease alive at a revision at which it is
    // revoked.
    let header = service.header(service.backend.revision());
    // As in etcd, this uses the local state, even on a follower.
    let seconds = match identity::require(service, caller, Right::RenewLease(id)).await {
        Ok(_) => service.backend.renew_lease(id).await?,
        // It belongs to another tenant.
        Err(status) if status.code == Code::NotFound as u32 => None,
        Err(status) => return Err(status),
    };
    let response =
        pb::LeaseKeepAliveResponse { header: None, id, ttl: seconds.unwrap_or_default() };
    let ttl = Duration::from_secs(response.ttl.max(0).cast_unsigned());
    Ok((Frame::response(&header, &response.encode_to_vec().into()), ttl))
}
