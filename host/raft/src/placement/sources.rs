//! Orders the members that could send a snapshot. [`race`] then measures them.
//!
//! Raft decides that a member needs a snapshot. The leader then delegates the transfer: it asks that
//! member to fetch the snapshot from the best source (`transport::client`). Any member's state will do if it
//! is at least as new as the leader's snapshot, because a state holds only committed entries.
//!
//! A member prefers a source in its own zone. It also prefers a follower to the busy leader, unless the quorum has no
//! voter to spare until the transfer ends, as in a cluster of three voters. A voter takes a snapshot from a replica
//! only as the last resort, to repair damage on its disk.

use std::sync::Arc;

use instar_env::RarePath;
use proto::instar::peer as pb;

use super::race;
use crate::state_machine::Snapshot;
use crate::transport::client::{PeerError, Peers};
use crate::transport::error::SnapshotError;
use crate::transport::snapshot::Received;
use crate::types::{self, DecodeError, Membership, Vote};

/// The member that needs a snapshot.
struct Receiver<'a> {
    zone: &'a str,
    is_replica: bool,
    /// Whether it votes, and the quorum has no voter to spare without it.
    is_needed: bool,
}

fn is_replica(membership: &Membership, id: u64) -> bool {
    membership.get_node(&id).is_some_and(|member| member.attributes().is_replica)
}

impl Receiver<'_> {
    /// Sorts sources by preference. The leader is busy, but it is the only source known to be well connected.
    /// It therefore comes first if the quorum needs the receiver, and second otherwise.
    fn sort(&self, ids: &mut [u64], membership: &Membership, leader_id: Option<u64>) {
        ids.sort_by_key(|id| {
            let member = membership.get_node(id).map(|member| member.attributes());
            // The fault of a replica must not spread to a voter.
            let is_last_resort = !self.is_replica && is_replica(membership, *id);
            let is_remote = member.is_none_or(|member| member.placement.zone != self.zone);
            // A learner in another zone may be on the slowest link of all.
            let is_remote_learner = is_remote && member.is_none_or(|member| member.is_learner);
            let is_leader = Some(*id) == leader_id;
            (is_last_resort, is_remote, is_remote_learner, is_leader != self.is_needed)
        });
        if let Some(at @ 2..) = ids.iter().position(|id| Some(*id) == leader_id) {
            ids[1..=at].rotate_right(1);
        }
    }
}

/// The other members, sorted by preference as the source for the repair of a member that the
/// membership lists. It keeps voting meanwhile.
pub fn of_member(own_id: u64, membership: &Membership, leader_id: Option<u64>) -> Vec<u64> {
    let zone = membership.get_node(&own_id).map_or("", |own| &own.attributes().placement.zone);
    let mut ids: Vec<u64> =
        membership.nodes().map(|(id, _)| *id).filter(|id| *id != own_id).collect();
    let receiver = Receiver { zone, is_replica: is_replica(membership, own_id), is_needed: false };
    receiver.sort(&mut ids, membership, leader_id);
    ids
}

/// The leader and those of `responding` that may send a snapshot in its place, by preference.
fn of_delegation(
    own_id: u64,
    zone: &str,
    membership: &Membership,
    leader_id: u64,
    responding: Vec<u64>,
) -> Vec<u64> {
    let mut ids = responding;
    ids.push(leader_id);
    let voters: Vec<u64> = membership.voter_ids().collect();
    let healthy_voters = voters.iter().filter(|id| ids.contains(id)).count();
    let is_needed = voters.contains(&own_id) && healthy_voters <= voters.len() / 2 + 1;
    let receiver = Receiver { zone, is_replica: is_replica(membership, own_id), is_needed };
    ids.retain(|id| receiver.is_replica || !is_replica(membership, *id));
    receiver.sort(&mut ids, membership, Some(leader_id));
    ids
}

