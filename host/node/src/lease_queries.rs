//! Queries for lease TTLs. Only the leader knows them, and it responds only after a quorum has
//! confirmed its leadership. One round serves all requests that were waiting when it started.
//!
//! Raft knows nothing about leases. On the leader, a round only confirms the leadership and its
//! term. Requests from followers are forwarded to the lessor as a [`PeerTtlBatch`].

use std::time::Duration;

use instar_raft::error::ProposeError;
use instar_raft::read::leader_client::LeaderClient;
use instar_raft::read::leadership_check::ReadState;
use proto::instar::peer as pb;
use tokio::sync::{mpsc, oneshot};

use crate::limits;

/// A request for the TTL of one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TtlRequest {
    pub id: i64,
    /// Whether to renew the lease, or only to read its TTL.
    pub renew: bool,
}

/// The TTL of one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such lease.
    Unknown,
    /// The lease has expired but is not revoked yet. The caller must retry.
    Pending,
    /// The full TTL after a renewal, otherwise the remaining TTL.
    Seconds(i64),
}

/// The leader's response to a batch of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ttls {
    /// One per request.
    pub times: Vec<Ttl>,
    /// The leader's applied index when it responded.
    pub applied_index: u64,
}

impl Ttls {
    fn from_pb(response: &pb::LeaseTimesResponse) -> Self {
        let time = |time: &pb::LeaseTime| match time.answer {
            None => Ttl::Unknown,
            Some(pb::lease_time::Answer::Pending(_)) => Ttl::Pending,
            Some(pb::lease_time::Answer::Seconds(seconds)) => Ttl::Seconds(seconds),
        };
        let times = response.times.iter().map(time).collect();
        Self { times, applied_index: response.applied_index }
    }

    pub(super) fn into_pb(self) -> pb::LeaseTimesResponse {
        let time = |time| pb::LeaseTime {
            answer: match time {
                Ttl::Unknown => None,
                Ttl::Pending => Some(pb::lease_time::Answer::Pending(true)),
                Ttl::Seconds(seconds) => Some(pb::lease_time::Answer::Seconds(seconds)),
            },
        };
        let times = self.times.into_iter().map(time).collect();
        pb::LeaseTimesResponse { confirmed: true, times, applied_index: self.applied_index }
    }
}

/// The result of a round.
#[derive(Debug, Clone)]
pub enum TtlResponse {
    /// This member is the leader in `term`. It knows all leases once it has applied `index`.
    Leads { term: u64, index: u64 },
    /// Another member is the leader, and sent these TTLs.
    Resolved(Ttls),
}

/// A batch of requests from one client runtime.
pub struct TtlBatch {
    pub requests: Vec<TtlRequest>,
    pub reply: oneshot::Sender<Result<TtlResponse, ProposeError>>,
}

/// A batch of requests from a peer, after a quorum has confirmed that this member leads in `term`.
/// The reply is `None` if it no longer does.
pub struct PeerTtlBatch {
    pub requests: Vec<TtlRequest>,
    pub term: u64,
    pub index: u64,
    pub reply: oneshot::Sender<Option<Ttls>>,
}

/// Runs the rounds on the Raft runtime until all senders are dropped.
pub async fn run(
    leader: LeaderClient,
    request_timeout: Duration,
    mut batches: mpsc::Receiver<TtlBatch>,
) {
    while let Some(first) = batches.recv().await {
        let mut count = first.requests.len();
        let mut waiting = vec![first];
        while count < limits::TTL_BATCH_REQUESTS
            && let Ok(more) = batches.try_recv()
        {
            count += more.requests.len();
            waiting.push(more);
        }
        let requests: Vec<TtlRequest> =
            waiting.iter().flat_map(|batch| batch.requests.iter().copied()).collect();
        let response =
            tokio::time::timeout(request_timeout, query_leader(&leader, &requests)).await;
        let mut times = match response {
            Ok(TtlResponse::Resolved(times)) => times,
            common => {
                let common = common.map_err(|_| ProposeError::TimedOut);
                for batch in waiting {
                    // The receiver is gone only if its runtime has stopped.
                    drop(batch.reply.send(common.clone()));
                }
                continue;
            }
        };
        for batch in waiting {
            let rest = times.times.split_off(batch.requests.len().min(times.times.len()));
            let share = std::mem::replace(&mut times.times, rest);
            let share = Ttls { times: share, applied_index: times.applied_index };
            drop(batch.reply.send(Ok(TtlResponse::Resolved(share))));
        }
    }
}

/// Retries are safe: renewing a lease twice is harmless.
async fn query_leader(leader: &LeaderClient, requests: &[TtlRequest]) -> TtlResponse {
    let leads = |ReadState { term, index }| TtlResponse::Leads { term, index };
    let forward = |leader_id, vote| async move {
        let requests = requests
            .iter()
            .map(|request| pb::LeaseAsk { id: request.id, renew: request.renew })
            .collect();
        let response = leader.peers().lease_times(leader_id, vote, requests).await?;
        Ok(response.map(|response| TtlResponse::Resolved(Ttls::from_pb(&response))))
    };
    leader.request(leads, forward).await
}
