//! The checks of the members' statuses and of the membership. They apply to etcd too.

use std::collections::{BTreeMap, BTreeSet};

use proto::instar::v1::{ClusterStatus, MemberStatus, RoundTripsResponse, ServingState};
use proto::{AlarmKind, etcdserverpb as pb};

use crate::network::{self, Absence, id, name};
use crate::{Finding, failed, settings};

/// The status error for a missing leader, which has its own check.
const NO_LEADER: &str = "no leader";
/// How the status error for an alarm starts. Every member reports all alarms.
const ALARM: &str = "memberID:";
/// The quota usage above which a problem is reported, in percent.
const QUOTA_PERCENT: i64 = 80;

/// Checks the members as one of them sees them. Causes come first, and their effects are left out.
/// `tried` has what the caller knows about those that do not respond, by ID.
pub fn members(
    cluster: &ClusterStatus,
    measured: &RoundTripsResponse,
    tried: &BTreeMap<u64, Absence>,
) -> Vec<Finding> {
    let mut found = network::absent(cluster, tried);
    found.extend(network::large_packets(cluster, measured));
    for member in &cluster.members {
        let errors = member.status.iter().flat_map(own_errors);
        found.extend(errors.map(|error| member_error(member, error)));
        if member.reachable && !member.error.is_empty() {
            found.push(failed(&format!("the status of {}", name(member)), member.error.as_str()));
        }
    }
    let alarms = alarms(cluster);
    found.extend(network::links(cluster, measured, |member| is_healthy(member, &alarms)));
    found.extend(alarms.iter().filter_map(|alarm| alarm.finding(cluster)));
    if tried.is_empty() && !found.iter().any(Finding::is_problem) {
        found.extend(without_leader(cluster));
    }
    found.extend(quota(cluster));
    found.extend(settings::quotas(cluster));
    found
}

fn is_healthy(member: &MemberStatus, alarms: &[Alarm]) -> bool {
    let has_error = member.status.iter().flat_map(own_errors).next().is_some();
    member.reachable && !has_error && !alarms.iter().any(|alarm| alarm.stops(member))
}

/// The IDs of the members that should keep up with the leader, because [`members`] finds no fault in
/// them or in the network.
pub fn expected_to_keep_up(
    cluster: &ClusterStatus,
    measured: &RoundTripsResponse,
) -> BTreeSet<u64> {
    let alarms = alarms(cluster);
    let is_healthy = |member: &MemberStatus| is_healthy(member, &alarms);
    if network::large_packets(cluster, measured).is_some()
        || !network::links(cluster, measured, is_healthy).is_empty()
    {
        return BTreeSet::new();
    }
    let has_leader = |it: &MemberStatus| it.status.as_ref().is_some_and(|it| it.leader != 0);
    cluster.members.iter().filter(|it| is_healthy(it) && has_leader(it)).map(id).collect()
}

/// Says that a member serves, if it does. `name` is its name or address.
pub fn serving(name: &str, status: &pb::StatusResponse) -> Option<Finding> {
    if status.leader == 0 || own_errors(status).next().is_some() {
        return None;
    }
    let pb::StatusResponse { version, raft_term, .. } = status;
    Some(Finding::Ok(format!("{name} is serving: version {version}, term {raft_term}")))
}

/// What is wrong with this member itself.
fn own_errors(status: &pb::StatusResponse) -> impl Iterator<Item = &String> {
    status.errors.iter().filter(|error| !error.ends_with(NO_LEADER) && !error.starts_with(ALARM))
}

fn member_error(member: &MemberStatus, error: &str) -> Finding {
    let advice = match member.serving() {
        ServingState::DiskFull => {
            "free space on that member's disk, or enlarge the disk; it then catches up automatically"
        }
        ServingState::NoEntries | ServingState::CannotCommit => {
            "check the MTU, and that firewalls let new connections to the peer port through; it \
             serves again automatically once the cause is fixed"
        }
        _ => "see that member's log; it serves again automatically once the cause is fixed",
    };
    Finding::Problem(format!("{}: {}", name(member), error.trim_end()), advice)
}

/// An active alarm, and the members that it was raised for.
struct Alarm<'a> {
    kind: &'a str,
    members: BTreeSet<u64>,
}

fn alarms(cluster: &ClusterStatus) -> Vec<Alarm<'_>> {
    let statuses = cluster.members.iter().flat_map(|member| &member.status);
    let mut kinds: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for error in statuses.flat_map(|status| &status.errors) {
        let Some((member, kind)) = error.strip_prefix(ALARM).and_then(|it| it.split_once("alarm:"))
        else {
            continue;
        };
        kinds.entry(kind.trim()).or_default().extend(member.trim().parse::<u64>());
    }
    kinds.into_iter().map(|(kind, members)| Alarm { kind, members }).collect()
}

