//! A member that cannot run what the cluster runs, as a client and its peers see it.

use instar_storage::component_digest;
use proto::instar::log as log_pb;
use proto::instar::log::host_command::Kind;

use super::*;
use crate::apply::machine::commands as machine_commands;
use crate::apply::tests::twin;
use crate::raft::OutOfService;

impl TestCluster {
    /// A command of the host's own, carried out.
    pub(super) fn propose_for_host(&self, number: usize, kind: Kind) {
        let running = self.running(number);
        let shard = running.shard();
        let outcome = running.runtime.block_on(shard.propose_for_host(kind));
        outcome.expect("it is applied").response.expect("it is not refused");
    }

    /// Brings a component into the state, and waits until every member has it compiled.
    pub(super) fn put_machine(&self, number: usize, component: Vec<u8>) -> MachineDigest {
        let digest = component_digest(&component);
        self.propose_for_host(
            number,
            Kind::PutChunk(log_pb::PutChunk {
                digest: Bytes::copy_from_slice(&digest),
                size_bytes: component.len() as u64,
                data: component.into(),
                ..log_pb::PutChunk::default()
            }),
        );
        let running = self.running(number);
        wait_until("all have it compiled", || {
            let told = machine_commands::readiness(&*running.views.latest(), &digest);
            told.expect("a read").len() == self.members.len()
        });
        digest
    }

    fn out_of_service(&self, number: usize) -> Option<OutOfService> {
        self.node(number).progress.out_of_service()
    }
}

/// Such a member used to end with an error, and refused to start again. If it merely waited, raft would wait with it, and
/// acknowledge nothing any more.
///
/// And nobody could see how far behind it was: of what is committed a member took notice with snapshots only, so it always was as
/// much as is applied, and one that could not keep up refused nothing.
#[test]
fn a_member_that_cannot_run_the_active_machine_keeps_the_log_and_gets_well() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let (stalled, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.propose(leader, put("a", "1"));
    let first = cluster.put_machine(leader, BUILT_IN.to_vec());
    let next = cluster.put_machine(leader, twin());
    let running = cluster.running(stalled);
    *running.machines.forbidden.lock().expect("nobody panics") = Some(next);
    cluster.propose_for_host(
        leader,
        Kind::Activate(log_pb::Activate {
            digest: Bytes::copy_from_slice(&next),
            expected_active: Bytes::copy_from_slice(&first),
        }),
    );
    wait_until("it is out of service", || cluster.out_of_service(stalled).is_some());
    // Nothing is committed without its acknowledgements now.
    cluster.crash(other);
    let leader = cluster.leader();
    for number in 0..300 {
        cluster.propose(leader, put("b", &number.to_string()));
    }
    assert!(matches!(cluster.out_of_service(stalled), Some(OutOfService::Stalled(_))));
    wait_until("it tells how far behind it is", || {
        let progress = &cluster.node(stalled).progress;
        progress.committed_index() >= progress.applied_index() + 300
    });

    // It starts all the same, and as it was.
    cluster.start(other, &files());
    cluster.members[stalled].forbidden = Some(next);
    cluster.crash(stalled);
    cluster.start(stalled, &files());
    assert!(matches!(cluster.out_of_service(stalled), Some(OutOfService::Stalled(_))));
    cluster.propose(cluster.leader(), put("c", "1"));

    let running = cluster.running(stalled);
    *running.machines.forbidden.lock().expect("nobody panics") = None;
    wait_until("it serves again", || cluster.out_of_service(stalled).is_none());
    assert_eq!(running.machines.active().digest(), next);
    assert_eq!(cluster.get(stalled, "b").unwrap(), "299");
    cluster.propose(stalled, put("c", "2"));
    cluster.expect_equal_states();
}
