//! Tests of applying without Raft. Replicas apply one log in different batch sizes, and crash and
//! restart at any point, many times a second.

mod component_gc;
mod costs;
mod deferred_reads;
mod disk_faults;
mod earlier_rules;
mod environments;
mod failure_policies;
mod fake_cluster;
mod faulty_machines;
mod fuel_corpus;
mod import_loops;
mod large_deletes;
mod module_alarms;
mod module_removal;
mod modules_v2;
mod probation;
mod random_migrations;
mod random_modules;
mod random_requests;
mod random_upgrades;
mod snapshots;
mod upgrade_steps;
mod whole_state;

use crate::testing::fake_log::{self, Log};
use crate::testing::{Replica, expect_equal, machines, machines_with, range, twin};

#[test]
fn gap_in_the_log_is_an_error_and_applies_nothing() {
    let mut replica = Replica::new(1, machines());
    let mut log = Log::new();
    let [first, _, third] = ["1", "2", "3"].map(|value| log.put("key", value));
    replica.apply_to(&log, first);
    let error = replica.applier().apply(log.entries(third, third)).expect_err("a gap");
    assert_eq!(error.to_string(), "cannot apply entry 4: the last applied entry is 2");
    assert_eq!(replica.applied_index(), first);
}
