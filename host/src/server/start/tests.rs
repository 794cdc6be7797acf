//! Checks the rules of `decide` for every combination of facts. Each fact comes with what is true in
//! the world that it describes, so that the rules do not repeat the function's own reasoning.

use std::sync::Arc;
use std::time::Duration;

use instar_config::{AutoJoin, ClusterState};
use instar_raft::joining::record::Record;
use instar_raft::joining::survey::{Answer, Running};
use instar_storage::{Earlier, Identity};
use proto::instar::log::history::Origin;
use proto::instar::log::{History, Member};
use proto::instar::peer::MembersResponse;

use super::decide::decide;
use super::explain;
use super::facts::{Action, Archive, Disk, Facts, Fault, Flags, Joined, OldFiles, Peer, Wait};
use crate::server::refusals::JoinError;

const CLUSTER: u64 = 7;
const OWN: u64 = 1;
const SUCCESSOR: u64 = 9;
const REVISION: u64 = 50;

fn member(id: u64, name: &str, url: &str, incarnation: u8) -> Member {
    Member {
        id,
        name: name.to_owned(),
        peer_urls: vec![url.to_owned()],
        data_incarnation: vec![incarnation; 16].into(),
        ..Member::default()
    }
}

/// The members a, which starts, and b and c. `generation` tells clusters with the same IDs apart.
fn members(generation: u8) -> Vec<Member> {
    let ids = [(OWN, "a"), (2, "b"), (3, "c")];
    ids.map(|(id, name)| member(id, name, name, generation + id as u8)).into()
}

fn history(id: u64) -> Option<History> {
    Some(History { id, ..History::default() })
}

fn record(generation: u8, history: Option<History>) -> Record {
    Record {
        identity: Some(Identity {
            cluster_id: CLUSTER,
            member_id: OWN,
            incarnation: [generation + 1; 16],
        }),
        history,
        revision: REVISION,
        members: members(generation),
        voters: vec![OWN, 2, 3],
        ..Record::default()
    }
}

/// What a peer is, in relation to the files of generation 0.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Is {
    Pending,
    Silent,
    Etcd,
    Empty,
    EmptyWithOtherFlags,
    Undecided,
    Waiting,
    Forcing,
    Follower,
    Leader,
    LeaderOfRelease040,
    LeaderThatRemovedIt,
    LeaderWithSuccessorElsewhere,
    LeaderWithSuccessorHere,
    ForcedLeaderWithItsData,
    ForcedLeaderWithoutItsData,
    ForeignLeader,
    ForeignLeaderWithoutHistory,
    ForeignFollower,
}

impl Is {
    const ALL: [Self; 19] = {
        use Is::*;
        [
            Pending,
            Silent,
            Etcd,
            Empty,
            EmptyWithOtherFlags,
            Undecided,
            Waiting,
            Forcing,
            Follower,
            Leader,
            LeaderOfRelease040,
            LeaderThatRemovedIt,
            LeaderWithSuccessorElsewhere,
            LeaderWithSuccessorHere,
            ForcedLeaderWithItsData,
            ForcedLeaderWithoutItsData,
            ForeignLeader,
            ForeignLeaderWithoutHistory,
            ForeignFollower,
        ]
    };

    fn answer(self) -> Answer {
        let with_first =
            |first: Option<Member>| first.into_iter().chain(members(0).split_off(1)).collect();
        let here = || with_first(Some(member(SUCCESSOR, "a", "a", 90)));
        let forced = |revision| {
            Some(History {
                id: 2,
                origin: Origin::Forced.into(),
                ancestor_id: 1,
                revision,
                ..History::default()
            })
        };
        let (members, history) = match self {
            Self::Pending => return Answer::Pending,
            Self::Silent => return Answer::Silent("refused".to_owned()),
            Self::Etcd => return Answer::Incompatible,
            Self::Empty => return Answer::Empty { cluster_id: CLUSTER, member_id: 2 },
            Self::EmptyWithOtherFlags => {
                return Answer::Empty { cluster_id: CLUSTER + 1, member_id: 2 };
            }
            Self::Undecided => return Answer::Undecided("it has just started".to_owned()),
            Self::Waiting => return Answer::Waiting("it has data".to_owned()),
            Self::Forcing => return Answer::Forcing,
            Self::Follower | Self::Leader => (members(0), history(1)),
            Self::LeaderOfRelease040 => (members(0), None),
            Self::LeaderThatRemovedIt => (with_first(None), history(1)),
            Self::LeaderWithSuccessorElsewhere => {
                (with_first(Some(member(SUCCESSOR, "a", "z", 90))), history(1))
            }
            Self::LeaderWithSuccessorHere => (here(), history(1)),
            Self::ForcedLeaderWithItsData => (here(), forced(REVISION)),
            Self::ForcedLeaderWithoutItsData => (here(), forced(REVISION - 1)),
            Self::ForeignLeader | Self::ForeignFollower => (members(10), history(3)),
            Self::ForeignLeaderWithoutHistory => (members(10), None),
        };
        let cluster =
            MembersResponse { cluster_id: CLUSTER, members, history, ..Default::default() };
        let leader_urls = self.leads().then(Vec::new);
        Answer::Running(Arc::new(Running { cluster, responder_id: 0, leader_urls }))
    }

