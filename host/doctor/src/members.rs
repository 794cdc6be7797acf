//! The checks of the members' statuses and of the membership. They apply to etcd too.

use std::collections::BTreeSet;

use proto::{AlarmKind, etcdserverpb as pb};

use crate::Finding;

/// The status error for a missing leader, which has its own check.
const NO_LEADER: &str = "no leader";
/// The quota usage above which a problem is reported, in percent.
const QUOTA_PERCENT: i64 = 80;

/// Checks the status of one member. `name` is its name or address.
pub fn status(name: &str, status: &pb::StatusResponse) -> Vec<Finding> {
    let version = &status.version;
    let term = status.raft_term;
    let mut found = vec![Finding::Ok(format!("{name} is serving: version {version}, term {term}"))];
    if status.leader == 0 {
        let advice =
            "a majority of the members must be running and able to reach each other's peer URLs";
        found.push(Finding::Problem(format!("{name} has no leader"), advice));
    }
    let errors = status.errors.iter().filter(|error| !error.ends_with(NO_LEADER));
    found.extend(errors.map(|error| member_error(name, error)));
    if is_nearly_full(status) {
        let share = status.db_size_in_use.saturating_mul(100) / status.db_size_quota;
        let advice = "delete keys and compact, or restart with a larger --quota-backend-bytes";
        found.push(Finding::Problem(format!("{name}: {share} % of the quota is used"), advice));
    }
    found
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

/// Reports an error from a member's status.
fn member_error(name: &str, error: &str) -> Finding {
    let advice = if error.contains(AlarmKind::Stalled.name()) {
        "see that member's log for the cause; the alarm clears automatically once it is fixed"
    } else {
        "see `alarm list`; fix the cause, then run `alarm disarm`"
    };
    Finding::Problem(format!("{name}: {}", error.trim_end()), advice)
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
    if distinct(|status| Some(status.leader.to_string())).len() > 1 {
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
    let advice = "an even number of voters tolerates no more failures than one fewer: add or remove a member";
    if voters == 0 || voters % 2 == 1 {
        return None;
    }
    Some(Finding::Problem(format!("the cluster has {voters} voters"), advice))
}

/// A member gets its name when it first starts.
pub fn never_started(member: &pb::Member) -> Option<Finding> {
    let advice = if member.is_learner {
        "start or remove it"
    } else {
        "start or remove it: until then it counts as a failed voter"
    };
    let summary = format!("member {:x} was never started", member.id);
    member.name.is_empty().then_some(Finding::Problem(summary, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_matches_the_alarm() {
        let advice = |error| match member_error("a:1", error) {
            Finding::Problem(_, advice) => advice,
            Finding::Ok(summary) => panic!("expected a problem: {summary}"),
        };
        assert!(advice("memberID:7 alarm:NOSPACE ").contains("alarm disarm"));
        assert!(advice("memberID:7 alarm:STALLED ").contains("automatically"));
    }
}
