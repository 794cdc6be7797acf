//! The KV service, and the hash and alarm methods of Maintenance. The state machine serves these
//! requests. The host decodes only Compact, to know whether to wait, the field numbers of a put,
//! and the key of a put or get, to know whether it is for a module (`mount`).

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::{Either, maybe_done, select};
use instar_apply::Wait;
use instar_metrics::metrics;
use instar_node::load::Stage;
use instar_node::scheduler::WriteCost;
use instar_runtime::{Admission, Route};
use proto::etcdserverpb::CompactionRequest;

use super::checks::{check_metadata, check_stream_metadata};
use super::{mount, quota, write_reads};
use crate::admission::{self, Rate};
use crate::backend::{KvBackend, ProcedureBackend, ReadResponse, RequestError};
use crate::context::Service;
use crate::grpc::call::{Disconnected, Responder, unless_disconnected};
use crate::grpc::decode::{decode, streamed};
use crate::grpc::method::Method;
use crate::grpc::status::{Code, Status};
use crate::grpc::wire::{self, EtcdRequest, Frame, InternalRequest};
use crate::identity::{self, Caller};

/// Serves a unary call.
pub(crate) async fn unary<C: ProcedureBackend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let kind = match method {
        Method::Put => EtcdRequest::Put,
        Method::DeleteRange => EtcdRequest::DeleteRange,
        Method::Txn => EtcdRequest::Txn,
        Method::Alarm => EtcdRequest::Alarm,
        _ => EtcdRequest::Range,
    };
    let request = wire::etcd_request(kind, message);
    let admitted = if kind == EtcdRequest::Put && wire::is_plain_put(message) {
        // The state machine would decide the same, and asking it takes a microsecond.
        Ok(Admission { route: Route::Write, heavy: false })
    } else {
        service.backend.admit(&request)
    };
    let is_local_range =
        |admission: &Admission| kind == EtcdRequest::Range && admission.route == Route::LocalRead;
    let for_learners = admitted.as_ref().is_ok_and(is_local_range);
    check_metadata(service, caller, for_learners)?;
    if kind == EtcdRequest::Put {
        return put(service, caller, message, request, admitted).await;
    }
    let (_claim, rate) = quota::check(service, caller, kind, message).await?;
    let mut admission = admitted?;
    if kind == EtcdRequest::Range {
        // The mounts must be as recent as the keys.
        if std::mem::replace(&mut admission.route, Route::LocalRead) == Route::Read {
            caller.account.time(Stage::Raft, pin!(service.backend.read_index())).await?;
        }
        if let Some(mount) = mount::of_get(service, message) {
            // Boxed, like the call below, to keep the future small for other keys.
            return Box::pin(mount::get(service, caller, mount, message)).await;
        }
    }
    if kind == EtcdRequest::Alarm && hides_lost_writes(caller) {
        return Box::pin(alarm_for_etcd_tools(service, caller, request, admission, rate)).await;
    }
    serve(service, caller, kind, request, message.len(), admission, rate).await
}

/// Tools on etcd's Go client take any alarm for an unhealthy member: `etcdctl endpoint health` fails as a probe,
/// and operators replace the member, with the only copy of those writes.
pub(super) fn hides_lost_writes(caller: Caller<'_>) -> bool {
    let user_agent = caller.headers.get(http::header::USER_AGENT).and_then(|it| it.to_str().ok());
    user_agent.is_some_and(|it| it.contains("grpc-go"))
}

async fn alarm_for_etcd_tools<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
    rate: Rate,
) -> Result<Frame, Status> {
    let (revision, body) = if admission.route == Route::Write {
        let written = admission::write(service, caller, request, WriteCost::NONE, rate).await?;
        (written.revision, written.body)
    } else {
        let response = read(service, caller, request, admission).await?;
        (response.revision, response.body)
    };
    let mut response = decode::<proto::etcdserverpb::AlarmResponse>(&body)?;
    response.alarms.retain(|alarm| alarm.alarm != proto::AlarmKind::LostWrites.number());
    Ok(service.response(revision, &response))
}

async fn put<C: ProcedureBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    request: Bytes,
    admitted: Result<Admission, RequestError>,
) -> Result<Frame, Status> {
    let kind = EtcdRequest::Put;
    let mount = match mount::of_put(service, message) {
        Some(mount) => admitted.map(|_| mount)?,
        None => {
            let (_claim, rate) = quota::check(service, caller, kind, message).await?;
            let cost = admission::cost(service, caller, &request, admitted?).await?;
            match propose(service, caller, kind, request, message.len(), cost, rate).await {
                // This member has learnt of the mount while it applied the put.
                Err(status) if Wait::parse(status.code, &status.message).is_some() => {
                    mount::of_put(service, message).ok_or(status)?
                }
                result => return result,
            }
        }
    };
    let again = || {
        let request = wire::etcd_request(kind, message);
        propose(service, caller, kind, request, message.len(), WriteCost::Call, Rate::Uncounted)
    };
    Box::pin(mount::put(service, caller, mount, message, again)).await
}

/// Serves an admitted request. `message_bytes` is the size of the client's message.
pub(crate) async fn serve<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: EtcdRequest,
    request: Bytes,
    message_bytes: usize,
    admission: Admission,
    rate: Rate,
) -> Result<Frame, Status> {
    match admission.route {
        Route::Write => {
            let cost = admission::cost(service, caller, &request, admission).await?;
            if write_reads::may_be_too_large(service, cost) {
                Box::pin(write_reads::check(service, caller, &request)).await?;
            }
            propose(service, caller, kind, request, message_bytes, cost, rate).await
        }
        Route::Read | Route::LocalRead => query(service, caller, request, admission).await,
    }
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

async fn propose<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: EtcdRequest,
    request: Bytes,
    message_bytes: usize,
    cost: WriteCost,
    rate: Rate,
) -> Result<Frame, Status> {
    let bytes = wire::raft_request_bytes(kind, message_bytes, service.settings.member_id);
    if bytes > service.settings.max_request_bytes as usize {
        // As in etcd, an invalid token is reported first.
        identity::principal(service, caller).await?;
        return Err(Status::new(Code::InvalidArgument, "etcdserver: request is too large"));
    }
    let proposed = admission::write(service, caller, request, cost, rate).await?;
    Ok(respond(service, caller, proposed.revision, proposed.body))
}

pub(super) fn respond<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    revision: u64,
    body: Bytes,
) -> Frame {
    let frame = Frame::response(&service.header(revision), &body);
    let mut notes = caller.account.notes();
    notes.revision = revision;
    notes.response = body;
    frame
}

/// Runs a query once the state is recent enough and the client's backlog is below the limit. The
/// caller is authenticated only then, because users and permissions may just have changed.
pub(super) async fn read<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
) -> Result<ReadResponse, Status> {
    if admission.route == Route::Read {
        caller.account.time(Stage::Raft, pin!(service.backend.read_index())).await?;
    }
    admission::read(service, caller, request, admission.heavy).await
}

pub(crate) async fn query<C: KvBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
) -> Result<Frame, Status> {
    let response = read(service, caller, request, admission).await?;
    let frame = respond(service, caller, response.revision, response.body);
    Ok(if admission.heavy { frame.scheduled() } else { frame })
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
    let kind = EtcdRequest::Compaction;
    let request = wire::etcd_request(kind, message);
    service.backend.admit(&request)?;
    let frame =
        propose(service, caller, kind, request, message.len(), WriteCost::NONE, Rate::Uncounted)
            .await?;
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
