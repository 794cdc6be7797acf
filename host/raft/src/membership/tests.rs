//! Tests that the membership checks match etcd's.

use std::collections::BTreeMap;

use super::*;

const OWN: u64 = 1;

fn record(id: u64, name: &str, is_learner: bool) -> MemberRecord {
    MemberRecord {
        id,
        name: name.to_owned(),
        peer_urls: vec![format!("http://peer:{id}")],
        is_learner,
        ..MemberRecord::default()
    }
}

fn voters(count: u64) -> Vec<MemberRecord> {
    (1..=count).map(|id| record(id, "started", false)).collect()
}

fn add(id: u64, is_learner: bool) -> MembershipChange {
    MembershipChange::Add { id, peer_urls: vec![format!("http://peer:{id}")], is_learner }
}

fn checked(
    members: &[MemberRecord],
    active: &[u64],
    change: &MembershipChange,
) -> Result<(), ChangeRejected> {
    let view = ClusterView {
        own_id: OWN,
        members,
        removed: &BTreeSet::from([66]),
        active: active.iter().copied().collect(),
        last_index: 100,
        matched_index: 95,
    };
    view.check(change, &ChangePolicy { strict: true, max_learners: 1 })
}

#[test]
fn cluster_grows_one_started_member_at_a_time() {
    assert_eq!(checked(&voters(1), &[], &add(2, false)), Ok(()));
    let mut two = voters(2);
    two[1].name.clear();
    assert_eq!(checked(&two, &[], &add(3, false)), Err(ChangeRejected::NotEnoughStarted));
    assert_eq!(checked(&voters(2), &[2], &add(3, false)), Ok(()));
    assert_eq!(checked(&voters(3), &[2, 3], &add(4, false)), Ok(()));
}

#[test]
fn addition_that_endangers_the_quorum_is_rejected() {
    assert_eq!(checked(&voters(3), &[2], &add(4, false)), Err(ChangeRejected::Unhealthy));
    assert_eq!(checked(&voters(3), &[2], &add(4, true)), Err(ChangeRejected::Unhealthy));
    assert_eq!(checked(&voters(5), &[2, 3, 4], &add(6, false)), Ok(()));
    assert_eq!(checked(&voters(5), &[2, 3], &add(6, false)), Err(ChangeRejected::Unhealthy));
}

#[test]
fn non_strict_policy_skips_the_quorum_checks() {
    let policy = ChangePolicy { strict: false, max_learners: 1 };
    let removed = BTreeSet::new();
    let view = ClusterView {
        own_id: OWN,
        members: &voters(3),
        removed: &removed,
        active: BTreeSet::new(),
        last_index: 0,
        matched_index: 0,
    };
    assert_eq!(view.check(&add(4, false), &policy), Ok(()));
    assert_eq!(view.check(&MembershipChange::Remove { id: 2 }, &policy), Ok(()));
    let alone = ClusterView { members: &voters(1), ..view };
    let last = alone.check(&MembershipChange::Remove { id: 1 }, &policy);
    assert_eq!(last, Err(ChangeRejected::NotEnoughStarted));
}

#[test]
fn ids_and_urls_are_unique_and_removed_ids_are_not_reused() {
    let all = [2, 3];
    assert_eq!(checked(&voters(3), &all, &add(2, false)), Err(ChangeRejected::MemberExists));
    assert_eq!(checked(&voters(3), &all, &add(66, false)), Err(ChangeRejected::MemberNotFound));
    let taken = MembershipChange::Add {
        id: 9,
        peer_urls: vec!["http://new:1".into(), "http://peer:3".into()],
        is_learner: false,
    };
    assert_eq!(checked(&voters(3), &all, &taken), Err(ChangeRejected::PeerUrlExists));
    let moved = |id, url: &str| MembershipChange::Update { id, peer_urls: vec![url.to_owned()] };
    assert_eq!(checked(&voters(3), &all, &moved(2, "http://peer:2")), Ok(()));
    let rejected = checked(&voters(3), &all, &moved(2, "http://peer:3"));
    assert_eq!(rejected, Err(ChangeRejected::PeerUrlExists));
    let rejected = checked(&voters(3), &all, &moved(9, "http://new:1"));
    assert_eq!(rejected, Err(ChangeRejected::MemberNotFound));
}

