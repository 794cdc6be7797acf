//! Takes a gRPC call from its first headers to its end: checks what every call has to keep to, finds the method, and
//! runs it under the client's deadline. A call whose client goes away is dropped where it stands.

pub(crate) mod backpressure;
pub(crate) mod call;
pub(crate) mod descriptors;
pub(crate) mod direct_send;
pub(crate) mod otel;
pub(crate) mod poll_gate;
pub(crate) mod status;
pub(crate) mod stream_abort;
pub(crate) mod streaming;
pub(crate) mod wire;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method as HttpMethod, Request, StatusCode, request};
use instar_config::limits;
use instar_net::tls::Acceptor;
use prost::Message;
use tokio::sync::{Semaphore, watch};

use super::Settings;
use super::auth::identity::{self, Caller};
use super::auth::passwords::Passwords;
use super::auth::tokens::Tokens;
use super::backend::{Backend, RaftStatus, RequestError};
use super::grpc::streaming as streams;
use super::services::auth::{self as authentication, AuthMethod};
use super::services::{
    cluster, election, health, kv, lease, lock, machine, maintenance, module,
    watch as watch_service,
};
use crate::metrics::{Call, Calls, Shape};
use backpressure::{Turn, Unread};
use call::{Encoding, Gone, LargeMessages, Responder};
use otel::Spans;
use poll_gate::Doorbell;
use status::{Code, Status};
use stream_abort::interrupted;
use streaming::{Requests, Responses};
use wire::{Frame, ResponseHeader};

/// What all calls of one client runtime share.
pub(crate) struct Service<C> {
    pub(crate) coordinator: Arc<C>,
    pub(crate) settings: Arc<Settings>,
    /// Of the whole server, in KiB.
    pub(crate) large_messages: Arc<Semaphore>,
    /// Permits for wide receive windows, of the whole server.
    pub(crate) wide_connections: Arc<Semaphore>,
    /// Turns of heavy queries that the server itself makes (`concurrency`).
    pub(crate) own_queries: Semaphore,
    /// True once calls are served.
    pub(crate) open: watch::Receiver<bool>,
    /// True once the server has begun to stop.
    pub(crate) stopping: watch::Receiver<bool>,
    /// Of this service's thread.
    pub(crate) open_calls: AtomicUsize,
    /// What the metrics tell of calls, of all threads.
    pub(crate) calls: Arc<Calls>,
    /// None if nothing is traced.
    pub(crate) spans: Option<Spans>,
    /// By which users are known, of the whole server.
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) passwords: Arc<Passwords>,
    /// The number of this service's thread.
    pub(crate) thread: usize,
    /// None if there is no certificate to be served with.
    pub(crate) acceptor: Option<Arc<Acceptor>>,
}

impl<C: Backend> Service<C> {
    /// The header of a response at `revision`.
    pub(crate) fn header(&self, revision: u64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.settings.cluster_id,
            member_id: self.settings.member_id,
            revision,
            raft_term: self.coordinator.raft_term(),
        }
    }

    /// A response message with its header.
    pub(crate) fn response(&self, revision: u64, message: &impl Message) -> Frame {
        Frame::response(&self.header(revision), message.encode_to_vec().into())
    }

    /// The most bytes of a message as the gateway gets it.
    pub(crate) fn most_json_bytes(&self) -> usize {
        self.most_message_bytes() * limits::GATEWAY_JSON_FACTOR
    }

    pub(crate) fn most_message_bytes(&self) -> usize {
        self.settings.max_request_bytes as usize + limits::GRPC_OVERHEAD_BYTES
    }
}

