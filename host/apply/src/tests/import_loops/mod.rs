//! A loop over every import, which runs until its fuel ends.

mod benchmark;
mod cases;
mod guest;

use std::collections::BTreeSet;
use std::sync::Arc;

use instar_config::Environment;
use instar_runtime::{Budgets, Machine, OUT_OF_FUEL};
use instar_storage::testing::scratch;
use instar_storage::{AppliedState, State, View, files};
use proto::instar::log::CallModule;
use proto::instar::log::host_command::Kind;
use proto::instar::v1::{FailurePolicy, ModuleSettings};

use self::cases::{DERIVED, DURABLE, LARGE, LARGE_BYTES, LEASE, SMALL, long_key};
use self::guest::{Case, Interface, KEYS, NAME, World, argument, key};
use super::fake_log::Log;
use super::modules_v2::fixture::user;
use super::{Replica, machines};

const INTERFACES: [Interface; 2] = [Interface::Module, Interface::Machine];
/// More rounds than any fuel pays for.
const FOREVER: std::ops::Range<u32> = 0..u32::MAX;

fn cases_of(interface: Interface) -> Vec<Case> {
    match interface {
        Interface::Machine => cases::of_machine(),
        Interface::Module => cases::of_module(),
    }
}

/// A guest with its state.
trait Subject {
    /// Runs a case, and returns the fuel that it had. Fails unless it ran out.
    fn exhaust(&mut self, number: usize, case: &Case) -> u64;
}

fn subject(interface: Interface, keys: u32, fuel: u64) -> Box<dyn Subject> {
    let guest = World::of(interface).guest(&cases_of(interface));
    match interface {
        Interface::Machine => Box::new(OfMachine::new(&guest)),
        Interface::Module => Box::new(OfModule::new(&guest, keys, fuel)),
    }
}

struct OfModule {
    replica: Replica,
    log: Log,
    fuel: u64,
}

impl OfModule {
    fn new(guest: &[u8], keys: u32, fuel: u64) -> Self {
        let mut log = Log::new();
        log.settle(None, Environment::NEWEST);
        log.grant(LEASE);
        for first in (0..keys).step_by(128) {
            let names: Vec<_> = (first..first + 128).map(|round| key(SMALL, round)).collect();
            log.put_all(&names, "v", if first < 4_096 { LEASE } else { 0 });
        }
        log.put_all(&["/z".to_owned()], "v", LEASE);
        log.put(LARGE, &"v".repeat(LARGE_BYTES));
        log.put(&long_key(), "v");
        let digest = log.put_module(guest, NAME);
        log.activate_with(NAME, digest, "/p/", FailurePolicy::Reject);
        let replica = Replica::new(1, machines());
        let mut this = OfModule { replica, log, fuel };
        for first in (0..keys).step_by(512) {
            assert_eq!(this.call(argument(0, first..first + 512)), None);
        }
        assert_eq!(this.call(argument(1, 0..1)), None);
        let settings = ModuleSettings { fuel: Some(fuel), ..ModuleSettings::default() };
        this.log.configure_module(NAME, settings);
        this.log.identity = user("someone");
        this.replica.apply_to(&this.log, this.log.last_index());
        this.replica.persist();
        this
    }

    /// Returns the message if the call is rejected.
    fn call(&mut self, argument: Vec<u8>) -> Option<String> {
        let (name, identity) = (NAME.to_owned(), self.log.identity.clone());
        let call =
            CallModule { name, procedure: "loop".into(), argument: argument.into(), identity };
        let index = self.log.host_command(Some(Kind::CallModule(call)));
        self.replica.apply_to(&self.log, index);
        self.replica.rejection(index)
    }
}

impl Subject for OfModule {
    fn exhaust(&mut self, number: usize, case: &Case) -> u64 {
        let message = self.call(argument(number, FOREVER)).expect("the loop does not end");
        let is_out = message.contains("units of fuel") || message.contains(OUT_OF_FUEL);
        assert!(is_out, "{} with {}: {message}", case.call.import, case.about);
        self.fuel
    }
}

struct OfMachine {
    machine: Machine,
    view: Arc<View>,
    _state: (State, tempfile::TempDir),
}

impl OfMachine {
    /// It has all keys, because `append-rows` traps on a missing one.
    fn new(guest: &[u8]) -> Self {
        let machine = machines().compile(guest).expect("a machine");
        let (machine, directory) = (machine.in_environment(Environment::NEWEST), scratch());
        let tables = &machine.description().tables;
        let mut state = State::open(directory.path(), &files(), tables).expect("a state");
        let mut overlay = state.overlay();
        for table in [DURABLE, DERIVED] {
            let small = (0..KEYS).map(|round| (key(SMALL, round), vec![b'v']));
            let others = [(LARGE.to_owned(), vec![b'v'; LARGE_BYTES]), (long_key(), Vec::new())];
            for (key, value) in small.chain(others) {
                overlay.put(table, key.as_bytes(), &value).expect("a row");
            }
        }
        overlay.finish_entry();
        let view = state.commit(overlay.into_writes(), AppliedState::default()).expect("a commit");
        OfMachine { machine, view, _state: (state, directory) }
    }
}

impl Subject for OfMachine {
    fn exhaust(&mut self, number: usize, case: &Case) -> u64 {
        let (argument, fuel) = (argument(number, FOREVER), Budgets::SMALL.step.fuel);
        let reason = if case.call.import.starts_with("answer.") {
            let response = self.machine.reader().query_within(&self.view, &argument, fuel);
            response.err().map(|error| error.to_string())
        } else {
            let overlay = instar_storage::Overlay::new(self.view.clone());
            self.machine.migrate_step(0, &argument, overlay).err().map(|error| error.to_string())
        };
        let reason = reason.expect("the loop does not end");
        assert!(reason.contains(OUT_OF_FUEL), "{} with {}: {reason}", case.call.import, case.about);
        fuel
    }
}

#[test]
fn every_import_has_a_case() {
    for interface in INTERFACES {
        let cases = cases_of(interface);
        let mut covered: BTreeSet<_> = cases.iter().map(|case| case.call.import).collect();
        covered.extend(cases::ONCE_PER_ENTRY);
        let mut missing = World::of(interface).imports();
        missing.retain(|import| !covered.contains(import.as_str()));
        assert!(missing.is_empty(), "{interface:?} has no case for {missing:?}");
    }
}

#[test]
fn fuel_ends_a_loop_over_any_import() {
    for interface in INTERFACES {
        let mut subject = subject(interface, 1_024, 10_000_000);
        for (number, case) in cases_of(interface).iter().enumerate() {
            subject.exhaust(number, case);
        }
    }
}
