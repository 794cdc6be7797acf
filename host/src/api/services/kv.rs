//! The KV service, and the hashes and alarms of Maintenance: everything that the state machine answers. The host does not read
//! these requests, with the exception of Compact, of which it has to know whether to wait, and of a put's field numbers.

use std::pin::pin;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::CompactionRequest;

use super::quota;
use crate::api::auth::identity::{self, Caller};
use crate::api::backend::{Backend, ReadResponse};
use crate::api::grpc::backpressure::Turn;
use crate::api::grpc::call::{Gone, Responder};
use crate::api::grpc::status::{Code, Status};
use crate::api::grpc::wire::{self, EtcdRequest, Frame, OwnRequest};
use crate::api::grpc::{Method, Service, check_metadata, check_stream_metadata, unless_gone};
use crate::metrics::metrics;
use crate::runtime::{Admission, Route};

/// Serves a call with one response message.
pub(crate) async fn unary<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    let kind = match method {
        Method::Put => EtcdRequest::Put,
        Method::DeleteRange => EtcdRequest::DeleteRange,
        Method::Txn => EtcdRequest::Txn,
        Method::Alarm => EtcdRequest::Alarm,
        _ => EtcdRequest::Range,
    };
    let request = wire::etcd_request(kind, message);
    let admitted = match kind == EtcdRequest::Put && wire::is_plain_put(message) {
        // The machine would say the same, and asking it takes a microsecond.
        true => Ok(Admission { route: Route::Write, heavy: false }),
        false => service.coordinator.admit(&request),
    };
    let is_local_range =
        |admission: &Admission| kind == EtcdRequest::Range && admission.route == Route::LocalRead;
    let for_learners = admitted.as_ref().is_ok_and(is_local_range);
    check_metadata(service, caller, for_learners)?;
    quota::check(service, kind, message).await?;
    let admission = admitted?;
    serve(service, caller, (kind, request, message.len()), admission, turn).await
}

/// Has the machine serve a request that it has admitted. `message_bytes` is the size of what the client sent.
pub(crate) async fn serve<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    (kind, request, message_bytes): (EtcdRequest, Bytes, usize),
    admission: Admission,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    match admission.route {
        Route::Write => propose(service, caller, kind, request, message_bytes).await,
        Route::Read | Route::LocalRead => query(service, caller, request, admission, turn).await,
    }
}

/// The same for the calls that operators make.
pub(crate) async fn unary_of_operators<C: Backend>(
    service: &Service<C>,
    method: Method,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    match method {
        Method::Compact => compact(service, caller, message).await,
        Method::Hash => hash(service, caller, OwnRequest::Hash, message, turn).await,
        Method::HashKv => hash(service, caller, OwnRequest::HashKv, message, turn).await,
        other => unary(service, other, caller, message, turn).await,
    }
}

pub(crate) async fn propose<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: EtcdRequest,
    request: Bytes,
    message_bytes: usize,
) -> Result<Frame, Status> {
    let request = identity::asker(service, caller).await?.ask(request);
    let bytes = wire::raft_request_bytes(kind, message_bytes, service.settings.member_id);
    if bytes > service.settings.max_request_bytes as usize {
        return Err(Status::new(Code::InvalidArgument, "etcdserver: request is too large"));
    }
    let proposed = service.coordinator.propose(request).await?;
    Ok(Frame::response(&service.header(proposed.revision), proposed.body))
}

/// Answers a query, once the state is new enough and the client owes no more reading than it may. Who asks is found out by
/// the same state: what it says of users and permissions may have changed a moment ago.
async fn read<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
    turn: &mut Turn<'_>,
) -> Result<ReadResponse, Status> {
    if admission.route == Route::Read {
        service.coordinator.read_index().await?;
    }
    turn.may_answer(admission.heavy).await;
    let request = identity::asker(service, caller).await?.ask(request);
    Ok(service.coordinator.query(request, admission.heavy).await?)
}

