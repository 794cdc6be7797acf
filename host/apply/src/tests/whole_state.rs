//! The checks of a dry run that read the whole state.

use std::ops::ControlFlow;

use instar_runtime::{Budgets, Entry, Machine, Runtime};
use instar_storage::testing::scratch;
use instar_storage::{AppliedState, State, StorageError, files};

use crate::machine::whole_state::check_rebuild;

fn apply(machine: &Machine, state: &mut State, command: &'static str) {
    let entries = [Entry { index: 1, time_ms: 0, command: command.into() }];
    let applied = machine.apply(state.overlay(), 0, &entries).expect("an outcome");
    state.commit(applied.overlay.into_writes(), AppliedState::default()).expect("a commit");
}

/// If it started from the existing derived rows, a rebuild that writes nothing would compare equal.
#[test]
fn rebuild_dry_run_starts_empty_and_compares_rows() {
    let runtime = Runtime::with_budgets(None, Budgets::SMALL).expect("an engine");
    let machine = runtime.load(hostile::HOSTILE).expect("a machine");
    let dry_run = |state: &State| {
        check_rebuild(&machine, &state.view(), &mut |_, _| ControlFlow::Continue(()))
    };
    let directory = scratch();
    let tables = &machine.description().tables;
    let mut state = State::open(directory.path(), &files(), tables).expect("a state");
    for command in ["pa", "pb", "pc", "pd", "da"] {
        apply(&machine, &mut state, command);
    }
    dry_run(&state).expect("it makes the same rows");

    state.rebuild(Ok::<_, StorageError>).expect("empty derived tables");
    let reason = dry_run(&state).expect_err("none are there").to_string();
    assert!(reason.ends_with("`rebuild` produces different rows in table backwards"), "{reason}");

    apply(&machine, &mut state, "psabotage");
    let reason = dry_run(&state).expect_err("it writes a durable row").to_string();
    assert!(reason.ends_with("it wrote a durable table while it rebuilt derived ones"), "{reason}");
}
