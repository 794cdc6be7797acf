//! Runtime tests, with the real KV state machine and a deliberately faulty one.

mod charges;
mod counts;
mod depth;
mod faulty_machine;
mod kv;
mod load;
mod local_failure;
mod query;
mod requests;
mod steps;
mod wit_limits;

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use instar_storage::{AppliedState, Overlay, State, StorageError, Tables, View};
use tempfile::TempDir;

use super::loader::Runtime;
use super::machine::Machine;
use super::{Budgets, Entry, Outcome, StepError};

fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let runtime = Runtime::with_budgets(None, Budgets::SMALL).expect("an engine");
        runtime.preferring(instar_config::Environment::OLDEST)
    })
}

/// The state machine that violates its interface on request.
fn hostile() -> &'static Machine {
    static MACHINE: OnceLock<Machine> = OnceLock::new();
    MACHINE.get_or_init(|| runtime().load(::hostile::HOSTILE).expect("a machine"))
}

/// The KV state machine.
fn kv() -> &'static Machine {
    static MACHINE: OnceLock<Machine> = OnceLock::new();
    MACHINE.get_or_init(|| runtime().load(super::BUILT_IN).expect("a machine"))
}

/// A state machine and its state, in a temporary directory.
struct Replica<'a> {
    machine: &'a Machine,
    state: State,
    revision: u64,
    index: u64,
    _directory: TempDir,
}

impl<'a> Replica<'a> {
    fn new(machine: &'a Machine) -> Self {
        Self::within(instar_storage::testing::scratch(), machine)
    }

    fn within(directory: TempDir, machine: &'a Machine) -> Self {
        let tables = &machine.description().tables;
        let state =
            State::open(directory.path(), &instar_storage::files(), tables).expect("a state");
        Replica { machine, state, revision: 0, index: 0, _directory: directory }
    }

    fn view(&self) -> Arc<View> {
        self.state.view()
    }

    /// Applies commands as one batch.
    fn apply(&mut self, commands: &[impl AsRef<[u8]>]) -> Vec<Outcome> {
        self.apply_with(self.machine, commands)
    }

    /// Like `apply`, with another state machine.
    fn apply_with(&mut self, machine: &Machine, commands: &[impl AsRef<[u8]>]) -> Vec<Outcome> {
        let entries: Vec<_> = commands
            .iter()
            .map(|command| {
                self.index += 1;
                self.entry(self.index, command.as_ref())
            })
            .collect();
        let overlay = self.state.overlay();
        let applied = machine.apply(overlay, self.revision, &entries).expect("no local failure");
        self.revision = applied.outcomes.last().map_or(self.revision, |outcome| outcome.revision);
        self.commit(applied.overlay).expect("a commit");
        machine.keep_warm(applied.used_instance, &self.view());
        applied.outcomes
    }

    fn commit(&mut self, overlay: Overlay) -> Result<Arc<View>, StorageError> {
        // A random digest, so that no other state is mistaken for this one.
        let (digest, revision) = (rand::random(), self.revision);
        let applied_state = AppliedState { digest, revision, ..AppliedState::default() };
        self.state.commit(overlay.into_writes(), applied_state)
    }

    fn entry(&self, index: u64, command: &[u8]) -> Entry {
        Entry { index, time_ms: index / 3, command: command.to_vec().into() }
    }

    /// Rebuilds the derived tables, which must be empty.
    fn rebuild(&mut self) -> Result<(), StepError> {
        let machine = self.machine;
        self.state.rebuild(|tables| machine.rebuild(tables))
    }

    fn forget_derived(&mut self) {
        self.state.rebuild(Ok::<_, StorageError>).expect("empty tables");
    }

    /// All rows of all tables.
    fn rows(&self) -> Vec<(u32, Vec<u8>, Vec<u8>)> {
        let tables = self.machine.description().tables.iter();
        tables.flat_map(|table| self.rows_of(table.id)).collect()
    }

    fn rows_of(&self, table: u32) -> Vec<(u32, Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            rows.push((table, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        self.view().scan(table, b"", b"", false, visit).expect("a scan");
        rows
    }
}
