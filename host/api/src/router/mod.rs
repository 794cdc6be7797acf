//! Routes a gRPC call: validates its headers, finds the method and runs it under the client's
//! deadline. If the client disconnects, the call's future is dropped.

mod send_away;
mod withdrawal;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{Method as HttpMethod, Request, StatusCode, request};
use instar_metrics::Call;
use instar_node::load::{Account, Stage};

use self::withdrawal::unless_withdrawn;
use super::access::CallAccess;
use super::accounting::{self, Ended};
use super::backend::{Backend, RequestError};
use super::clients::ClientConnection;
use super::context::Service;
use super::grpc::backpressure::SendBacklog;
use super::grpc::call::{
    self, Disconnected, Encoding, LargeMessages, Responder, unless_disconnected,
};
use super::grpc::method::{Method, no_such_method};
use super::grpc::poll_gate::PollGate;
use super::grpc::status::{Code, Status};
use super::grpc::streaming::{self, Requests, Responses};
use super::grpc::wire::Frame;
use super::identity::{self, Caller};
use super::services::checks::check_stream_metadata;
use super::services::interruption::interrupted;
use super::services::{
    auth, browse, cluster, cluster_status, election, health, kv, last_delete, lease, load, lock,
    machine, maintenance, module, plan, procedure, reflection, tenants, watch,
};
use crate::limits;

/// Rejects a call because its connection or its tenant has too many in flight.
pub(crate) fn reject<C: Backend>(
    service: &Service<C>,
    backlog: &SendBacklog,
    connection: &Arc<ClientConnection>,
    request: Request<RecvStream>,
    response: SendResponse<Bytes>,
) {
    let ((head, _body), account) = (request.into_parts(), Account::default());
    let path = head.uri.path();
    let status = Status::from(RequestError::TooManyRequests);
    let meter = service.calls.begin(service.thread, path);
    let started = Instant::now();
    let took = Duration::ZERO;
    meter.handled(status.code, took);
    if let Some(method) = Method::find(path) {
        let ended = Ended { method, path, error: Some(&status), sent_bytes: 0, started, took };
        accounting::record(service, Caller::of(&head, connection, &account), &ended);
    }
    Responder::new(response, backlog, meter).finish(Err(status));
}

