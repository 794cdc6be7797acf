//! Finds out why this member has no leader, and tells the operator.
//!
//! A lost quorum is never repaired automatically, because any repair can lose acknowledged writes. The member
//! reports which peers it waits for, in the log and in `/readyz`. It exits in three cases:
//! - A peer reports that this member was evicted.
//! - A peer was restarted with `--force-new-cluster`, which removed this member.
//! - So many voters have a different history ID (`history`) that this member's history can never have a
//!   quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use instar_config::Url;
use proto::instar::v1::ServingState;

use super::awaited::{Absent, Awaited};
use super::eviction::survey;
use super::status::EvictionReason;
use super::transport::client::{DialError, PeerError, Peers};
use super::transport::rejection::Rejection;
use super::types::Membership;
use crate::limits;

/// What to do about a lost quorum.
pub const QUORUM_ADVICE: &str = "Start the missing members with their data, and check that their \
    volumes are mounted. Only if a majority is lost for good, stop all members. Then start the \
    member with the highest index once with --force-new-cluster, or restore a backup on all of \
    them";
const FOREIGN_ADVICE: &str = "This member's data is unchanged. If the other history is the one that \
    you want, move this member's data directory away and add it to that cluster as a new member. \
    Otherwise stop the members that have the other history";
/// What to do if a peer URL answers only with HTTP/1.
const HTTP2_ADVICE: &str = "If a proxy is between the members, configure it to pass TCP or gRPC \
    through. If etcd runs at that URL, start Instar in its place";
const UNREACHED_ADVICE: &str = "If this member has moved, run `instarctl member update` with its new \
    peer URLs, through another member. Otherwise check that the others can resolve and connect to those URLs";
const MOVED_ADVICE: &str = "This member's address has changed: the cluster expects it at other URLs than \
    its --initial-advertise-peer-urls. Restart the members at their old peer URLs, and move one at a time \
    with `instarctl member update`. If the old addresses are gone, stop all members, start the one with the \
    highest index once with --force-new-cluster, and add the others with empty data directories";
/// How many surveys in a row must find no quorum. Members that start together miss the first.
const SURVEYS_BEFORE_REPORT: u32 = 2;
/// For how many election timeouts a member waits for a leader to connect. The leader's lookups may take
/// `limits::SLOW_PEER_ALLOWANCE` more.
const TIMEOUTS_FOR_LEADER: u32 = 5;

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    HasQuorum,
    Waits(Awaited),
    Foreign(String),
}

/// Runs on the Raft runtime until it stops. A member that `can_rejoin` gives up if it has no peer to ask.
/// `advertised` are the peer URLs of this member's flags.
pub async fn watch_quorum(peers: Arc<Peers>, can_rejoin: bool, advertised: Vec<String>) {
    let advertised = Url::parse_valid(&advertised);
    let status = peers.status();
    let mut ticks = tokio::time::interval(peers.election_timeout());
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut misses = 0;
    let time_for_leader = peers.election_timeout() * TIMEOUTS_FOR_LEADER;
    // For how long there has been a quorum, but no leader. This counts ticks instead of reading a clock, so
    // that a process which was frozen does not blame the leader.
    let mut unreached_for: Option<Duration> = None;
    loop {
        ticks.tick().await;
        let has_leader = status.leader.id_within(peers.election_timeout() * 2).is_some();
        let membership = status.members.latest();
        let mut verdict = Verdict::HasQuorum;
        if !has_leader {
            verdict = judge(membership.membership(), &survey(&peers).await);
        }
        if let Verdict::Waits(Awaited { advice, .. }) = &mut verdict
            && *advice == QUORUM_ADVICE
            && !advertised.is_empty()
            && let Some(own) = membership.get_node(&peers.own_id())
            && !Url::same_places(&Url::parse_valid(&own.attributes().peer_urls), &advertised)
        {
            *advice = MOVED_ADVICE;
        }
        unreached_for = (!has_leader && verdict == Verdict::HasQuorum)
            .then(|| unreached_for.map_or(Duration::ZERO, |time| time + ticks.period()));
        if unreached_for >= Some(time_for_leader + limits::SLOW_PEER_ALLOWANCE) {
            if let Some(own) = membership.get_node(&peers.own_id()) {
                verdict = Verdict::Waits(unreached(&own.attributes().peer_urls));
            } else if can_rejoin && membership.nodes().next().is_none() {
                return status.exit.set_evicted(EvictionReason::NeverJoined);
            }
        }
        let has_waited = unreached_for >= Some(time_for_leader);
        status
            .service
            .set_unreached(has_waited && others_serve(&peers, membership.membership()).await);
        match verdict {
            Verdict::HasQuorum => {
                misses = 0;
                status.awaited.store(None);
            }
            Verdict::Waits(awaited) => {
                misses += 1;
                if misses >= SURVEYS_BEFORE_REPORT {
                    let before = status.awaited.swap(Some(Arc::new(awaited.clone())));
                    if before.is_none_or(|before| awaited.is_news(&before)) {
                        tracing::warn!("{awaited}");
                    }
                }
            }
            Verdict::Foreign(reason) => return status.exit.fail(reason),
        }
    }
}

