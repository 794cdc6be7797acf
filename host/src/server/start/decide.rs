//! Decides what a starting member does. Nothing here reads, waits or changes anything.
//!
//! docs/failures.md has a summary for operators. `tests` checks these rules for every combination of facts:
//! - With incomplete evidence, the member keeps its data and waits.
//! - It bootstraps a new cluster only if there is no evidence that the cluster already exists.
//! - It moves its data aside only to join a cluster that is known to have all that data, and deletes no other data.
//! - `--force-new-cluster` never creates a second cluster at the addresses of a running one.
//! - A removed member takes no other member's place.
//! - The membership changes only for a member that can write its disk.
//!
//! # With `--auto-join` and an empty data directory
//!
//! The member asks the peers in `--initial-cluster`, and the first case that fits applies:
//!
//! 1. The leaders of two different clusters respond, and the member could belong to either. It waits.
//! 2. A leader has a member with the same name or peer URL. The new member replaces that one, under a new ID and in the
//!    same role.
//! 3. A leader responds, but has no such member. The member is added as a voter, or with `--auto-join-replica` as a
//!    replica. If the member or the leader has `--auto-join-replace-only`, the member instead waits until you run
//!    `member add`.
//! 4. A peer has data, but there is no leader. The member waits for a quorum.
//! 5. There is evidence that the cluster already exists. The member waits. Each of these counts as evidence:
//!    - The member has `--initial-cluster-state=existing` or `--auto-join-replica`.
//!    - Its data directory has a `member.set-aside` directory (see below).
//!    - Its `--wal-dir` has a log that belonged to this data directory.
//!    - A member that is not in its `--initial-cluster` has contacted it as a peer.
//!    - Its archive has data of this cluster ID, or cannot be listed.
//! 6. All other members in `--initial-cluster` respond, and they too are empty and have no such evidence. After two
//!    election timeouts, and 5 s more if peers have host names, they create a new cluster together.
//! 7. Otherwise, the member waits.
//!
//! # With `--auto-join` and unusable data
//!
//! A member's data is unusable if its log or its `identity` file is damaged, if it is an outdated copy, or if its
//! member ID was removed. The first case that fits applies:
//!
//! 1. No cluster with a leader is known to have the member's data. The member waits, and keeps its data. If another
//!    member has removed it with `--force-new-cluster`, it exits instead.
//! 2. The cluster still lists the member's ID, or lists another ID at the peer URL on which this member listens. The
//!    member replaces that entry under a new ID, and renames its `member` directory to `member.set-aside`.
//! 3. Otherwise the member was removed, and it exits. Stop it for good, because with an empty data directory it could
//!    be added again.
//!
//! A cluster is known to have a member's data if both have the same history. The same holds if the cluster was restored
//! or rebuilt from the member's history, at the member's revision or a later one.
//!
//! If a `member.set-aside` already exists, the member deletes it only if the cluster has its data too. Otherwise the
//! member keeps it as `member.set-aside.N`. If these directories leave no room for the cluster's data, `/readyz` and
//! `doctor` say so.
//!
//! A leader that has authentication on, and does not verify peer certificates, admits only a member that an operator
//! has added.
//!
//! A member that an operator has added keeps the ID and the role that it was given. It joins even with a wrong
//! `--initial-cluster-token`, but then cannot replace itself later.
//!
//! # With `--force-new-cluster`
//!
//! The member first tries to reach its peers:
//!
//! - If enough peers respond to form a quorum with it, it ignores the flag, warns, and serves as before. If it cannot
//!   reach its own peer URL, it exits.
//! - If the cluster has a leader, and has continued without this member, it exits.
//! - If another member is also starting with the flag, it waits.
//! - Its data is a copy if its peer URL differs from the one in the data, or if the original member responds at that
//!   URL. It then creates a new cluster, and does not disturb the original.
//! - Otherwise it creates a new cluster, once every peer has responded, refused the connection or timed out.

use std::time::Duration;

use instar_config::release::TooOld;
use instar_config::{AutoJoin, ClusterState, Environment, Url};
use instar_env::Bug;
use instar_raft::history::{are_foreign, descends_from};
use instar_raft::joining::place::{has_url, predecessor};
use instar_raft::joining::record::Record;
use instar_raft::joining::survey::Answer;
use instar_storage::Earlier;
use proto::instar::log::Member;
use proto::instar::log::history::Origin;
use proto::instar::peer::MembersResponse;

