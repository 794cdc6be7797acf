//! Tests of a member that cannot run the active state machine, as its clients and peers see it.

use instar_apply::host_table;
use instar_apply::testing::twin;
use instar_raft::OutOfService;
use instar_storage::component_digest;
use proto::instar::log as log_pb;
use proto::instar::log::host_command::Kind;

use super::*;

impl TestCluster {
    /// Proposes a host command and expects it to succeed.
    pub(super) fn propose_for_host(&self, number: usize, kind: Kind) {
        let running = self.running(number);
        let handle = running.handle();
        let outcome = running.runtime.block_on(handle.propose_for_host(kind));
        outcome.expect("the command is applied").response.expect("the command is accepted");
    }

    /// Uploads a component, and waits until every member has compiled it.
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
        wait_until("all members have compiled the machine", || {
            let reports = host_table::readiness(&*running.views.latest(), &digest);
            let has_ended = |it: &&log_pb::Ready| {
                let status = it.dry_run.as_ref().map(|it| it.status());
                status != Some(proto::instar::v1::dry_run::Status::Running)
            };
            reports.expect("a read").values().filter(has_ended).count() == self.members.len()
        });
        digest
    }

    fn out_of_service(&self, number: usize) -> Option<OutOfService> {
        self.node(number).status.service.out_of_service()
    }
}

/// A stalled member must keep acknowledging entries and must be able to restart. Blocking the apply
/// loop would block Raft too.
///
/// Its commit index must also keep advancing, so that its lag is visible.
#[test]
fn stalled_member_keeps_replicating_and_recovers() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let (stalled, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.propose(leader, put("a", "1"));
    let first = cluster.put_machine(leader, BUILT_IN.to_vec());
    let next = cluster.put_machine(leader, twin());
    let running = cluster.running(stalled);
    *running.machines.forbidden.lock() = Some(next);
    cluster.propose_for_host(
        leader,
        Kind::Activate(log_pb::Activate {
            without_voters: Vec::new(),
            digest: Bytes::copy_from_slice(&next),
            expected_active: Bytes::copy_from_slice(&first),
            is_upgrade: false,
        }),
    );
    wait_until("the member is out of service", || cluster.out_of_service(stalled).is_some());
    // From here on, no entry commits without the stalled member.
    cluster.crash(other);
    let leader = cluster.leader();
    for number in 0..300 {
        cluster.propose(leader, put("b", &number.to_string()));
    }
    assert!(matches!(cluster.out_of_service(stalled), Some(OutOfService::Stalled(_))));
    wait_until("the member reports its lag", || {
        let status = &cluster.node(stalled).status;
        status.indices.committed() >= status.indices.applied() + 300
    });

    // The member restarts, and is still stalled.
    cluster.start(other, &files());
    cluster.members[stalled].forbidden = Some(next);
    cluster.crash(stalled);
    cluster.start(stalled, &files());
    assert!(matches!(cluster.out_of_service(stalled), Some(OutOfService::Stalled(_))));
    cluster.propose(cluster.leader(), put("c", "1"));

    let running = cluster.running(stalled);
    *running.machines.forbidden.lock() = None;
    wait_until("the member serves again", || cluster.out_of_service(stalled).is_none());
    assert_eq!(running.machines.active().digest(), next);
    assert_eq!(cluster.get(stalled, "b").unwrap(), "299");
    cluster.propose(stalled, put("c", "2"));
    cluster.expect_equal_states();
}
