//! Questions about the time of leases, which only the leader knows: it is asked, once a quorum has confirmed that it
//! leads. One round serves everything that was waiting when it began.
//!
//! Raft itself knows no leases. On the leader a round says no more than that this member leads, and in which term; what
//! followers ask it hands on (`PeerTtlBatch`).

use std::time::Duration;

use instar_config::limits;
use proto::instar::peer as pb;
use tokio::sync::{mpsc, oneshot};

use crate::raft::error::ProposeError;
use crate::raft::read::leader_client::LeaderClient;
use crate::raft::read::leadership_check::ReadState;

/// A question about one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TtlRequest {
    pub id: i64,
    /// Whether to renew the lease, or only to look at it.
    pub renew: bool,
}

/// The answer to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such lease.
    Unknown,
    /// Its time is over, but it is not revoked yet: whether it will be is to be asked again.
    Pending,
    /// What a renewed lease has from now on, or what one that was looked at has left.
    Seconds(i64),
}

/// What the leader says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ttls {
    /// One for each question.
    pub times: Vec<Ttl>,
    /// The state that this was said on.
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

/// What comes of a round.
#[derive(Debug, Clone)]
pub enum TtlResponse {
    /// This member leads in this term; whoever has applied this index knows all leases.
    Leads { term: u64, index: u64 },
    /// Another one leads, and says this.
    Told(Ttls),
}

/// What one client runtime asks at once.
pub struct TtlBatch {
    pub asks: Vec<TtlRequest>,
    pub reply: oneshot::Sender<Result<TtlResponse, ProposeError>>,
}

/// What a peer asks, after a quorum has confirmed that this member leads in `term`. The reply is none if it does not
/// any more.
pub struct PeerTtlBatch {
    pub asks: Vec<TtlRequest>,
    pub term: u64,
    pub index: u64,
    pub reply: oneshot::Sender<Option<Ttls>>,
}

/// The task that makes the rounds, until every sender is gone. It runs on the raft runtime.
pub async fn make_rounds(
    leader: LeaderClient,
    request_timeout: Duration,
    mut rounds: mpsc::Receiver<TtlBatch>,
) {
    while let Some(first) = rounds.recv().await {
        let mut count = first.asks.len();
        let mut waiting = vec![first];
        while count < limits::LEASE_ROUND_ASKS
            && let Ok(more) = rounds.try_recv()
        {
            count += more.asks.len();
            waiting.push(more);
        }
        let asks: Vec<TtlRequest> =
            waiting.iter().flat_map(|round| round.asks.iter().copied()).collect();
        let answer = tokio::time::timeout(request_timeout, ask(&leader, &asks)).await;
        let mut times = match answer {
            Ok(TtlResponse::Told(times)) => times,
            common => {
                let common = common.map_err(|_| ProposeError::TimedOut);
                for round in waiting {
                    // A runtime that has ended has no clients left.
                    drop(round.reply.send(common.clone()));
                }
                continue;
            }
        };
        for round in waiting {
            let rest = times.times.split_off(round.asks.len().min(times.times.len()));
            let share = std::mem::replace(&mut times.times, rest);
            let share = Ttls { times: share, applied_index: times.applied_index };
            drop(round.reply.send(Ok(TtlResponse::Told(share))));
        }
    }
}

/// A lease that is renewed twice, because the first answer came late, is no harm.
async fn ask(leader: &LeaderClient, asks: &[TtlRequest]) -> TtlResponse {
    let leads = |ReadState { term, index }| TtlResponse::Leads { term, index };
    let told = |leader_id| async move {
        let asks = asks.iter().map(|ask| pb::LeaseAsk { id: ask.id, renew: ask.renew }).collect();
        let response = leader.peers.lease_times(leader_id, asks).await?;
        Ok(response.map(|response| TtlResponse::Told(Ttls::from_pb(&response))))
    };
    leader.ask(leads, told).await
}