/// The methods that are served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    RangeStream,
    Put,
    DeleteRange,
    Txn,
    Compact,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseLeases,
    LeaseKeepAlive,
    Lock,
    Unlock,
    Campaign,
    Proclaim,
    Leader,
    Observe,
    Resign,
    Status,
    Hash,
    HashKv,
    Alarm,
    Defragment,
    Downgrade,
    Snapshot,
    MemberList,
    Watch,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MoveLeader,
    MachineList,
    MachinePut,
    MachinePrepare,
    MachineShadow,
    MachineActivate,
    MachineRollback,
    MachineFinalise,
    UpgradeStatus,
    UpgradeFinalise,
    ModulePut,
    ModuleList,
    ModuleActivate,
    ModuleDisable,
    ModuleRemove,
    ModuleCall,
    ModuleLogs,
    ModuleStatistics,
    HealthCheck,
    HealthList,
    HealthWatch,
    Auth(AuthMethod),
}

impl Method {
    fn find(path: &str) -> Option<Method> {
        Some(match path {
            "/etcdserverpb.KV/Range" => Method::Range,
            "/etcdserverpb.KV/Put" => Method::Put,
            "/etcdserverpb.KV/Txn" => Method::Txn,
            "/etcdserverpb.KV/DeleteRange" => Method::DeleteRange,
            "/etcdserverpb.KV/RangeStream" => Method::RangeStream,
            "/etcdserverpb.KV/Compact" => Method::Compact,
            "/etcdserverpb.Lease/LeaseGrant" => Method::LeaseGrant,
            "/etcdserverpb.Lease/LeaseRevoke" => Method::LeaseRevoke,
            "/etcdserverpb.Lease/LeaseTimeToLive" => Method::LeaseTimeToLive,
            "/etcdserverpb.Lease/LeaseKeepAlive" => Method::LeaseKeepAlive,
            "/etcdserverpb.Lease/LeaseLeases" => Method::LeaseLeases,
            "/v3lockpb.Lock/Lock" => Method::Lock,
            "/v3lockpb.Lock/Unlock" => Method::Unlock,
            "/v3electionpb.Election/Campaign" => Method::Campaign,
            "/v3electionpb.Election/Proclaim" => Method::Proclaim,
            "/v3electionpb.Election/Leader" => Method::Leader,
            "/v3electionpb.Election/Observe" => Method::Observe,
            "/v3electionpb.Election/Resign" => Method::Resign,
            "/etcdserverpb.Maintenance/Status" => Method::Status,
            "/etcdserverpb.Maintenance/Hash" => Method::Hash,
            "/etcdserverpb.Maintenance/HashKV" => Method::HashKv,
            "/etcdserverpb.Maintenance/Alarm" => Method::Alarm,
            "/etcdserverpb.Maintenance/Defragment" => Method::Defragment,
            "/etcdserverpb.Maintenance/Snapshot" => Method::Snapshot,
            "/etcdserverpb.Maintenance/Downgrade" => Method::Downgrade,
            "/etcdserverpb.Cluster/MemberList" => Method::MemberList,
            "/etcdserverpb.Watch/Watch" => Method::Watch,
            "/etcdserverpb.Cluster/MemberAdd" => Method::MemberAdd,
            "/etcdserverpb.Cluster/MemberRemove" => Method::MemberRemove,
            "/etcdserverpb.Cluster/MemberUpdate" => Method::MemberUpdate,
            "/etcdserverpb.Cluster/MemberPromote" => Method::MemberPromote,
            "/etcdserverpb.Maintenance/MoveLeader" => Method::MoveLeader,
            "/instar.v1.Machine/List" => Method::MachineList,
            "/instar.v1.Machine/Put" => Method::MachinePut,
            "/instar.v1.Machine/Prepare" => Method::MachinePrepare,
            "/instar.v1.Machine/Shadow" => Method::MachineShadow,
            "/instar.v1.Machine/Activate" => Method::MachineActivate,
            "/instar.v1.Machine/Rollback" => Method::MachineRollback,
            "/instar.v1.Machine/Finalise" => Method::MachineFinalise,
            "/instar.v1.Upgrade/Status" => Method::UpgradeStatus,
            "/instar.v1.Upgrade/Finalise" => Method::UpgradeFinalise,
            "/instar.v1.Module/Put" => Method::ModulePut,
            "/instar.v1.Module/List" => Method::ModuleList,
            "/instar.v1.Module/Activate" => Method::ModuleActivate,
            "/instar.v1.Module/Disable" => Method::ModuleDisable,
            "/instar.v1.Module/Remove" => Method::ModuleRemove,
            "/instar.v1.Module/Call" => Method::ModuleCall,
            "/instar.v1.Module/Logs" => Method::ModuleLogs,
            "/instar.v1.Module/Statistics" => Method::ModuleStatistics,
            "/grpc.health.v1.Health/Check" => Method::HealthCheck,
            "/grpc.health.v1.Health/List" => Method::HealthList,
            "/grpc.health.v1.Health/Watch" => Method::HealthWatch,
            _ => return AuthMethod::find(path).map(Method::Auth),
        })
    }
}