/// Fetches a state that has applied `min_index` from the best of these sources. A source whose transfer can
/// resume comes before the order of preference.
pub async fn fetch(peers: &Peers, ids: &[u64], min_index: u64) -> Result<Received, race::Failures> {
    let begun = peers.partials().source_ids().await;
    let mut ids = ids.to_vec();
    ids.sort_by_key(|id| begun.iter().position(|it| it == id).unwrap_or(begun.len()));
    let received =
        race::fetch(&ids, |id, progress| peers.fetch_measured(id, min_index, progress)).await?;
    peers.end_transfers(&ids).await;
    Ok(received)
}

/// Fetches a snapshot in place of the leader's, which `header` describes. `None` if the leader must
/// send that one after all.
pub async fn fetch_delegated(
    peers: &Peers,
    zone: &str,
    vote: Vote,
    header: pb::SnapshotHeader,
    source_ids: Vec<u64>,
) -> Result<Option<Received>, SnapshotError> {
    let last = header.last_log_id.ok_or(DecodeError::Missing("log id"))?;
    let membership = header.last_membership.ok_or(DecodeError::Missing("membership"))?;
    let membership = types::stored_membership_from_pb(membership)?;
    let leader_id = vote.leader_id.node_id;
    let ids = of_delegation(peers.own_id(), zone, membership.membership(), leader_id, source_ids);
    // A joining member has no membership of its own yet.
    let peers = peers.with_membership(Arc::new(membership));
    match fetch(&peers, &ids, last.index).await {
        // Raft would not accept a later leader's entries from this one, which is deposed.
        Ok(received) if has_later_leader(&received.snapshot, received.vote, vote) => Ok(None),
        Ok(received) => {
            RarePath::SnapshotDelegated.reached();
            Ok(Some(received))
        }
        Err(mut failures) => match failures.pop() {
            Some((_, PeerError::Transfer(error @ SnapshotError::NoSpace(_)))) => Err(error),
            _ => Ok(None),
        },
    }
}

fn has_later_leader(snapshot: &Snapshot, source: Vote, leader: Vote) -> bool {
    let of_entry = snapshot.meta.last_log_id.map(|id| id.leader_id);
    of_entry.max(Some(source.leader_id)) > Some(leader.leader_id)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use instar_config::Placement;

    use super::*;
    use crate::types::{Member, MemberAttributes};

    /// One member for each letter, which is its zone. Replicas have capitals. IDs start at 1.
    fn membership(zones: &str) -> Membership {
        let member = |zone: char| {
            let placement = Placement { zone: zone.to_lowercase().collect(), leader_priority: 0 };
            let (is_learner, is_replica) = (zone.is_uppercase(), zone.is_uppercase());
            Member::new(MemberAttributes {
                placement,
                is_learner,
                is_replica,
                ..Default::default()
            })
        };
        let nodes = BTreeMap::from_iter((1..).zip(zones.chars().map(member)));
        let voters = nodes.iter().filter(|(_, it)| !it.attributes().is_learner).map(|(id, _)| *id);
        Membership::new(vec![BTreeSet::from_iter(voters)], nodes).expect("it has voters")
    }

    #[test]
    fn own_zone_comes_first_and_the_leader_second_at_the_latest() {
        let membership = membership("aCbaC");
        assert_eq!(of_member(5, &membership, Some(1)), [2, 1, 3, 4]);
        assert_eq!(of_member(4, &membership, Some(1)), [1, 3, 2, 5]);
        assert_eq!(of_member(3, &membership, Some(1)), [4, 1, 2, 5]);
    }

    #[test]
    fn voter_takes_no_snapshot_from_a_replica_and_prefers_the_leader_if_it_is_needed() {
        let sources = |zones: &str, responding: &[u64]| {
            let zone = zones[1..2].to_lowercase();
            of_delegation(2, &zone, &membership(zones), 1, responding.to_vec())
        };
        assert_eq!(sources("aaa", &[3]), [1, 3]);
        assert_eq!(sources("abb", &[3]), [3, 1]);
        assert_eq!(sources("aaaaa", &[3, 4, 5]), [3, 1, 4, 5]);
        assert_eq!(sources("aaaaa", &[3, 4]), [1, 3, 4]);
        assert_eq!(sources("abcB", &[3, 4]), [1, 3]);
        assert_eq!(sources("aBcB", &[3, 4]), [4, 1, 3]);
    }
}
