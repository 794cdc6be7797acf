//! Randomised test of a schema upgrade. An operator switches between two machines and finalises
//! one, leaders propose migration steps (including late ones), and clients keep writing. Members
//! crash at any step, lag, and install snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{BUILT_IN, ComponentRegistry};
use rand::RngExt;

use super::fake_cluster::{MEMBERS, Members, registries, run_seeds};
use super::fake_log::digest_of;
use super::{Replica, expect_equal};
use crate::component_gc;
use crate::host_table::{self, MachineDigest};
use crate::machine::schema;

const RUNS: u64 = 15;
const STEPS: usize = 60;
/// The number of initial keys, enough for several migration steps, and how many of them one entry
/// writes.
const KEYS: usize = 3_000;
const KEYS_PER_ENTRY: usize = 1_000;
const DIRECTORIES: usize = 7;

/// Indices of the machines. Each is also its schema version minus one.
const OLD: usize = 0;
const NEW: usize = 1;
const COMPONENTS: [&[u8]; 2] = [BUILT_IN, ::machines::KV_1_1];

/// One entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Activate(usize),
    RollBack,
    Finalise,
    /// The next step according to this member: of the migration, or of removing the old machine.
    Migrate(usize),
    Put,
    Delete,
}

/// The steps at which members crash: one kind per run.
const CRASH_POINTS: [fn(Step) -> bool; 4] = [
    |step| matches!(step, Step::Activate(_) | Step::RollBack),
    |step| matches!(step, Step::Finalise),
    |step| matches!(step, Step::Migrate(_)),
    |step| matches!(step, Step::Put | Step::Delete),
];

/// The expected state after the log so far.
struct Model {
    machines: [MachineDigest; 2],
    active: usize,
    previous: Option<usize>,
    /// Whether any machine was activated.
    is_chosen: bool,
    /// The schema of the rows, or the target of the migration.
    rows: usize,
    keys: BTreeMap<Bytes, Bytes>,
    /// Whether each entry succeeds, by index.
    accepted: BTreeMap<u64, bool>,
}

struct Run {
    members: Members,
    model: Model,
    crashes_at: fn(Step) -> bool,
}

impl Run {
    /// Starts with both machines uploaded and ready.
    fn new(seed: u64, machines: &[Arc<ComponentRegistry>; 3]) -> Self {
        let mut members = Members::new(seed, machines);
        for component in COMPONENTS {
            let machine = machines[0].compile(component).expect("it loads");
            members.log.put_component(component);
            members.log.ready_as(digest_of(component), machine.description());
        }
        let mut keys = BTreeMap::new();
        for first in (0..KEYS).step_by(KEYS_PER_ENTRY) {
            let name = |number| format!("{}/{number:05}", number % DIRECTORIES);
            let names: Vec<String> = (first..first + KEYS_PER_ENTRY).map(name).collect();
            members.log.put_all(&names, "before", 0);
            keys.extend(names.into_iter().map(|name| (name.into(), "before".into())));
        }
        let model = Model {
            machines: COMPONENTS.map(digest_of),
            active: OLD,
            previous: None,
            is_chosen: false,
            rows: OLD,
            keys,
            accepted: BTreeMap::new(),
        };
        Self {
            members,
            model,
            crashes_at: CRASH_POINTS[(seed % CRASH_POINTS.len() as u64) as usize],
        }
    }

    fn step(&mut self) -> Step {
        let random = &mut self.members.random;
        match random.random_range(0..20) {
            0..3 => Step::Activate(NEW),
            3 => Step::Activate(OLD),
            4 => Step::RollBack,
            5 => Step::Finalise,
            6..12 => Step::Migrate(random.random_range(0..MEMBERS as usize)),
            12..17 => Step::Put,
            _ => Step::Delete,
        }
    }

    /// Appends a step to the log and applies it to the model.
    fn append(&mut self, step: Step) -> u64 {
        let number = self.members.random.random_range(0..KEYS);
        let (log, model) = (&mut self.members.log, &mut self.model);
        let active = model.machines[model.active];
        let value = log.last_index().to_string();
        let (index, accepted) = match step {
            Step::Activate(which) => {
                (log.activate(model.machines[which], active), model.activate(which))
            }
            Step::RollBack => (log.roll_back(active), model.roll_back()),
            Step::Finalise => (log.finalise(active), model.finalise()),
            Step::Migrate(member) => {
                let replica = &self.members.replicas[member];
                let Some(step) = next_step(replica) else {
                    let removal = component_gc::next_step(&*replica.view()).expect("components");
                    if let Some(step) = removal {
                        return log.remove_component_step(step);
                    }
                    model.keys.insert("nothing/to/migrate".into(), value.clone().into());
                    return log.put("nothing/to/migrate", &value);
                };
                // The model does not predict whether the step is late.
                return log.migrate(step);
            }
            Step::Put => {
                let key = format!("{}/{number:05}/new", number % DIRECTORIES);
                model.keys.insert(key.clone().into(), value.clone().into());
                (log.put(&key, &value), true)
            }
            Step::Delete => {
                let from = format!("{}/{number:05}", number % DIRECTORIES);
                let to = format!("{}/{:05}", number % DIRECTORIES, number + 100);
                model.keys.retain(|key, _| **key < *from.as_bytes() || **key >= *to.as_bytes());
                (log.delete(&from, &to), true)
            }
        };
        model.accepted.insert(index, accepted);
        index
    }

    fn run(mut self) -> (u64, u64) {
        for _ in 0..STEPS {
            let step = self.step();
            let index = self.append(step);
            if (self.crashes_at)(step) && self.members.random.random_bool(0.3) {
                self.members.kill_at(index);
            }
            self.members.disturb();
        }
        self.members.catch_up();
        // Finish the migration, as the leader would.
        while let Some(step) = next_step(&self.members.replicas[0]) {
            self.members.log.migrate(step);
            self.members.catch_up();
        }
        for replica in &self.members.replicas {
            self.check(replica);
        }
        expect_equal(&self.members.replicas);
        (self.members.kills, self.members.snapshots)
    }

    /// Checks a replica against the model, and the new schema's counts against the keys.
    fn check(&self, replica: &Replica) {
        let active = self.model.machines[self.model.active];
        replica.expect(active, &self.model.keys, &self.model.accepted);
        let slots = host_table::slots(&*replica.view()).expect("slots");
        assert!(slots.migration.is_none(), "a migration does not end: {slots:?}");
        if self.model.is_chosen {
            assert_eq!(slots.schema_version as usize, self.model.rows + 1, "{slots:?}");
        }
        let machine = replica.running.as_ref().expect("the replica is running").machine();
        machine.check(&replica.view()).expect("its invariants hold");
    }
}

fn next_step(replica: &Replica) -> Option<proto::instar::log::MigrateStep> {
    schema::next_step(&host_table::slots(&*replica.view()).expect("slots"))
}

impl Model {
    fn activate(&mut self, which: usize) -> bool {
        let accepted = which != self.active && which >= self.rows;
        if accepted {
            self.previous = Some(self.active);
            self.active = which;
            self.is_chosen = true;
        }
        accepted
    }

    fn roll_back(&mut self) -> bool {
        let previous = self.previous.take();
        self.active = previous.unwrap_or(self.active);
        previous.is_some()
    }

    fn finalise(&mut self) -> bool {
        if self.is_chosen {
            self.previous = None;
            self.rows = self.rows.max(self.active);
        }
        self.is_chosen
    }
}

#[test]
fn migration_survives_crashes_at_every_step() {
    let machines = registries();
    run_seeds(RUNS, |seed| Run::new(seed, &machines).run());
}
