//! Requests to other members for their digests and their state machines' responses.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_apply::digests::{self, Digest, DigestComparison, RecentDigests};
use instar_config::logging;
use instar_raft::{Consensus, LeaderStatus, MemberStatus, MembershipStatus};

use crate::limits;

/// Fetches the other voters' digests and compares this member's with them.
pub async fn compare_digests(
    raft: &Consensus,
    members: &MembershipStatus,
    recent: &RecentDigests,
) -> DigestComparison {
    let voters: Vec<u64> = members.latest().voter_ids().collect();
    let own = recent.sample();
    let indices: Vec<u64> = own.iter().map(|digest| digest.index).collect();
    let responses = digests_of_peers(raft, &voters, &indices).await;
    digests::compare(&own, voters.contains(&raft.member_id()), voters.len(), &responses)
}

/// Whether the last applied entry is of the latest known leader. Until then, another digest may only mean that
/// the cluster has lost this member's entries, which is no corruption. Members that have lost their votes can
/// elect a second leader in the same term, so neither the term nor the stored vote is enough.
pub fn has_leaders_log(status: &MemberStatus, views: &instar_storage::Views) -> bool {
    let applied = views.latest().applied_state().applied;
    let leader = &status.leader;
    leader.was_reached()
        && applied.is_some_and(|it| it.term == leader.term() && Some(it.leader_id) == leader.id())
}

/// Whether another voter has applied the entry at `index`, which is committed.
pub async fn has_peer_applied(raft: &Consensus, status: &MemberStatus, index: u64) -> bool {
    // A peer keeps only its latest digests, and may be anywhere up to the committed index.
    let committed = status.indices.committed();
    let later = (0..limits::DIGESTS_COMPARED - 1).filter_map(|it| committed.checked_sub(1 << it));
    let indices: Vec<u64> = later.filter(|it| *it > index).chain([index]).collect();
    let voters: Vec<u64> = status.members.latest().voter_ids().collect();
    digests_of_peers(raft, &voters, &indices).await.iter().any(|found| !found.is_empty())
}

/// The digests that each of the other `members` has for `indices`, if it responds in time.
async fn digests_of_peers(raft: &Consensus, members: &[u64], indices: &[u64]) -> Vec<Vec<Digest>> {
    let query_peer = |peer: u64| {
        let request = raft.peers().digests(peer, indices);
        async move { tokio::time::timeout(raft.peers().round_trip_timeout(), request).await }
    };
    let peers = members.iter().filter(|id| **id != raft.member_id());
    let responses = join_all(peers.map(|id| query_peer(*id))).await;
    let decode = |sent: Vec<_>| sent.iter().filter_map(Digest::from_pb).collect();
    responses.into_iter().filter_map(|it| it.ok()?.ok()).map(decode).collect()
}

/// Runs a linearizable query on the leader. Returns `None` if there is no leader, it does not
/// respond, or this member is the leader.
pub async fn query_leader(raft: &Consensus, leader: &LeaderStatus, query: Bytes) -> Option<Bytes> {
    let leader_id = leader.id().filter(|id| *id != raft.member_id())?;
    let limit = raft.peers().timeout_for(leader_id, limits::PEER_PROBE_TIMEOUT);
    match tokio::time::timeout(limit, raft.peers().query(leader_id, query)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => {
            logging::debug!(error = %error, "the leader did not respond to a query");
            None
        }
        Err(_) => None,
    }
}

/// Runs a local query on every other member but the replicas, whose state must decide nothing for
/// the voters. Returns each one's id and response, which is `None` if it did not respond in time.
pub async fn query_each_peer(
    raft: &Consensus,
    status: &MemberStatus,
    query: &Bytes,
    extra_time: Duration,
) -> Vec<(u64, Option<Bytes>)> {
    let membership = status.members.latest();
    let applied_index = status.indices.applied();
    let query_peer = async |id: u64| {
        let request = raft.peers().local_query(id, query.clone(), applied_index);
        let response = tokio::time::timeout(raft.request_timeout() + extra_time, request).await;
        (id, response.ok().and_then(Result::ok).flatten())
    };
    let members = membership.nodes().filter(|(_, member)| !member.attributes().is_replica);
    let ids: Vec<u64> = members.map(|(id, _)| *id).filter(|id| *id != raft.member_id()).collect();
    join_all(ids.into_iter().map(query_peer)).await
}
