//! Tests with machines that pass every check and then violate the WIT interface's rules. The
//! previous machine applies the triggering entry on every replica, and the client sees success.

use std::sync::Arc;

use instar_runtime::{BUILT_IN, ComponentRegistry};
use prost::Message;
use proto::etcdserverpb::RangeResponse;

use super::fake_log::{Log, digest_of};
use super::{Replica, expect_equal, machines, range};
use crate::WatchEvent;

/// Misbehaviours that are faults.
const FAULTS: [&str; 21] = [
    "trap",
    "loop",
    "recursion",
    "memory",
    "storm",
    "response",
    "rejection",
    "code",
    "revision",
    "event-foreign",
    "event-derived",
    "event-flood",
    "write-undeclared",
    "write-hosts",
    "write-empty-key",
    "write-large",
    "utf-8",
    "table",
    "wild-call",
    "end-garbled",
    "begin-early",
];

/// Misbehaviours that have no visible effect. On probation each entry gets a fresh instance, so
/// hidden state is lost, and watchers get rows as storage has them. A machine with hidden state is
/// activated only if no entry triggered it during the dry run (see `replay`).
const HARMLESS: [&str; 7] = [
    "third-entry",
    "log-flood",
    "hidden",
    "event-unsorted",
    "event-twice",
    "end-twice",
    "end-and-write",
];

/// The number of puts before the trigger, and again after it.
const PUTS: usize = 12;

/// Runs a faulty machine on three replicas, in batches of 1, of 5, and of all entries. Checks that
/// watchers get each change once and in order.
fn provoked(mode: &str, shared: &Arc<ComponentRegistry>) -> [Replica; 3] {
    let component = ::hostile::kv(mode);
    let (built_in, machine) = (digest_of(BUILT_IN), digest_of(&component));
    let mut log = Log::new();
    log.put_component(BUILT_IN);
    log.put_component(&component);
    log.ready_on_all(machine);
    let activated = log.activate(machine, built_in);
    let mut puts: Vec<u64> = (0..PUTS).map(|n| log.put(&format!("before/{n}"), mode)).collect();
    // Two rows, so that their order matters.
    puts.push(log.put_all(&["provoke/1", "provoke/2"].map(str::to_owned), mode, 0));
    puts.extend((0..PUTS).map(|n| log.put(&format!("after/{n}"), mode)));
    let replicas = [(1, 1), (2, 5), (3, u64::MAX)].map(|(id, batch)| {
        let mut replica = Replica::new(id, shared.clone());
        replica.apply_to(&log, activated);
        assert_eq!(replica.active(), machine, "{mode}: it is not active");
        let feed = replica.applier().outputs().feed.clone();
        feed.set_active(0, true);
        while replica.applied_index() < log.last_index() {
            let index = replica.applied_index().saturating_add(batch);
            replica.apply_to(&log, index);
            while let Some((batch, _)) = feed.take(0) {
                let events = batch.events.as_deref().unwrap_or_default();
                let is_before = |one: &Arc<WatchEvent>, next: &Arc<WatchEvent>| {
                    (one.revision, one.key()) < (next.revision, next.key())
                };
                assert!(events.is_sorted_by(is_before), "{mode}: watchers received {events:?}");
            }
        }
        replica
    });
    for replica in &replicas {
        let responses = replica.responses.0.lock();
        for index in &puts {
            assert!(responses[index].response.is_ok(), "{mode}: {index}: {:?}", responses[index]);
        }
        drop(responses);
        let keys = replica.keys();
        assert_eq!(keys.len(), 2 * PUTS + 2, "{mode}: keys are lost, or there are others");
        assert!(keys.values().all(|value| value == mode), "{mode}: a value is another one");
    }
    replicas
}

#[test]
fn fault_rolls_back_to_the_previous_machine() {
    let shared = machines();
    for mode in FAULTS {
        let replicas = provoked(mode, &shared);
        assert_eq!(replicas[0].active(), digest_of(BUILT_IN), "{mode}: it is still active");
        expect_equal(&replicas);
    }
}

