//! Tests of how a member learns that it was removed.

use super::*;

/// Within this time a member does not miss its leader, and so requests no votes.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A voter never receives the entry that removes it. If it asked its peers only after missing the
/// leader, its clients would wait for two seconds.
#[test]
fn removed_voter_exits_promptly() {
    let cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let running =
        |number: usize| cluster.members[number].running.as_ref().expect("the member is running");
    // A follower that has not caught up may be removed before it gets the entry that announces it.
    wait_until("all have published themselves", || {
        cluster.node(leader).raft.members().iter().all(|member| !member.client_urls.is_empty())
    });
    cluster.propose(leader, put("a", "0"));
    cluster.expect_equal_states();
    // The leader removes itself: it transfers leadership first, and is then a follower.
    for removed in [(leader + 1) % 3, leader] {
        let change = MembershipChange::Remove { id: removed as u64 + 1 };
        change_when_healthy(running(leader), change);
        let Running { node, runtime, .. } = running(removed);
        let ended = async { tokio::time::timeout(ELECTION_TIMEOUT, node.raft.wait_exit()).await };
        assert_eq!(runtime.block_on(ended), Ok(ExitReason::Removed));
    }
    let last = (leader + 2) % 3;
    wait_until("the remaining member leads", || cluster.node(last).status.leader.is_leader());
    cluster.propose(last, put("a", "1"));
}
