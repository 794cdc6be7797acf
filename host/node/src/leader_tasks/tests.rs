//! Tests of the maintenance steps that the leader proposes.

use std::cell::Cell;
use std::time::Duration;

use instar_apply::command::{FAILED_PRECONDITION, reject};
use instar_apply::handles::Handles;
use instar_apply::testing::fake_log::Log;
use instar_apply::testing::{Replica, machines};
use instar_config::Environment;
use instar_raft::handle::RaftChannels;
use instar_raft::types::Proposal;
use instar_runtime::Outcome;
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use proto::instar::kv;
use tokio::sync::mpsc;

use super::LeaderTasks;

/// Shorter than the leader's backoff after a rejected step.
const OBSERVATION_TIME: Duration = Duration::from_millis(300);

/// Regression test: a rejected step was retried at once, forever, and filled all members' logs as
/// fast as their disks could write.
#[tokio::test]
async fn rejected_step_is_retried_only_after_a_backoff() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    log.put("a", "1");
    log.put("a", "2");
    let compaction = Some(CompactionRequest { revision: 3, physical: false });
    let etcd = InternalRaftRequest { compaction, ..InternalRaftRequest::default() };
    let kind = Some(kv::request::Kind::Etcd(etcd));
    let begun = log.command(kv::Request { kind }.encode_to_vec());
    replica.apply_to(&log, begun);

    let (views, status) = (replica.applier().state().views(), replica.applier().status().clone());
    status.set_leader(1, Some(1), true);
    let (proposals, mut proposed) = mpsc::channel(1);
    let links = RaftChannels { proposals, ..replica.links(status.clone()) };
    let handles = Handles::new(1, &links);
    let (reader, handle) = (replica.machines.reader(), handles.own());
    let tasks = LeaderTasks { views, status: status.clone(), handle: handle.clone() };
    let steps = Cell::new(0);
    let rejecting = async {
        while let Some(batch) = proposed.recv().await {
            let is_step = |proposal: &&Proposal| !proposal.command.for_host;
            steps.set(steps.get() + batch.iter().filter(is_step).count());
            let rejected = |proposal: &Proposal| {
                let apply_time = status.background.take(proposal.command.origin);
                apply_time.expect("a background command").send(Duration::ZERO).expect("it waits");
                let rejection = reject(FAILED_PRECONDITION, "rejected by the test");
                Ok(Outcome::from_host(
                    Err(rejection),
                    &mut replica.applier().state().overlay(),
                    3,
                    Environment::NEWEST,
                ))
            };
            let outcomes: Vec<_> = batch.iter().map(rejected).collect();
            handles.complete(batch.iter().map(|proposal| proposal.command.origin).zip(outcomes));
        }
    };
    let long_enough = async {
        while steps.get() == 0 {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(OBSERVATION_TIME).await;
    };
    tokio::select! {
        _ = async { tokio::join!(handle.run(), tasks.run(reader), rejecting) } => panic!("the tasks exited early"),
        () = long_enough => {}
    }
    assert_eq!(steps.get(), 1);
}