/// Whether a quorum of the other voters reports that it serves.
async fn others_serve(peers: &Peers, membership: &Membership) -> bool {
    let serves = async |id| {
        let described = tokio::time::timeout(
            peers.timeout_for(id, peers.election_timeout()),
            peers.describe(id),
        );
        matches!(described.await, Ok(Ok(peer)) if peer.serving() == ServingState::Serving)
    };
    let answers =
        join_all(membership.voter_ids().filter(|id| *id != peers.own_id()).map(serves)).await;
    2 * answers.into_iter().filter(|serves| *serves).count() > membership.voter_ids().count()
}

fn unreached(peer_urls: &[String]) -> Awaited {
    let summary = format!(
        "waiting for a leader: the other members answer, but no leader has connected to this one at {}",
        peer_urls.join(",")
    );
    Awaited { summary, absent: Vec::new(), advice: UNREACHED_ADVICE }
}

fn judge(membership: &Membership, results: &[(u64, Result<(), PeerError>)]) -> Verdict {
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let failed = results.iter().filter_map(|(id, result)| Some((*id, result.as_ref().err()?)));
    let failed: Vec<_> = failed.filter(|(id, _)| voters.contains(id)).collect();
    let foreign: Vec<_> =
        failed.iter().copied().filter(|(_, it)| it.is_foreign_history()).collect();
    let prevent_quorum = |absent: &[(u64, &PeerError)]| {
        membership.get_joint_config().iter().any(|voters| {
            2 * absent.iter().filter(|(id, _)| voters.contains(id)).count() >= voters.len()
        })
    };
    if !prevent_quorum(&failed) {
        return Verdict::HasQuorum;
    }
    // `survey` has reported a removal by force.
    if let Some((_, error)) = foreign.first()
        && foreign.iter().all(|(_, it)| it.eviction().is_none())
        && prevent_quorum(&foreign)
    {
        return Verdict::Foreign(format!(
            "the cluster has another history: {error}. {FOREIGN_ADVICE}"
        ));
    }
    let describe = |(id, error): &(u64, &PeerError)| {
        let who = match membership.get_node(id).map(|member| &member.attributes().name) {
            Some(name) if !name.is_empty() => name.clone(),
            _ => format!("{id:x}"),
        };
        Absent { who, why: Some(error.to_string()) }
    };
    let meets_another_cluster = !foreign.is_empty()
        || failed.iter().any(|(_, it)| it.rejection() == Some(Rejection::OtherCluster));
    let advice = if meets_another_cluster {
        FOREIGN_ADVICE
    } else if failed.iter().any(|(_, it)| matches!(it, PeerError::Dial(DialError::Http1))) {
        HTTP2_ADVICE
    } else {
        QUORUM_ADVICE
    };
    Verdict::Waits(Awaited {
        summary: "no quorum: waiting for".to_owned(),
        absent: failed.iter().map(describe).collect(),
        advice,
    })
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;
    use crate::transport::rejection::Rejection;

    /// The verdict of member 1, or of the replica 4, for these results of members 2 and 3.
    fn verdict(second: Option<&Status>, third: Option<&Status>) -> Verdict {
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], 1..=4);
        let result = |status: Option<&Status>| status.map_or(Ok(()), |it| Err(it.clone().into()));
        let replica = (4, Err(PeerError::Stalled));
        judge(&membership, &[(2, result(second)), (3, result(third)), replica])
    }

    #[test]
    fn only_a_foreign_majority_stops_a_member() {
        let down = Some(&Status::unavailable("why"));
        let foreign = Some(&Rejection::OtherHistory.into_status("why"));
        assert_eq!(verdict(None, down), Verdict::HasQuorum);
        assert_eq!(verdict(None, foreign), Verdict::HasQuorum);
        let waits = format!("no quorum: waiting for 2 (why), 3 (why). {QUORUM_ADVICE}");
        assert!(matches!(verdict(down, down), Verdict::Waits(it) if it.to_string() == waits));
        assert!(
            matches!(verdict(down, foreign), Verdict::Waits(it) if it.advice == FOREIGN_ADVICE)
        );
        assert!(matches!(verdict(foreign, foreign), Verdict::Foreign(_)));
    }
}
