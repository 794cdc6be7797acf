//! Everything that clients can do, taken by replicas that divide it into batches of their own, die, fall behind, and are
//! sent snapshots: the same input is the same state.

use std::cell::RefCell;
use std::rc::Rc;

use guest_kv::model::{self, NativeSubject, Subject};
use guest_kv::tables::Table;
use guest_kv::{Admission, Answered, Entry, Outcome, Rejection, RequestLimits};
use rand::Rng;

use super::expect_equal;
use super::fake_cluster::{Members, campaign, compilers};

const RUNS: u64 = 10;
const STEPS: u64 = 1_000;
/// How many entries come between two disturbances, at most.
const PACE: usize = 12;

type Commands = Rc<RefCell<Vec<Vec<u8>>>>;

/// Notes what the generator of the model's campaigns has applied: transactions, compactions and their steps, leases,
/// and commands that are refused.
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
fn the_same_input_is_the_same_state() {
    let cache = tempfile::tempdir().expect("a directory");
    let machines = compilers(cache.path());
    campaign(RUNS, |seed| {
        let mut members = Members::new(seed, &machines);
        let mut calm = 0;
        for command in history(seed) {
            members.log.command(command);
            if calm == 0 {
                members.disturb();
                calm = members.random.random_range(0..PACE);
            }
            calm = calm.saturating_sub(1);
        }
        members.catch_up();
        expect_equal(&members.replicas);
        for replica in &members.replicas {
            let machine = &replica.running.as_ref().expect("it runs").machine;
            machine.check(&replica.view()).expect("no complaint");
        }
        (members.kills, members.snapshots)
    });
}
