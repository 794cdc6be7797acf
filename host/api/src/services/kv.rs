//! The KV service, and the hash and alarm methods of Maintenance. The state machine serves these
//! requests. The host decodes only Compact, to know whether to wait, the field numbers of a put,
//! the key of a put or get, to know whether it is for a module (`mount`), and a range of several keys, to
//! know whether it is a page of a list (`bookmarks`).

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::{Either, maybe_done, select};
use instar_metrics::metrics;
use instar_node::load::Stage;
use instar_node::scheduler::WriteCost;
use instar_runtime::{Admission, Route};
use prost::Message;
use proto::etcdserverpb::CompactionRequest;
use proto::instar::kv::Paged;

use super::checks::{check_metadata, check_stream_metadata};
use super::request::{Request, query, read, respond};
use super::{mount, quota};
use crate::backend::{KvBackend, ProcedureBackend};
use crate::bookmarks::Page;
use crate::context::Service;
use crate::grpc::call::{Disconnected, Responder, unless_disconnected};
use crate::grpc::decode::{decode, streamed};
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest, Frame, InternalRequest};
use crate::identity::{self, Caller};

/// Serves a unary call that applications make.
pub(crate) async fn unary<C: ProcedureBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    match method {
        Method::Put => put(service, caller, message).await,
        Method::DeleteRange => change(service, caller, EtcdRequest::DeleteRange, message).await,
        Method::Txn => change(service, caller, EtcdRequest::Txn, message).await,
        // Boxed, here and below, to keep the future of the common requests small.
        Method::Alarm => Box::pin(alarm(service, caller, message)).await,
        _ => range(service, caller, message).await,
    }
}

async fn put<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    if let Some(mount) = mount::of_put(service, message) {
        return Box::pin(mount::put(service, caller, mount, message)).await;
    }
    let rejection = match put_key(service, caller, message).await {
        Err(status) if status.code == Code::FailedPrecondition as u32 => status,
        stored => return stored,
    };
    // This member may have learnt of a mount while it applied the put. A rejected entry has no effect,
    // so the put is repeated as a call, which can wait.
    let mount = mount::of_put(service, message).ok_or(rejection)?;
    Box::pin(mount::put(service, caller, mount, message)).await
}

async fn put_key<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let mut request = Request::new(service, caller, EtcdRequest::Put, message);
    let _claim;
    (_claim, request.rate) = quota::check(service, caller, EtcdRequest::Put, message).await?;
    // The state machine would admit a plain put, and asking it takes a microsecond.
    let cost = if wire::is_plain_put(message) {
        WriteCost::NONE
    } else {
        request.cost(request.admit()?).await?
    };
    request.propose(cost).await
}

/// Serves a delete or a transaction.
async fn change<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: EtcdRequest,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    let mut request = Request::new(service, caller, kind, message);
    let _claim;
    (_claim, request.rate) = quota::check(service, caller, kind, message).await?;
    let admission = request.admit()?;
    request.serve(admission).await
}

async fn range<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = wire::etcd_request(EtcdRequest::Range, message);
    let admitted = service.backend.admit(&request);
    let for_learners = admitted.as_ref().is_ok_and(|it| it.route == Route::LocalRead);
    check_metadata(service, caller, for_learners)?;
    let admission = admitted?;
    // The mounts must be as recent as the keys.
    if admission.route == Route::Read {
        caller.account.time(Stage::Raft, pin!(service.backend.read_index())).await?;
    }
    if let Some(mount) = mount::of_get(service, message) {
        return Box::pin(mount::get(service, caller, mount, message)).await;
    }
    let admission = Admission { route: Route::LocalRead, ..admission };
    if admission.heavy
        && let Some(page) = Page::of(message)
    {
        return Box::pin(list_page(service, caller, page, request, admission)).await;
    }
    query(service, caller, request, admission).await
}

/// Serves a page of a list with the bookmark of an earlier page, and keeps the new bookmark.
async fn list_page<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    page: Page,
    request: Bytes,
    admission: Admission,
) -> Result<Frame, Status> {
    let paged = Paged { bookmark: Some(service.bookmarks.find(&page).unwrap_or_default()) };
    let request = [&request[..], &paged.encode_to_vec()].concat().into();
    let response = read(service, caller, request, admission).await?;
    if let Some(bookmark) = response.next {
        service.bookmarks.keep(page, bookmark);
    }
    Ok(respond(service, caller, response.revision, response.body).scheduled())
}