/// Serves one call to completion.
pub(crate) async fn serve<C: Backend>(
    service: Arc<Service<C>>,
    backlog: Arc<SendBacklog>,
    connection: Arc<ClientConnection>,
    request: Request<RecvStream>,
    response: SendResponse<Bytes>,
) {
    let (head, body) = request.into_parts();
    let meter = service.calls.begin(service.thread, head.uri.path());
    let path = head.uri.path();
    let method = Method::find(path);
    // A watcher needs a valid token even on an open stream, because it may watch other keys.
    let access = method
        .filter(|method| method.outlasts_its_check())
        .map(|method| Arc::new(CallAccess::new(service.access.clone(), method != Method::Watch)));
    let may_send = || access.as_ref().is_none_or(|it| it.check(&*service.backend).is_ok());
    let mut responder = Responder::new(response, &backlog, meter);
    responder.guard(&may_send);
    let content_type = head.headers.get(CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    let Some(subtype) = content_subtype(content_type) else {
        return responder
            .reject(StatusCode::UNSUPPORTED_MEDIA_TYPE, &invalid_content_type(content_type));
    };
    if !subtype.is_empty() {
        responder.set_subtype(subtype);
    }
    let deadline = match check_head(&head) {
        Ok(deadline) => deadline,
        Err((code, status)) => return responder.reject(code, &status),
    };
    let started = Instant::now();
    let account = Account::default();
    // A member with a full disk cannot catch up, and must still defragment.
    let may_write = method.is_some_and(|it| it.may_write() && it != Method::Defragment);
    let caller = Caller::of(&head, &connection, &account);
    let caller = caller.on(&backlog).with_access(access.as_ref()).writing(may_write);
    let outcome = match method {
        None => Ok(Err(no_such_method(path))),
        Some(method) => {
            let run = pin!(run(&service, method, caller, body, &mut responder, meter));
            let mut run = pin!(unless_withdrawn(&*service.backend, access.as_deref(), method, run));
            match deadline {
                Some(deadline) => {
                    tokio::time::timeout(deadline, run.as_mut()).await.unwrap_or_else(|_| {
                        Ok(Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded")))
                    })
                }
                None => run.await,
            }
        }
    };
    record(&service, &head, caller, &responder, meter, started, &outcome);
    match outcome {
        Ok(result) => responder.finish(result),
        Err(Disconnected) => responder.reset(),
    }
}

/// Counts, traces and logs a call that has ended.
fn record<C: Backend>(
    service: &Service<C>,
    head: &request::Parts,
    caller: Caller<'_>,
    responder: &Responder<'_>,
    meter: Call<'_>,
    started: Instant,
    outcome: &Result<Result<(), Status>, Disconnected>,
) {
    let (path, elapsed) = (head.uri.path(), started.elapsed());
    let cancelled = Status::new(Code::Cancelled, "");
    let took = caller.account.without_waiting(elapsed);
    let error = outcome.as_ref().map_or(Some(&cancelled), |result| result.as_ref().err());
    let (code, message) = error.map_or((0, ""), |status| (status.code, &status.message));
    meter.handled(code, took);
    if let Some(spans) = &service.spans {
        spans.record(head, elapsed, code, message);
    }
    // These streams record each of their requests.
    if let Some(method) =
        Method::find(path).filter(|it| !matches!(it, Method::Watch | Method::LeaseKeepAlive))
    {
        // It has the messages of a transaction, and is logged and counted as one.
        let method = if method == Method::PlanApply { Method::Txn } else { method };
        let ended =
            Ended { method, path, error, sent_bytes: responder.sent_bytes(), started, took };
        accounting::record(service, caller, &ended);
        if meter.is_unary() || matches!(method, Method::ModuleCall | Method::ModuleQuery) {
            accounting::warn_if_slow(service, caller, &ended);
        }
    }
}

/// The part of a content type after `application/grpc`. `None` if it is not gRPC.
fn content_subtype(content_type: &[u8]) -> Option<&[u8]> {
    let rest = content_type.strip_prefix(b"application/grpc")?;
    match rest.split_first() {
        None => Some(rest),
        Some((b'+' | b';', subtype)) => Some(subtype),
        Some(_) => None,
    }
}

fn invalid_content_type(content_type: &[u8]) -> Status {
    let content_type = String::from_utf8_lossy(content_type);
    let message = format!("invalid gRPC request content-type {content_type:?}");
    Status::new(Code::InvalidArgument, message)
}

/// Validates the request headers in the same order as grpc-go. Returns the client's timeout.
fn check_head(head: &request::Parts) -> Result<Option<Duration>, (StatusCode, Status)> {
    let deadline = match call::timeout_header(&head.headers).map(call::parse_timeout) {
        None => None,
        Some(Ok(deadline)) => Some(deadline),
        Some(Err(reason)) => {
            let status = Status::new(Code::Internal, format!("malformed grpc-timeout: {reason}"));
            return Err((StatusCode::BAD_REQUEST, status));
        }
    };
    if head.method != HttpMethod::POST {
        let message = format!(
            "Received a HEADERS frame with :method {:?} which should be POST",
            head.method.as_str()
        );
        return Err((StatusCode::METHOD_NOT_ALLOWED, Status::new(Code::Internal, message)));
    }
    if deadline == Some(Duration::ZERO) {
        let status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");
        return Err((StatusCode::OK, status));
    }
    Ok(deadline)
}

async fn run<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    mut body: RecvStream,
    responder: &mut Responder<'_>,
    meter: Call<'_>,
) -> Result<Result<(), Status>, Disconnected> {
    let encoding = match Encoding::of(caller.headers) {
        Ok(encoding) => encoding,
        Err(status) => return Ok(Err(status)),
    };
    if method.is_stream() {
        let reason = send_away::reason(service, method, caller.headers, &Bytes::new());
        responder.admit(reason.as_deref())?;
        return Box::pin(stream(service, method, caller, body, encoding, responder, meter)).await;
    }
    let backlog = responder.backlog();
    let account = caller.account;
    let client = &|| identity::client_id(service, caller);
    let receive = async {
        account.time(Stage::Queue, pin!(backlog.wait_for_room())).await;
        let max_bytes = match method {
            Method::PlanCheck | Method::PlanApply => plan::max_message_bytes(service),
            _ => service.max_message_bytes(),
        };
        let large = LargeMessages { budget: &service.large_messages, backlog, client };
        let message = pin!(call::receive(&mut body, max_bytes, large, encoding));
        account.time(Stage::Receive, message).await
    };
    let message = match unless_disconnected(responder, pin!(receive)).await? {
        Ok(received) => received,
        Err(status) => {
            let is_streamed = matches!(method, Method::RangeStream | Method::Snapshot);
            let is_missing = is_streamed && status.message == "EOF";
            return Ok(Err(if is_missing { streaming::no_request() } else { status }));
        }
    };
    meter.received(message.bytes.len());
    let message = &message.bytes;
    responder.admit(send_away::reason(service, method, caller.headers, message).as_deref())?;
    // Even the length of a password stays out of the logs.
    if !matches!(method, Method::Auth(_)) {
        account.received(message.clone());
    }
    match method {
        Method::RangeStream => {
            Box::pin(kv::range_stream(service, caller, message, responder)).await
        }
        Method::Snapshot => {
            Box::pin(maintenance::snapshot(service, caller, message, responder)).await
        }
        unary => {
            let response = {
                let response = pin!(dispatch_unary(service, unary, caller, message));
                unless_disconnected(responder, response).await?
            };
            match response {
                Ok(frame) => {
                    let send = pin!(responder.message(frame));
                    account.time(Stage::Send, send).await.map(Ok)
                }
                Err(status) => Ok(Err(status)),
            }
        }
    }
}

/// Runs a streaming method until it ends or the server stops.
async fn stream<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    body: RecvStream,
    encoding: Encoding,
    responder: &mut Responder<'_>,
    meter: Call<'_>,
) -> Result<Result<(), Status>, Disconnected> {
    let max_bytes = service.max_message_bytes();
    let client = &|| identity::client_id(service, caller);
    let large =
        LargeMessages { budget: &service.large_messages, backlog: responder.backlog(), client };
    let mut requests = Requests::new(body, encoding, max_bytes, large, meter);
    let mut responses = Responses::new(responder);
    serve_stream(service, method, caller, &mut requests, &mut responses).await
}

