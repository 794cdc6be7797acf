//! Tests of the peer liveness probe.

use super::*;

/// A member that is down raises no alarm, so without the probe it would be listed as running the
/// active state machine.
#[test]
fn crashed_member_fails_the_probe() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let responds = |cluster: &TestCluster, number: usize| {
        let running = cluster.running(follower);
        running.runtime.block_on(running.node.raft.is_responding(number as u64 + 1))
    };
    wait_until("all members respond to a follower", || {
        (0..3).all(|number| responds(&cluster, number))
    });
    cluster.crash(other);
    assert!(!responds(&cluster, other));
    wait_until("the live members still respond", || {
        responds(&cluster, leader) && responds(&cluster, follower)
    });
}
