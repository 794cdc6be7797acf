//! Chooses the member that sends a snapshot: one in the receiver's zone, and not the leader.
//!
//! Raft decides that a member needs a snapshot, and the leader then delegates it
//! (`transport::client`). Any member's state will do if it is at least as new as the leader's
//! snapshot, because a state holds only committed entries.

use std::sync::Arc;

use instar_env::RarePath;
use proto::instar::peer as pb;

use crate::raft::state_machine::Snapshot;
use crate::raft::transport::client::{PeerError, Peers};
use crate::raft::transport::error::SnapshotError;
use crate::raft::types::{self, DecodeError, Membership, Vote};

/// Sorts members by preference as the source for a member in `zone`.
pub fn sort(ids: &mut [u64], membership: &Membership, zone: &str, leader_id: Option<u64>) {
    ids.sort_by_key(|id| {
        let member = membership.get_node(id).map(|member| member.attributes());
        let is_remote = member.is_none_or(|member| member.placement.zone != zone);
        // A learner in another zone may be on the slowest link of all.
        let is_remote_learner = is_remote && member.is_none_or(|member| member.is_learner);
        (is_remote, is_remote_learner, Some(*id) == leader_id)
    });
}

/// The other members, sorted by preference as the source for one that the membership lists.
pub fn of_member(own_id: u64, membership: &Membership, leader_id: Option<u64>) -> Vec<u64> {
    let zone = membership.get_node(&own_id).map_or("", |own| &own.attributes().placement.zone);
    let mut ids: Vec<u64> =
        membership.nodes().map(|(id, _)| *id).filter(|id| *id != own_id).collect();
    sort(&mut ids, membership, zone, leader_id);
    ids
}

/// Fetches a snapshot in place of the leader's, which `header` describes. `None` if the leader is
/// the best source that is left.
pub async fn fetch_delegated(
    peers: &Peers,
    zone: &str,
    vote: Vote,
    header: pb::SnapshotHeader,
    mut source_ids: Vec<u64>,
) -> Result<Option<Snapshot>, SnapshotError> {
    let last = header.last_log_id.ok_or(DecodeError::Missing("log id"))?;
    let membership = header.last_membership.ok_or(DecodeError::Missing("membership"))?;
    let membership = types::stored_membership_from_pb(membership)?;
    let leader_id = vote.leader_id.node_id;
    source_ids.push(leader_id);
    sort(&mut source_ids, membership.membership(), zone, Some(leader_id));
    // A joining member has no membership of its own yet.
    let peers = peers.with_membership(Arc::new(membership));
    for id in source_ids.into_iter().take_while(|id| *id != leader_id) {
        match peers.fetch_snapshot(id, last.index).await {
            // Raft would not accept a later leader's entries from this one, which is deposed.
            Ok(received) if has_later_leader(&received.snapshot, received.vote, vote) => break,
            Ok(received) => {
                RarePath::SnapshotDelegated.reached();
                return Ok(Some(received.snapshot));
            }
            Err(PeerError::Transfer(error @ SnapshotError::NoSpace { .. })) => return Err(error),
            Err(error) => {
                let peer = format!("{id:x}");
                tracing::warn!(peer, %error, "cannot fetch a snapshot; trying another member");
            }
        }
    }
    Ok(None)
}

fn has_later_leader(snapshot: &Snapshot, source: Vote, leader: Vote) -> bool {
    let of_entry = snapshot.meta.last_log_id.map(|id| id.leader_id);
    of_entry.max(Some(source.leader_id)) > Some(leader.leader_id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use instar_config::Placement;

    use super::*;
    use crate::raft::types::{Member, MemberAttributes};

    #[test]
    fn own_zone_comes_first_and_then_followers_and_then_the_leader() {
        let member = |(zone, is_learner): (&str, bool)| {
            let placement = Placement { zone: zone.into(), ..Placement::default() };
            Member::new(MemberAttributes { placement, is_learner, ..MemberAttributes::default() })
        };
        let members = [("a", false), ("c", true), ("b", false), ("a", false), ("c", true)];
        let membership = Membership::from(BTreeMap::from_iter((1..).zip(members.map(member))));
        assert_eq!(of_member(5, &membership, Some(1)), [2, 3, 4, 1]);
        assert_eq!(of_member(4, &membership, Some(1)), [1, 3, 2, 5]);
        assert_eq!(of_member(3, &membership, Some(1)), [4, 1, 2, 5]);
    }
}
