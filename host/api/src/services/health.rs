//! The gRPC health service.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use instar_raft::status::Serving;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use tokio::sync::watch;

use super::checks::check_metadata;
use crate::backend::MemberBackend;
use crate::context::Service;
use crate::grpc::call::Disconnected;
use crate::grpc::decode::decode;
use crate::grpc::status::{Code, Status};
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::identity::Caller;

/// As in etcd, but also NOT_SERVING while clients should use another member.
fn serving_status<C: MemberBackend>(service: &Service<C>) -> ServingStatus {
    if service.backend.service_status().serving().wants_clients() && !*service.stopping.borrow() {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

fn health_response(status: ServingStatus) -> Frame {
    Frame::message(&HealthCheckResponse { status: status.into() })
}

/// Health.Check. Only the service "", meaning all services, is known. As in etcd, a learner rejects
/// health calls.
pub(crate) fn check<C: MemberBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = decode::<HealthCheckRequest>(message)?;
    check_metadata(service, caller, false)?;
    match request.service.as_str() {
        "" => Ok(health_response(serving_status(service))),
        _ => Err(Status::new(Code::NotFound, "unknown service")),
    }
}

/// Health.List: a map from "" to its status. Encoded by hand, because the vendored .proto file
/// predates it.
pub(crate) fn list<C: MemberBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    // The request has no fields.
    decode::<()>(message)?;
    check_metadata(service, caller, false)?;
    let status = serving_status(service) as u8;
    Ok(Frame::plain(Bytes::copy_from_slice(&[0x0a, 6, 0x0a, 0, 0x12, 2, 0x08, status])))
}

/// Health.Watch: sends the status now and on every change, until the client or the server ends the
/// call.
pub(crate) async fn watch<C: MemberBackend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    let request = match requests.only::<HealthCheckRequest>().await {
        Ok(request) => request,
        Err(status) => return Ok(Err(status)),
    };
    let is_known = request.service.is_empty();
    let mut last_sent =
        if is_known { serving_status(service) } else { ServingStatus::ServiceUnknown };
    loop {
        responses.send(health_response(last_sent)).await?;
        let changed = async {
            tokio::select! {
                () = stopped(&service.stopping) => None,
                next = next_status(service, last_sent) => Some(next),
            }
        };
        match responses.drive_until(changed).await? {
            Some(next) => last_sent = next,
            None => break,
        }
    }
    if last_sent == ServingStatus::Serving {
        responses.push(health_response(ServingStatus::NotServing));
    }
    Ok(Err(Status::new(Code::Cancelled, "Stream has ended.")))
}

/// Waits for a status change other than shutdown.
async fn next_status<C: MemberBackend>(
    service: &Service<C>,
    last_sent: ServingStatus,
) -> ServingStatus {
    if matches!(last_sent, ServingStatus::Unknown | ServingStatus::ServiceUnknown) {
        return pending().await;
    }
    let changed = |serving: &Serving| {
        let status = if serving.wants_clients() {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        };
        (status != last_sent).then_some(status)
    };
    service.backend.service_status().wait_for(changed).await
}

/// Ready on any poll after shutdown has begun. The channel wakes its receivers one by one, so its
/// own future may still be pending when `router::serve_stream` polls the call for the last time.
async fn stopped(stopping: &watch::Receiver<bool>) {
    let mut waiting = stopping.clone();
    let mut woken = pin!(waiting.wait_for(|stopping| *stopping));
    poll_fn(|cx| {
        if *stopping.borrow() {
            Poll::Ready(())
        } else {
            // An error means that the server was dropped, which also ends the call.
            woken.as_mut().poll(cx).map(drop)
        }
    })
    .await;
}
