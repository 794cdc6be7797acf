//! Generates recordings from a simulated store, optionally with a fault, to test the checkers.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::recording::*;

/// A bug that the simulated store exhibits at most once per recording.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    None,
    /// A write is acknowledged with the revision it would have had, but is never applied.
    LostWrite,
    /// A write with an unknown outcome is applied twice.
    DoubleWrite,
    /// A read returns an earlier state, with that state's revision.
    StaleRead,
    /// A read returns a value that was never written.
    WrongValue,
    /// Two non-overlapping writes have their revisions swapped.
    Reordered,
    /// A conditional write is applied although its condition is false.
    ConditionIgnored,
    /// A conditional write is rejected although its condition is true.
    ConditionHeld,
}

pub const FAULTS: [Fault; 7] = [
    Fault::LostWrite,
    Fault::DoubleWrite,
    Fault::StaleRead,
    Fault::WrongValue,
    Fault::Reordered,
    Fault::ConditionIgnored,
    Fault::ConditionHeld,
];

const KEYS: [&str; 3] = ["a", "b", "c"];

/// Generates a recording of `count` operations by a few clients. Also returns whether the fault was
/// injected.
pub fn recording(seed: u64, count: usize, fault: Fault) -> (Recording, bool) {
    let store = vec![Rows::new()];
    let random = StdRng::seed_from_u64(seed);
    let mut simulation =
        Simulation { random, states: store, fault, injected: fault == Fault::None };
    let mut operations: Vec<Operation> = (0..count).map(|at| simulation.operation(at)).collect();
    if fault == Fault::Reordered {
        simulation.injected = swap_writes(&mut operations, &mut simulation.states);
    }
    let timeline = Timeline { first: 1, states: simulation.states };
    (Recording { operations, timeline }, simulation.injected)
}

struct Simulation {
    random: StdRng,
    /// The state after each revision; the first is revision 1.
    states: Vec<Rows>,
    fault: Fault,
    injected: bool,
}

impl Simulation {
    fn revision(&self) -> i64 {
        self.states.len() as i64
    }

    fn now(&self) -> &Rows {
        self.states.last().expect("never empty")
    }

    /// Decides at random whether to inject `fault` now. Only the configured fault is injected, and
    /// only once.
    fn should_inject(&mut self, fault: Fault) -> bool {
        let now = self.fault == fault && !self.injected && self.random.random_bool(0.3);
        self.injected |= now;
        now
    }

    /// Operations take effect in call order, 100 ns apart. Each starts up to 250 ns before its
    /// effect and returns up to 250 ns after it, so that neighbours overlap.
    fn operation(&mut self, at: usize) -> Operation {
        let effect_ns = 1000 + at as u64 * 100;
        let invoked_ns = effect_ns - self.random.random_range(0..250);
        let returned_ns = effect_ns + self.random.random_range(0..250);
        let (action, outcome) =
            if self.random.random_bool(0.5) { self.read() } else { self.write(at) };
        Operation { client: at % 5, invoked_ns, returned_ns, action, outcome }
    }

    fn read(&mut self) -> (Action, Outcome) {
        let key = self.random.random_bool(0.8).then(|| self.key());
        let serializable = self.random.random_bool(0.1);
        let action = Action::Read { key, serializable };
        let mut revision = self.revision();
        // A serializable read may be arbitrarily stale. Six revisions back is too stale for a
        // linearizable read.
        let old = revision > 6
            && (serializable
                || (self.fault == Fault::StaleRead && self.should_inject(Fault::StaleRead)));
        if old {
            revision -= 6;
        }
        let mut rows = action.view(&self.states[revision as usize - 1]);
        if !rows.is_empty() && self.should_inject(Fault::WrongValue) {
            rows.values_mut().for_each(|row| row.value = "never written".into());
        }
        (action, Outcome::Saw { revision, rows })
    }

    fn key(&mut self) -> String {
        (*KEYS.choose(&mut self.random).expect("keys")).to_owned()
    }

    fn write(&mut self, at: usize) -> (Action, Outcome) {
        let key = self.key();
        let now = self.now().get(&key).map(|row| row.value.clone());
        let value = if self.random.random_bool(0.7) { now } else { Some("outdated".into()) };
        let conditional = self.random.random_bool(0.4);
        let condition = conditional.then(|| Condition { key: key.clone(), value });
        let effects = if self.random.random_bool(0.2) {
            vec![Effect::Delete { key }, Effect::Put { key: "marker".into() }]
        } else {
            vec![Effect::Put { key }]
        };
        let write = Write { value: format!("v{at}"), condition, effects };
        let outcome = self.outcome(&write);
        (Action::Write(write), outcome)
    }

    fn outcome(&mut self, write: &Write) -> Outcome {
        let holds = write.condition.as_ref().is_none_or(|condition| condition.holds(self.now()));
        let rejected = Outcome::Saw {
            revision: self.revision(),
            rows: Action::Write(write.clone()).view(self.now()),
        };
        if !holds {
            return if self.should_inject(Fault::ConditionIgnored) {
                self.apply(write)
            } else {
                rejected
            };
        }
        if write.condition.is_some() && self.should_inject(Fault::ConditionHeld) {
            return rejected;
        }
        if self.should_inject(Fault::LostWrite) {
            return Outcome::Wrote { revision: self.revision() + 1 };
        }
        if self.random.random_bool(0.1) {
            if self.random.random_bool(0.5) {
                self.apply(write);
                if write.condition.is_none() && self.should_inject(Fault::DoubleWrite) {
                    self.apply(write);
                }
            }
            return Outcome::Unknown;
        }
        self.apply(write)
    }

    fn apply(&mut self, write: &Write) -> Outcome {
        let revision = self.revision() + 1;
        let after = write.apply(self.now(), revision);
        self.states.push(after);
        Outcome::Wrote { revision }
    }
}

/// Swaps two adjacent, non-overlapping unconditional writes and rebuilds the states. Reads keep
/// their revisions.
fn swap_writes(operations: &mut [Operation], states: &mut Vec<Rows>) -> bool {
    let wrote = |operation: &Operation| match (&operation.action, &operation.outcome) {
        (Action::Write(write), Outcome::Wrote { revision }) if write.condition.is_none() => {
            Some(*revision)
        }
        _ => None,
    };
    let pair = (0..operations.len()).find_map(|first| {
        let revision = wrote(&operations[first])?;
        let second = operations.iter().position(|other| wrote(other) == Some(revision + 1))?;
        let apart = operations[first].returned_ns < operations[second].invoked_ns;
        apart.then_some((first, second, revision))
    });
    let Some((first, second, revision)) = pair else { return false };
    operations[first].outcome = Outcome::Wrote { revision: revision + 1 };
    operations[second].outcome = Outcome::Wrote { revision };
    // The recording stays otherwise consistent only if it ends here.
    states.truncate(revision as usize - 1);
    for at in [second, first] {
        let Action::Write(write) = &operations[at].action else { return false };
        let after = write.apply(states.last().expect("never empty"), states.len() as i64 + 1);
        states.push(after);
    }
    true
}
