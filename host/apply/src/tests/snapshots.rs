//! Tests of building a snapshot for openraft, and of installing a slightly outdated one.

use instar_raft::OutOfService;
use instar_raft::openraft::RaftSnapshotBuilder;
use instar_raft::openraft::storage::RaftStateMachine;
use instar_raft::state_machine::StateMachine;
use instar_storage::snapshot;
use instar_storage::testing::scratch;

use super::fake_log::Log;
use super::{Replica, expect_equal, machines};
use crate::ApplyThread;

/// Regression test: openraft requests a snapshot after a number of committed entries, applied or
/// not. A member that was stalled from its first entry exited at that point with "nothing was
/// applied yet", after every restart.
#[tokio::test]
async fn snapshot_of_an_empty_state_succeeds() {
    let mut replica = Replica::new(1, machines());
    let applier = replica.running.take().expect("the replica is running");
    let (views, status) = (applier.state().views(), applier.status().clone());
    let (apply, thread) = ApplyThread::start(applier).expect("a thread");
    let mut state_machine = StateMachine::new(std::sync::Arc::new(apply), views, status);
    let mut builder = state_machine.get_snapshot_builder().await;
    let snapshot = builder.build_snapshot().await.expect("it is no failure");
    assert_eq!(snapshot.meta.last_log_id, None, "openraft skips such a snapshot");
    drop((state_machine, builder));
    thread.join().expect("no panic");
}

/// Regression test: a quarantined member rejected the leader's snapshot if any write was committed
/// during the transfer. With 150 MB and one constantly writing client, it fetched the snapshot
/// every second and never served again.
#[test]
fn skipped_entries_are_replayed_after_an_older_snapshot() {
    let shared = machines();
    let mut log = Log::new();
    let (mut leader, mut diverged) = (Replica::new(1, shared.clone()), Replica::new(2, shared));
    let common = log.put("a", "1");
    leader.apply_to(&log, common);
    diverged.apply_to(&log, common);
    diverged.applier().status().set_corrupt(true);

    let sent = log.put("a", "2");
    leader.apply_to(&log, sent);
    let directory = scratch();
    let path = directory.path().join("snapshot");
    snapshot::write(&leader.view(), &path).expect("a snapshot");
    let last = log.put("a", "3");
    leader.apply_to(&log, last);
    diverged.apply_to(&log, last);

    diverged
        .applier()
        .reinstall(
            &instar_storage::testing::receive(&path, &instar_storage::files())
                .expect("it is valid"),
            sent,
        )
        .expect("it is installed");
    let why = diverged.applier().status().service.out_of_service();
    assert_eq!(why, Some(OutOfService::CatchingUp), "it lacks an entry");
    diverged.applier().resume();
    assert_eq!(diverged.applier().status().service.out_of_service(), None);
    expect_equal(&[leader, diverged]);
}

/// A real log starts at index 0, with the initial membership.
#[test]
fn replay_into_an_empty_state_starts_at_index_zero() {
    let mut replica = Replica::new(1, machines());
    let directory = scratch();
    let path = directory.path().join("snapshot");
    snapshot::write(&replica.view(), &path).expect("a snapshot");
    let mut first = Log::new().entries(1, 1).remove(0);
    first.log_id.index = 0;
    replica.kept.lock().insert(0, first.clone());
    replica.applier().status().set_corrupt(true);
    replica.applier().apply(vec![first]).expect("the entry is skipped");

    replica
        .applier()
        .reinstall(
            &instar_storage::testing::receive(&path, &instar_storage::files())
                .expect("it is valid"),
            0,
        )
        .expect("the snapshot is installed");
    replica.applier().resume();
    assert_eq!(replica.applier().status().service.out_of_service(), None);
    assert_eq!(replica.view().applied_state().applied.map(|applied| applied.index), Some(0));
}
