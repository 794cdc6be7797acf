//! Who answers whom.

use super::*;

/// A member that was down was listed as one that the active machine runs on: it had raised no alarm.
#[test]
fn who_is_down_does_not_answer() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let answers = |cluster: &TestCluster, number: usize| {
        let running = cluster.running(follower);
        running.runtime.block_on(running.node.raft.is_answering(number as u64 + 1))
    };
    wait_until("all answer a follower", || (0..3).all(|number| answers(&cluster, number)));
    cluster.crash(other);
    assert!(!answers(&cluster, other));
    wait_until("the others still do", || answers(&cluster, leader) && answers(&cluster, follower));
}
