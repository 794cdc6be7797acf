//! The members' zones, the round trips between them, and the zones that the quorum depends on.

use std::collections::{BTreeMap, BTreeSet};

use proto::instar::v1::{ClusterStatus, MemberStatus, RoundTripsResponse};

use crate::Finding;

/// With fewer zones, no layout survives the loss of each.
const ENOUGH_ZONES: usize = 3;

/// Whether any member has a zone. Otherwise `zones` reports nothing, and needs no round trips.
pub fn has_zones(cluster: &ClusterStatus) -> bool {
    cluster.members.iter().any(|member| !member.zone.is_empty())
}

pub fn zones(cluster: &ClusterStatus, measured: &RoundTripsResponse) -> Vec<Finding> {
    if !has_zones(cluster) {
        return Vec::new();
    }
    let mut zones: BTreeMap<&str, Vec<&MemberStatus>> = BTreeMap::new();
    // A member that was never started has published neither its name nor its zone.
    for member in cluster.members.iter().filter(|member| !name(member).is_empty()) {
        zones.entry(&member.zone).or_default().push(member);
    }
    let unplaced = zones.remove("").map(|members| {
        let advice = "give every member a --zone, because the zone checks skip members without one";
        Finding::Problem(format!("no zone is set for {}", describe(&members)), advice)
    });
    let listed = zones.iter().map(|(zone, members)| format!("zone {zone}: {}", describe(members)));
    let lines = listed.chain(round_trips(cluster, measured));
    lines.map(Finding::Ok).chain(unplaced).chain(losses(cluster, &zones)).collect()
}

fn name(member: &MemberStatus) -> &str {
    member.member.as_ref().map_or("", |member| &member.name)
}

fn is_voter(member: &MemberStatus) -> bool {
    member.member.as_ref().is_some_and(|member| !member.is_learner)
}

fn describe(members: &[&MemberStatus]) -> String {
    let describe = |member: &&MemberStatus| match (name(member), member.leader_priority) {
        (name, _) if member.is_replica => format!("{name} (replica)"),
        (name, _) if !is_voter(member) => format!("{name} (learner)"),
        (name, 0) => name.to_owned(),
        (name, priority) => format!("{name} (priority {priority})"),
    };
    let sorted: BTreeSet<String> = members.iter().map(describe).collect();
    Vec::from_iter(sorted).join(", ")
}

/// One line for each pair of zones, with the median of their members' round trips.
fn round_trips(cluster: &ClusterStatus, measured: &RoundTripsResponse) -> Vec<String> {
    let zone_of = |id: u64| {
        let has_id = |it: &&MemberStatus| it.member.as_ref().is_some_and(|it| it.id == id);
        Some(cluster.members.iter().find(has_id)?.zone.as_str()).filter(|zone| !zone.is_empty())
    };
    let mut pairs: BTreeMap<(&str, &str), Vec<u32>> = BTreeMap::new();
    for from in &measured.members {
        for to in &from.to {
            let Some((one, other)) = zone_of(from.member_id).zip(zone_of(to.member_id)) else {
                continue;
            };
            pairs.entry((one.min(other), one.max(other))).or_default().push(to.microseconds);
        }
    }
    let line = |((one, other), mut times): ((&str, &str), Vec<u32>)| {
        times.sort_unstable();
        let ms = f64::from(times[times.len() / 2]) / 1e3;
        if one == other {
            format!("round trip within zone {one}: {ms:.1} ms")
        } else {
            format!("round trip between zones {one} and {other}: {ms:.1} ms")
        }
    };
    pairs.into_iter().map(line).collect()
}