pub(crate) async fn query<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    request: Bytes,
    admission: Admission,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    let answered = read(service, caller, request, admission, turn).await?;
    Ok(Frame::response(&service.header(answered.revision), answered.body))
}

/// A compaction is answered when it is decided; a `physical` one, when this member's storage is rid of what it removes.
async fn compact<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
) -> Result<Frame, Status> {
    let compaction = decode::<CompactionRequest>(message)?;
    check_metadata(service, caller, false)?;
    let request = wire::etcd_request(EtcdRequest::Compaction, message);
    service.coordinator.admit(&request)?;
    let frame = propose(service, caller, EtcdRequest::Compaction, request, message.len()).await?;
    if compaction.physical {
        service.coordinator.compacted(compaction.revision).await?;
    }
    Ok(frame)
}

async fn hash<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    kind: OwnRequest,
    message: &Bytes,
    turn: &mut Turn<'_>,
) -> Result<Frame, Status> {
    let request = wire::own_request(kind, message);
    let admission = service.coordinator.admit(&request)?;
    check_metadata(service, caller, false)?;
    let seconds = match kind {
        OwnRequest::Hash => &metrics().maintenance.hash_seconds,
        _ => &metrics().maintenance.hash_rev_seconds,
    };
    let _timer = seconds.start_timer();
    query(service, caller, request, admission, turn).await
}

/// Serves RangeStream: one query a message, and the next one only when the client has room for its answer.
pub(crate) async fn range_stream<C: Backend>(
    service: &Service<C>,
    caller: Caller<'_>,
    message: &Bytes,
    turn: &mut Turn<'_>,
    responder: &mut Responder<'_>,
) -> Result<Result<(), Status>, Gone> {
    let target_bytes = u64::from(service.settings.max_request_bytes);
    let mut request = wire::range_stream_request(message, target_bytes);
    let checked = check_stream_metadata(service, caller, false);
    let admitted = checked.and_then(|()| service.coordinator.admit(&request).map_err(Status::from));
    let mut admission = match admitted {
        Ok(admission) => admission,
        Err(status) => return Ok(Err(streamed(status))),
    };
    loop {
        let read = read(service, caller, request, admission, turn);
        let answered = match unless_gone(responder, pin!(read)).await? {
            Ok(answered) => answered,
            Err(status) => return Ok(Err(status)),
        };
        let header = answered.next.is_none().then(|| service.header(answered.revision));
        responder.message(Frame::range_stream(header.as_ref(), answered.body)).await?;
        match answered.next {
            Some(next) => request = next,
            None => return Ok(Ok(())),
        }
        // What follows is read at the revision that this member has read at already.
        admission.route = Route::LocalRead;
    }
}

/// Reads a request that the host looks into.
///
/// # Errors
/// Bytes that are no such message, in the words of grpc-go.
pub(crate) fn decode<M: Message + Default>(message: &Bytes) -> Result<M, Status> {
    decode_or(message, UNARY_MALFORMED)
}

/// The same, of a message of a stream.
pub(crate) fn decode_streamed<M: Message + Default>(message: &Bytes) -> Result<M, Status> {
    decode_or(message, STREAMED_MALFORMED)
}

/// What the machine says of a request, as it is said on a stream.
fn streamed(mut status: Status) -> Status {
    status.message = status.message.replacen(UNARY_MALFORMED, STREAMED_MALFORMED, 1);
    status
}

const UNARY_MALFORMED: &str = "grpc: error unmarshalling request";
const STREAMED_MALFORMED: &str = "grpc: failed to unmarshal the received message";

fn decode_or<M: Message + Default>(message: &Bytes, error: &str) -> Result<M, Status> {
    M::decode(message.clone()).map_err(|reason| {
        // prost has no kinds of errors that others can tell apart, only texts.
        let reason = match reason.to_string().contains("UTF-8") {
            true => "string field contains invalid UTF-8",
            false => "proto: cannot parse invalid wire-format data",
        };
        Status::new(Code::Internal, format!("{error}: {reason}"))
    })
}