/// Runs a streaming method while this member is in service and the server is not stopping.
async fn serve_stream<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    if let Err(status) = check_stream_metadata(service, caller, false) {
        return Ok(Err(status));
    }
    let mut stopping = service.stopping.clone();
    let result = {
        let mut serve = serve_method(service, method, caller, requests, responses);
        // Boxed, to keep it out of the memory that each message touches.
        let mut aborted = Box::pin(async {
            tokio::select! {
                biased;
                status = interrupted(service, method.needs_service(), caller.headers) => Some(status),
                // An error means that the server was dropped, which also ends the stream.
                _ = stopping.wait_for(|stopping| *stopping) => None,
            }
        });
        let mut gate = PollGate::default();
        tokio::select! {
            biased;
            status = poll_fn(|cx| gate.poll(cx, |cx| aborted.as_mut().poll(cx))) => match status {
                Some(status) => Err(status),
                // Poll once more: a method that sends a final message may not have seen the
                // shutdown yet.
                None => match serve.as_mut().now_or_never() {
                    Some(result) => result?,
                    None => Err(RequestError::Stopped.into()),
                },
            },
            // The method may have ended because of the abort condition, whose status is more
            // precise.
            result = serve.as_mut() => match aborted.as_mut().now_or_never() {
                Some(Some(status)) => Err(status),
                _ => result?,
            },
        }
    };
    responses.flush().await.map(|()| result)
}

/// Boxes each future separately, so that ten thousand watches do not pay for the size of rare
/// methods.
fn serve_method<'c, C: Backend>(
    service: &'c Service<C>,
    method: Method,
    caller: Caller<'c>,
    requests: &'c mut Requests<'_>,
    responses: &'c mut Responses<'_, '_>,
) -> BoxFuture<'c, Result<Result<(), Status>, Disconnected>> {
    match method {
        Method::Watch => watch::serve(service, caller, requests, responses).boxed(),
        Method::LeaseKeepAlive => lease::keep_alive(service, caller, requests, responses).boxed(),
        other => serve_rare(service, other, caller, requests, responses).boxed(),
    }
}