use super::facts::{Action, Archive, Disk, Exit, Facts, Fault, Join, OldFiles, Sign, Wait};
use crate::limits;
use crate::server::refusals::{JoinError, Refused};

/// Without `--auto-join`: how long a new member waits for a peer to say that it has run before. It is
/// short, because no peer responds while it starts, and `instar_raft::eviction` catches missed cases later.
pub const BOOTSTRAP_CHECK: Duration = Duration::from_millis(300);
/// How long the first peer to respond may take to apply an added member.
const CATCH_UP: Duration = Duration::from_secs(2);
/// For how many election timeouts a member listens for callers before it founds a cluster. A leader
/// calls far more often, and a member without one once in each.
const LISTENING_TIMEOUTS: u32 = 2;

pub fn decide(facts: &Facts) -> Action {
    let flags = &facts.flags;
    let action = match (&facts.disk, &flags.auto_join) {
        (Disk::Usable(record), _) if flags.forces_new_cluster => force(facts, record),
        (Disk::Usable(_), _) => Action::Serve,
        (Disk::Empty, None) => start_empty(facts),
        (Disk::Empty, Some(settings)) => join_or_found(facts, settings),
        (_, None) => Action::Exit(Exit::Disk),
        (Disk::LogDiskMissing, Some(_)) => Action::Wait(Wait::LogDisk),
        // The operator wants a cluster from this data, or there is no other copy.
        (Disk::Unusable(..), Some(_)) if flags.forces_new_cluster || facts.peers.is_empty() => {
            Action::Exit(Exit::Disk)
        }
        (Disk::Unusable(fault, record), Some(settings)) => rejoin(facts, settings, *fault, record),
    };
    match (action, too_old_leader(facts)) {
        (Action::Join(_) | Action::Found, _) if !facts.is_writable => Action::Exit(Exit::Disk),
        (Action::Join(_) | Action::Enter(_), Some(old)) => Action::Exit(Exit::Refused(old.into())),
        (action, _) => action,
    }
}

/// A leader has published what its binary supports, because it has a quorum.
fn too_old_leader(facts: &Facts) -> Option<TooOld> {
    let is_too_old = |it: &&Member| {
        !it.environments.is_empty() && !it.environments.contains(&Environment::PREVIOUS.to_string())
    };
    let records =
        leaders(facts).filter_map(|(_, it)| it.members.iter().find(|own| own.id == it.leader_id));
    records.filter(is_too_old).map(|leader| TooOld { member: leader.name.clone() }).next()
}

/// Whether a cluster is known to have all that these files have.
pub fn continues(cluster: &MembersResponse, record: &Record) -> bool {
    if record.is_blank {
        return true;
    }
    if let Some((own, theirs)) = record.history.zip(cluster.history) {
        return !are_foreign(&own, &theirs)
            || descends_from(&theirs, &own) && record.revision <= theirs.revision;
    }
    // Without histories, a random data incarnation that both know shows a common past.
    let own = record.identity.as_ref().map(|identity| &identity.incarnation[..]);
    let known = record.members.iter().map(|member| &member.data_incarnation[..]).chain(own);
    known.filter(|it| !it.is_empty()).any(|it| with_incarnation(cluster, it).is_some())
}

fn with_incarnation<'c>(cluster: &'c MembersResponse, incarnation: &[u8]) -> Option<&'c Member> {
    cluster.members.iter().find(|member| member.data_incarnation == incarnation)
}

/// Whether the cluster has these very files as a member.
fn has_member(cluster: &MembersResponse, record: &Record) -> bool {
    record.identity.is_some_and(|own| {
        let is_own = |it: &Member| {
            it.data_incarnation.is_empty() || it.data_incarnation == own.incarnation[..]
        };
        own.cluster_id == cluster.cluster_id
            && cluster.members.iter().any(|it| it.id == own.member_id && is_own(it))
    })
}

/// The clusters that running members know.
fn clusters(facts: &Facts) -> impl Iterator<Item = &MembersResponse> {
    facts.answers().filter_map(|answer| match answer {
        Answer::Running(running) => Some(&running.cluster),
        _ => None,
    })
}