impl Alarm<'_> {
    /// Whether it takes this member out of service.
    fn stops(&self, member: &MemberStatus) -> bool {
        let serving = [AlarmKind::NoSpace, AlarmKind::LostWrites].map(AlarmKind::name);
        !serving.contains(&self.kind) && self.members.contains(&id(member))
    }

    /// `None` for a stall that each stalled member explains itself.
    fn finding(&self, cluster: &ClusterStatus) -> Option<Finding> {
        let find = |wanted: &u64| cluster.members.iter().find(|member| id(member) == *wanted);
        let explains = |it: &MemberStatus| it.status.iter().flat_map(own_errors).next().is_some();
        let advice = if self.kind == AlarmKind::LostWrites.name() {
            proto::LOST_WRITES_ADVICE
        } else if self.kind != AlarmKind::Stalled.name() {
            "see `alarm list`; fix the cause, then run `alarm disarm`"
        } else if self.members.iter().all(|member| find(member).is_some_and(explains)) {
            return None;
        } else {
            "see that member's log for the cause; the alarm clears automatically once it is fixed"
        };
        let label = |id: &u64| find(id).map_or_else(|| format!("member {id:x}"), name);
        let names = Vec::from_iter(self.members.iter().map(label)).join(", ");
        Some(Finding::Problem(format!("the alarm {} is raised for {names}", self.kind), advice))
    }
}

fn without_leader(cluster: &ClusterStatus) -> Option<Finding> {
    let lacks_one = |it: &&MemberStatus| it.status.as_ref().is_some_and(|it| it.leader == 0);
    let names = Vec::from_iter(cluster.members.iter().filter(lacks_one).map(name));
    let verb = match names.len() {
        0 => return None,
        1 => "has",
        _ => "have",
    };
    Some(Finding::Problem(
        format!("{} {verb} no leader", names.join(", ")),
        "a majority of the members must be running and able to reach each other's peer URLs",
    ))
}

/// Reports only the fullest member, because all have the same data.
fn quota(cluster: &ClusterStatus) -> Option<Finding> {
    let share = |member: &MemberStatus| {
        let status = member.status.as_ref().filter(|status| is_nearly_full(status))?;
        Some((status.db_size_in_use.saturating_mul(100) / status.db_size_quota, name(member)))
    };
    let (share, name) = cluster.members.iter().filter_map(share).max()?;
    let advice = "delete keys and compact, or raise the quota: `limits set --quota`, or on etcd --quota-backend-bytes";
    Some(Finding::Problem(format!("{name}: {share} % of the quota is used"), advice))
}

fn is_nearly_full(status: &pb::StatusResponse) -> bool {
    let used = status.db_size_in_use;
    let quota = status.db_size_quota;
    quota > 0 && used.saturating_mul(100) > quota.saturating_mul(QUOTA_PERCENT)
}

/// Whether a member has reached its quota, or soon will.
pub fn lacks_space(status: &pb::StatusResponse) -> bool {
    is_nearly_full(status) || status.errors.iter().any(|it| it.contains(AlarmKind::NoSpace.name()))
}

/// Whether the member with this status can serve the requests that the other checks need.
pub fn serves_linearizable_reads(status: &pb::StatusResponse, is_replica: bool) -> bool {
    status.leader != 0 && (!status.is_learner || is_replica)
}

/// Checks that the members report the same cluster, leader and version.
pub fn disagreements(statuses: &[&pb::StatusResponse]) -> Vec<Finding> {
    let distinct = |of: fn(&pb::StatusResponse) -> Option<String>| -> BTreeSet<String> {
        statuses.iter().filter_map(|status| of(status)).collect()
    };
    let mut found = Vec::new();
    let clusters = distinct(|status| Some(format!("{:x}", status.header.as_ref()?.cluster_id)));
    if clusters.len() > 1 {
        let names = clusters.into_iter().collect::<Vec<_>>().join(", ");
        found.push(Finding::Problem(
            format!("the endpoints belong to different clusters: {names}"),
            "--initial-cluster and --initial-cluster-token must be the same on all members",
        ));
    }
    if BTreeSet::from_iter(statuses.iter().map(|it| it.leader).filter(|id| *id != 0)).len() > 1 {
        found.push(Finding::Problem(
            "the endpoints report different leaders".to_owned(),
            "if this persists, check that the members can reach each other's peer URLs",
        ));
    }
    if distinct(|status| Some(status.version.clone())).len() > 1 {
        found.push(Finding::Problem(
            "the members run different versions".to_owned(),
            "run the same version on all members",
        ));
    }
    found
}

pub fn even_voters<'a>(members: impl IntoIterator<Item = &'a pb::Member>) -> Option<Finding> {
    let voters = members.into_iter().filter(|member| !member.is_learner).count();
    let advice = "an even number of voters adds no fault tolerance (4 voters tolerate one failure, \
        as 3 do): add or remove a member";
    if voters == 0 || voters % 2 == 1 {
        return None;
    }
    Some(Finding::Problem(format!("the cluster has {voters} voters"), advice))
}

