//! The checks of which members respond, and of the links between them.
//!
//! Each cause gives only one finding: a lost quorum lists all the missing members, and a member whose links
//! are all slow is named once.

use std::collections::{BTreeMap, BTreeSet};

use proto::instar::v1::large_probe::Outcome;
use proto::instar::v1::{ClusterStatus, MemberStatus, RoundTripsResponse};

use crate::Finding;

/// The longest round trip between members that are not in different zones.
const ROUND_TRIP_MICROSECONDS_MAX: u32 = 250_000;

/// The advice if a majority runs, and has no quorum.
pub const CHECK_NETWORK: &str = "a majority of the members is running, but they cannot reach each \
    other: check the network, the firewall for the peer ports, and the peer certificates. Keep the \
    members running";

/// What the caller found when it tried a member that the others cannot reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Absence {
    /// It accepts connections, and answers nothing.
    Frozen,
    /// It answers, so the fault is between the members.
    Running,
    /// The caller reports this member itself.
    Reported,
}

pub(crate) fn id(member: &MemberStatus) -> u64 {
    member.member.as_ref().map_or(0, |member| member.id)
}

/// A member gets its name when it first starts.
pub(crate) fn name(member: &MemberStatus) -> String {
    match &member.member {
        Some(member) if !member.name.is_empty() => member.name.clone(),
        _ => format!("member {:x}", id(member)),
    }
}

fn is_voter(member: &MemberStatus) -> bool {
    member.member.as_ref().is_some_and(|member| !member.is_learner)
}

/// The member whose view this is.
fn observer(cluster: &ClusterStatus) -> Option<&MemberStatus> {
    let own = cluster.header.as_ref()?.member_id;
    cluster.members.iter().find(|member| id(member) == own)
}

/// The voters that respond, and all voters.
fn count_voters(cluster: &ClusterStatus) -> (usize, usize) {
    let voters = cluster.members.iter().filter(|member| is_voter(member));
    (voters.clone().filter(|voter| voter.reachable).count(), voters.count())
}

/// Whether the member that was asked has no leader, and reaches too few voters to elect one.
pub fn has_lost_quorum(cluster: &ClusterStatus) -> bool {
    let (responding, voters) = count_voters(cluster);
    let status = observer(cluster).and_then(|own| own.status.as_ref());
    responding <= voters / 2 && status.is_some_and(|status| status.leader == 0)
}

/// Reports the members that do not respond.
pub(crate) fn absent(cluster: &ClusterStatus, tried: &BTreeMap<u64, Absence>) -> Vec<Finding> {
    let observer = observer(cluster).map_or_else(|| "this member".to_owned(), name);
    let missing = cluster.members.iter().filter(|member| !member.reachable);
    let found = Vec::from_iter(missing.filter_map(|it| absence(it, &observer, tried.get(&id(it)))));
    if found.is_empty() || !has_lost_quorum(cluster) {
        return found
            .into_iter()
            .map(|(summary, advice)| Finding::Problem(summary, advice))
            .collect();
    }
    let (responding, voters) = count_voters(cluster);
    let reasons = Vec::from_iter(found.into_iter().map(|(summary, _)| summary)).join("; ");
    let advice = if has_running_majority(cluster, |id| tried.get(&id) == Some(&Absence::Running)) {
        CHECK_NETWORK
    } else {
        "start the missing members with their data, or repair the network between the members; \
         keep the running ones up"
    };
    let summary =
        format!("no quorum: {observer} reaches {responding} of {voters} voters: {reasons}");
    vec![Finding::Problem(summary, advice)]
}

/// Whether a majority of the voters responds, to the member that was asked or else to the caller.
pub fn has_running_majority(cluster: &ClusterStatus, answers: impl Fn(u64) -> bool) -> bool {
    let voters = cluster.members.iter().filter(|member| is_voter(member));
    let running = voters.clone().filter(|voter| voter.reachable || answers(id(voter)));
    running.count() > voters.count() / 2
}

