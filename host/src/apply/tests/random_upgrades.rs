//! Seeded runs of the whole protocol: two operators and a client at once, members that die at any of its steps, fall
//! behind, are sent snapshots across switches, and for a while cannot run a machine. A model says what the log means.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;

use super::fake_cluster::{MEMBERS, Members, campaign, compilers};
use super::fake_log::{Log, digest_of};
use super::{expect_equal, twin};
use crate::apply::machine::commands::MachineDigest;
use crate::runtime::{BUILT_IN, ComponentRegistry};

const RUNS: u64 = 200;
/// A component travels in so many.
const PIECES: usize = 4;

/// What an operator or a client does: one entry of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Piece(usize, usize),
    Ready(usize, u64),
    Activate(usize),
    RollBack,
    Finalise,
    Put,
    /// The put that one of the machines fails on.
    Provoke,
}

/// What the log means, as far as it goes.
struct Model {
    components: [Vec<u8>; 3],
    digests: [MachineDigest; 3],
    pieces: [usize; 3],
    ready: [BTreeSet<u64>; 3],
    active: usize,
    previous: Option<usize>,
    is_on_probation: bool,
    /// Whether any was activated.
    is_chosen: bool,
    keys: BTreeMap<Bytes, Bytes>,
    /// Whether each entry is carried out, by its index.
    answers: BTreeMap<u64, bool>,
}

/// The components' places: the machine that all begin with, an honest successor, and one that fails when provoked.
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
            pieces: [0; 3],
            ready: Default::default(),
            active: BASE,
            previous: None,
            is_on_probation: false,
            is_chosen: false,
            keys: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    /// Appends what a step is in the log. `expected` is the machine that an operator takes to be active.
    fn append(&mut self, log: &mut Log, step: Step, expected: usize) -> u64 {
        let value = log.last_index().to_string();
        let (index, accepted) = match step {
            Step::Piece(which, number) => {
                let index = log.put_piece(&self.components[which], number, PIECES);
                let accepted = number <= self.pieces[which];
                self.pieces[which] += usize::from(number == self.pieces[which]);
                (index, accepted)
            }
            Step::Ready(which, member) => {
                let accepted = self.pieces[which] == PIECES;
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
        self.answers.insert(index, accepted);
        index
    }

    fn activate(&mut self, which: usize, expected: usize) -> bool {
        let is_whole = |which: usize| self.pieces[which] == PIECES;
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

/// What one operator is going to do with a component.
fn operator(random: &mut StdRng, which: usize) -> VecDeque<Step> {
    let mut steps = VecDeque::new();
    for component in [BASE, which] {
        for number in 0..PIECES {
            steps.push_back(Step::Piece(component, number));
            // An answer was lost, and the client sends more than is needed; or a piece is lost midway.
            match random.random_range(0..8) {
                0 => steps.push_back(Step::Piece(component, random.random_range(0..=number))),
                1 => steps.push_front(Step::Piece(component, number)),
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
    /// At which steps members die.
    deadly: fn(Step) -> bool,
}

/// One kind of step a run.
const DEADLY: [fn(Step) -> bool; 7] = [
    |step| matches!(step, Step::Piece(_, 1..PIECES)),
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
            deadly: DEADLY[(seed % DEADLY.len() as u64) as usize],
        }
    }

    /// How many members were killed, sent snapshots, and stalled.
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
            if (self.deadly)(step) && self.members.random.random_bool(0.3) {
                self.members.kill_at(index);
            }
            if self.members.random.random_bool(0.1) {
                let machine = self.members.random.random_range(TWIN..=TRAP);
                self.members.hinder(self.model.digests[machine]);
            }
            self.members.disturb();
        }
        self.settle();
        (self.members.kills, self.members.snapshots, self.members.stalls)
    }

    /// All apply the rest, and are what the model says.
    fn settle(&mut self) {
        self.members.catch_up();
        for replica in &self.members.replicas {
            let active = self.model.digests[self.model.active];
            replica.expect(active, &self.model.keys, &self.model.answers);
        }
        expect_equal(&self.members.replicas);
    }
}

#[test]
fn members_die_at_every_step() {
    let cache = tempfile::tempdir().expect("a directory");
    let machines = compilers(cache.path());
    let stalls = Cell::new(0);
    campaign(RUNS, |seed| {
        let (kills, snapshots, stalled) = Run::new(seed, &machines).run();
        stalls.set(stalls.get() + stalled);
        (kills, snapshots)
    });
    println!("{} times a member could not run what it should", stalls.get());
    assert!(stalls.get() > RUNS / 4, "hardly ever");
}
