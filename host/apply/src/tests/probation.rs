//! A rollback returns to a state that the last finalised machine can serve, and a repair corrects what
//! one has left nevertheless.

use std::ops::ControlFlow;
use std::sync::Arc;

use instar_config::Environment;
use instar_runtime::{BUILT_IN, ComponentRegistry, Description};
use instar_storage::{TableKind, TableSpec};
use proto::instar::log as pb;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::rolled_back::Cause;

use super::fake_log::{Log, digest_of};
use super::{Replica, expect_equal, machines, twin};
use crate::host_table::{self, MachineDigest};
use crate::machine::repair::{derived_fault, invalid_rows};
use crate::machine::schema;

fn log_in(environment: Environment) -> Log {
    let mut log = Log::new();
    log.settle(None, environment);
    log.put_component(BUILT_IN);
    log.put("first", "value");
    log
}

/// Returns the machine's digest.
fn activate(log: &mut Log, component: &[u8], active: MachineDigest) -> MachineDigest {
    let digest = digest_of(component);
    log.put_component(component);
    log.ready_on_all(digest);
    log.activate(digest, active);
    digest
}

/// Two replicas that have applied the log entry by entry, and all at once.
fn replicas(log: &Log, shared: &Arc<ComponentRegistry>) -> [Replica; 2] {
    let replicas = [(1, 1), (2, u64::MAX)].map(|(id, batch)| {
        let mut replica = Replica::new(id, shared.clone());
        while replica.applied_index() < log.last_index() {
            replica.apply_to(log, replica.applied_index().saturating_add(batch));
        }
        replica
    });
    expect_equal(&replicas);
    replicas
}

fn slots(replica: &Replica) -> pb::Slots {
    host_table::slots(&*replica.view()).expect("slots")
}

/// The number of invalid rows, and whether the derived tables are wrong.
fn faults(replica: &Replica, shared: &ComponentRegistry) -> (u64, bool) {
    let (view, machine) = (replica.view(), shared.compile(BUILT_IN).expect("a machine"));
    let derived = derived_fault(&machine, &view, &mut |_, _| ControlFlow::Continue(()));
    (invalid_rows(&view).expect("a read").count, derived.expect("a check").is_some())
}

#[test]
fn invalid_row_is_a_fault_on_probation() {
    let shared = machines();
    let built_in = digest_of(BUILT_IN);
    for mode in ["row-field", "row-twice", "row-future", "revision-skip"] {
        let mut log = log_in(Environment::V10);
        let machine = activate(&mut log, &::hostile::kv(mode), built_in);
        log.put("honest", mode);
        let index = log.put("provoke", mode);
        log.put("after", mode);
        let [replica, _] = replicas(&log, &shared);
        let rollback = slots(&replica).rolled_back.unwrap_or_else(|| panic!("{mode} is active"));
        assert_eq!((&rollback.machine[..], rollback.index), (&machine[..], index), "{mode}");
        assert_eq!((rollback.cause(), &*rollback.fault), (Cause::Entry, "fault:invalid-row"));
        assert_eq!((replica.keys().len(), faults(&replica, &shared)), (4, (0, false)), "{mode}");
    }
}

/// Logs of earlier releases must replay as they did. Their clusters get the repair after an upgrade.
#[test]
fn row_from_an_earlier_environment_is_repaired() {
    let shared = machines();
    for (mode, found) in
        [("row-field", (1, true)), ("revision-skip", (0, true)), ("index", (0, true))]
    {
        let mut log = log_in(Environment::V9);
        let machine = activate(&mut log, &::hostile::kv(mode), digest_of(BUILT_IN));
        log.put("provoke", mode);
        log.roll_back(machine);
        let too_early = log.host_command(Some(Kind::Repair(pb::Repair::default())));
        log.settle(Some(Environment::V9), Environment::V10);
        let [replica, _] = replicas(&log, &shared);
        assert_eq!(
            (slots(&replica).rolled_back, faults(&replica, &shared)),
            (None, found),
            "{mode}"
        );
        assert!(replica.rejection(too_early).is_some_and(|it| it.contains("no command")));

        let rows = invalid_rows(&replica.view()).expect("a read").first;
        let repair = pb::Repair { rows, rebuilds: true, rollback_index: 0 };
        log.host_command(Some(Kind::Repair(repair.clone())));
        let after = log.put("after", mode);
        log.host_command(Some(Kind::Repair(repair)));
        let [replica, _] = replicas(&log, &shared);
        assert_eq!(
            (replica.rejection(after), faults(&replica, &shared)),
            (None, (0, false)),
            "{mode}"
        );
        assert_eq!(replica.keys().get(&b"provoke"[..]).map(|it| &it[..]), Some(mode.as_bytes()));
    }
}

#[test]
fn second_attempt_keeps_the_finalised_machine_as_the_fallback() {
    let shared = machines();
    let built_in = digest_of(BUILT_IN);
    for (environment, is_guarded) in [(Environment::V9, false), (Environment::V10, true)] {
        let mut log = log_in(environment);
        let first = activate(&mut log, &twin(), built_in);
        let second = activate(&mut log, &::hostile::kv("trap"), first);
        let mut returning = log.clone();
        log.put("provoke", "");
        let [replica, _] = replicas(&log, &shared);
        assert_eq!(replica.active(), if is_guarded { built_in } else { first });

        activate(&mut returning, BUILT_IN, second);
        let [replica, _] = replicas(&returning, &shared);
        assert_eq!((replica.active(), slots(&replica).on_probation), (built_in, !is_guarded));
    }
}

#[test]
fn table_that_was_rolled_back_is_free_again() {
    let shared = machines();
    let next = shared.compile(::machines::KV_1_1).expect("a machine");
    let mut other = next.description().clone();
    let renamed = TableSpec { id: 13, name: "sizes".to_owned(), kind: TableKind::Durable };
    *other.tables.last_mut().expect("a table") = renamed;
    let check = |replica: &Replica, own: &Description| {
        schema::check_description(&slots(replica), next.description(), own)
    };
    for (environment, is_free) in [(Environment::V9, false), (Environment::V10, true)] {
        let mut log = log_in(environment);
        log.put_component(::machines::KV_1_1);
        log.ready_as(next.digest(), next.description());
        log.activate(next.digest(), digest_of(BUILT_IN));
        let mut finalised = log.clone();
        log.roll_back(next.digest());
        assert_eq!(check(&replicas(&log, &shared)[0], &other).is_ok(), is_free);
        finalised.finalise(next.digest());
        assert!(check(&replicas(&finalised, &shared)[0], &other).is_err());
    }
}

#[test]
fn migration_stops_at_its_limit_until_another_machine_resumes_it() {
    let migration = pb::Migration { steps: 6, step_limit: 8, ..Default::default() };
    let mut slots = pb::Slots { migration: Some(migration), ..Default::default() };
    for has_next in [true, false] {
        slots = schema::after_step(&slots, Ok(instar_runtime::Migrated::More("next".into())));
        assert_eq!(schema::next_step(&slots).is_some(), has_next);
    }
    let replica = Replica::new(1, machines());
    slots.environment = Environment::V10.to_string();
    schema::resume_migration(&mut slots, &instar_storage::Overlay::new(replica.view()))
        .expect("a read");
    let pb::Migration { failure, step_limit, .. } = slots.migration.expect("a migration");
    assert_eq!((&*failure, step_limit), ("", 8 + crate::limits::MACHINE_STEPS));
}
