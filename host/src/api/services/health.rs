//! gRPC's health service.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use tokio::sync::watch;

use super::kv::decode;
use crate::api::auth::identity::Caller;
use crate::api::backend::Backend;
use crate::api::grpc::call::Gone;
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::streaming::{Requests, Responses};
use crate::api::grpc::wire::Frame;
use crate::api::grpc::{Service, check_metadata};

/// etcd's, and of a member out of service what makes clients that look go to another one.
fn serving_status<C: Backend>(service: &Service<C>) -> ServingStatus {
    let is_in_service = service.coordinator.in_service().now_or_never().is_some();
    match is_in_service && !*service.stopping.borrow() {
        true => ServingStatus::Serving,
        false => ServingStatus::NotServing,
    }
}

fn health_response(status: ServingStatus) -> Frame {
    Frame::message(&HealthCheckResponse { status: status.into() })
}

/// Health.Check. Only the service "", which stands for all of them, is known. A learner serves none of this, as in etcd.
pub(crate) fn check<C: Backend>(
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

/// Health.List: a map with one entry, from "" to its status. Our copy of the protocol does not have it yet.
pub(crate) fn list<C: Backend>(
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

/// Health.Watch: the status now, and again when it changes. It ends when the client or the server does.
pub(crate) async fn watch<C: Backend>(
    service: &Service<C>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    let request = match requests.only::<HealthCheckRequest>().await {
        Ok(request) => request,
        Err(status) => return Ok(Err(status)),
    };
    let is_known = request.service.is_empty();
    let mut told = if is_known { serving_status(service) } else { ServingStatus::ServiceUnknown };
    loop {
        responses.send(health_response(told)).await?;
        let changed = async {
            tokio::select! {
                () = stopped(&service.stopping) => None,
                next = next_status(service, told) => Some(next),
            }
        };
        match responses.drive_until(changed).await? {
            Some(next) => told = next,
            None => break,
        }
    }
    if told == ServingStatus::Serving {
        responses.push(health_response(ServingStatus::NotServing));
    }
    Ok(Err(Status::new(Code::Cancelled, "Stream has ended.")))
}

/// Waits until the status is another one, as far as it is not the end of the server.
async fn next_status<C: Backend>(service: &Service<C>, told: ServingStatus) -> ServingStatus {
    match told {
        ServingStatus::Serving => {
            service.coordinator.out_of_service().await;
            ServingStatus::NotServing
        }
        ServingStatus::NotServing => {
            service.coordinator.in_service().await;
            ServingStatus::Serving
        }
        ServingStatus::Unknown | ServingStatus::ServiceUnknown => pending().await,
    }
}

/// Returns when the server stops, and at any poll after that. The channel wakes those who wait one after the other: its
/// own future may still be asleep when the call is asked for its last words (`grpc::serve_stream`).
async fn stopped(stopping: &watch::Receiver<bool>) {
    let mut waiting = stopping.clone();
    let mut woken = pin!(waiting.wait_for(|stopping| *stopping));
    poll_fn(|cx| match *stopping.borrow() {
        true => Poll::Ready(()),
        // An error means that the server is gone, and then this is over as well.
        false => woken.as_mut().poll(cx).map(drop),
    })
    .await;
}
