//! Tests of leadership transfer and the choice of the transferee.

use super::*;

#[test]
fn diverged_leader_transfers_leadership() {
    let mut cluster = TestCluster::new(3);
    let diverged = cluster.leader();
    cluster.propose(diverged, put("a", "1"));
    let running = cluster.running(diverged);
    let mut leader = diverged;
    // The transfer may fail, or the diverged member may be elected again.
    wait_until("another member leads", || {
        running.runtime.block_on(running.node.quarantine());
        let next_try = Instant::now() + Duration::from_secs(1);
        while leader == diverged && Instant::now() < next_try {
            std::thread::sleep(Duration::from_millis(5));
            leader = cluster.leader();
        }
        leader != diverged
    });
    cluster.propose(leader, put("a", "2"));
    wait_until("the member has the leader's state", || {
        running.runtime.block_on(running.node.reinstall()).is_ok()
    });
    cluster.expect_equal_states();
    cluster.crash(diverged);
}

/// A transfer to a member that has just crashed would leave the cluster without a leader until the
/// next election.
#[test]
fn successor_is_a_responding_member() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "1"));
    cluster.expect_equal_states();
    // With equal logs, the highest ID would be chosen.
    let down = if leader == 2 { 1 } else { 2 };
    cluster.crash(down);
    wait_until("the live follower is the successor", || {
        let leader = cluster.leader();
        let other = 3 - leader - down;
        cluster.node(leader).raft.membership_changer().successor() == Some(other as u64 + 1)
    });
}
