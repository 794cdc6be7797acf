//! Ends a stream or a waiting call when this member stops serving, or when it loses its leader and the
//! client requires one.

use std::future::pending;

use http::HeaderMap;
use tokio::time::sleep;

use super::checks::requires_leader;
use crate::backend::{MemberBackend, RequestError};
use crate::context::Service;
use crate::grpc::status::Status;

/// Consecutive checks without a leader after which such a stream ends (etcd's maxNoLeaderCnt).
const MAX_LEADERLESS_CHECKS: u32 = 3;

/// Waits until the call must be aborted, and returns the status to end it with.
pub(crate) async fn interrupted<C: MemberBackend>(
    service: &Service<C>,
    needs_service: bool,
    headers: &HeaderMap,
) -> Status {
    let stops_serving =
        async { if needs_service { out_of_service(service).await } else { pending().await } };
    tokio::select! {
        biased;
        error = stops_serving => error.into(),
        () = leader_lost(service, headers) => RequestError::NoLeader.into(),
    }
}

/// Waits until streams must end. Returns the error after which clients reconnect elsewhere.
pub(crate) async fn out_of_service<C: MemberBackend>(service: &Service<C>) -> RequestError {
    let reason = service.backend.service_status().wait_for(|it| it.ends_streams().cloned()).await;
    RequestError::Unavailable(reason.to_string())
}

/// Waits until this member has had no leader for etcd's grace period, which outlasts a normal
/// election. Never returns unless the client requires a leader.
async fn leader_lost<C: MemberBackend>(service: &Service<C>, headers: &HeaderMap) {
    if !requires_leader(headers) {
        return pending().await;
    }
    let mut leaderless = 0;
    while leaderless < MAX_LEADERLESS_CHECKS {
        sleep(service.settings.election_timeout).await;
        let has_leader = service.backend.raft_status().leader != 0;
        leaderless = if has_leader { 0 } else { leaderless + 1 };
    }
}
