//! Finds out why this member has no leader, and tells the operator.
//!
//! A lost quorum is never repaired automatically, because any repair can lose acknowledged writes.
//! The member says whom it waits for, in the log and in `/readyz`. It exits if its peers have evicted
//! it, if it has no quorum and a peer has gone on without it by `--force-new-cluster`, or if so many
//! have another history that its own can never have a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::eviction::survey;
use super::status::EvictionReason;
use super::transport::client::{PeerError, Peers};
use super::transport::peer_state::CLUSTER_MISMATCH;
use super::types::Membership;

/// What to do about a lost quorum.
pub(super) const QUORUM_ADVICE: &str = "Start the missing members with their data. If a majority is \
    lost for good, restart the member with the highest index once with --force-new-cluster, or \
    restore a backup with `instarctl snapshot restore`";
const FOREIGN_ADVICE: &str = "This member's data is unchanged. If the other history is the one that \
    you want, move this member's data directory away and add it to that cluster as a new member. \
    Otherwise stop the members that have the other history";
/// How many surveys in a row must find no quorum. Members that start together miss the first.
const SURVEYS_BEFORE_REPORT: u32 = 2;

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    HasQuorum,
    Waits(String),
    RemovedByForce(String),
    Foreign(String),
}

/// Runs on the Raft runtime until it stops.
pub async fn watch_quorum(peers: Arc<Peers>) {
    let status = peers.status();
    let mut ticks = tokio::time::interval(peers.election_timeout());
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut misses = 0;
    loop {
        ticks.tick().await;
        let mut verdict = Verdict::HasQuorum;
        if status.leader.id_within(peers.election_timeout() * 2).is_none() {
            let membership = status.members.latest();
            verdict = judge(membership.membership(), &survey(&peers).await);
        }
        match verdict {
            Verdict::HasQuorum => {
                misses = 0;
                status.awaited.store(None);
            }
            Verdict::Waits(reason) => {
                misses += 1;
                if misses >= SURVEYS_BEFORE_REPORT {
                    let before = status.awaited.swap(Some(Arc::new(reason.clone())));
                    if before.is_none_or(|before| is_news(&before, &reason)) {
                        tracing::warn!("{reason}");
                    }
                }
            }
            Verdict::RemovedByForce(reason) => {
                misses += 1;
                if misses >= SURVEYS_BEFORE_REPORT {
                    tracing::warn!("{reason}");
                    return status.exit.set_evicted(EvictionReason::RemovedByForce);
                }
            }
            Verdict::Foreign(reason) => return status.exit.fail(reason),
        }
    }
}

/// Whether a message about a wait differs from the last one in more than the errors in parentheses,
/// which change from one attempt to the next.
pub fn is_news(before: &str, now: &str) -> bool {
    let without_errors = |text: &str| {
        let mut depth = 0_usize;
        let mut kept = String::new();
        for character in text.chars() {
            match character {
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ if depth == 0 => kept.push(character),
                _ => {}
            }
        }
        kept
    };
    without_errors(before) != without_errors(now)
}

fn judge(membership: &Membership, results: &[(u64, Result<(), PeerError>)]) -> Verdict {
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let failed = results.iter().filter_map(|(id, result)| Some((*id, result.as_ref().err()?)));
    let failed: Vec<_> = failed.filter(|(id, _)| voters.contains(id)).collect();
    let foreign: Vec<_> =
        failed.iter().copied().filter(|(_, it)| it.is_foreign_history()).collect();
    let prevent_quorum = |absent: &[(u64, &PeerError)]| {
        membership.get_joint_config().iter().any(|voters| {
            2 * absent.iter().filter(|(id, _)| voters.contains(id)).count() >= voters.len()
        })
    };
    if !prevent_quorum(&failed) {
        return Verdict::HasQuorum;
    }
    if let Some((_, error)) = foreign.iter().find(|(_, it)| it.is_removal_by_force()) {
        return Verdict::RemovedByForce(format!("no quorum, and {error}. {FOREIGN_ADVICE}"));
    }
    if let Some((_, error)) = foreign.first()
        && prevent_quorum(&foreign)
    {
        return Verdict::Foreign(format!(
            "the cluster has another history: {error}. {FOREIGN_ADVICE}"
        ));
    }
    let describe = |(id, error): &(u64, &PeerError)| match membership
        .get_node(id)
        .map(|member| &member.attributes().name)
    {
        Some(name) if !name.is_empty() => format!("{name} ({error})"),
        _ => format!("{id:x} ({error})"),
    };
    let awaited = failed.iter().map(describe).collect::<Vec<_>>().join(", ");
    let meets_another_cluster = !foreign.is_empty() || awaited.contains(CLUSTER_MISMATCH);
    let advice = if meets_another_cluster { FOREIGN_ADVICE } else { QUORUM_ADVICE };
    Verdict::Waits(format!("no quorum: waiting for {awaited}. {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict of member 1, or of the replica 4, for these results of members 2 and 3.
    fn verdict(second: Option<tonic::Code>, third: Option<tonic::Code>) -> Verdict {
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], 1..=4);
        let result = |code: Option<tonic::Code>| match code {
            Some(code) => Err(tonic::Status::new(code, "why").into()),
            None => Ok(()),
        };
        let replica = (4, Err(PeerError::Stalled));
        judge(&membership, &[(2, result(second)), (3, result(third)), replica])
    }

    #[test]
    fn another_error_is_no_news() {
        assert!(!is_news("for a (refused (111)), b (reset)", "for a (timed out), b (reset)"));
        assert!(is_news("for a (refused), b (reset)", "for a (refused)"));
    }

    #[test]
    fn only_a_foreign_majority_stops_a_member() {
        let down = Some(tonic::Code::Unavailable);
        let foreign = Some(tonic::Code::Aborted);
        assert_eq!(verdict(None, down), Verdict::HasQuorum);
        assert_eq!(verdict(None, foreign), Verdict::HasQuorum);
        let waits = format!("no quorum: waiting for 2 (why), 3 (why). {QUORUM_ADVICE}");
        assert_eq!(verdict(down, down), Verdict::Waits(waits));
        assert!(
            matches!(verdict(down, foreign), Verdict::Waits(it) if it.ends_with(FOREIGN_ADVICE))
        );
        assert!(matches!(verdict(foreign, foreign), Verdict::Foreign(_)));
    }
}
