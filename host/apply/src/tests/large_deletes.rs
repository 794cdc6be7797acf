//! Whatever could be written can be deleted in one entry. The budgets of these tests pay for about
//! 7,000 keys.

use instar_config::Environment::{self, V6, V8};
use instar_runtime::{BUILT_IN, Budgets};
use instar_storage::Tables;
use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};

use super::fake_log::Log;
use super::{Replica, expect_equal, machines, machines_with};
use crate::KEY_TABLE;
use crate::limits::{ENTRY_WRITE_BYTES, ROW_KEY_BYTES};

const KEYS: usize = 12_000;
const LEASE: i64 = 7;

fn start(environment: Environment) -> Log {
    let mut log = Log::new();
    log.settle(None, environment);
    log
}

fn fill(log: &mut Log, keys: usize, lease: i64) {
    let keys: Vec<_> = (0..keys).map(|number| format!("/many/{number:06}")).collect();
    for keys in keys.chunks(500) {
        log.put_all(keys, "value", lease);
    }
}

fn revision(replica: &Replica) -> u64 {
    replica.view().applied_state().revision
}

/// The cluster keeps its old state machine, as it does when only the binaries are upgraded.
#[test]
fn lease_that_could_not_expire_does_so_after_the_upgrade() {
    let mut replica = Replica::new(1, machines());
    let mut log = start(V6);
    let built_in = replica.machines.active();
    let machine = replica.machines.compile(::machines::ONE_ENTRY_A_CALL).expect("it loads");
    let old = machine.digest();
    for (component, machine) in [(BUILT_IN, &built_in), (::machines::ONE_ENTRY_A_CALL, &machine)] {
        log.put_component(component);
        log.ready_as(machine.digest(), machine.description());
    }
    let switch = [log.activate(old, built_in.digest()), log.finalise(old)];
    replica.apply_to(&log, log.last_index());
    assert_eq!(switch.map(|index| replica.rejection(index)), [None, None]);
    let granted = log.grant(LEASE);
    fill(&mut log, KEYS, LEASE);
    let stuck = log.expire(&[(LEASE, granted)]);
    replica.apply_to(&log, stuck);
    assert_eq!(replica.active(), old);
    assert!(replica.rejection(stuck).is_some());
    let before = revision(&replica);
    log.settle(Some(V6), V8);
    let expiry = log.expire(&[(LEASE, granted)]);
    replica.apply_to(&log, expiry);
    assert_eq!(replica.rejection(expiry), None);
    assert_eq!((replica.keys().len(), revision(&replica)), (0, before + 1));
}

#[test]
fn large_delete_has_one_result_however_it_is_batched() {
    let shared = machines();
    let mut replicas = [1, 2].map(|id| Replica::new(id, shared.clone()));
    let mut log = start(V8);
    log.grant(LEASE);
    fill(&mut log, KEYS, 0);
    let delete = log.delete("/many/", "/many0");
    fill(&mut log, KEYS, LEASE);
    let revoke = log.revoke(LEASE);
    log.put("/other", "value");
    replicas[0].apply_to(&log, log.last_index());
    (1..=log.last_index()).for_each(|index| replicas[1].apply_to(&log, index));
    expect_equal(&replicas);
    assert_eq!([delete, revoke].map(|index| replicas[0].rejection(index)), [None, None]);
    assert_eq!(replicas[0].keys().len(), 1);
}

/// The digest covers the events, which the state machine lists only in the older environment.
#[test]
fn prefix_event_stands_for_the_events_that_it_replaces() {
    let shared = machines();
    let digests = [V6, V8].map(|environment| {
        let (mut replica, mut log) = (Replica::new(1, shared.clone()), start(environment));
        let granted = [1, 2].map(|id| (id, log.grant(id)));
        log.put_all(&["/first".to_owned()], "value", 1);
        fill(&mut log, 2_500, 2);
        let expiry = log.expire(&granted);
        replica.apply_to(&log, expiry);
        assert_eq!(replica.keys().len(), 0);
        replica.responses.0.lock()[&expiry].digest
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn delete_may_write_more_bytes_than_other_entries() {
    let (mut replica, mut log) = (Replica::new(1, machines()), start(V8));
    // A delete writes each key four times.
    let name = "k".repeat(1 << 20);
    for number in 0..=ENTRY_WRITE_BYTES >> 22 {
        log.put(&format!("/{number}{name}"), "");
    }
    let delete = log.delete("/", "0");
    replica.apply_to(&log, delete);
    assert_eq!((replica.rejection(delete), replica.keys().len()), (None, 0));
}

/// In the history, such a key is longer than the limit: because of its revision, or its escaping.
#[test]
fn longest_keys_can_be_deleted_and_compacted_and_no_longer_one_can_be_put() {
    let machines = machines_with(Budgets::PINNED);
    let (mut replica, mut log) = (Replica::new(1, machines), start(V8));
    let keys = ["k".repeat(ROW_KEY_BYTES), format!("\0\0{}", "k".repeat(ROW_KEY_BYTES - 19))];
    let too_long = log.put(&"k".repeat(ROW_KEY_BYTES + 1), "");
    let accepted = keys.map(|key| [log.put(&key, ""), log.delete(&key, "")]);
    log.put("/other", "value");
    replica.apply_to(&log, log.last_index());
    assert!(replica.rejection(too_long).is_some_and(|text| text.contains("a key of more than")));
    assert!(accepted.as_flattened().iter().all(|index| replica.rejection(*index).is_none()));
    // A snapshot has no derived tables, so this rebuilds them.
    Replica::new(2, replica.machines.clone()).install(&replica);

    let compaction =
        Some(CompactionRequest { revision: revision(&replica) as i64, physical: false });
    log.etcd(InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
    replica.apply_to(&log, log.last_index());
    let mut reader = replica.applier().machine().reader();
    while let Some(step) = reader.next_task(&replica.view()).expect("a task") {
        let step = log.command(step.to_vec());
        replica.apply_to(&log, step);
        assert_eq!(replica.rejection(step), None);
    }
    let view = replica.view();
    assert_eq!(view.count(view.table_named(KEY_TABLE).expect("a table"), b"", b"").ok(), Some(1));
}