/// The answers of leaders, each with the index of the peer that has led to it.
fn leaders(facts: &Facts) -> impl Iterator<Item = (usize, &MembersResponse)> + Clone {
    facts.answers().enumerate().filter_map(|(peer, answer)| match answer {
        Answer::Running(running) if running.leader_urls.is_some() => Some((peer, &running.cluster)),
        _ => None,
    })
}

fn are_one_cluster(one: &MembersResponse, other: &MembersResponse) -> bool {
    match one.history.zip(other.history) {
        Some((one, other)) => !are_foreign(&one, &other),
        None => one.members.iter().any(|it| {
            !it.data_incarnation.is_empty()
                && with_incarnation(other, &it.data_incarnation).is_some()
        }),
    }
}

/// An empty directory without `--auto-join`, as in etcd.
fn start_empty(facts: &Facts) -> Action {
    let flags = &facts.flags;
    if flags.state == ClusterState::Existing {
        return match &facts.added {
            Some(Ok(joined)) => Action::Enter(joined.clone()),
            Some(Err(error))
                if error.may_pass() && facts.waited < CATCH_UP + lookup_time(facts) =>
            {
                Action::Wait(Wait::Answers)
            }
            Some(Err(JoinError::Unresolved(_))) if facts.waited < limits::LATE_NAME_WAIT => {
                Action::Wait(Wait::Answers)
            }
            Some(Err(error)) => Action::Exit(Exit::Join(error.clone())),
            None if facts.has_pending_answers() || facts.waited < lookup_time(facts) => {
                Action::Wait(Wait::Answers)
            }
            None => Action::Exit(Exit::Join(unreachable(facts))),
        };
    }
    let has_run = |cluster: &MembersResponse| {
        let is_own = |it: &Member| it.id == flags.member_id && !it.data_incarnation.is_empty();
        cluster.cluster_id == flags.cluster_id && cluster.members.iter().any(is_own)
    };
    if facts.set_aside.is_some() {
        Action::Exit(Exit::Refused(Refused::SetAside))
    } else if clusters(facts).any(has_run) {
        Action::Exit(Exit::Join(JoinError::Bootstrapped(flags.member_id)))
    } else if facts.has_pending_answers() && facts.waited < BOOTSTRAP_CHECK {
        Action::Wait(Wait::Answers)
    } else {
        Action::Found
    }
}

fn unreachable(facts: &Facts) -> JoinError {
    let urls = facts.peers.iter().flat_map(|peer| &peer.urls).map(ToString::to_string);
    let reason = match facts.answers().last() {
        Some(Answer::Silent(error) | Answer::Garbled(error)) => error.clone(),
        Some(_) => "the peer has no members yet".to_owned(),
        None => "no peer responded".to_owned(),
    };
    JoinError::Unreachable { urls: Vec::from_iter(urls).join(","), reason }
}

/// An empty directory with `--auto-join`.
fn join_or_found(facts: &Facts, settings: &AutoJoin) -> Action {
    if facts.has_pending_answers() {
        return Action::Wait(Wait::Answers);
    }
    if let Some(action) = join(facts, settings, OldFiles::None) {
        return action;
    }
    if has_peer_with_data(facts) {
        return Action::Wait(Wait::Quorum);
    }
    if let Some(wait) = own_obstacle(facts) {
        return Action::Wait(wait);
    }
    let can_found = |answer: &Answer| match answer {
        Answer::Empty { cluster_id, .. } => *cluster_id == facts.flags.cluster_id,
        Answer::Silent(_) | Answer::Garbled(_) => Bug::FoundedWithoutAllMembers.is_planted(),
        _ => false,
    };
    if facts.answers().all(can_found) { Action::Found } else { Action::Wait(Wait::InitialMembers) }
}

/// What a slow name server may add to a call, if the members have names.
fn lookup_time(facts: &Facts) -> Duration {
    let needs_dns = |url: &Url| url.has_host_name() && url.host() != "localhost";
    if Url::parse_valid(&facts.flags.peer_urls).iter().any(needs_dns) {
        limits::SLOW_PEER_ALLOWANCE
    } else {
        Duration::ZERO
    }
}