async fn alarm<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    check_metadata(service, caller, false)?;
    let request = Request::new(service, caller, EtcdRequest::Alarm, message);
    let admission = request.admit()?;
    if !hides_lost_writes(caller) {
        return request.serve(admission).await;
    }
    let (revision, body) = request.response(admission).await?;
    let mut response = decode::<proto::etcdserverpb::AlarmResponse>(&body)?;
    response.alarms.retain(|alarm| alarm.alarm != proto::AlarmKind::LostWrites.number());
    Ok(service.response(revision, &response))
}

/// Tools on etcd's Go client take any alarm for an unhealthy member: `etcdctl endpoint health` fails as a probe,
/// and operators replace the member, with the only copy of those writes.
pub(super) fn hides_lost_writes(caller: Caller<'_>) -> bool {
    let user_agent = caller.headers.get(http::header::USER_AGENT).and_then(|it| it.to_str().ok());
    user_agent.is_some_and(|it| it.contains("grpc-go"))
}

/// Serves the unary calls that operators make.
pub(crate) async fn unary_admin<C: ProcedureBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    match method {
        Method::Compact => compact(service, caller, message).await,
        Method::Hash => hash(service, caller, InternalRequest::Hash, message).await,
        Method::HashKv => hash(service, caller, InternalRequest::HashKv, message).await,
        other => unary(service, other, caller, message).await,
    }
}

/// Responds when the compaction is applied or, if it is `physical`, when this member has removed
/// the data.
async fn compact<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let compaction = decode::<CompactionRequest>(message)?;
    check_metadata(service, caller, false)?;
    let request = Request::new(service, caller, EtcdRequest::Compaction, message);
    request.admit()?;
    let frame = request.propose(WriteCost::NONE).await?;
    if compaction.physical {
        service.backend.compacted(compaction.revision).await?;
    }
    Ok(frame)
}

async fn hash<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: InternalRequest,
    message: &Bytes,
) -> Result<Frame, Status> {
    let request = wire::internal_request(kind, message);
    let admission = service.backend.admit(&request)?;
    check_metadata(service, caller, false)?;
    let seconds = match kind {
        InternalRequest::Hash => &metrics().maintenance.hash_seconds,
        _ => &metrics().maintenance.hash_rev_seconds,
    };
    let _timer = seconds.start_timer();
    query(service, caller, request, admission).await
}

/// Serves RangeStream. Each message is one query, which runs while the previous message is sent. A
/// client that does not read therefore holds two messages.
pub(crate) async fn range_stream<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    responder: &mut Responder<'_>,
) -> Result<Result<(), Status>, Disconnected> {
    let target_bytes = u64::from(service.settings.max_request_bytes);
    let request = wire::range_stream_request(message, target_bytes);
    let checked = check_stream_metadata(service, caller, false);
    let admitted = checked.and_then(|()| service.backend.admit(&request).map_err(Status::from));
    let admission = match admitted {
        Ok(admission) => admission,
        Err(status) => return Ok(Err(streamed(status))),
    };
    let first = read(service, caller, request, admission);
    let mut result = unless_disconnected(responder, pin!(first)).await?;
    // Each query is checked. This lets the later ones outlast the token, and ends a stream that is not read.
    if result.as_ref().is_ok_and(|response| response.next.is_some())
        && let Err(status) = identity::require_authenticated(service, caller).await
    {
        return Ok(Err(status));
    }
    // Later queries read at the same revision, which this member already has.
    let admission = Admission { route: Route::LocalRead, ..admission };
    loop {
        let response = match result {
            Ok(response) => response,
            Err(status) => return Ok(Err(status)),
        };
        let header = response.next.is_none().then(|| service.header(response.revision));
        let frame = Frame::range_stream(header.as_ref(), response.body);
        caller.account.notes().revision = response.revision;
        let mut next = pin!(maybe_done(async {
            Some(read(service, caller, response.next?, admission).await)
        }));
        {
            let mut send = pin!(responder.message(frame.scheduled()));
            match select(send.as_mut(), next.as_mut()).await {
                Either::Left((sent, _)) => sent?,
                Either::Right(_) => caller.account.time(Stage::Send, send).await?,
            }
        }
        unless_disconnected(responder, next.as_mut()).await?;
        match next.take_output().flatten() {
            Some(next) => result = next,
            None => return Ok(Ok(())),
        }
    }
}
