//! Tests of writes and reads across restarts, forwarding and failover.

use super::*;

#[test]
fn single_member_keeps_acknowledged_writes_after_a_crash() {
    let mut cluster = TestCluster::new(1);
    let leader = cluster.leader();
    assert_eq!(cluster.propose(leader, put("a", "1")), 2);
    assert_eq!(cluster.propose(leader, put("a", "2")), 3);
    assert_eq!(cluster.get(leader, "a").unwrap(), "2");

    cluster.crash(0);
    cluster.start(0, &files());
    cluster.leader();
    assert_eq!(cluster.get(0, "a").unwrap(), "2");
    assert_eq!(cluster.propose(0, put("a", "3")), 4);
}

#[test]
fn member_serves_during_defragmentation() {
    let cluster = TestCluster::new(1);
    let leader = cluster.leader();
    for number in 0..200 {
        cluster.propose(leader, put(&format!("key{number}"), &"v".repeat(2_000)));
    }
    let running = cluster.running(leader);
    let defragmenting = running.runtime.spawn({
        let node = running.node.clone();
        async move { node.defragment().await }
    });
    let mut written = 0;
    while !defragmenting.is_finished() {
        cluster.propose(leader, put("during", &written.to_string()));
        written += 1;
    }
    running.runtime.block_on(defragmenting).expect("a task").expect("defragmentation succeeds");
    cluster.propose(leader, put("after", "1"));
    assert_eq!(cluster.get(leader, "key7").unwrap().len(), 2_000);
    assert_eq!(cluster.get(leader, "during").unwrap(), (written - 1).to_string());
}

#[test]
fn followers_forward_proposals_and_reads() {
    let cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    assert_eq!(cluster.propose(follower, put("a", "1")), 2);
    assert_eq!(cluster.get(leader, "a").unwrap(), "1");
    assert_eq!(cluster.propose(leader, put("a", "2")), 3);
    assert_eq!(cluster.get(follower, "a").unwrap(), "2");
    cluster.expect_equal_states();
}

#[test]
fn failover_loses_no_writes() {
    let mut cluster = TestCluster::new(3);
    for round in 0..3 {
        let leader = cluster.leader();
        let other = (leader + 1) % 3;
        cluster.propose(leader, put("round", &round.to_string()));
        cluster.crash(leader);
        assert_eq!(cluster.get(other, "round").unwrap(), round.to_string());
        cluster.propose(other, put("other", &round.to_string()));
        cluster.start(leader, &files());
        cluster.expect_equal_states();
    }
}

/// A deposed leader may have made a decision that its successor would not, so a command restricted
/// to one term must have no effect in another, on any member.
#[test]
fn term_bound_command_has_no_effect_in_another_term() {
    let mut cluster = TestCluster::new(3);
    // Returns whether the command was applied, or `None` if a leader change lost the response.
    let submit = |cluster: &TestCluster, number: usize, command, term| {
        let running = cluster.running(number);
        let handle = running.handle();
        let outcome = handle.submit(command, term).expect("the queue has room");
        match running.runtime.block_on(outcome) {
            Ok(_) => Some(true),
            Err(ProposeError::TermOver) => Some(false),
            Err(
                ProposeError::TimedOut | ProposeError::LeaderLost | ProposeError::ConnectionLost,
            ) => None,
            Err(error) => panic!("{error:?}"),
        }
    };
    let (mut leader, mut term) = (0, 0);
    wait_until("a leader keeps its term for one command", || {
        leader = cluster.leader();
        term = cluster.node(leader).status.leader.term();
        submit(&cluster, leader, put("a", "in its term"), term) == Some(true)
    });

    cluster.crash(leader);
    let mut next = leader;
    wait_until("another term has a leader", || {
        next = cluster.leader();
        cluster.node(next).status.leader.term() > term
    });
    for through in [next, 3 - leader - next] {
        wait_until("the command is rejected for its term", || {
            let is_applied = submit(&cluster, through, put("a", "too late"), term);
            assert_ne!(is_applied, Some(true), "through member {through}");
            is_applied.is_some()
        });
    }
    cluster.start(leader, &files());
    cluster.expect_equal_states();
    assert_eq!(cluster.get(leader, "a").unwrap(), "in its term");
}
