//! Tests of how a diverged member is detected and resynchronised.

use super::*;

/// Modifies a stopped member's state as a bad disk might: the rows stay readable, but their values
/// change.
fn corrupt(cluster: &TestCluster, number: usize) {
    let directory = cluster.members[number].directory.path().join("member");
    let tables = &cluster.machine.description().tables;
    let mut state = State::open(&directory, &files(), tables).expect("the state opens");
    let view = state.view();
    let keys = tables.iter().find(|table| table.name == "key").expect("a key table").id;
    let mut rows = Vec::new();
    view.scan(keys, b"", b"", false, &mut |key, row| {
        rows.push((key.to_vec(), row.to_vec()));
        std::ops::ControlFlow::Continue(())
    })
    .expect("a scan");
    let mut overlay = state.overlay();
    for (key, row) in rows {
        let mut kv = proto::mvccpb::KeyValue::decode(&row[..]).expect("a row");
        kv.version += 1;
        overlay.put(keys, &key, &kv.encode_to_vec()).expect("a table");
    }
    state.commit(overlay.into_writes(), view.applied_state().clone()).expect("a commit");
    state.persist().expect("a disk");
}

#[test]
fn diverged_member_detects_it_and_resyncs_from_the_leader() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let diverged = (leader + 1) % 3;
    cluster.propose(leader, put("a", "1"));
    cluster.expect_equal_states();
    let compare = |cluster: &TestCluster, number: usize| {
        let running = cluster.running(number);
        running.runtime.block_on(running.node.compare_digests())
    };
    wait_until("all digests agree", || {
        (0..3).all(|number| compare(&cluster, number) == DigestComparison::Agrees)
    });

    cluster.crash(diverged);
    corrupt(&cluster, diverged);
    cluster.start(diverged, &files());
    let leader = cluster.leader();
    cluster.propose(leader, put("a", "2"));
    wait_until("the member detects its divergence", || {
        matches!(compare(&cluster, diverged), DigestComparison::Differs { .. })
    });
    for healthy in (0..3).filter(|number| *number != diverged) {
        assert_eq!(compare(&cluster, healthy), DigestComparison::Agrees);
    }

    let running = cluster.running(diverged);
    running.runtime.block_on(running.node.quarantine());
    // The member keeps replicating the log, but applies nothing.
    let before = running.views.latest().applied_state().applied;
    for number in 0..300 {
        cluster.propose(leader, put("b", &number.to_string()));
    }
    assert_eq!(running.views.latest().applied_state().applied, before);
    let handle = running.handle();
    let rejected = running.runtime.block_on(handle.propose(put("c", "1")));
    assert_eq!(rejected.map(|_| ()), Err(instar_raft::OutOfService::Corrupt.into()));

    wait_until("the member has the leader's state", || {
        running.runtime.block_on(running.node.reinstall()).is_ok()
    });
    wait_until("the member serves again", || {
        running.node.status.service.out_of_service().is_none()
    });
    cluster.propose(diverged, put("a", "3"));
    cluster.expect_equal_states();
    assert_eq!(cluster.get(diverged, "b").unwrap(), "299");
    wait_until("all digests agree again", || {
        (0..3).all(|number| compare(&cluster, number) == DigestComparison::Agrees)
    });
    // The repaired state survives a restart.
    cluster.crash(diverged);
    cluster.start(diverged, &files());
    cluster.propose(cluster.leader(), put("a", "4"));
    cluster.expect_equal_states();
}