async fn serve_rare<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Disconnected> {
    if method.requires_root()
        && let Err(status) = identity::require_root(service, caller).await
    {
        return Ok(Err(status));
    }
    match method {
        Method::HealthWatch => health::watch(service, requests, responses).await,
        Method::Reflection => reflection::info(requests, responses).await,
        Method::MachinePut => machine::put(service, requests, responses).await,
        Method::MachineShadow => machine::shadow(service, requests, responses).await,
        Method::MachineGet => machine::get(service, requests, responses).await,
        Method::ModuleGet => module::get(service, requests, responses).await,
        Method::ModulePut => module::put(service, requests, responses).await,
        Method::ModuleLogs => module::logs(service, requests, responses).await,
        Method::BrowseSearch => browse::search(service, caller, requests, responses).await,
        Method::BrowseMeasure => browse::measure(service, caller, requests, responses).await,
        Method::LoadSizes => browse::sizes(service, caller, requests, responses).await,
        Method::LoadFollow => load::follow(service, requests, responses).await,
        Method::Observe => election::observe(service, caller, requests, responses).await,
        other => Ok(Err(no_such_method(&format!("/{other:?}")))),
    }
}

async fn dispatch_unary<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let frame = match method {
        Method::Put | Method::Range | Method::Txn | Method::DeleteRange => {
            kv::unary(service, method, caller, message).await
        }
        rare => Box::pin(dispatch_rare(service, rare, caller, message)).await,
    }?;
    if frame.bytes() > limits::RESPONSE_MESSAGE_BYTES {
        let message = format!(
            "grpc: trying to send message larger than max ({} vs. {})",
            frame.bytes(),
            limits::RESPONSE_MESSAGE_BYTES
        );
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    Ok(frame)
}

/// Separate and boxed, so that these large futures are not copied with every put.
async fn dispatch_rare<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    match method {
        Method::HealthCheck => health::check(service, caller, message),
        Method::HealthList => health::list(service, caller, message),
        Method::Status => maintenance::status(service, caller, message).await,
        Method::Defragment => maintenance::defragment(service, caller, message).await,
        Method::Downgrade => maintenance::downgrade(service, caller, message).await,
        Method::ClusterStatus => cluster_status::status(service, caller, message).await,
        Method::TransferLeader => cluster_status::transfer_leader(service, caller, message).await,
        Method::RoundTrips => cluster_status::round_trips(service, caller, message).await,
        Method::ArchiveBase => cluster_status::archive_base(service, caller, message).await,
        Method::RevisionTimes => cluster_status::revision_times(service, caller, message).await,
        Method::BrowseLevel => browse::level(service, caller, message).await,
        Method::BrowseLastDelete => last_delete::find(service, caller, message).await,
        Method::PlanLimits => plan::limits(service, caller).await,
        Method::PlanCheck => plan::check(service, caller, message).await,
        Method::PlanApply => plan::apply(service, caller, message).await,
        Method::LoadTop => load::top(service, caller, message).await,
        Method::LoadHistory => load::history(service, caller, message).await,
        Method::ChangeTenant => tenants::change(service, caller, message).await,
        Method::ListTenants => tenants::list(service, caller, message).await,
        Method::MemberList => cluster::member_list(service, caller, message).await,
        Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::AddReplica
        | Method::MoveLeader => cluster::unary(service, method, caller, message).await,
        Method::MachineList
        | Method::MachinePrepare
        | Method::MachineActivate
        | Method::MachineRollback
        | Method::MachineFinalise
        | Method::MachineRepair
        | Method::SkipRevisions
        | Method::ClusterLimits
        | Method::SetLimits
        | Method::UpgradeStatus
        | Method::UpgradeFinalise => machine::unary(service, method, caller, message).await,
        Method::ModuleList
        | Method::ModuleActivate
        | Method::ModuleDisable
        | Method::ModuleRemove
        | Method::ModuleDiscard
        | Method::ModuleRollback
        | Method::ModuleAcknowledge
        | Method::ModuleRelease
        | Method::ModuleRows
        | Method::ModuleConfigure
        | Method::ModuleStatistics => module::unary(service, method, caller, message).await,
        Method::ModuleCall => procedure::unary_call(service, caller, message).await,
        Method::ModulePreview => procedure::preview(service, caller, message).await,
        Method::ModuleQuery => procedure::unary_query(service, caller, message).await,
        Method::Lock | Method::Unlock => lock::unary(service, method, caller, message).await,
        Method::Campaign | Method::Proclaim | Method::Leader | Method::Resign => {
            election::unary(service, method, caller, message).await
        }
        Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::LeaseTimeToLive
        | Method::LeaseLeases => lease::unary(service, method, caller, message).await,
        Method::SignOut => auth::sign_out(service, caller, message).await,
        Method::Auth(method) => auth::unary(service, method, caller, message).await,
        _ => kv::unary_admin(service, method, caller, message).await,
    }
}