/// Reports each zone without which the voters that respond now are no majority.
fn losses(cluster: &ClusterStatus, zones: &BTreeMap<&str, Vec<&MemberStatus>>) -> Vec<Finding> {
    let voters: Vec<_> = cluster.members.iter().filter(|member| is_voter(member)).collect();
    let all = voters.len();
    let needed = voters.len() / 2 + 1;
    let loss = |zone: &&str| {
        let rest = voters.iter().filter(|voter| voter.zone != *zone);
        let left = rest.clone().count();
        let responding = rest.filter(|it| it.reachable).count();
        let summary = format!(
            "the loss of zone {zone} would end the quorum: {responding} of {all} voters would be \
             left, and {needed} are needed"
        );
        match (left == all || responding >= needed, left >= needed) {
            (true, _) => None,
            (false, true) => Some(Finding::Problem(summary, "start the voters that are down")),
            (false, false) if zones.len() >= ENOUGH_ZONES => Some(Finding::Problem(
                summary,
                "spread the voters so that each zone has fewer than half of them",
            )),
            (false, false) => Some(Finding::Ok(format!("{summary}; only a third zone would help"))),
        }
    };
    let found: Vec<Finding> = zones.keys().filter_map(loss).collect();
    // Voters without a zone may all be at one site.
    if found.is_empty() && voters.iter().all(|voter| !voter.zone.is_empty()) {
        vec![Finding::Ok("the quorum survives the loss of any one zone".to_owned())]
    } else {
        found
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::Member;
    use proto::instar::v1::{RoundTrip, RoundTrips};

    use super::*;

    /// One word per member: its zone, then `r` for a replica or `!` if it is down.
    fn cluster(words: &str) -> ClusterStatus {
        let member = |(id, word): (u64, &str)| {
            let (name, is_replica) = (format!("m{id}"), word.ends_with('r'));
            MemberStatus {
                member: Some(Member { id, name, is_learner: is_replica, ..Member::default() }),
                zone: word.trim_end_matches(['r', '!', '-']).to_owned(),
                reachable: !word.ends_with('!'),
                is_replica,
                ..MemberStatus::default()
            }
        };
        ClusterStatus { header: None, members: (1..).zip(words.split(' ')).map(member).collect() }
    }

    fn lines(words: &str, measured: &RoundTripsResponse) -> Vec<String> {
        let line = |finding| match finding {
            Finding::Ok(summary) => format!("ok {summary}"),
            Finding::Problem(summary, _) => format!("MEND {summary}"),
            other => other.line(),
        };
        zones(&cluster(words), measured).into_iter().map(line).collect()
    }

    #[test]
    fn zone_that_the_quorum_depends_on_is_a_problem_if_it_can_be_avoided() {
        for (words, expected) in [
            ("a b c", "ok the quorum survives"),
            ("a a b b c", "ok the quorum survives"),
            ("a a b", "ok the loss of zone a would end the quorum: 1 of 3"),
            ("a a b cr", "MEND the loss of zone a would end the quorum: 1 of 3"),
            ("a - -", "MEND no zone is set for m2, m3"),
            ("a b c!", "MEND the loss of zone b would end the quorum: 1 of 3"),
        ] {
            let lines = lines(words, &RoundTripsResponse::default());
            assert!(lines[lines.len() - 1].starts_with(expected), "{words}: {lines:?}");
        }
        assert!(lines("- - -", &RoundTripsResponse::default()).is_empty());
    }

    #[test]
    fn zones_and_median_round_trips_are_listed() {
        let from = |member_id, to: &[(u64, u32)]| {
            let to =
                to.iter().map(|&(member_id, microseconds)| RoundTrip { member_id, microseconds });
            RoundTrips { member_id, to: to.collect(), ..Default::default() }
        };
        let members =
            vec![from(1, &[(2, 300), (3, 30_000), (4, 1)]), from(3, &[(1, 90_000), (2, 31_000)])];
        let expected = [
            "ok zone a: m1, m2",
            "ok zone b: m3 (replica)",
            "ok round trip within zone a: 0.3 ms",
            "ok round trip between zones a and b: 31.0 ms",
            "MEND no zone is set for m4",
        ];
        assert_eq!(lines("a a br -", &RoundTripsResponse { members })[..5], expected);
    }
}