    fn runs(self) -> bool {
        self as usize >= Self::Follower as usize
    }

    fn leads(self) -> bool {
        self.runs() && !matches!(self, Self::Follower | Self::ForeignFollower)
    }

    fn is_foreign(self) -> bool {
        self as usize >= Self::ForeignLeader as usize
    }

    /// Whether its cluster has this member as the files know it.
    fn is_colleague(self) -> bool {
        matches!(self, Self::Follower | Self::Leader | Self::LeaderOfRelease040)
    }
}

fn all_flags() -> Vec<Flags> {
    let settings = |only_replaces, is_replica| {
        Some(AutoJoin {
            verifies_peers: false,
            token: String::new(),
            only_replaces,
            is_replica,
            new_address_delay: None,
        })
    };
    let mut all = Vec::new();
    for auto_join in [None, settings(false, false), settings(true, false), settings(false, true)] {
        for state in [ClusterState::New, ClusterState::Existing] {
            all.extend([false, true].map(|forces_new_cluster| Flags {
                name: "a".to_owned(),
                peer_urls: vec!["a".to_owned()],
                cluster_id: CLUSTER,
                member_id: OWN,
                state,
                auto_join: auto_join.clone(),
                forces_new_cluster,
                election_timeout: Duration::from_secs(1),
            }));
        }
    }
    all
}

fn all_disks() -> Vec<Disk> {
    let identity = record(0, None).identity;
    let blank = Record { identity, is_blank: true, ..Record::default() };
    let mut all =
        vec![Disk::Empty, Disk::LogDiskMissing, Disk::Unusable(Fault::NeverJoined, blank)];
    for intact in [record(0, history(1)), record(0, None)] {
        all.push(Disk::Usable(intact.clone()));
        all.push(Disk::Unusable(Fault::Damaged, Record { identity: None, ..intact.clone() }));
        let faults = [Fault::Damaged, Fault::Disowned, Fault::RemovedByForce];
        all.extend(faults.map(|fault| Disk::Unusable(fault, intact.clone())));
    }
    // A restored backup of etcd, and files of which nothing can be read.
    all.push(Disk::Unusable(Fault::Disowned, record(20, None)));
    all.push(Disk::Unusable(Fault::Damaged, Record::default()));
    all
}

/// Calls `check` with each combination of the facts other than flags, disk and peers.
fn vary_the_rest(facts: &mut Facts, check: &mut impl FnMut(&Facts)) {
    let own_addresses = [Answer::Pending, Answer::Itself, Is::Silent.answer(), Is::Leader.answer()];
    let joined = Joined { cluster_id: CLUSTER, member_id: OWN, first_machine: Default::default() };
    let added = [None, Some(Ok(joined)), Some(Err(JoinError::Bootstrapped(OWN)))];
    // Each of these facts is gathered only in some cases.
    let is_empty = matches!(facts.disk, Disk::Empty);
    let has_auto_join = facts.flags.auto_join.is_some();
    let only_if = |is_gathered: bool, count: usize| if is_gathered { count } else { 1 };
    let archives = [Archive::Nothing, Archive::Unknown(String::new()), Archive::HasCluster];
    let signs =
        archives.map(|archive| (archive, false)).into_iter().chain([(Archive::Nothing, true)]);
    for set_aside in [None, Some(record(0, history(1))), Some(record(30, history(4)))] {
        facts.set_aside = set_aside;
        for own_address in &own_addresses[..only_if(!is_empty, 4)] {
            facts.own_address = own_address.clone();
            for sign in signs.clone().take(only_if(is_empty && has_auto_join, 4)) {
                (facts.archive, facts.has_earlier_log) = sign;
                for added in &added[..only_if(is_empty && !has_auto_join, 3)] {
                    facts.added = added.clone();
                    for bits in 0..only_if(has_auto_join, 8) * 2 {
                        facts.waited = Duration::from_secs(if bits & 1 == 0 { 0 } else { 5 });
                        facts.is_writable = bits & 2 == 0;
                        facts.caller = (bits & 4 != 0).then_some(SUCCESSOR);
                        facts.still_answers = (bits & 8 != 0).then_some(OWN);
                        check(facts);
                    }
                }
            }
        }
    }
}

