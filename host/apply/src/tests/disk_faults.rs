//! Tests of the apply thread when the state's disk fails.

use std::fs;
use std::path::Path;
use std::time::Duration;

use instar_raft::Apply;
use instar_storage::State;
use instar_storage::host_table::with_host_tables;
use instar_storage::testing::disk::{Disk, Faults};

use super::fake_log::Log;
use super::{Replica, machines};
use crate::ApplyThread;

/// The writer thread and the apply thread race to see a failure first. This many members cover both
/// orders.
const MEMBERS: u64 = 8;
const TIMEOUT: Duration = Duration::from_secs(20);

/// Regression test: when the apply thread saw the failure first, it only logged it. With a full
/// disk, ten of fourteen members kept serving, even as leaders, until the next write, which reached
/// the log and never got a response.
#[tokio::test]
async fn member_stops_when_its_state_cannot_be_written() {
    let shared = machines();
    let mut log = Log::new();
    let last = log.put("a", "1");
    let mut members = Vec::new();
    for id in 1..=MEMBERS {
        let mut applier =
            Replica::new(id, shared.clone()).running.take().expect("the replica is running");
        let (disk, tables) = (Disk::default(), &applier.machine().description().tables);
        let state = State::open(Path::new(""), &disk.opener(), &with_host_tables(tables));
        *applier.state_mut() = state.expect("a new state");
        disk.set_faults(Faults { operations_left: Some(0), ..Faults::default() });
        let status = applier.status().clone();
        let (apply, thread) = ApplyThread::start(applier).expect("a thread");
        let applied = apply.apply(log.entries(1, last)).expect("it is submitted").await;
        applied.expect("a response").expect("it is applied, and not on disk yet");
        members.push((status, apply, thread));
    }
    for (status, apply, thread) in members {
        let failure = tokio::time::timeout(TIMEOUT, status.exit.wait_failure()).await;
        assert!(failure.is_ok(), "the member kept running");
        drop(apply);
        thread.join().expect("no panic");
    }
}

/// Regression test: only the caller of a failed defragmentation saw the error. The member ran until
/// the next write, or forever if it was out of service and waiting for a new state.
#[tokio::test]
async fn member_stops_when_its_state_file_cannot_be_replaced() {
    let mut replica = Replica::new(1, machines());
    let applier = replica.running.take().expect("the replica is running");
    let status = applier.status().clone();
    let (apply, thread) = ApplyThread::start(applier).expect("a thread");
    let mut work = apply.begin_defragment().await.expect("it begins");
    work.copy().expect("it is copied");
    fs::remove_file(replica.state().join("state.defragmented")).expect("it is there");
    apply.finish_defragment(work).await.expect_err("there is nothing to put in place");
    let failure = tokio::time::timeout(TIMEOUT, status.exit.wait_failure()).await;
    assert!(failure.is_ok(), "the member kept running");
    drop(apply);
    thread.join().expect("no panic");
}
