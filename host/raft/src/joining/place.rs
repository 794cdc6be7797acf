//! Decides a joining member's *place* in the membership: it is a new member, takes an ID that an operator has
//! added, or replaces an existing member. Nothing here waits or proposes.

use std::collections::{BTreeMap, BTreeSet};

use instar_env::Bug;
use openraft::ChangeMembers;
use proto::instar::log as pb;

use crate::reconfigure::changer::Changes;
use crate::types::{self, Member, MemberAttributes, Membership};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// It has joined already, with this ID.
    Joined(u64),
    /// An operator has added it with this ID, which has never had a vote or data.
    Added(u64),
    /// It replaces this member, and takes its role.
    Replaces(u64),
    New,
}

/// Why a member gets no place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoPlace {
    #[error("member {0:?} already has this member's peer URL; check --name, or remove that member")]
    UrlInUse(String),
    #[error("other members have this member's name too; give each member a --name of its own")]
    AmbiguousName,
}

impl Place {
    /// The member that has the place now, or 0.
    pub fn member_id(self) -> u64 {
        match self {
            Self::Joined(id) | Self::Added(id) | Self::Replaces(id) => id,
            Self::New => 0,
        }
    }
}

/// The member whose place a joiner would take: the member with the joiner's peer URL, or else with its name.
pub fn predecessor<'m>(
    members: &'m [pb::Member],
    name: &str,
    peer_urls: &[String],
) -> Result<Option<&'m pb::Member>, NoPlace> {
    let mut at_url = members.iter().filter(|it| has_url(it, peer_urls));
    let mut named = members.iter().filter(|it| it.name == name);
    match (at_url.next(), at_url.next()) {
        // A member that was added but never started has no name.
        (Some(only), None) if only.name.is_empty() || only.name == name => Ok(Some(only)),
        (Some(other), _) => Err(NoPlace::UrlInUse(other.name.clone())),
        (None, _) => match (named.next(), named.next()) {
            (only, None) => Ok(only),
            (_, Some(_)) => Err(NoPlace::AmbiguousName),
        },
    }
}

pub fn has_url(member: &pb::Member, peer_urls: &[String]) -> bool {
    member.peer_urls.iter().any(|url| peer_urls.contains(url))
}

pub fn find(membership: &Membership, joiner: &MemberAttributes) -> Result<Place, NoPlace> {
    let members = types::membership_to_pb(membership).members;
    if let Some(own) = members.iter().find(|it| it.data_incarnation == joiner.data_incarnation) {
        return Ok(Place::Joined(own.id));
    }
    let Some(known) = predecessor(&members, &joiner.name, &joiner.peer_urls)? else {
        return Ok(Place::New);
    };
    // An initial member can vote before it has published its data incarnation.
    if known.data_incarnation.is_empty() && !is_voter(membership, known.id) {
        return Ok(Place::Added(known.id));
    }
    Ok(Place::Replaces(known.id))
}

/// The changes that give a member its place, with `new_id` unless the place has one. A replacement
/// is one change, so that the role cannot be lost in between.
pub fn changes(
    membership: &Membership,
    joiner: &MemberAttributes,
    place: Place,
    new_id: u64,
) -> Option<Changes> {
    let in_role_of = |id: u64| {
        let MemberAttributes { is_learner, is_replica, .. } =
            *membership.get_node(&id)?.attributes();
        if is_replica && Bug::ReplicaReturnsAsVoter.is_planted() {
            let (is_learner, is_replica) = (false, false);
            return Some(Member::new(MemberAttributes {
                is_learner,
                is_replica,
                ..joiner.clone()
            }));
        }
        Some(Member::new(MemberAttributes { is_learner, is_replica, ..joiner.clone() }))
    };
    let add = |member| ChangeMembers::AddNodes(BTreeMap::from([(new_id, member)]));
    match place {
        Place::Joined(_) => None,
        Place::Added(id) => Some(ChangeMembers::SetNodes(BTreeMap::from([(id, in_role_of(id)?)]))),
        Place::New => Some(add(Member::new(joiner.clone()))),
        Place::Replaces(id) => {
            let old = BTreeSet::from([id]);
            let removal = if is_voter(membership, id) {
                ChangeMembers::RemoveVoters(old)
            } else {
                ChangeMembers::RemoveNodes(old)
            };
            Some(ChangeMembers::Batch(vec![add(in_role_of(id)?), removal]))
        }
    }
}

fn is_voter(membership: &Membership, id: u64) -> bool {
    membership.voter_ids().any(|voter| voter == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, url: &str, data: &'static str) -> MemberAttributes {
        MemberAttributes {
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            data_incarnation: data.into(),
            ..MemberAttributes::default()
        }
    }

    #[test]
    fn place_is_found_by_incarnation_then_url_then_name() {
        let members = [
            member("a", "url a", "data a"),
            member("late", "url late", ""),
            member("", "url added", ""),
            member("twin", "url twin 1", "data 1"),
            member("twin", "url twin 2", "data 2"),
        ];
        let nodes: BTreeMap<_, _> = (1..).zip(members.map(Member::new)).collect();
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).unwrap();
        for (joiner, expected) in [
            (member("a", "url a", "data a"), Ok(Place::Joined(1))),
            (member("a", "url a", "new"), Ok(Place::Replaces(1))),
            (member("a", "elsewhere", "new"), Ok(Place::Replaces(1))),
            (member("late", "url late", "new"), Ok(Place::Replaces(2))),
            (member("any", "url added", "new"), Ok(Place::Added(3))),
            (member("twin", "url twin 2", "new"), Ok(Place::Replaces(5))),
            (member("twin", "elsewhere", "new"), Err(NoPlace::AmbiguousName)),
            (member("other", "url a", "new"), Err(NoPlace::UrlInUse("a".to_owned()))),
            (member("other", "elsewhere", "new"), Ok(Place::New)),
        ] {
            assert_eq!(find(&membership, &joiner), expected, "{joiner:?}");
        }
    }
}