fn has_peer_with_data(facts: &Facts) -> bool {
    facts.answers().any(|it| matches!(it, Answer::Running(_) | Answer::Forcing))
}

/// What keeps an empty member from founding a cluster, whatever its peers answer. It tells them too.
pub fn own_obstacle(facts: &Facts) -> Option<Wait> {
    let flags = &facts.flags;
    let sign = if flags.state == ClusterState::Existing {
        Sign::FlagExisting
    } else if facts.set_aside.is_some() {
        Sign::SetAside
    } else {
        let settings = flags.auto_join.as_ref()?;
        match (facts.caller, &facts.archive) {
            _ if settings.is_replica => Sign::FlagReplica,
            _ if facts.has_earlier_log => Sign::EarlierLog,
            (Some(caller), _) => Sign::Caller(caller),
            (None, Archive::HasCluster) => Sign::Archive,
            _ if facts.waited
                < flags.election_timeout * LISTENING_TIMEOUTS + lookup_time(facts) =>
            {
                return Some(Wait::Answers);
            }
            (None, Archive::Unknown(_)) => Sign::ArchiveUnknown,
            (None, Archive::Nothing) => return None,
        }
    };
    Some(Wait::NotFounding(sign))
}

/// For a member without data. `None` if no leader answers.
fn join(facts: &Facts, settings: &AutoJoin, files: OldFiles) -> Option<Action> {
    let place = |cluster: &MembersResponse| {
        let member = predecessor(&cluster.members, &facts.flags.name, &facts.flags.peer_urls);
        member.map(|member| member.map(|member| member.id))
    };
    // An address may have passed to another cluster, so one that knows this member comes first.
    let is_known = leaders(facts).any(|(_, cluster)| matches!(place(cluster), Ok(Some(_))));
    let mut meant = leaders(facts).filter(|(_, it)| !is_known || matches!(place(it), Ok(Some(_))));
    let (peer, cluster) = meant.next()?;
    if !meant.all(|(_, other)| are_one_cluster(cluster, other)) {
        return Some(Action::Wait(Wait::OneCluster));
    }
    Some(match place(cluster) {
        Ok(Some(member_id)) => Action::Join(Join { peer, member_id, files }),
        Ok(None) if settings.only_replaces => Action::Wait(Wait::Addition),
        Ok(None) => Action::Join(Join { peer, member_id: 0, files }),
        Err(no_place) => Action::Wait(Wait::Place(no_place)),
    })
}

/// Unusable files with `--auto-join`.
fn rejoin(facts: &Facts, settings: &AutoJoin, fault: Fault, record: &Record) -> Action {
    if let Some(member_id) = facts.still_answers {
        return Action::Exit(Exit::Refused(Refused::StillAnswers(member_id)));
    }
    // The leader's response to an earlier request may have been lost.
    let has_admitted =
        |cluster: &MembersResponse| with_incarnation(cluster, &facts.incarnation).is_some();
    let own_leader = leaders(facts).find(|(_, it)| has_admitted(it) || continues(it, record));
    if fault == Fault::NeverJoined && leaders(facts).any(|(_, it)| has_member(it, record)) {
        return Action::Serve;
    }
    let needs_all_answers = own_leader.is_none() || record.is_blank;
    if needs_all_answers && facts.has_pending_answers() {
        return Action::Wait(Wait::Answers);
    }
    if let Some((peer, cluster)) = own_leader {
        // A forced cluster has never heard of a member that was admitted just before the quorum was lost.
        let is_forced = cluster.history.is_some_and(|it| it.origin() == Origin::Forced);
        if fault == Fault::NeverJoined && is_forced {
            return join(facts, settings, OldFiles::Delete).unwrap_or(Action::Wait(Wait::Answers));
        }
        let files = old_files(facts, fault, cluster);
        return match successor_of(facts, cluster, record) {
            Ok(member_id) => Action::Join(Join { peer, member_id, files }),
            Err(Action::Exit(_)) if fault == Fault::RemovedByForce => {
                Action::Exit(Exit::Refused(Refused::RemovedByForce))
            }
            Err(action) => action,
        };
    }
    let is_disowned = record.is_removed || clusters(facts).any(|it| !has_member(it, record));
    match fault {
        Fault::RemovedByForce => Action::Exit(Exit::Refused(Refused::RemovedByForce)),
        // The peer that has disowned it is gone. If it was right, another will say so again.
        Fault::Disowned if !is_disowned && facts.waited >= facts.flags.election_timeout => {
            Action::Serve
        }
        Fault::Disowned if !is_disowned => Action::Wait(Wait::Answers),
        _ if clusters(facts).any(|it| continues(it, record)) => Action::Wait(Wait::Quorum),
        _ if clusters(facts).next().is_some() => Action::Wait(Wait::OwnCluster),
        _ => Action::Wait(Wait::Cluster),
    }
}

