//! Requests to other members for their digests and their state machines' responses.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use instar_config::logging;

use crate::apply::digests::{self, Digest, DigestComparison, DigestHistory};
use crate::raft::{Consensus, MemberStatus};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Fetches the other voters' digests and compares this member's with them.
pub async fn compare_digests(
    raft: &Consensus,
    status: &MemberStatus,
    history: &DigestHistory,
) -> DigestComparison {
    let membership = status.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    let own = history.sample();
    let indices: Vec<u64> = own.iter().map(|digest| digest.index).collect();
    let query_peer = |peer: u64| {
        let request = raft.peers().digests(peer, &indices);
        async move { tokio::time::timeout(RESPONSE_TIMEOUT, request).await }
    };
    let peers = voters.iter().filter(|id| **id != raft.member_id());
    let responses = join_all(peers.map(|id| query_peer(*id))).await;
    let decode = |sent: Vec<_>| sent.iter().filter_map(Digest::from_pb).collect();
    let responses: Vec<_> =
        responses.into_iter().filter_map(|it| it.ok()?.ok()).map(decode).collect();
    digests::compare(&own, voters.contains(&raft.member_id()), voters.len(), &responses)
}

/// Runs a linearizable query on the leader. Returns `None` if there is no leader, it does not
/// respond, or this member is the leader.
pub async fn query_leader(raft: &Consensus, status: &MemberStatus, query: Bytes) -> Option<Bytes> {
    let leader_id = status.leader_id().filter(|id| *id != raft.member_id())?;
    match tokio::time::timeout(RESPONSE_TIMEOUT, raft.peers().query(leader_id, query)).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => {
            logging::debug!(error = %error, "the leader did not respond to a query");
            None
        }
        Err(_) => None,
    }
}

/// Runs a local query on every other member. Returns each one's id and response, which is `None`
/// if it did not respond in time.
pub async fn query_each_peer(
    raft: &Consensus,
    status: &MemberStatus,
    query: &Bytes,
    extra_time: Duration,
) -> Vec<(u64, Option<Bytes>)> {
    let (membership, applied_index) = (status.membership(), status.applied_index());
    let query_peer = async |id: u64| {
        let request = raft.peers().local_query(id, query.clone(), applied_index);
        let response = tokio::time::timeout(raft.request_timeout() + extra_time, request).await;
        (id, response.ok().and_then(Result::ok).flatten())
    };
    let ids: Vec<u64> =
        membership.nodes().map(|(id, _)| *id).filter(|id| *id != raft.member_id()).collect();
    join_all(ids.into_iter().map(query_peer)).await
}
