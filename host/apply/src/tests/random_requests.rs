//! Randomised test of determinism. Replicas apply every kind of client request in different batch
//! sizes, crash, lag and install snapshots, and must reach the same state.

use std::cell::RefCell;
use std::rc::Rc;

use guest_kv::model::{self, NativeSubject, Subject};
use guest_kv::tables::Table;
use guest_kv::{Admission, Answered, Entry, Outcome, Rejection, RequestLimits};
use rand::RngExt;

use super::expect_equal;
use super::fake_cluster::{Members, registries, run_seeds};

const RUNS: u64 = 10;
const STEPS: u64 = 1_000;
/// The maximum number of entries between two faults.
const MAX_FAULT_INTERVAL: usize = 12;

type Commands = Rc<RefCell<Vec<Vec<u8>>>>;

/// Records the commands that the KV model test generates: transactions, compactions and their
/// steps, leases, and invalid commands.
struct Recorder {
    linked: NativeSubject,
    commands: Commands,
}

impl Subject for Recorder {
    fn admit(&mut self, request: &[u8], limits: RequestLimits) -> Result<Admission, Rejection> {
        self.linked.admit(request, limits)
    }

    fn apply(&mut self, entry: Entry<'_>) -> Outcome {
        self.commands.borrow_mut().push(entry.command.to_vec());
        self.linked.apply(entry)
    }

    fn query(&mut self, request: &[u8]) -> Result<(Answered, Vec<u8>), Rejection> {
        self.linked.query(request)
    }

    fn next_task(&mut self) -> Option<Vec<u8>> {
        self.linked.next_task()
    }

    fn restart(&mut self) -> Result<(), String> {
        self.linked.restart()
    }

    fn check(&mut self) -> Result<(), String> {
        self.linked.check()
    }

    fn rows(&mut self, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.linked.rows(table)
    }
}

fn history(seed: u64) -> Vec<Vec<u8>> {
    let commands = Commands::default();
    let new = || Recorder { linked: NativeSubject::new(1_000), commands: commands.clone() };
    model::run(seed, STEPS, new).expect("no difference");
    commands.take()
}

#[test]
fn same_log_gives_the_same_state() {
    let machines = registries();
    run_seeds(RUNS, |seed| {
        let mut members = Members::new(seed, &machines);
        let mut until_fault = 0;
        for command in history(seed) {
            members.log.command(command);
            if until_fault == 0 {
                members.disturb();
                until_fault = members.random.random_range(0..MAX_FAULT_INTERVAL);
            }
            until_fault = until_fault.saturating_sub(1);
        }
        members.catch_up();
        expect_equal(&members.replicas);
        for replica in &members.replicas {
            let machine = replica.running.as_ref().expect("the replica is running").machine();
            machine.check(&replica.view()).expect("no complaint");
        }
        (members.kills, members.snapshots)
    });
}