fn old_files(facts: &Facts, fault: Fault, cluster: &MembersResponse) -> OldFiles {
    match &facts.set_aside {
        _ if fault == Fault::NeverJoined => OldFiles::Delete,
        Some(earlier) if !continues(cluster, earlier) => OldFiles::SetAside(Earlier::Keep),
        _ => OldFiles::SetAside(Earlier::Delete),
    }
}

/// The member whose place belongs to the one with these files, or what that one does instead.
fn successor_of(facts: &Facts, cluster: &MembersResponse, record: &Record) -> Result<u64, Action> {
    if let Some(admitted) = with_incarnation(cluster, &facts.incarnation) {
        return Ok(admitted.id);
    }
    let flags = &facts.flags;
    let removed = Action::Exit(Exit::Refused(Refused::Removed));
    let member = match predecessor(&cluster.members, &flags.name, &flags.peer_urls) {
        Ok(Some(member)) => member,
        Ok(None) => return Err(removed),
        Err(no_place) => return Err(Action::Wait(Wait::Place(no_place))),
    };
    if record.identity.is_some_and(|own| own.member_id == member.id)
        || Bug::RemovedMemberReturns.is_planted()
    {
        return Ok(member.id);
    }
    // Its ID was removed, or is unknown. The place is still its own if the cluster expects that
    // member at an address where this one answers, as after a rollback of its disk.
    match facts.own_address {
        _ if !has_url(member, &flags.peer_urls) => Err(removed),
        Answer::Itself => Ok(member.id),
        Answer::Running(ref it) if it.may_be_from(member.id) => Err(removed),
        Answer::Pending => Err(Action::Wait(Wait::Answers)),
        _ => Err(Action::Wait(Wait::OwnAddress)),
    }
}

/// Usable files with `--force-new-cluster`.
fn force(facts: &Facts, record: &Record) -> Action {
    if facts.peers.is_empty() {
        return Action::Force;
    }
    let is_own_address = match facts.own_address {
        Answer::Pending => return Action::Wait(Wait::Answers),
        Answer::Itself => true,
        // This is a copy, and its original runs.
        Answer::Running(ref it) if record.own().is_none_or(|own| it.may_be_from(own.id)) => false,
        _ => record.own().is_some_and(|own| has_url(own, &facts.flags.peer_urls)),
    };
    if !is_own_address || Bug::ForcedNextToQuorum.is_planted() {
        return Action::Force;
    }
    let is_own =
        |cluster: &MembersResponse| has_member(cluster, record) && continues(cluster, record);
    let is_answering_voter =
        |answer: &Answer| matches!(answer, Answer::Running(it) if is_own(&it.cluster));
    let answering =
        facts.peers.iter().filter(|it| it.is_voter && is_answering_voter(&it.answer)).count();
    let own_votes = usize::from(record.own().is_some_and(|own| record.voters.contains(&own.id)));
    let has_quorum = answering > 0 && 2 * (answering + own_votes) > record.voters.len()
        || leaders(facts).any(|(_, cluster)| is_own(cluster));
    let cluster_id = record.identity.map(|identity| identity.cluster_id);
    if has_quorum && matches!(facts.own_address, Answer::Itself) {
        Action::Serve
    } else if has_quorum || leaders(facts).any(|(_, it)| Some(it.cluster_id) == cluster_id) {
        Action::Exit(Exit::Refused(Refused::ClusterRuns))
    } else if facts.has_pending_answers() {
        Action::Wait(Wait::Answers)
    } else if facts.answers().any(|answer| matches!(answer, Answer::Forcing)) {
        Action::Wait(Wait::OneForcedMember)
    } else {
        Action::Force
    }
}
