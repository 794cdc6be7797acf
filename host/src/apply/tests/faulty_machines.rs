//! Machines that pass every check and break the contract once they serve: the entry that provokes them is applied by the
//! machine before, on every replica, and its client sees success.

use std::sync::Arc;

use prost::Message;
use proto::etcdserverpb::RangeResponse;

use super::fake_log::{Log, digest_of};
use super::{Replica, expect_equal, machines, range};
use crate::apply::WatchEvent;
use crate::runtime::{BUILT_IN, ComponentRegistry};

/// Ways to misbehave that are faults.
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

/// Ways that nobody sees. The host takes care of that: on probation each entry has an instance of its own, so that there is
/// nothing hidden to remember, and watchers are told of rows as the storage has them. (Whoever remembers entries becomes active
/// only if none of the last ones provoked it while it was prepared: see `replay`.)
const NUISANCES: [&str; 7] = [
    "third-entry",
    "log-flood",
    "hidden",
    "event-unsorted",
    "event-twice",
    "end-twice",
    "end-and-write",
];

/// Puts before the provocation, and as many after.
const PUTS: usize = 12;

/// What three replicas make of a machine, in batches of 1, of 5, and all at once. Whatever it does, watchers are told of
/// each change once, and in order.
fn provoked(mode: &str, shared: &Arc<ComponentRegistry>) -> [Replica; 3] {
    let component = ::hostile::kv(mode);
    let (built_in, machine) = (digest_of(BUILT_IN), digest_of(&component));
    let mut log = Log::new();
    log.put_component(BUILT_IN);
    log.put_component(&component);
    log.ready_on_all(machine);
    let activated = log.activate(machine, built_in);
    let mut puts: Vec<u64> = (0..PUTS).map(|n| log.put(&format!("before/{n}"), mode)).collect();
    // Two rows, so that there is an order.
    puts.push(log.put_all(&["provoke/1", "provoke/2"].map(str::to_owned), mode, 0));
    puts.extend((0..PUTS).map(|n| log.put(&format!("after/{n}"), mode)));
    let replicas = [(1, 1), (2, 5), (3, u64::MAX)].map(|(id, batch)| {
        let mut replica = Replica::new(id, shared.clone());
        replica.apply_to(&log, activated);
        assert_eq!(replica.active(), machine, "{mode}: it is not active");
        let feed = replica.applier().feed.clone();
        feed.set_active(0, true);
        while replica.applied_index() < log.last_index() {
            let index = replica.applied_index().saturating_add(batch);
            replica.apply_to(&log, index);
            while let Some((batch, _)) = feed.take(0) {
                let events = batch.events.as_deref().unwrap_or_default();
                let is_before = |one: &Arc<WatchEvent>, next: &Arc<WatchEvent>| {
                    (one.revision, one.key()) < (next.revision, next.key())
                };
                assert!(events.is_sorted_by(is_before), "{mode}: watchers are told {events:?}");
            }
        }
        replica
    });
    for replica in &replicas {
        let answers = replica.answers.0.lock().expect("nobody panics");
        for index in &puts {
            assert!(answers[index].response.is_ok(), "{mode}: {index}: {:?}", answers[index]);
        }
        drop(answers);
        let keys = replica.keys();
        assert_eq!(keys.len(), 2 * PUTS + 2, "{mode}: keys are lost, or there are others");
        assert!(keys.values().all(|value| value == mode), "{mode}: a value is another one");
    }
    replicas
}

#[test]
fn a_fault_brings_the_machine_before_back() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
    for mode in FAULTS {
        let replicas = provoked(mode, &shared);
        assert_eq!(replicas[0].active(), digest_of(BUILT_IN), "{mode}: it is still active");
        expect_equal(&replicas);
    }
}

#[test]
fn what_is_no_fault_changes_nothing() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
    for mode in NUISANCES {
        let replicas = provoked(mode, &shared);
        let machine = digest_of(&::hostile::kv(mode));
        assert_eq!(replicas[0].active(), machine, "{mode}: it was rolled back");
        expect_equal(&replicas);
    }
}

/// A machine that spends forty million units of fuel on an entry, beside the few that it needs, is rolled back: it might
/// be one that never ends. Not so where the machine before needs much as well, as to delete a thousand keys.
#[test]
fn what_costs_the_machine_before_much_may_cost_the_new_one_more() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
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

/// While a machine is on probation, the one before it answers what it cannot, and it is told of.
#[test]
fn a_query_that_fails_is_answered_by_the_machine_before() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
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
            let answer = reader.query(&replica.view(), &range(key, "")).expect("an answer");
            let response = RangeResponse::decode(answer.body).expect("a response");
            assert_eq!(response.kvs[0].value, mode, "{key}");
        };
        get("honest");
        assert!(!failing.has_changed().expect("it is there"), "{mode}: it has not failed yet");
        get("provoke");
        assert_eq!(*failing.borrow_and_update(), Some(machine), "{mode}: nobody is told");
        log.roll_back(machine);
        replica.apply_to(&log, log.last_index());
        assert_eq!(replica.active(), built_in, "{mode}: it is still active");
    }
}

/// What a machine remembers shows nowhere as long as it is on probation. Members would disagree once it is finalised: a
/// rehearsal on live entries finds it before, where the last ones before it was prepared did not provoke it.
#[test]
fn a_rehearsal_finds_a_machine_that_remembers_entries() {
    let cache = tempfile::tempdir().expect("a directory");
    let shared = machines(cache.path());
    for (mode, is_found) in [("answer", false), ("hidden", true)] {
        let mut replica = Replica::new(1, shared.clone());
        let machine = shared.compile(&::hostile::kv(mode)).expect("a machine");
        let shadows = replica.applier().shadows.clone();
        let rehearsal = shadows.begin(machine, &replica.view()).expect("a rehearsal");
        let mut log = Log::new();
        log.put("honest", mode);
        let provocation = log.put("provoke", mode);
        replica.apply_to(&log, provocation);
        rehearsal.close();
        while !rehearsal.is_done() {
            std::thread::yield_now();
        }
        let report = rehearsal.report();
        assert_eq!(report.differing_entries, 1, "{mode}: {report:?}");
        let found = format!("something else of entry {provocation}");
        assert_eq!(report.aborted.contains(&found), is_found, "{mode}: {report:?}");
    }
}
