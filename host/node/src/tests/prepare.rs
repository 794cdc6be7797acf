//! Tests of how members compile and dry-run uploaded state machines.

use std::ops::Range;

use instar_apply::host_table;
use instar_apply::testing::twin;
use instar_storage::component_digest;
use proto::instar::log as log_pb;
use proto::instar::log::host_command::Kind;

use super::*;

impl TestCluster {
    fn put_chunk(&self, component: &[u8], range: Range<usize>) {
        self.propose_for_host(
            self.leader(),
            Kind::PutChunk(log_pb::PutChunk {
                digest: Bytes::copy_from_slice(&component_digest(component)),
                size_bytes: component.len() as u64,
                offset: range.start as u64,
                data: Bytes::copy_from_slice(&component[range]),
                ..log_pb::PutChunk::default()
            }),
        );
    }

    /// The readiness report that one member has published for a state machine.
    fn report(&self, number: usize, machine: &MachineDigest) -> Option<log_pb::Ready> {
        let running = self.running(self.leader());
        let report = host_table::readiness(&*running.views.latest(), machine);
        report.expect("a read").remove(&(number as u64 + 1))
    }
}

/// The view from the time of the upload must be kept, or the dry run has nothing to compare with.
#[test]
fn machine_uploaded_during_another_compile_gets_a_dry_run() {
    let cluster = TestCluster::new(1);
    cluster.propose(cluster.leader(), put("a", "1"));
    let mut machines = [twin(), [&twin()[..], &twin()[BUILT_IN.len()..]].concat()];
    // The order in which the member prepares them.
    machines.sort_by_key(|component| component_digest(component));
    let [first, second] = &machines;
    let half = second.len() / 2;
    cluster.put_chunk(second, 0..half);
    cluster.put_chunk(first, 0..first.len());
    cluster.put_chunk(second, half..second.len());
    let second = component_digest(second);
    wait_until("its entries are replayed", || {
        cluster.report(0, &second).is_some_and(|report| report.rehearsal.is_some())
    });
}

/// A dry run's result holds only for the schema that it ran on.
#[test]
fn dry_run_is_repeated_after_a_schema_change() {
    let cluster = TestCluster::new(1);
    cluster.propose(cluster.leader(), put("a", "1"));
    let first = cluster.put_machine(0, BUILT_IN.to_vec());
    let next = cluster.put_machine(0, ::machines::KV_1_1.to_vec());
    let other = cluster.put_machine(0, [::machines::KV_1_1, &twin()[BUILT_IN.len()..]].concat());
    let report = cluster.report(0, &other).expect("a readiness report");
    let rehearsal = report.rehearsal.expect("the migration was dry-run");
    assert_eq!(rehearsal.from_schema, 1, "{rehearsal:?}");

    let [first, next] = [first, next].map(|digest| Bytes::copy_from_slice(&digest));
    let activate = log_pb::Activate {
        without_voters: Vec::new(),
        digest: next.clone(),
        expected_active: first,
        is_upgrade: false,
    };
    cluster.propose_for_host(0, Kind::Activate(activate));
    cluster.propose_for_host(0, Kind::Finalise(log_pb::Finalise { expected_active: next }));
    // No migration is left to dry-run.
    wait_until("the report is updated", || {
        cluster.report(0, &other).is_some_and(|report| report.rehearsal.is_none())
    });
}

/// A result from a damaged state must not outlive the repair, or the state machine would be
/// rejected until a restart.
#[test]
fn resynced_member_withdraws_its_dry_run_result() {
    let cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let diverged = (leader + 1) % 3;
    cluster.propose(leader, put("a", "1"));
    let machine = cluster.put_machine(leader, twin());
    let report = cluster.report(diverged, &machine).expect("a readiness report");
    assert!(report.rehearsal.is_some(), "{report:?}");

    let running = cluster.running(diverged);
    running.runtime.block_on(running.node.quarantine());
    cluster.propose(leader, put("a", "2"));
    wait_until("the member has the leader's state", || {
        running.runtime.block_on(running.node.reinstall()).is_ok()
    });
    wait_until("the result is withdrawn", || {
        cluster.report(diverged, &machine).is_some_and(|report| report.rehearsal.is_none())
    });
}
