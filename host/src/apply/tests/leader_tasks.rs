//! What a leader proposes for the machine's own upkeep.

use std::cell::Cell;
use std::time::Duration;

use instar_config::Environment;
use instar_storage::testing::scratch;
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use proto::instar::kv;
use tokio::sync::mpsc;

use super::fake_log::Log;
use super::{Replica, machines};
use crate::apply::handles::Handles;
use crate::apply::machine::commands::{FAILED_PRECONDITION, refuse};
use crate::node::leader_tasks::Upkeep;
use crate::raft::handle::RaftChannels;
use crate::raft::types::Proposal;
use crate::runtime::Outcome;

/// Shorter than a leader rests behind a step that came to nothing.
const WHILE: Duration = Duration::from_millis(300);

/// Such a step was proposed again at once, and so on without end: the logs of all members filled with it as fast as their disks
/// could write.
#[tokio::test]
async fn a_step_that_the_machine_refuses_is_not_proposed_again_at_once() {
    let cache = scratch();
    let mut replica = Replica::new(1, machines(cache.path()));
    let mut log = Log::new();
    log.put("a", "1");
    log.put("a", "2");
    let compaction = Some(CompactionRequest { revision: 3, physical: false });
    let etcd = InternalRaftRequest { compaction, ..InternalRaftRequest::default() };
    let kind = Some(kv::request::Kind::Etcd(etcd));
    let begun = log.command(kv::Request { kind }.encode_to_vec());
    replica.apply_to(&log, begun);

    let (views, progress) = (replica.applier().state.views(), replica.applier().progress.clone());
    progress.set_leader(1, Some(1), true);
    let (proposals, mut proposed) = mpsc::channel(1);
    let links = RaftChannels { proposals, ..replica.links(progress.clone()) };
    let shards = Handles::new(1, &links);
    let (reader, shard) = (replica.machines.reader(), shards.own());
    let upkeep = Upkeep { reader, views, progress, shard: shard.clone() };
    let steps = Cell::new(0);
    let refusing = async {
        while let Some(batch) = proposed.recv().await {
            let is_step = |proposal: &&Proposal| !proposal.command.for_host;
            steps.set(steps.get() + batch.iter().filter(is_step).count());
            let refused = |_: &_| {
                let refusal = refuse(FAILED_PRECONDITION, "a test refuses it");
                Ok(Outcome::of_host(
                    Err(refusal),
                    &mut replica.applier().state.overlay(),
                    3,
                    Environment::NEWEST,
                ))
            };
            let outcomes: Vec<_> = batch.iter().map(refused).collect();
            shards.complete(batch.iter().map(|proposal| proposal.command.origin).zip(outcomes));
        }
    };
    let long_enough = async {
        while steps.get() == 0 {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(WHILE).await;
    };
    tokio::select! {
        _ = async { tokio::join!(shard.run(), upkeep.run(), refusing) } => panic!("they have ended"),
        () = long_enough => {}
    }
    assert_eq!(steps.get(), 1);
}
