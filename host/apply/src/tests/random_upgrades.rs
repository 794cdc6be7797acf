//! Randomised test of the upgrade protocol against a model, with two operators and a client at
//! once. Members crash at any step, lag, install snapshots across switches, and stall for a while.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use instar_runtime::{BUILT_IN, ComponentRegistry};
use rand::RngExt;
use rand::rngs::StdRng;

use super::fake_cluster::{MEMBERS, Members, registries, run_seeds};
use super::fake_log::{Log, digest_of};
use super::{expect_equal, twin};
use crate::host_table::MachineDigest;

const RUNS: u64 = 30;
/// The number of chunks per upload.
const CHUNKS: usize = 4;

/// An action of an operator or a client: one log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Chunk(usize, usize),
    Ready(usize, u64),
    Activate(usize),
    RollBack,
    Finalise,
    Put,
    /// The put that the trapping machine faults on.
    Provoke,
}

/// The expected state after the log so far.
struct Model {
    components: [Vec<u8>; 3],
    digests: [MachineDigest; 3],
    chunks: [usize; 3],
    ready: [BTreeSet<u64>; 3],
    active: usize,
    previous: Option<usize>,
    is_on_probation: bool,
    /// Whether any machine was activated.
    is_chosen: bool,
    keys: BTreeMap<Bytes, Bytes>,
    /// Whether each entry succeeds, by index.
    responses: BTreeMap<u64, bool>,
}

/// Indices of the components: the initial machine, a correct successor, and one that traps when
/// provoked.
const BASE: usize = 0;
const TWIN: usize = 1;
const TRAP: usize = 2;

impl Model {
    fn new() -> Self {
        let components = [BUILT_IN.to_vec(), twin(), ::hostile::kv("trap")];
        let digests = components.each_ref().map(|component| digest_of(component));
        Self {
            components,
            digests,
            chunks: [0; 3],
            ready: Default::default(),
            active: BASE,
            previous: None,
            is_on_probation: false,
            is_chosen: false,
            keys: BTreeMap::new(),
            responses: BTreeMap::new(),
        }
    }

    /// Appends a step to the log and applies it to the model. `expected` is the machine that the
    /// operator believes is active.
    fn append(&mut self, log: &mut Log, step: Step, expected: usize) -> u64 {
        let value = log.last_index().to_string();
        let (index, accepted) = match step {
            Step::Chunk(which, number) => {
                let index = log.put_chunk(&self.components[which], number, CHUNKS);
                let accepted = number <= self.chunks[which];
                self.chunks[which] += usize::from(number == self.chunks[which]);
                (index, accepted)
            }
            Step::Ready(which, member) => {
                let accepted = self.chunks[which] == CHUNKS;
                if accepted {
                    self.ready[which].insert(member);
                }
                (log.ready(self.digests[which], member), accepted)
            }
            Step::Activate(which) => {
                let index = log.activate(self.digests[which], self.digests[expected]);
                (index, self.activate(which, expected))
            }
            Step::RollBack => {
                let index = log.roll_back(self.digests[expected]);
                (index, self.roll_back(expected))
            }
            Step::Finalise => {
                let index = log.finalise(self.digests[expected]);
                (index, self.finalise(expected))
            }
            Step::Put => {
                let key = format!("key/{}", log.last_index() % 7);
                self.keys.insert(key.clone().into(), value.clone().into());
                (log.put(&key, &value), true)
            }
            Step::Provoke => {
                let accepted = self.active != TRAP || self.is_on_probation;
                if self.active == TRAP && self.is_on_probation {
                    let active = self.active;
                    assert!(self.roll_back(active), "probation has a previous machine");
                }
                if accepted {
                    self.keys.insert("provoke".into(), value.clone().into());
                }
                (log.put("provoke", &value), accepted)
            }
        };
        self.responses.insert(index, accepted);
        index
    }

    fn activate(&mut self, which: usize, expected: usize) -> bool {
        let is_whole = |which: usize| self.chunks[which] == CHUNKS;
        let is_ready = self.ready[which].len() as u64 == MEMBERS;
        let accepted = expected == self.active
            && which != self.active
            && is_whole(which)
            && is_whole(self.active)
            && is_ready;
        if accepted {
            self.previous = Some(self.active);
            self.active = which;
            self.is_on_probation = true;
            self.is_chosen = true;
        }
        accepted
    }