fn facts(flags: Flags, disk: Disk, peers: &[Is]) -> Facts {
    let peer = |is: &Is| Peer {
        name: "b".to_owned(),
        urls: Vec::new(),
        is_voter: true,
        answer: is.answer(),
    };
    Facts {
        flags,
        disk,
        set_aside: None,
        has_earlier_log: false,
        is_writable: true,
        peers: peers.iter().map(peer).collect(),
        own_address: Answer::Itself,
        caller: None,
        archive: Archive::Nothing,
        added: None,
        still_answers: None,
        incarnation: [99; 16],
        waited: Duration::from_secs(5),
    }
}

/// No peer, and each pair of two.
fn all_peers() -> Vec<Vec<Is>> {
    let pairs = |(at, one): (usize, Is)| Is::ALL[at..].iter().map(move |other| vec![one, *other]);
    Is::ALL.into_iter().enumerate().flat_map(pairs).chain([Vec::new()]).collect()
}

fn may_found(facts: &Facts, peers: &[Is]) -> bool {
    let has_no_sign = matches!(facts.disk, Disk::Empty)
        && facts.flags.state == ClusterState::New
        && facts.set_aside.is_none();
    // Without the flag, only a peer that knows this member stops it, as in etcd.
    let Some(settings) = &facts.flags.auto_join else {
        return has_no_sign && !peers.iter().any(|it| it.is_colleague() || it.is_foreign());
    };
    has_no_sign
        && !settings.is_replica
        && facts.is_writable
        && facts.caller.is_none()
        && !facts.has_earlier_log
        && facts.archive == Archive::Nothing
        && !facts.waited.is_zero()
        && peers.iter().all(|peer| *peer == Is::Empty)
}

fn may_join(facts: &Facts, leader: Is, member_id: u64, files: OldFiles) -> bool {
    let Some(settings) = &facts.flags.auto_join else { return false };
    let may_ask =
        facts.is_writable && leader.leads() && (member_id != 0 || !settings.only_replaces);
    let (record, earlier) = match (&facts.disk, files) {
        (Disk::Empty, OldFiles::None) => return may_ask,
        (Disk::Unusable(_, record), OldFiles::Delete) => return may_ask && record.is_blank,
        (Disk::Unusable(_, record), OldFiles::SetAside(earlier)) => (record, earlier),
        _ => return false,
    };
    let has_data_of = |record: &Record| {
        // Without a history, nothing says where a forced cluster has left it.
        let lacks_writes = leader == Is::ForcedLeaderWithoutItsData && record.history.is_some();
        record.members == members(0) && !leader.is_foreign() && !lacks_writes
    };
    let is_own_place = member_id == OWN && record.identity.is_some()
        || leader != Is::LeaderWithSuccessorElsewhere
            && matches!(facts.own_address, Answer::Itself);
    may_ask
        && has_data_of(record)
        && (earlier == Earlier::Keep || facts.set_aside.as_ref().is_none_or(has_data_of))
        && member_id != 0
        && is_own_place
}

fn may_force(facts: &Facts, peers: &[Is]) -> bool {
    let is_copy = matches!(facts.own_address, Answer::Running(_));
    let is_obstacle =
        |it: &Is| it.is_colleague() || it.leads() || matches!(it, Is::Pending | Is::Forcing);
    matches!(facts.disk, Disk::Usable(_))
        && facts.flags.forces_new_cluster
        && (is_copy || !peers.iter().any(is_obstacle))
}

