//! Who takes the leadership over.

use super::*;

#[test]
fn a_leader_in_the_minority_hands_the_leadership_over() {
    let mut cluster = TestCluster::new(3);
    let wrong = cluster.leader();
    cluster.propose(wrong, put("a", "1"));
    let running = cluster.running(wrong);
    let mut leader = wrong;
    // Whoever is handed the leadership may miss its chance, and the wrong one go on leading or be elected again.
    wait_until("another one leads", || {
        running.runtime.block_on(running.node.quarantine());
        let next_try = Instant::now() + Duration::from_secs(1);
        while leader == wrong && Instant::now() < next_try {
            std::thread::sleep(Duration::from_millis(5));
            leader = cluster.leader();
        }
        leader != wrong
    });
    cluster.propose(leader, put("a", "2"));
    wait_until("it has the leader's state", || {
        running.runtime.block_on(running.node.reinstall()).is_ok()
    });
    cluster.expect_equal_states();
    cluster.crash(wrong);
}

/// A leader that stopped handed over to a member that had just died, where that had as much of the log as the others: nobody led
/// until there was an election.
#[test]
fn the_leadership_goes_to_a_member_that_answers() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "1"));
    cluster.expect_equal_states();
    // Of two that have as much, it was the last.
    let down = if leader == 2 { 1 } else { 2 };
    cluster.crash(down);
    wait_until("the other one is to take over", || {
        let leader = cluster.leader();
        let other = 3 - leader - down;
        cluster.node(leader).raft.membership_changer().successor() == Some(other as u64 + 1)
    });
}
