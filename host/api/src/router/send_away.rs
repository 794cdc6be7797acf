//! Selects the calls to refuse while this member cannot serve but the other members can.
//!
//! Such a call is refused at the HTTP/2 level instead of failing with a gRPC error. An error would
//! reach the application, because etcd's clients do not retry a write after one. gRPC itself
//! retries a refused stream once, on another connection. `connection` delays the client's next
//! connection to this member, so that the retry goes to another member.
//!
//! Invariant: a call is refused only if this member could not have served it anyway.

use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use http::header::USER_AGENT;
use instar_raft::status::ClientPolicy;
use instar_runtime::Route;
use prost::Message;
use proto::etcdserverpb::MemberListRequest;
use proto::instar::v1::QueryModuleRequest;

use crate::backend::KvBackend;
use crate::context::Service;
use crate::grpc::method::Method;
use crate::grpc::wire::{self, EtcdRequest};

/// How the libraries of the gRPC project name themselves. Other clients may not retry a refused stream,
/// so they get an error with the reason.
const RETRYING_CLIENT: &str = "grpc-";

/// Why the client must retry this call on another member, if it must. A stream has no `message` yet.
pub(super) fn reason<C: KvBackend>(
    service: &Service<C>,
    method: Method,
    headers: &HeaderMap,
    message: &Bytes,
) -> Option<Arc<str>> {
    let status = service.backend.service_status();
    let serving = status.serving();
    if serving.clients != ClientPolicy::SendAway || !retries_refused_streams(headers) {
        return None;
    }
    let has_state = status.out_of_service().is_none();
    let is_local_read = |kind| {
        let admitted = service.backend.admit(&wire::etcd_request(kind, message));
        has_state && admitted.is_ok_and(|admission| admission.route == Route::LocalRead)
    };
    use Method::*;
    let is_refused = match method {
        Range | RangeStream => !is_local_read(EtcdRequest::Range),
        Txn => !is_local_read(EtcdRequest::Txn),
        ModuleQuery => {
            !(has_state && QueryModuleRequest::decode(&message[..]).is_ok_and(|it| it.serializable))
        }
        MemberList => MemberListRequest::decode(&message[..]).is_ok_and(|it| it.linearizable),
        Put | DeleteRange | Compact | Watch | ModuleCall | ModulePreview | Auth(_) => true,
        PlanLimits | PlanCheck | PlanApply => true,
        LeaseGrant | LeaseRevoke | LeaseKeepAlive | LeaseTimeToLive | LeaseLeases => true,
        Lock | Unlock | Campaign | Proclaim | Leader | Observe | Resign => true,
        // The health checks and the operator's calls concern this member.
        _ => false,
    };
    serving.reason.filter(|_| is_refused)
}

fn retries_refused_streams(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains(RETRYING_CLIENT))
}