fn keeps_the_rules(facts: &Facts, peers: &[Is], action: &Action) -> bool {
    let is_plain_restart = matches!(facts.disk, Disk::Usable(_)) && !facts.flags.forces_new_cluster;
    match action {
        _ if is_plain_restart => *action == Action::Serve,
        Action::Found => may_found(facts, peers),
        Action::Join(join) => may_join(facts, peers[join.peer], join.member_id, join.files),
        Action::Force => may_force(facts, peers),
        Action::Enter(_) => matches!((&facts.disk, &facts.added), (Disk::Empty, Some(Ok(_)))),
        Action::Serve => match facts.disk {
            // Never as a copy, which would speak for its original.
            Disk::Usable(_) => matches!(facts.own_address, Answer::Itself),
            Disk::Unusable(Fault::Disowned, _) => {
                !peers.iter().any(|it| it.runs() && !it.is_colleague())
            }
            Disk::Unusable(Fault::NeverJoined, _) => peers.iter().any(|it| it.is_colleague()),
            _ => false,
        },
        // Only this wait advises --force-new-cluster.
        Action::Wait(Wait::Quorum) => {
            let is_own_leader = |it: &Is| it.leads() && matches!(facts.disk, Disk::Empty);
            peers.iter().any(|it| it.runs() || *it == Is::Forcing)
                && !peers.iter().any(is_own_leader)
        }
        Action::Wait(_) | Action::Exit(_) => true,
    }
}

#[test]
fn every_combination_of_facts_keeps_the_rules() {
    let mut seen = Vec::new();
    for flags in all_flags() {
        for disk in all_disks() {
            for peers in all_peers() {
                vary_the_rest(&mut facts(flags.clone(), disk.clone(), &peers), &mut |facts| {
                    let action = decide(facts);
                    assert!(
                        keeps_the_rules(facts, &peers, &action),
                        "{action:?} for {peers:?} and {facts:#?}"
                    );
                    if !seen.contains(&std::mem::discriminant(&action)) {
                        seen.push(std::mem::discriminant(&action));
                    }
                });
            }
        }
    }
    assert_eq!(seen.len(), 7, "an action was never chosen");
}

/// The rules above would also hold for a member that always waits.
#[test]
fn member_acts_when_the_evidence_is_complete() {
    let [plain, forced] = [4, 5].map(|at| all_flags()[at].clone());
    let decided = |flags: &Flags, disk, peers: &[Is]| decide(&facts(flags.clone(), disk, peers));
    let joins = |disk, peers: &[Is]| match decided(&plain, disk, peers) {
        Action::Join(join) => Some(join.member_id),
        _ => None,
    };
    let unusable = |fault| Disk::Unusable(fault, record(0, history(1)));
    let usable = || Disk::Usable(record(0, history(1)));
    assert_eq!(decided(&plain, Disk::Empty, &[Is::Empty, Is::Empty]), Action::Found);
    assert_eq!(joins(Disk::Empty, &[Is::Silent, Is::Leader]), Some(OWN));
    assert_eq!(joins(Disk::Empty, &[Is::LeaderThatRemovedIt, Is::Silent]), Some(0));
    assert_eq!(joins(unusable(Fault::Damaged), &[Is::Pending, Is::LeaderOfRelease040]), Some(OWN));
    assert_eq!(joins(unusable(Fault::Disowned), &[Is::LeaderWithSuccessorHere]), Some(SUCCESSOR));
    assert_eq!(
        joins(unusable(Fault::RemovedByForce), &[Is::ForcedLeaderWithItsData]),
        Some(SUCCESSOR)
    );
    assert_eq!(
        decided(&plain, unusable(Fault::Disowned), &[Is::Silent, Is::Waiting]),
        Action::Serve
    );
    assert_eq!(decided(&forced, usable(), &[Is::Silent, Is::Empty]), Action::Force);
    assert_eq!(decided(&forced, usable(), &[Is::Pending, Is::Follower]), Action::Serve);
    let two_clusters = decided(&plain, Disk::Empty, &[Is::Leader, Is::ForeignLeader]);
    assert_eq!(two_clusters, Action::Wait(Wait::OneCluster));
}

#[test]
fn other_member_at_a_stale_address_does_not_make_this_one_a_copy() {
    let decided = |responder_id| {
        let running = Running { cluster: Default::default(), responder_id, leader_urls: None };
        let facts =
            facts(all_flags()[5].clone(), Disk::Usable(record(0, history(1))), &[Is::Leader]);
        decide(&Facts { own_address: Answer::Running(Arc::new(running)), ..facts })
    };
    assert_eq!(decided(OWN), Action::Force);
    assert!(matches!(decided(2), Action::Exit(_)));
}

#[test]
fn only_the_wait_for_a_quorum_advises_forcing() {
    for disk in all_disks() {
        for peers in all_peers() {
            let facts = facts(all_flags()[4].clone(), disk.clone(), &peers);
            if let Action::Wait(wait) = decide(&facts) {
                let advice = explain::awaited(&wait, &facts).advice;
                assert_eq!(
                    advice.contains("--force-new-cluster"),
                    wait == Wait::Quorum,
                    "{wait:?}"
                );
            }
        }
    }
}