/// The summary and the advice for a member that does not respond.
fn absence(
    member: &MemberStatus,
    observer: &str,
    tried: Option<&Absence>,
) -> Option<(String, &'static str)> {
    let listed = member.member.as_ref()?;
    let name = name(member);
    let urls = listed.peer_ur_ls.join(",");
    let error = &member.error;
    Some(match tried {
        Some(Absence::Reported) => return None,
        _ if listed.name.is_empty() && listed.is_learner => {
            (format!("{name} was never started"), "start or remove it")
        }
        _ if listed.name.is_empty() => (
            format!("{name} was never started"),
            "start that member, or remove it: until then it counts as a failed voter",
        ),
        _ if error.contains(" has history ") => (
            format!("{name} has another history: {error}"),
            "stop the members whose history you do not want, and add them again with empty data \
             directories",
        ),
        Some(Absence::Frozen) => (
            format!("{name} is frozen: it accepts connections, but does not respond"),
            "its process or host is paused, swapping or hung: resume or restart it",
        ),
        Some(Absence::Running) => (
            format!("{name} is running, but {observer} cannot reach it at {urls} ({error})"),
            "run `doctor` on that member, which may be waiting or belong to another cluster; else check the network and the peer certificates",
        ),
        None => (
            format!("{name} is unreachable at {urls} ({error})"),
            "start the member, or check the network; if it exits again, its log says why",
        ),
    })
}

/// Reports links that are cut or slow, among the members for which `is_healthy` holds.
pub(crate) fn links(
    cluster: &ClusterStatus,
    measured: &RoundTripsResponse,
    is_healthy: impl Fn(&MemberStatus) -> bool,
) -> Vec<Finding> {
    let members = Vec::from_iter(cluster.members.iter().filter(|member| is_healthy(member)));
    let mut cut = BTreeSet::new();
    let mut slow = BTreeSet::new();
    let mut slowest = 0;
    for from in &members {
        let Some(trips) = measured.members.iter().find(|it| it.member_id == id(from)) else {
            continue;
        };
        for to in members.iter().filter(|to| id(to) != id(from)) {
            let mut pair = [name(from), name(to)];
            pair.sort();
            let is_remote = from.zone != to.zone;
            match trips.to.iter().find(|trip| trip.member_id == id(to)) {
                None => drop(cut.insert(pair)),
                Some(trip) if !is_remote && trip.microseconds > ROUND_TRIP_MICROSECONDS_MAX => {
                    slowest = slowest.max(trip.microseconds);
                    slow.insert(pair);
                }
                Some(_) => {}
            }
        }
    }
    let mut found = Vec::new();
    if !cut.is_empty() {
        found.push(Finding::Problem(
            format!("the network is cut between {}", describe(&cut)),
            "check the firewall, the routes and the peer certificates between these members",
        ));
    }
    slow.retain(|pair| !cut.contains(pair));
    if !slow.is_empty() {
        let between = describe(&slow);
        found.push(Finding::Problem(
            format!(
                "the network is slow between {between}: a round trip takes {} ms",
                slowest / 1_000
            ),
            "look for a congested link; if the distance is intended, give each site its own --zone",
        ));
    }
    found
}

/// Reports links that deliver only small packets. They explain faults of the members at both ends, so
/// unhealthy members are not left out.
pub(crate) fn large_packets(
    cluster: &ClusterStatus,
    measured: &RoundTripsResponse,
) -> Option<Finding> {
    let name_of = |wanted| cluster.members.iter().find(|it| id(it) == wanted).map(name);
    let mut pairs = BTreeSet::new();
    let mut evidence = BTreeSet::new();
    for from in &measured.members {
        for probe in &from.large_probes {
            let seen = match probe.outcome() {
                Outcome::Lost => {
                    format!("{} bytes arrive, and {} do not", probe.arrived_bytes, probe.lost_bytes)
                }
                Outcome::HandshakeLost => "TCP connects, and TLS handshakes hang".to_owned(),
                Outcome::Unfinished | Outcome::Arrived => continue,
            };
            if let (Some(from), Some(to)) = (name_of(from.member_id), name_of(probe.member_id)) {
                let mut pair = [from, to];
                pair.sort();
                pairs.insert(pair);
                evidence.insert(seen);
            }
        }
    }
    let evidence = evidence.first()?;
    Some(Finding::Problem(
        format!("the network loses large packets between {}: {evidence}", describe(&pairs)),
        "an MTU is wrong: compare the MTUs of the interfaces, tunnels and overlay networks between \
         the members, and allow ICMP in the firewalls",
    ))
}

/// Names the member that all pairs share first, because it is the likely cause.
fn describe(pairs: &BTreeSet<[String; 2]>) -> String {
    let names = pairs.iter().flatten();
    match names.clone().find(|name| pairs.iter().all(|pair| pair.contains(name))) {
        Some(shared) => {
            let others = names.filter(|name| *name != shared).cloned();
            format!("{shared} and {}", Vec::from_iter(others).join(", "))
        }
        None => Vec::from_iter(pairs.iter().map(|pair| pair.join(" and "))).join("; "),
    }
}