#[cfg(test)]
mod tests {
    use proto::instar::v1::large_probe::Outcome;
    use proto::instar::v1::{LargeProbe, RoundTrip, RoundTrips};

    use super::*;

    /// The healthy members m1 to m3, as m1 sees them.
    fn cluster() -> ClusterStatus {
        let member = |id| MemberStatus {
            member: Some(pb::Member { id, name: format!("m{id}"), ..Default::default() }),
            status: Some(pb::StatusResponse { leader: 1, ..Default::default() }),
            reachable: true,
            ..Default::default()
        };
        let header = Some(pb::ResponseHeader { member_id: 1, ..Default::default() });
        ClusterStatus { header, members: (1..=3).map(member).collect() }
    }

    /// `ms` gives the round trip between two members, unless their link is cut.
    fn lines(cluster: &ClusterStatus, ms: impl Fn([u64; 2]) -> Option<u32>) -> Vec<String> {
        let trips = |from| {
            let trip =
                |to| Some(RoundTrip { member_id: to, microseconds: ms([from, to])? * 1_000 });
            let to = (1..=3).filter_map(trip).collect();
            RoundTrips { member_id: from, to, ..Default::default() }
        };
        let measured = RoundTripsResponse { members: (1..=3).map(trips).collect() };
        members(cluster, &measured, &BTreeMap::new()).iter().map(Finding::line).collect()
    }

    fn status(member: &mut MemberStatus) -> &mut pb::StatusResponse {
        member.status.as_mut().expect("a status")
    }

    #[test]
    fn alarm_is_reported_once_and_a_stall_by_its_reason() {
        let mut cluster = cluster();
        assert!(lines(&cluster, |_| Some(1)).is_empty());
        for member in &mut cluster.members {
            let alarms = ["1 alarm:NOSPACE ", "3  alarm:NOSPACE", "2 alarm:STALLED "];
            status(member).errors = alarms.map(|alarm| format!("memberID:{alarm}")).into();
        }
        let full = "MEND the alarm NOSPACE is raised for m1, m3";
        assert_eq!(lines(&cluster, |_| Some(1)), [full, "MEND the alarm STALLED is raised for m2"]);
        status(&mut cluster.members[1]).errors.push("it cannot compile".to_owned());
        assert_eq!(lines(&cluster, |_| Some(1)), ["MEND m2: it cannot compile", full]);
    }

    #[test]
    fn lost_quorum_is_one_finding() {
        let mut cluster = cluster();
        status(&mut cluster.members[0]).leader = 0;
        assert_eq!(lines(&cluster, |_| Some(1)), ["MEND m1 has no leader"]);
        for member in &mut cluster.members[1..] {
            *member = MemberStatus { reachable: false, status: None, ..member.clone() };
        }
        let [line] = &lines(&cluster, |_| None)[..] else { panic!("expected one finding") };
        assert!(line.starts_with("MEND no quorum: m1 reaches 1 of 3 voters: m2 is unreachable"));
    }

    #[test]
    fn lost_large_packets_are_one_finding_that_explains_any_lag() {
        let lost = |member_id| LargeProbe {
            member_id,
            outcome: Outcome::Lost.into(),
            arrived_bytes: 512,
            lost_bytes: 2_048,
        };
        let from = |member_id, large_probes| RoundTrips {
            member_id,
            to: (1..=3).map(|member_id| RoundTrip { member_id, microseconds: 1 }).collect(),
            large_probes,
            ..Default::default()
        };
        let mut measured = RoundTripsResponse { members: vec![from(1, vec![])] };
        assert_eq!(expected_to_keep_up(&cluster(), &measured), [1, 2, 3].into());
        measured.members = vec![from(2, vec![lost(1), lost(3)]), from(3, vec![lost(2)])];
        let found = members(&cluster(), &measured, &BTreeMap::new());
        let expected = "MEND the network loses large packets between m2 and m1, m3: 512 bytes \
                        arrive, and 2048 do not";
        assert_eq!(Vec::from_iter(found.iter().map(Finding::line)), [expected]);
        assert_eq!(expected_to_keep_up(&cluster(), &measured), [].into());
    }

    #[test]
    fn slow_links_name_their_member_unless_it_is_in_another_zone() {
        let mut cluster = cluster();
        let ms = |pair: [u64; 2]| Some(if pair.contains(&3) { 300 } else { 1 });
        let slow = "MEND the network is slow between m3 and m1, m2: a round trip takes 300 ms";
        assert_eq!(lines(&cluster, ms), [slow]);
        cluster.members[2].zone = "far".to_owned();
        assert!(lines(&cluster, ms).is_empty());
        let cut = lines(&cluster, |pair| (pair != [3, 2]).then_some(1));
        assert_eq!(cut, ["MEND the network is cut between m2 and m3"]);
    }
}
