//! Questions about the time of leases, which only the leader knows: it is asked, once a quorum has confirmed that it
//! leads. One round serves everything that was waiting when it began.
//!
//! Raft itself knows no leases. On the leader a round says no more than that this member leads, and in which term; what
//! followers ask it hands on (`PeerLeaseRound`).

use std::time::Duration;

use instar_config::limits;
use proto::instar::peer as pb;
use tokio::sync::{mpsc, oneshot};

use crate::raft::error::RequestError;
use crate::raft::read::leader_client::Leader;
use crate::raft::read::leadership_check::Confirmed;

/// A question about one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseAsk {
    pub id: i64,
    /// Whether to renew the lease, or only to look at it.
    pub renew: bool,
}

/// The answer to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseTime {
    /// There is no such lease.
    Unknown,
    /// Its time is over, but it is not revoked yet: whether it will be is to be asked again.
    Pending,
    /// What a renewed lease has from now on, or what one that was looked at has left.
    Seconds(i64),
}

/// What the leader says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseTimes {
    /// One for each question.
    pub times: Vec<LeaseTime>,
    /// The state that this was said on.
    pub applied_index: u64,
}

impl LeaseTimes {
    fn from_pb(response: &pb::LeaseTimesResponse) -> Self {
        let time = |time: &pb::LeaseTime| match time.answer {
            None => LeaseTime::Unknown,
            Some(pb::lease_time::Answer::Pending(_)) => LeaseTime::Pending,
            Some(pb::lease_time::Answer::Seconds(seconds)) => LeaseTime::Seconds(seconds),
        };
        let times = response.times.iter().map(time).collect();
        Self { times, applied_index: response.applied_index }
    }

    pub(super) fn into_pb(self) -> pb::LeaseTimesResponse {
        let time = |time| pb::LeaseTime {
            answer: match time {
                LeaseTime::Unknown => None,
                LeaseTime::Pending => Some(pb::lease_time::Answer::Pending(true)),
                LeaseTime::Seconds(seconds) => Some(pb::lease_time::Answer::Seconds(seconds)),
            },
        };
        let times = self.times.into_iter().map(time).collect();
        pb::LeaseTimesResponse { confirmed: true, times, applied_index: self.applied_index }
    }
}

/// What comes of a round.
#[derive(Debug, Clone)]
pub enum LeaseAnswer {
    /// This member leads in this term; whoever has applied this index knows all leases.
    Leads { term: u64, index: u64 },
    /// Another one leads, and says this.
    Told(LeaseTimes),
}

/// What one client runtime asks at once.
pub struct LeaseRound {
    pub asks: Vec<LeaseAsk>,
    pub reply: oneshot::Sender<Result<LeaseAnswer, RequestError>>,
}

/// What a peer asks, after a quorum has confirmed that this member leads in `term`. The reply is none if it does not
/// any more.
pub struct PeerLeaseRound {
    pub asks: Vec<LeaseAsk>,
    pub term: u64,
    pub index: u64,
    pub reply: oneshot::Sender<Option<LeaseTimes>>,
}

/// The task that makes the rounds, until every sender is gone. It runs on the raft runtime.
pub async fn make_rounds(
    leader: Leader,
    request_timeout: Duration,
    mut rounds: mpsc::Receiver<LeaseRound>,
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
        let asks: Vec<LeaseAsk> =
            waiting.iter().flat_map(|round| round.asks.iter().copied()).collect();
        let answer = tokio::time::timeout(request_timeout, ask(&leader, &asks)).await;
        let mut times = match answer {
            Ok(LeaseAnswer::Told(times)) => times,
            common => {
                let common = common.map_err(|_| RequestError::TimedOut);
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
            let share = LeaseTimes { times: share, applied_index: times.applied_index };
            drop(round.reply.send(Ok(LeaseAnswer::Told(share))));
        }
    }
}

/// A lease that is renewed twice, because the first answer came late, is no harm.
async fn ask(leader: &Leader, asks: &[LeaseAsk]) -> LeaseAnswer {
    let leads = |Confirmed { term, index }| LeaseAnswer::Leads { term, index };
    let told = |leader_id| async move {
        let asks = asks.iter().map(|ask| pb::LeaseAsk { id: ask.id, renew: ask.renew }).collect();
        let response = leader.peers.lease_times(leader_id, asks).await?;
        Ok(response.map(|response| LeaseAnswer::Told(LeaseTimes::from_pb(&response))))
    };
    leader.ask(leads, told).await
}