    fn roll_back(&mut self, expected: usize) -> bool {
        match self.previous {
            Some(previous) if expected == self.active => {
                self.active = previous;
                self.previous = None;
                self.is_on_probation = false;
                true
            }
            _ => false,
        }
    }

    fn finalise(&mut self, expected: usize) -> bool {
        let accepted = expected == self.active && self.is_chosen;
        if accepted {
            self.previous = None;
            self.is_on_probation = false;
        }
        accepted
    }
}

/// The steps that one operator takes with a component.
fn operator(random: &mut StdRng, which: usize) -> VecDeque<Step> {
    let mut steps = VecDeque::new();
    for component in [BASE, which] {
        for number in 0..CHUNKS {
            steps.push_back(Step::Chunk(component, number));
            // A response is lost and the client resends a chunk, or a chunk arrives out of order.
            match random.random_range(0..8) {
                0 => steps.push_back(Step::Chunk(component, random.random_range(0..=number))),
                1 => steps.push_front(Step::Chunk(component, number)),
                _ => {}
            }
        }
    }
    for round in 0..random.random_range(2..5) {
        for member in 1..=MEMBERS {
            if round == 0 || random.random_bool(0.2) {
                steps.push_back(Step::Ready(which, member));
            }
        }
        steps.push_back(Step::Activate(which));
        match random.random_range(0..4) {
            0..2 => steps.push_back(Step::RollBack),
            2 => steps.push_back(Step::Finalise),
            _ => {}
        }
    }
    steps
}

struct Run {
    members: Members,
    model: Model,
    /// The steps at which members crash.
    crashes_at: fn(Step) -> bool,
}

/// One kind of step per run.
const CRASH_POINTS: [fn(Step) -> bool; 7] = [
    |step| matches!(step, Step::Chunk(_, 1..CHUNKS)),
    |step| matches!(step, Step::Ready(..)),
    |step| matches!(step, Step::Activate(_)),
    |step| matches!(step, Step::Provoke),
    |step| matches!(step, Step::RollBack),
    |step| matches!(step, Step::Finalise),
    |step| matches!(step, Step::Put),
];

impl Run {
    fn new(seed: u64, machines: &[Arc<ComponentRegistry>; 3]) -> Self {
        Self {
            members: Members::new(seed, machines),
            model: Model::new(),
            crashes_at: CRASH_POINTS[(seed % CRASH_POINTS.len() as u64) as usize],
        }
    }

    /// Returns the number of crashes, snapshots and stalls.
    fn run(mut self) -> (u64, u64, u64) {
        let random = &mut self.members.random;
        let mut operators = [operator(random, TWIN), operator(random, TRAP)];
        while operators.iter().any(|steps| !steps.is_empty()) {
            let random = &mut self.members.random;
            let step = match random.random_range(0..4) {
                who @ 0..2 => operators[who].pop_front(),
                2 => Some(Step::Put),
                _ => Some(Step::Provoke),
            };
            let Some(step) = step else { continue };
            let is_informed = random.random_bool(0.85);
            let guess = random.random_range(0..3);
            let expected = if is_informed { self.model.active } else { guess };
            let index = self.model.append(&mut self.members.log, step, expected);
            if (self.crashes_at)(step) && self.members.random.random_bool(0.3) {
                self.members.kill_at(index);
            }
            if self.members.random.random_bool(0.1) {
                let machine = self.members.random.random_range(TWIN..=TRAP);
                self.members.stall_or_recover(self.model.digests[machine]);
            }
            self.members.disturb();
        }
        self.check();
        (self.members.kills, self.members.snapshots, self.members.stalls)
    }

    /// Lets all replicas catch up, and checks them against the model.
    fn check(&mut self) {
        self.members.catch_up();
        for replica in &self.members.replicas {
            let active = self.model.digests[self.model.active];
            replica.expect(active, &self.model.keys, &self.model.responses);
        }
        expect_equal(&self.members.replicas);
    }
}

#[test]
fn upgrade_survives_crashes_at_every_step() {
    let machines = registries();
    let stalls = Cell::new(0);
    run_seeds(RUNS, |seed| {
        let (kills, snapshots, stalled) = Run::new(seed, &machines).run();
        stalls.set(stalls.get() + stalled);
        (kills, snapshots)
    });
    println!("{} stalls", stalls.get());
    assert!(stalls.get() > RUNS / 4, "too few stalls were injected");
}
