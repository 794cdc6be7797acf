//! How a member learns that it is none any more.

use super::*;

/// In less time a member does not miss its leader, and asks nobody for votes.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A voter that was removed went on for two seconds, and its clients waited: nobody sends it the entry that says so, and it
/// asked the others only when it had missed the leader for long.
#[test]
fn a_removed_voter_learns_of_it_at_once() {
    let cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let running = |number: usize| cluster.members[number].running.as_ref().expect("it runs");
    // A follower that has not caught up may be removed before it gets the entry that announces it.
    wait_until("all have published themselves", || {
        cluster.node(leader).raft.members().iter().all(|member| !member.client_urls.is_empty())
    });
    cluster.propose(leader, put("a", "0"));
    cluster.expect_equal_states();
    // The leader by itself: it hands over, and follows then.
    for removed in [(leader + 1) % 3, leader] {
        let change = MembershipChange::Remove { id: removed as u64 + 1 };
        change_when_healthy(running(leader), change);
        let Running { node, runtime, .. } = running(removed);
        let ended = async { tokio::time::timeout(ELECTION_TIMEOUT, node.raft.ended()).await };
        assert_eq!(runtime.block_on(ended), Ok(ExitReason::Removed));
    }
    let last = (leader + 2) % 3;
    wait_until("the last one leads", || cluster.node(last).progress.is_leader());
    cluster.propose(last, put("a", "1"));
}