impl Method {
    /// Whether it is served by way of `Requests` and `Responses`: those with messages in both directions, and those
    /// that go on until the client or the server ends them.
    pub(crate) fn is_stream(self) -> bool {
        matches!(
            self,
            Method::HealthWatch
                | Method::Watch
                | Method::LeaseKeepAlive
                | Method::Observe
                | Method::MachinePut
                | Method::MachineShadow
                | Method::ModulePut
                | Method::ModuleLogs
        )
    }

    /// Whether it is a stream of which the host itself has to say that only root may have it.
    fn is_for_root(self) -> bool {
        matches!(
            self,
            Method::MachinePut | Method::MachineShadow | Method::ModulePut | Method::ModuleLogs
        )
    }

    /// Whether it is a stream that a member out of service cannot go on with. Of the others some find that out by
    /// themselves, and some are asked of sick members above all.
    pub(crate) fn needs_service(self) -> bool {
        matches!(self, Method::Watch | Method::LeaseKeepAlive | Method::Observe)
    }
}

/// The services of which at least one method is served.
const SERVICES: [&str; 12] = [
    authentication::SERVICE,
    "instar.v1.Machine",
    "instar.v1.Module",
    "instar.v1.Upgrade",
    "etcdserverpb.Watch",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "etcdserverpb.KV",
    "etcdserverpb.Lease",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Cluster",
    "grpc.health.v1.Health",
];

