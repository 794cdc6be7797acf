//! The apply thread where the state's disk fails.

use std::fs;
use std::path::Path;
use std::time::Duration;

use instar_storage::State;
use instar_storage::host_table::with_host_tables;
use instar_storage::testing::disk::{Disk, Faults};
use instar_storage::testing::scratch;

use super::fake_log::Log;
use super::{Replica, machines};
use crate::apply::ApplyThread;
use crate::raft::Apply;

/// Who hears first of a failure, the thread that writes or the one that hands over, is a matter of microseconds: so many that
/// both are among them.
const MEMBERS: u64 = 8;
const PATIENCE: Duration = Duration::from_secs(20);

/// Where the apply thread found out by itself, it only logged that it "stops applying". With a full disk ten members of fourteen
/// went on serving, and as leaders, until the next write, which was in the log then and never answered.
#[tokio::test]
async fn a_member_ends_as_soon_as_its_state_cannot_be_written() {
    let cache = scratch();
    let shared = machines(cache.path());
    let mut log = Log::new();
    let last = log.put("a", "1");
    let mut members = Vec::new();
    for id in 1..=MEMBERS {
        let mut applier = Replica::new(id, shared.clone()).running.take().expect("it runs");
        let (disk, tables) = (Disk::default(), &applier.machine.description().tables);
        let state = State::open(Path::new(""), &disk.backends(), &with_host_tables(tables));
        applier.state = state.expect("a new state");
        disk.set_faults(Faults { operations_left: Some(0), ..Faults::default() });
        let progress = applier.progress.clone();
        let (apply, thread) = ApplyThread::start(applier).expect("a thread");
        let applied = apply.apply(log.entries(1, last)).expect("it is handed over").await;
        applied.expect("an answer").expect("it is applied, and not on disk yet");
        members.push((progress, apply, thread));
    }
    for (progress, apply, thread) in members {
        let failure = tokio::time::timeout(PATIENCE, progress.wait_failure()).await;
        assert!(failure.is_ok(), "it goes on");
        drop(apply);
        thread.join().expect("no panic");
    }
}

/// Whoever had asked for the defragmentation was told, and nobody else. The member went on until the next write; one out of
/// service, whose state was to be replaced, for ever.
#[tokio::test]
async fn a_member_ends_where_its_state_cannot_be_replaced() {
    let cache = scratch();
    let mut replica = Replica::new(1, machines(cache.path()));
    let applier = replica.running.take().expect("it runs");
    let progress = applier.progress.clone();
    let (apply, thread) = ApplyThread::start(applier).expect("a thread");
    let work = apply.begin_defragment().await.expect("it begins");
    work.copy().expect("it is copied");
    fs::remove_file(replica.state().join("state.defragmented")).expect("it is there");
    apply.finish_defragment(work).await.expect_err("there is nothing to put in place");
    let failure = tokio::time::timeout(PATIENCE, progress.wait_failure()).await;
    assert!(failure.is_ok(), "it goes on");
    drop(apply);
    thread.join().expect("no panic");
}
