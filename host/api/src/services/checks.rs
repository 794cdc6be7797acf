//! The checks that every call passes, as in etcd's interceptors
//! (server/etcdserver/api/v3rpc/interceptor.go).

use http::HeaderMap;
use instar_metrics::Shape;

use crate::backend::{MemberBackend, RaftStatus};
use crate::context::Service;
use crate::grpc::status::{Code, Status};
use crate::identity::Caller;

/// The checks that etcd's interceptors apply to every call. It also counts the call, so run it once
/// per call.
///
/// `for_learners` says whether a learner serves the call.
pub(crate) fn check_metadata<C: MemberBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    for_learners: bool,
) -> Result<(), Status> {
    check_call(service, caller, for_learners, Shape::Unary)
}

/// [`check_metadata`] for a streaming call.
pub(crate) fn check_stream_metadata<C: MemberBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    for_learners: bool,
) -> Result<(), Status> {
    check_call(service, caller, for_learners, Shape::Stream)
}

fn check_call<C: MemberBackend>(
    service: &Service<C>,
    caller: Caller<'_>,
    for_learners: bool,
    shape: Shape,
) -> Result<(), Status> {
    let raft_status = service.backend.raft_status();
    if !for_learners {
        reject_learner(raft_status)?;
    }
    let headers = caller.headers;
    let version = headers.get("client-api-version").map(|version| version.as_bytes());
    let Ok(version) = std::str::from_utf8(version.unwrap_or(b"unknown")) else {
        let message = "etcdserver: invalid client api version";
        return Err(Status::new(Code::InvalidArgument, message));
    };
    service.calls.checked(service.thread, shape, version);
    if requires_leader(headers) && raft_status.leader == 0 && !raft_status.is_transferring {
        return Err(Status::new(Code::Unavailable, "etcdserver: no leader"));
    }
    Ok(())
}

/// Fails if this member is a learner, unless it is a replica.
pub(crate) fn reject_learner(raft_status: RaftStatus) -> Result<(), Status> {
    if raft_status.is_restricted() {
        let message = "etcdserver: rpc not supported for learner";
        return Err(Status::new(Code::FailedPrecondition, message));
    }
    Ok(())
}

/// Whether the client asks to be rejected by a member that has no leader.
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}