/// Why there is no such method, in the words of grpc-go.
fn no_such_method(path: &str) -> Status {
    let split = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    let message = match split {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if SERVICES.contains(&service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::new(Code::Unimplemented, message)
}

/// Refuses a call of a client that has too many open.
pub(crate) fn refuse<C: Backend>(
    service: &Service<C>,
    unread: &Unread,
    request: &Request<RecvStream>,
    response: SendResponse<Bytes>,
) {
    let meter = service.calls.begin(service.thread, request.uri().path());
    let status = Status::from(RequestError::TooManyRequests);
    meter.handled(status.code, Duration::ZERO);
    Responder::new(response, unread, meter).finish(Err(status));
}

/// Serves one call. Returns when it is over.
pub(crate) async fn serve<C: Backend>(
    service: Arc<Service<C>>,
    unread: Arc<Unread>,
    request: Request<RecvStream>,
    response: SendResponse<Bytes>,
) {
    let (head, body) = request.into_parts();
    let meter = service.calls.begin(service.thread, head.uri.path());
    let mut responder = Responder::new(response, &unread, meter);
    let content_type = head.headers.get(CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    let Some(subtype) = content_subtype(content_type) else {
        return responder.refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, &no_grpc(content_type));
    };
    if !subtype.is_empty() {
        responder.set_subtype(subtype);
    }
    let deadline = match check_head(&head) {
        Ok(deadline) => deadline,
        Err((code, status)) => return responder.refuse(code, &status),
    };
    let started = Instant::now();
    let outcome = {
        let mut run = pin!(run(&service, &head, body, &mut responder, meter));
        match deadline {
            Some(deadline) => match tokio::time::timeout(deadline, run.as_mut()).await {
                Ok(outcome) => outcome,
                Err(_) => Ok(Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded"))),
            },
            None => run.await,
        }
    };
    let took = started.elapsed();
    let code = match &outcome {
        Ok(Ok(())) => 0,
        Ok(Err(status)) => status.code,
        Err(Gone) => Code::Cancelled as u32,
    };
    meter.handled(code, took);
    if let Some(spans) = &service.spans {
        let message = match &outcome {
            Ok(Err(status)) => status.message.as_str(),
            _ => "",
        };
        spans.record(&head, took, code, message);
    }
    if took > service.settings.grpc.warning_duration && meter.is_unary() {
        // In etcd's words: alerts on logs look for them.
        let path = head.uri.path();
        tracing::warn!("response type" = path, "time spent" = ?took, code, "request stats");
    }
    match outcome {
        Ok(result) => responder.finish(result),
        Err(Gone) => responder.reset(),
    }
}

/// What stands behind `application/grpc` in a content type. None if it is no gRPC.
fn content_subtype(content_type: &[u8]) -> Option<&[u8]> {
    let rest = content_type.strip_prefix(b"application/grpc")?;
    match rest.split_first() {
        None => Some(rest),
        Some((b'+' | b';', subtype)) => Some(subtype),
        Some(_) => None,
    }
}

fn no_grpc(content_type: &[u8]) -> Status {
    let content_type = String::from_utf8_lossy(content_type);
    let message = format!("invalid gRPC request content-type {content_type:?}");
    Status::new(Code::InvalidArgument, message)
}

/// What gRPC asks of the headers, in the order in which grpc-go looks at them. Gives the client's deadline.
fn check_head(head: &request::Parts) -> Result<Option<Duration>, (StatusCode, Status)> {
    let deadline = match head.headers.get("grpc-timeout").map(call::parse_timeout) {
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
    head: &request::Parts,
    mut body: RecvStream,
    responder: &mut Responder<'_>,
    meter: Call<'_>,
) -> Result<Result<(), Status>, Gone> {
    let (path, caller) = (head.uri.path(), Caller::of(head));
    let Some(method) = Method::find(path) else { return Ok(Err(no_such_method(path))) };
    let encoding = match Encoding::of(&head.headers) {
        Ok(encoding) => encoding,
        Err(status) => return Ok(Err(status)),
    };
    if method.is_stream() {
        let with = (responder, meter);
        return Box::pin(stream(service, method, caller, (body, encoding), with)).await;
    }
    let unread = responder.unread();
    let receive = async {
        let turn = unread.turn().await;
        let most_bytes = service.most_message_bytes();
        let large = LargeMessages { budget: &service.large_messages, unread };
        let message = call::receive(&mut body, most_bytes, large, encoding).await?;
        Ok::<_, Status>((turn, message))
    };
    // The turn ends with the call.
    let (mut turn, message) = match unless_gone(responder, pin!(receive)).await? {
        Ok(received) => received,
        Err(status) => {
            let is_streamed = matches!(method, Method::RangeStream | Method::Snapshot);
            let is_missing = is_streamed && status.message == "EOF";
            return Ok(Err(if is_missing { streams::no_request() } else { status }));
        }
    };
    meter.received(message.bytes.len());
    let message = &message.bytes;
    match method {
        Method::RangeStream => {
            Box::pin(kv::range_stream(service, caller, message, &mut turn, responder)).await
        }
        Method::Snapshot => {
            Box::pin(maintenance::snapshot(service, caller, message, responder)).await
        }
        unary => {
            let answer = pin!(answer(service, unary, caller, message, &mut turn));
            match unless_gone(responder, answer).await? {
                Ok(frame) => responder.message(frame).await.map(Ok),
                Err(status) => Ok(Err(status)),
            }
        }
    }
}

/// Runs a streaming method, until it ends or the server does.
async fn stream<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    (body, encoding): (RecvStream, Encoding),
    (responder, meter): (&mut Responder<'_>, Call<'_>),
) -> Result<Result<(), Status>, Gone> {
    let most_bytes = service.most_message_bytes();
    let large = LargeMessages { budget: &service.large_messages, unread: responder.unread() };
    let mut requests = Requests::new((body, encoding), most_bytes, large, meter);
    let mut responses = Responses::new(responder);
    serve_stream(service, method, caller, &mut requests, &mut responses).await
}

/// Serves a streaming method, whatever the transport, as long as this member can and the server goes on.
pub(crate) async fn serve_stream<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
) -> Result<Result<(), Status>, Gone> {
    if let Err(status) = check_stream_metadata(service, caller, false) {
        return Ok(Err(status));
    }
    let mut stopping = service.stopping.clone();
    let result = {
        let mut serve = serve_method(service, method, caller, requests, responses);
        // In a box, out of the way of what is polled for each message.
        let mut over = Box::pin(async {
            tokio::select! {
                biased;
                status = interrupted(service, method, caller.headers) => Some(status),
                // An error means that the server is gone, and then this is over as well.
                _ = stopping.wait_for(|stopping| *stopping) => None,
            }
        });
        let mut bell = Doorbell::default();
        tokio::select! {
            biased;
            status = poll_fn(|cx| bell.poll(cx, |cx| over.as_mut().poll(cx))) => match status {
                Some(status) => Err(status),
                // Methods that have something to say at the end were perhaps asked a moment before they could know of it.
                None => match serve.as_mut().now_or_never() {
                    Some(result) => result?,
                    None => Err(RequestError::Stopped.into()),
                },
            },
            // What ends a service can be what the bell is about to ring for, and that says why.
            result = serve.as_mut() => match over.as_mut().now_or_never() {
                Some(Some(status)) => Err(status),
                _ => result?,
            },
        }
    };
    responses.flush().await.map(|()| result)
}

/// Each in a box of its own size: there may be ten thousand watches, and a few of the others.
fn serve_method<'c, C: Backend>(
    service: &'c Service<C>,
    method: Method,
    caller: Caller<'c>,
    requests: &'c mut Requests<'_>,
    responses: &'c mut Responses<'_, '_>,
) -> BoxFuture<'c, Result<Result<(), Status>, Gone>> {
    match method {
        Method::Watch => watch_service::serve(service, caller, requests, responses).boxed(),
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
) -> Result<Result<(), Status>, Gone> {
    if method.is_for_root()
        && let Err(status) = identity::require_root(service, caller).await
    {
        return Ok(Err(status));
    }
    match method {
        Method::HealthWatch => health::watch(service, requests, responses).await,
        Method::MachinePut => machine::put(service, requests, responses).await,
        Method::MachineShadow => machine::shadow(service, requests, responses).await,
        Method::ModulePut => module::put(service, requests, responses).await,
        Method::ModuleLogs => module::logs(service, requests, responses).await,
        Method::Observe => election::observe(service, caller, requests, responses).await,
        other => Ok(Err(no_such_method(&format!("/{other:?}")))),
    }
}

/// Runs `work` until the client gives the call up.
pub(crate) async fn unless_gone<T>(
    responder: &mut Responder<'_>,
    mut work: Pin<&mut impl Future<Output = T>>,
) -> Result<T, Gone> {
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending => responder.poll_gone(cx).map(|()| Err(Gone)),
    })
    .await
}