#[test]
fn learners_are_limited_and_promoted_when_in_sync() {
    let mut members = voters(3);
    assert_eq!(checked(&members, &[2, 3], &add(4, true)), Ok(()));
    members.push(record(4, "started", true));
    assert_eq!(checked(&members, &[2, 3], &add(5, true)), Err(ChangeRejected::TooManyLearners));

    let promote = |id| MembershipChange::Promote { id };
    assert_eq!(checked(&members, &[2, 3], &promote(4)), Ok(()));
    assert_eq!(checked(&members, &[2, 3], &promote(2)), Err(ChangeRejected::NotALearner));
    assert_eq!(checked(&members, &[2, 3], &promote(9)), Err(ChangeRejected::MemberNotFound));
    let removed = BTreeSet::new();
    let late = ClusterView {
        own_id: OWN,
        members: &members,
        removed: &removed,
        active: BTreeSet::from([2, 3]),
        last_index: 100,
        matched_index: 89,
    };
    let policy = ChangePolicy { strict: true, max_learners: 1 };
    assert_eq!(late.check(&promote(4), &policy), Err(ChangeRejected::LearnerNotReady));
}

#[test]
fn removal_must_leave_a_working_quorum() {
    let remove = |id| MembershipChange::Remove { id };
    assert_eq!(checked(&voters(1), &[], &remove(1)), Err(ChangeRejected::NotEnoughStarted));
    assert_eq!(checked(&voters(3), &[2, 3], &remove(2)), Ok(()));
    assert_eq!(checked(&voters(3), &[2, 3], &remove(OWN)), Ok(()));
    assert_eq!(checked(&voters(3), &[2], &remove(3)), Ok(()), "member 3 is down");
    assert_eq!(checked(&voters(3), &[2], &remove(2)), Err(ChangeRejected::Unhealthy));
    assert_eq!(checked(&voters(3), &[2, 3], &remove(9)), Err(ChangeRejected::MemberNotFound));
    let mut half = voters(2);
    half[1].name.clear();
    assert_eq!(checked(&half, &[], &remove(OWN)), Err(ChangeRejected::NotEnoughStarted));
    half.push(record(3, "", true));
    assert_eq!(checked(&half, &[], &remove(3)), Ok(()), "a learner has no vote");
}

fn stored(ids: &[u64]) -> StoredMembership {
    let members: BTreeMap<u64, Member> = ids.iter().map(|id| (*id, Member::default())).collect();
    let voters = ids.iter().copied().collect();
    StoredMembership::new(None, Membership::new(vec![voters], members).unwrap())
}

/// etcd lost removed members when it migrated its membership between stores (the "zombie members"
/// of 3.5). Here the set is part of the only membership record, which is written in the state's
/// transaction.
#[test]
fn removed_members_are_persisted() {
    let mut membership = AppliedMembership::default();
    membership.advance(stored(&[1, 2, 3]));
    assert!(membership.removed.is_empty());
    membership.advance(stored(&[1, 3]));
    membership.advance(stored(&[1, 3, 4]));
    membership.advance(stored(&[1, 4]));
    assert_eq!(membership.removed, BTreeSet::from([2, 3]));
    assert_eq!(AppliedMembership::decode(&membership.encode()).unwrap(), membership);
    assert_eq!(AppliedMembership::decode(&Bytes::new()).unwrap(), AppliedMembership::default());
}

#[test]
fn replicas_have_their_own_limit_and_need_no_spare_voter() {
    let replica = |id| MemberRecord { is_replica: true, ..record(id, "started", true) };
    let add_replica = |id, port: u64| MembershipChange::AddReplica {
        id,
        peer_urls: vec![format!("http://peer:{port}")],
    };
    let mut members = voters(3);
    members.extend((101..100 + limits::REPLICAS as u64).map(replica));
    assert_eq!(checked(&members, &[2, 3], &add(4, true)), Ok(()));
    members.push(record(4, "started", true));
    assert_eq!(checked(&members, &[2], &add_replica(100, 100)), Ok(()));
    assert_eq!(checked(&members, &[2], &add_replica(100, 1)), Err(ChangeRejected::PeerUrlExists));
    assert_eq!(checked(&members, &[2], &MembershipChange::Promote { id: 101 }), Ok(()));
    members.push(replica(100));
    assert_eq!(checked(&members, &[2], &add_replica(5, 5)), Err(ChangeRejected::TooManyReplicas));
}

#[test]
fn snapshot_with_an_empty_set_of_voters_is_rejected() {
    let sets = vec![BTreeSet::new(), BTreeSet::from([1])];
    let stored = StoredMembership::new(None, Membership::new_with_defaults(sets, [1]));
    let encoded = types::stored_membership_to_pb(&stored).encode_to_vec();
    assert!(AppliedMembership::decode(&encoded.into()).unwrap_err().to_string().contains("voters"));
}

/// A member that has joined, but has received no entry, stores this.
#[test]
fn state_without_a_membership_is_accepted() {
    let decoded = AppliedMembership::decode(&AppliedMembership::default().encode()).unwrap();
    assert_eq!(decoded.records(), []);
}