#[test]
fn harmless_misbehaviour_causes_no_rollback() {
    let shared = machines();
    for mode in HARMLESS {
        let replicas = provoked(mode, &shared);
        let machine = digest_of(&::hostile::kv(mode));
        assert_eq!(replicas[0].active(), machine, "{mode}: it was rolled back");
        expect_equal(&replicas);
    }
}

/// A machine that wastes 40 million units of fuel on a cheap entry is rolled back, since it might
/// be looping. It stays active if the entry is expensive for the previous machine too, like
/// deleting a thousand keys.
#[test]
fn probation_fuel_scales_with_the_previous_machines_cost() {
    let shared = machines();
    let component = ::hostile::kv("slow");
    let (built_in, machine) = (digest_of(BUILT_IN), digest_of(&component));
    for (keys, expected) in [(1_000, machine), (1, built_in)] {
        let mut log = Log::new();
        log.put_component(BUILT_IN);
        log.put_component(&component);
        log.ready_on_all(machine);
        for number in 0..keys {
            log.put(&format!("many/{number:04}"), "value");
        }
        log.activate(machine, built_in);
        log.put("many/last", "value");
        let deletion = log.delete("many/", "many/provoke");
        log.put("after", "value");
        let replicas = [(1, 1), (2, u64::MAX)].map(|(id, batch)| {
            let mut replica = Replica::new(id, shared.clone());
            replica.apply_to(&log, deletion - 2);
            while replica.applied_index() < log.last_index() {
                let index = replica.applied_index().saturating_add(batch);
                replica.apply_to(&log, index);
            }
            replica
        });
        assert_eq!(replicas[0].active(), expected, "{keys} keys");
        assert_eq!(replicas[0].keys().len(), 1, "{keys} keys: they are not deleted");
        expect_equal(&replicas);
    }
}

/// During probation, the previous machine serves a query that the new one faults on, and the fault
/// is reported.
#[test]
fn previous_machine_serves_a_faulting_query() {
    let shared = machines();
    for mode in ["query", "query-loop"] {
        let component = ::hostile::kv(mode);
        let (built_in, machine) = (digest_of(BUILT_IN), digest_of(&component));
        let mut log = Log::new();
        log.put_component(BUILT_IN);
        log.put_component(&component);
        log.ready_on_all(machine);
        log.put("honest", mode);
        log.put("provoke", mode);
        log.activate(machine, built_in);
        let mut replica = Replica::new(1, shared.clone());
        replica.apply_to(&log, log.last_index());
        assert_eq!(replica.active(), machine, "{mode}: it is not active");
        let mut failing = shared.failing();
        let mut reader = shared.reader();
        let mut get = |key: &'static str| {
            let reply = reader.query(&replica.view(), &range(key, "")).expect("a response");
            let response = RangeResponse::decode(reply.body).expect("a response");
            assert_eq!(response.kvs[0].value, mode, "{key}");
        };
        get("honest");
        assert!(!failing.has_changed().expect("it is there"), "{mode}: it has not failed yet");
        get("provoke");
        assert_eq!(
            *failing.borrow_and_update(),
            Some(machine),
            "{mode}: the fault was not reported"
        );
        log.roll_back(machine);
        replica.apply_to(&log, log.last_index());
        assert_eq!(replica.active(), built_in, "{mode}: it is still active");
    }
}

/// Hidden state has no effect during probation, but members would diverge after `finalise`. A
/// shadow run on live entries finds it even if the dry run did not trigger it.
#[test]
fn shadow_run_detects_hidden_state() {
    let shared = machines();
    for (mode, is_found) in [("answer", false), ("hidden", true)] {
        let mut replica = Replica::new(1, shared.clone());
        let machine = shared.compile(&::hostile::kv(mode)).expect("a machine");
        let shadows = replica.applier().outputs().shadows.clone();
        let run = shadows.begin(machine, &replica.view()).expect("a shadow run");
        let mut log = Log::new();
        log.put("honest", mode);
        let provocation = log.put("provoke", mode);
        replica.apply_to(&log, provocation);
        run.close();
        while !run.is_done() {
            std::thread::yield_now();
        }
        let report = run.report();
        assert_eq!(report.differing_entries, 1, "{mode}: {report:?}");
        let found = format!("a different result for entry {provocation}");
        assert_eq!(report.aborted.contains(&found), is_found, "{mode}: {report:?}");
    }
}
