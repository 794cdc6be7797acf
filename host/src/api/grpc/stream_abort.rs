//! Why a stream ends though neither its client nor its service has ended it: this member serves nothing any more, or it
//! has no leader, and the client would rather have no stream than that.

use std::future::pending;

use http::HeaderMap;
use tokio::time::sleep;

use super::status::Status;
use super::{Method, Service, wants_leader};
use crate::api::backend::{Backend, RequestError};

/// How many looks in a row may find no leader before a stream that wants one ends; etcd's maxNoLeaderCnt.
const LEADERLESS_LOOKS: u32 = 3;

/// Returns when a stream cannot go on, with what it then ends with; never while it can.
pub(crate) async fn interrupted<C: Backend>(
    service: &Service<C>,
    method: Method,
    headers: &HeaderMap,
) -> Status {
    let out_of_service = async {
        match method.needs_service() {
            true => service.coordinator.out_of_service().await,
            false => pending().await,
        }
    };
    tokio::select! {
        biased;
        error = out_of_service => error.into(),
        () = leader_lost(service, headers) => RequestError::NoLeader.into(),
    }
}

/// Returns when this member has not had a leader for etcd's grace; never if its client does not care. An election that
/// goes well is shorter than that, and ends no stream.
async fn leader_lost<C: Backend>(service: &Service<C>, headers: &HeaderMap) {
    if !wants_leader(headers) {
        return pending().await;
    }
    let mut leaderless = 0;
    while leaderless < LEADERLESS_LOOKS {
        sleep(service.settings.election_timeout).await;
        let has_leader = service.coordinator.standing().leader != 0;
        leaderless = if has_leader { 0 } else { leaderless + 1 };
    }
}
