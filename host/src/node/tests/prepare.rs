//! What members find out about machines that arrive.

use std::ops::Range;

use instar_storage::component_digest;
use proto::instar::log as log_pb;
use proto::instar::log::host_command::Kind;

use super::*;
use crate::apply::machine::commands as machine_commands;
use crate::apply::tests::twin;

impl TestCluster {
    fn put_piece(&self, component: &[u8], piece: Range<usize>) {
        self.propose_for_host(
            self.leader(),
            Kind::PutChunk(log_pb::PutChunk {
                digest: Bytes::copy_from_slice(&component_digest(component)),
                size_bytes: component.len() as u64,
                offset: piece.start as u64,
                data: Bytes::copy_from_slice(&component[piece]),
                ..log_pb::PutChunk::default()
            }),
        );
    }

    /// What the cluster was told of a machine by one member.
    fn told(&self, number: usize, machine: &MachineDigest) -> Option<log_pb::Ready> {
        let running = self.running(self.leader());
        let told = machine_commands::readiness(&*running.views.latest(), machine);
        told.expect("a read").remove(&(number as u64 + 1))
    }
}

/// The state of its arrival was thrown away, and so the member had nothing that could be compared.
#[test]
fn a_machine_that_arrives_while_another_one_is_compiled_is_rehearsed_all_the_same() {
    let cluster = TestCluster::new(1);
    cluster.propose(cluster.leader(), put("a", "1"));
    let mut machines = [twin(), [&twin()[..], &twin()[BUILT_IN.len()..]].concat()];
    // As the member looks at them.
    machines.sort_by_key(|component| component_digest(component));
    let [first, second] = &machines;
    let half = second.len() / 2;
    cluster.put_piece(second, 0..half);
    cluster.put_piece(first, 0..first.len());
    cluster.put_piece(second, half..second.len());
    let second = component_digest(second);
    wait_until("it is compiled", || cluster.told(0, &second).is_some());
    let told = cluster.told(0, &second).expect("it is told");
    assert!(told.rehearsal.is_some(), "{told:?}");
}

/// What was found out on rows of one schema was not looked at again when they had another one.
#[test]
fn a_machine_is_rehearsed_again_when_the_rows_have_another_schema() {
    let cluster = TestCluster::new(1);
    cluster.propose(cluster.leader(), put("a", "1"));
    let first = cluster.put_machine(0, BUILT_IN.to_vec());
    let next = cluster.put_machine(0, ::machines::KV_1_1.to_vec());
    let other = cluster.put_machine(0, [::machines::KV_1_1, &twin()[BUILT_IN.len()..]].concat());
    let told = cluster.told(0, &other).expect("it is told");
    let rehearsal = told.rehearsal.expect("its migration was rehearsed");
    assert_eq!(rehearsal.from_schema, 1, "{rehearsal:?}");

    let [first, next] = [first, next].map(|digest| Bytes::copy_from_slice(&digest));
    let activate = log_pb::Activate { digest: next.clone(), expected_active: first };
    cluster.propose_for_host(0, Kind::Activate(activate));
    cluster.propose_for_host(0, Kind::Finalise(log_pb::Finalise { expected_active: next }));
    // There is no migration any more that could be rehearsed.
    wait_until("it is told anew", || {
        cluster.told(0, &other).is_some_and(|told| told.rehearsal.is_none())
    });
}

/// What a member had found out on a damaged state outlived its repair, and the machine was refused until it was restarted.
#[test]
fn a_member_that_is_given_another_state_takes_back_what_it_found_out_on_its_own() {
    let cluster = TestCluster::new(3);
    let leader = cluster.leader();
    let wrong = (leader + 1) % 3;
    cluster.propose(leader, put("a", "1"));
    let machine = cluster.put_machine(leader, twin());
    let told = cluster.told(wrong, &machine).expect("it is told");
    assert!(told.rehearsal.is_some(), "{told:?}");

    let running = cluster.running(wrong);
    running.runtime.block_on(running.node.quarantine());
    cluster.propose(leader, put("a", "2"));
    wait_until("it has the leader's state", || {
        running.runtime.block_on(running.node.reinstall()).is_ok()
    });
    wait_until("it has taken it back", || {
        cluster.told(wrong, &machine).is_some_and(|told| told.rehearsal.is_none())
    });
}