async fn answer<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    let frame = match method {
        Method::Put | Method::Range | Method::Txn | Method::DeleteRange => {
            kv::unary(service, method, caller, message, turn).await
        }
        rare => Box::pin(answer_rare(service, rare, caller, message, turn)).await,
    }?;
    if frame.bytes() > limits::ANSWER_MESSAGE_BYTES {
        let message = format!(
            "grpc: trying to send message larger than max ({} vs. {})",
            frame.bytes(),
            limits::ANSWER_MESSAGE_BYTES
        );
        return Err(Status::new(Code::ResourceExhausted, message));
    }
    Ok(frame)
}

/// Apart from the others, and in a box: what a call of theirs takes would be copied about with every put.
async fn answer_rare<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    match method {
        Method::HealthCheck => health::check(service, caller, message),
        Method::HealthList => health::list(service, caller, message),
        Method::Status => maintenance::status(service, caller, message).await,
        Method::Defragment => maintenance::defragment(service, caller, message).await,
        Method::Downgrade => maintenance::downgrade(service, caller, message).await,
        Method::MemberList => cluster::member_list(service, caller, message).await,
        Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::MoveLeader => cluster::unary(service, method, caller, message).await,
        Method::MachineList
        | Method::MachinePrepare
        | Method::MachineActivate
        | Method::MachineRollback
        | Method::MachineFinalise
        | Method::UpgradeStatus
        | Method::UpgradeFinalise => machine::unary(service, method, caller, message).await,
        Method::ModuleList
        | Method::ModuleActivate
        | Method::ModuleDisable
        | Method::ModuleRemove
        | Method::ModuleStatistics
        | Method::ModuleCall => module::unary(service, method, caller, message).await,
        Method::Lock | Method::Unlock => lock::unary(service, method, caller, message).await,
        Method::Campaign | Method::Proclaim | Method::Leader | Method::Resign => {
            election::unary(service, method, caller, message).await
        }
        Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::LeaseTimeToLive
        | Method::LeaseLeases => lease::unary(service, method, caller, message, turn).await,
        Method::Auth(method) => authentication::unary(service, method, caller, message, turn).await,
        _ => kv::unary_of_operators(service, method, caller, message, turn).await,
    }
}

