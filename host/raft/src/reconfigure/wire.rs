//! The protobuf encoding of forwarded membership changes and their outcomes.

use proto::instar::log::Member as MemberMessage;
use proto::instar::peer as pb;
use proto::instar::peer::change_membership_request::Change;
use proto::instar::peer::change_membership_response::Outcome;

use super::changer::{Attempt, Changed};
use crate::membership::{ChangeRejected, MemberRecord, MembershipChange};
use crate::types::{self, Member, MemberAttributes};

pub fn change_to_pb(change: &MembershipChange) -> Change {
    match change.clone() {
        MembershipChange::Add { id, peer_urls, is_learner } => {
            Change::Add(MemberMessage { id, peer_urls, is_learner, ..MemberMessage::default() })
        }
        MembershipChange::AddReplica { id, peer_urls } => {
            Change::AddReplica(MemberMessage { id, peer_urls, ..MemberMessage::default() })
        }
        MembershipChange::Promote { id } => Change::PromoteMemberId(id),
        MembershipChange::Remove { id } => Change::RemoveMemberId(id),
        MembershipChange::Update { id, peer_urls } => {
            Change::Update(MemberMessage { id, peer_urls, ..MemberMessage::default() })
        }
    }
}

pub fn change_from_pb(change: Change) -> MembershipChange {
    match change {
        Change::Add(MemberMessage { id, peer_urls, is_learner, .. }) => {
            MembershipChange::Add { id, peer_urls, is_learner }
        }
        Change::AddReplica(MemberMessage { id, peer_urls, .. }) => {
            MembershipChange::AddReplica { id, peer_urls }
        }
        Change::PromoteMemberId(id) => MembershipChange::Promote { id },
        Change::RemoveMemberId(id) => MembershipChange::Remove { id },
        Change::Update(MemberMessage { id, peer_urls, .. }) => {
            MembershipChange::Update { id, peer_urls }
        }
    }
}

const REJECTIONS: [(Outcome, ChangeRejected); 9] = [
    (Outcome::MemberExists, ChangeRejected::MemberExists),
    (Outcome::MemberNotFound, ChangeRejected::MemberNotFound),
    (Outcome::PeerUrlExists, ChangeRejected::PeerUrlExists),
    (Outcome::NotALearner, ChangeRejected::NotALearner),
    (Outcome::LearnerNotReady, ChangeRejected::LearnerNotReady),
    (Outcome::TooManyLearners, ChangeRejected::TooManyLearners),
    (Outcome::NotEnoughStarted, ChangeRejected::NotEnoughStarted),
    (Outcome::Unhealthy, ChangeRejected::Unhealthy),
    (Outcome::TooManyReplicas, ChangeRejected::TooManyReplicas),
];

pub fn attempt_to_pb(attempt: Attempt) -> pb::ChangeMembershipResponse {
    let response = |outcome: Outcome| pb::ChangeMembershipResponse {
        outcome: outcome.into(),
        ..pb::ChangeMembershipResponse::default()
    };
    match attempt {
        Attempt::NotNow => response(Outcome::NotNow),
        Attempt::Unknown => response(Outcome::Unknown),
        Attempt::Rejected(rejected) => {
            let named = REJECTIONS.iter().find(|(_, each)| *each == rejected);
            response(named.map_or(Outcome::NotNow, |(outcome, _)| *outcome))
        }
        Attempt::Changed(Changed { members, log_index }) => pb::ChangeMembershipResponse {
            members: members.into_iter().map(record_to_pb).collect(),
            log_index,
            ..response(Outcome::Changed)
        },
    }
}

pub fn attempt_from_pb(response: pb::ChangeMembershipResponse) -> Attempt {
    match response.outcome() {
        Outcome::NotNow => Attempt::NotNow,
        Outcome::Unknown => Attempt::Unknown,
        Outcome::Changed => Attempt::Changed(Changed {
            members: response.members.into_iter().map(record_from_pb).collect(),
            log_index: response.log_index,
        }),
        rejection => {
            let named = REJECTIONS.iter().find(|(outcome, _)| *outcome == rejection);
            named.map_or(Attempt::Unknown, |(_, rejected)| Attempt::Rejected(*rejected))
        }
    }
}

fn record_to_pb(record: MemberRecord) -> MemberMessage {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner, is_replica, placement } =
        record;
    let attributes = MemberAttributes {
        name,
        peer_urls,
        client_urls,
        is_learner,
        is_replica,
        placement,
        ..MemberAttributes::default()
    };
    types::member_to_pb(id, &Member::new(attributes))
}

fn record_from_pb(member: MemberMessage) -> MemberRecord {
    let (id, member) = types::member_from_pb(member);
    MemberRecord::new(id, &member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_and_outcomes_round_trip() {
        let peer_urls = vec!["http://a:1".to_owned(), "http://b:2".to_owned()];
        let changes = [
            MembershipChange::Add { id: 7, peer_urls: peer_urls.clone(), is_learner: true },
            MembershipChange::AddReplica { id: 6, peer_urls: peer_urls.clone() },
            MembershipChange::Promote { id: 7 },
            MembershipChange::Remove { id: 8 },
            MembershipChange::Update { id: 9, peer_urls: peer_urls.clone() },
        ];
        for change in changes {
            assert_eq!(change_from_pb(change_to_pb(&change)), change);
        }
        let record = MemberRecord {
            id: 7,
            name: "a".into(),
            peer_urls,
            client_urls: vec!["http://c:3".into()],
            is_learner: true,
            is_replica: true,
            placement: instar_config::Placement { zone: "east".into(), leader_priority: 2 },
        };
        let changed = Attempt::Changed(Changed { members: vec![record], log_index: 12 });
        let rejected = REJECTIONS.iter().map(|(_, rejected)| Attempt::Rejected(*rejected));
        for attempt in rejected.chain([Attempt::NotNow, Attempt::Unknown, changed]) {
            assert_eq!(attempt_from_pb(attempt_to_pb(attempt.clone())), attempt);
        }
    }
}
