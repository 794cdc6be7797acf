//! Tests of publishing member attributes, and of membership changes across crashes.

use super::*;

#[test]
fn members_learn_each_others_names_and_client_urls() {
    let cluster = TestCluster::new(3);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let members = cluster.node(0).raft.members();
        if members
            .iter()
            .all(|member| member.client_urls == [format!("http://client-{}", member.id)])
        {
            assert!(members.iter().all(|member| member.name == format!("m{}", member.id)));
            return;
        }
        assert!(Instant::now() < deadline, "{members:?}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A leader of an earlier release that crashes between the two steps of a change leaves a joint
/// configuration, which needs two quorums for everything. The next leader completes the change, and
/// the removed member learns of it.
#[test]
fn next_leader_finishes_an_incomplete_change() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let own_id = leader as u64 + 1;
    cluster.propose(leader, put("a", "1"));
    let running = cluster.running(leader);
    let raft = running.node.raft.openraft().clone();
    let deadline = Instant::now() + TIMEOUT;
    running.runtime.block_on(async {
        loop {
            let now = raft.metrics().borrow_watched().membership_config.membership().clone();
            let all: BTreeSet<u64> = now.voter_ids().collect();
            let rest = all.iter().copied().filter(|id| *id != own_id).collect();
            let nodes: BTreeMap<u64, Member> =
                now.nodes().map(|(id, member)| (*id, member.clone())).collect();
            let joint = Membership::new(vec![all, rest], nodes).expect("a membership");
            // This is rejected while members are still publishing themselves.
            match raft.append_membership(joint, EntryPayload::Blank, []).await {
                Ok(_) => return,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    cluster.crash(leader);

    let other = (leader + 1) % 3;
    while !cluster.node(other).status.members.applied().removed.contains(&own_id) {
        assert!(Instant::now() < deadline, "the change was not finished");
        std::thread::sleep(Duration::from_millis(5));
    }
    let membership = cluster.node(other).status.members.applied();
    assert_eq!(membership.stored.membership().get_joint_config().len(), 1);
    assert!(membership.stored.get_node(&own_id).is_none());
    cluster.propose(other, put("a", "2"));

    cluster.start(leader, &files());
    let running = cluster.running(leader);
    let ended = running
        .runtime
        .block_on(async { tokio::time::timeout(TIMEOUT, running.node.raft.wait_exit()).await });
    assert_eq!(ended, Ok(ExitReason::Removed));
}

/// etcd 3.5 could apply a membership change, crash, and restart with a different membership,
/// because it wrote its store and its index separately. Here a crashed member either has the change
/// or replays it from the log.
#[test]
fn membership_change_survives_a_full_cluster_crash() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let change = MembershipChange::Add {
        id: 9,
        peer_urls: vec!["http://nobody:1".into()],
        is_learner: true,
    };
    let running = cluster.running(leader);
    let members = change_when_healthy(running, change);
    assert_eq!(members.iter().filter(|member| member.is_learner).count(), 1);
    for number in 0..3 {
        cluster.crash(number);
    }
    for number in 0..3 {
        cluster.start(number, &files());
    }
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "1"));
    cluster.expect_equal_states();
    for number in 0..3 {
        let records = cluster.node(number).raft.members();
        assert_eq!(records.iter().map(|record| record.id).collect::<Vec<_>>(), [1, 2, 3, 9]);
        assert!(records[3].is_learner);
    }
    // The removal is recorded too, so the ID cannot be reused.
    let running = cluster.running(leader);
    let node = &running.node;
    assert_eq!(change_when_healthy(running, MembershipChange::Remove { id: 9 }).len(), 3);
    let again = MembershipChange::Add {
        id: 9,
        peer_urls: vec!["http://nobody:1".into()],
        is_learner: true,
    };
    let rejected = running.runtime.block_on(node.raft.change_membership(again)).unwrap_err();
    assert_eq!(rejected, ChangeError::Rejected(ChangeRejected::MemberNotFound));
}
