//! What openraft is given when it wants a snapshot, and what a member does with one that is a little old.

use instar_storage::snapshot;
use instar_storage::testing::scratch;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;

use super::fake_log::Log;
use super::{Replica, expect_equal, machines};
use crate::apply::ApplyThread;
use crate::raft::OutOfService;
use crate::raft::state_machine::StateMachine;

/// openraft wants one after so many entries that are committed, applied or not. A member that could run nothing from its first
/// entry on was to keep the log and try again; it ended there, with "nothing was applied yet", and did so after each start.
#[tokio::test]
async fn of_a_state_without_entries_it_is_no_failure() {
    let cache = scratch();
    let mut replica = Replica::new(1, machines(cache.path()));
    let applier = replica.running.take().expect("it runs");
    let (views, progress) = (applier.state.views(), applier.progress.clone());
    let (apply, thread) = ApplyThread::start(applier).expect("a thread");
    let mut state_machine = StateMachine::new(std::sync::Arc::new(apply), views, progress);
    let mut builder = state_machine.get_snapshot_builder().await;
    let snapshot = builder.build_snapshot().await.expect("it is no failure");
    assert_eq!(snapshot.meta.last_log_id, None, "openraft passes over it");
    drop((state_machine, builder));
    thread.join().expect("no panic");
}

/// A member in quarantine refused its leader's state if anything had been written while that was on its way. With 150 MB and one
/// client that wrote all the time, it was sent all of it every second, and never served again.
#[test]
fn a_member_goes_on_from_a_state_that_is_older_than_what_it_has_passed_over() {
    let cache = scratch();
    let shared = machines(cache.path());
    let mut log = Log::new();
    let (mut leader, mut wrong) = (Replica::new(1, shared.clone()), Replica::new(2, shared));
    let common = log.put("a", "1");
    leader.apply_to(&log, common);
    wrong.apply_to(&log, common);
    wrong.applier().progress.set_corrupt(true);

    let sent = log.put("a", "2");
    leader.apply_to(&log, sent);
    let path = cache.path().join("snapshot");
    snapshot::write(&leader.view(), &path).expect("a snapshot");
    let last = log.put("a", "3");
    leader.apply_to(&log, last);
    wrong.apply_to(&log, last);

    wrong.applier().reinstall(&path).expect("it is installed");
    let why = wrong.applier().progress.out_of_service();
    assert!(matches!(why, Some(OutOfService::Stalled(_))), "it lacks an entry: {why:?}");
    wrong.applier().resume();
    assert_eq!(wrong.applier().progress.out_of_service(), None);
    expect_equal(&[leader, wrong]);
}