/// What etcd's interceptors ask of every call to its services (server/etcdserver/api/v3rpc/interceptor.go). As they
/// do, it counts the call: a call is to be checked once.
///
/// `for_learners` says whether a learner serves the call.
pub(crate) fn check_metadata<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    for_learners: bool,
) -> Result<(), Status> {
    check_call(service, caller, for_learners, Shape::Unary)
}

/// The same of a call that has several messages in a direction.
pub(crate) fn check_stream_metadata<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    for_learners: bool,
) -> Result<(), Status> {
    check_call(service, caller, for_learners, Shape::Stream)
}

fn check_call<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    for_learners: bool,
    shape: Shape,
) -> Result<(), Status> {
    let standing = service.coordinator.standing();
    if !for_learners {
        refuse_learner(standing)?;
    }
    let headers = caller.headers;
    let version = headers.get("client-api-version").map(|version| version.as_bytes());
    let Ok(version) = std::str::from_utf8(version.unwrap_or(b"unknown")) else {
        let message = "etcdserver: invalid client api version";
        return Err(Status::new(Code::InvalidArgument, message));
    };
    service.calls.checked(service.thread, shape, version);
    if wants_leader(headers) && standing.leader == 0 {
        return Err(Status::new(Code::Unavailable, "etcdserver: no leader"));
    }
    Ok(())
}

/// Refuses what a learner does not serve.
pub(crate) fn refuse_learner(standing: RaftStatus) -> Result<(), Status> {
    if standing.is_learner {
        let message = "etcdserver: rpc not supported for learner";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    Ok(())
}

/// Whether the client would rather be refused than served by a member without a leader.
pub(crate) fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_methods_are_named_as_grpc_go_names_them() {
        for (path, message) in [
            ("/foo", "malformed method name: \"/foo\""),
            ("/", "malformed method name: \"/\""),
            ("/etcdserverpb.Auth/Status", "unknown method Status for service etcdserverpb.Auth"),
            ("/etcdserverpb.Audit/List", "unknown service etcdserverpb.Audit"),
            ("/etcdserverpb.KV/Rang", "unknown method Rang for service etcdserverpb.KV"),
            (
                "/etcdserverpb.Maintenance/Fragment",
                "unknown method Fragment for service etcdserverpb.Maintenance",
            ),
            ("/v3lockpb.Lock/TryLock", "unknown method TryLock for service v3lockpb.Lock"),
            ("/a/b/c", "unknown service a/b"),
        ] {
            assert_eq!(Method::find(path), None);
            assert_eq!(no_such_method(path), Status::new(Code::Unimplemented, message));
        }
    }
}
