//! Tables that are added while the state is open survive reopening, snapshots and defragmentation.

use super::{INDEX, ROWS, applied_state, rows_of, specs};
use crate::testing::install;
use crate::{State, TableId, TableKind, TableSpec, Tables, files, snapshot};

const NEW: TableId = 13;

fn new_table() -> TableSpec {
    TableSpec { id: NEW, name: "new".to_owned(), kind: TableKind::Durable }
}

/// The test tables plus the new one.
fn more_specs() -> Vec<TableSpec> {
    specs().into_iter().chain([new_table()]).collect()
}

fn put(state: &mut State, table: TableId, index: u64) {
    let mut overlay = state.overlay();
    overlay.put(table, &index.to_le_bytes(), b"a value").unwrap();
    state.commit(overlay.into_writes(), applied_state(index)).unwrap();
}

/// A state with rows in a table that was added after opening.
fn grown(directory: &std::path::Path) -> State {
    let mut state = State::open(directory, &files(), &specs()).unwrap();
    put(&mut state, ROWS, 1);
    assert_eq!(state.view().kind(NEW), None);
    state.declare(&more_specs()).unwrap();
    put(&mut state, NEW, 2);
    put(&mut state, INDEX, 3);
    state
}

#[test]
fn added_table_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = grown(directory.path());
    let rows = rows_of(&*state.view(), NEW);
    assert_eq!(rows.len(), 1);
    assert_eq!(rows_of(&*state.views().latest(), NEW), rows, "readers see the new table");
    state.persist().unwrap();
    drop(state);
    let reopened = State::open(directory.path(), &files(), &specs()).unwrap();
    assert_eq!(rows_of(&*reopened.view(), NEW), rows);
    assert_eq!(*reopened.view().applied_state(), applied_state(3));
}

#[test]
fn snapshot_adds_tables_unknown_to_the_receiver() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = here.path().join("a.snapshot");
    let sender = grown(here.path());
    snapshot::write(&sender.view(), &path).unwrap();
    let mut receiver = State::open(there.path(), &files(), &specs()).unwrap();
    let view = install(&mut receiver, &path).unwrap();
    assert_eq!(rows_of(&*view, NEW), rows_of(&*sender.view(), NEW));
    receiver.declare(&more_specs()).unwrap();
    put(&mut receiver, NEW, 4);
    // Install again, now that the receiver knows the table.
    snapshot::write(&sender.view(), &path).unwrap();
    install(&mut receiver, &path).unwrap();
    drop(receiver);
    let reopened = State::open(there.path(), &files(), &specs()).unwrap();
    assert_eq!(reopened.view().kind(NEW), Some(TableKind::Durable));
}

#[test]
fn table_can_be_added_during_defragmentation() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    put(&mut state, ROWS, 1);
    let mut work = state.begin_defragment().unwrap();
    work.copy().unwrap();
    state
        .declare(&[new_table(), TableSpec { id: 20, name: "empty".to_owned(), ..new_table() }])
        .unwrap();
    put(&mut state, NEW, 2);
    let view = state.finish_defragment(work).unwrap();
    assert_eq!((view.count(NEW, b"", b""), view.count(20, b"", b"")), (Ok(1), Ok(0)));
    drop((view, state));
    let reopened = State::open(directory.path(), &files(), &specs()).unwrap();
    assert_eq!(reopened.view().count(NEW, b"", b""), Ok(1));
    assert_eq!(reopened.view().count(20, b"", b""), Ok(0));
}

#[test]
fn conflicting_table_id_or_name_is_rejected() {
    for (id, name, kind) in [
        (NEW, "another", TableKind::Durable),
        (14, "new", TableKind::Durable),
        (NEW, "new", TableKind::Derived),
        (INDEX, "index", TableKind::Durable),
    ] {
        let spec = TableSpec { id, name: name.to_owned(), kind };
        let directory = tempfile::tempdir().unwrap();
        assert!(grown(directory.path()).declare(std::slice::from_ref(&spec)).is_err(), "{spec:?}");
        if id != INDEX {
            assert!(State::open(directory.path(), &files(), &[spec]).is_err());
        }
    }
}

/// A state machine that was rolled back leaves such a table, on some members and not on others.
#[test]
fn empty_table_gives_way_to_a_declared_or_received_one() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = here.path().join("a.snapshot");
    let sender = grown(here.path());
    snapshot::write(&sender.view(), &path).unwrap();
    for (id, name, is_received) in
        [(NEW, "other", false), (14, "new", false), (NEW, "other", true), (14, "new", true)]
    {
        let directory = tempfile::tempdir_in(there.path()).unwrap();
        let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
        state.declare(&[TableSpec { id, name: name.to_owned(), ..new_table() }]).unwrap();
        if is_received {
            install(&mut state, &path).unwrap();
        } else {
            state.declare(&more_specs()).unwrap();
            put(&mut state, NEW, 2);
            state.persist().unwrap();
        }
        drop(state);
        let reopened = State::open(directory.path(), &files(), &specs()).unwrap();
        assert_eq!(reopened.view().durable_tables(), sender.view().durable_tables());
        assert_eq!(rows_of(&*reopened.view(), NEW), rows_of(&*sender.view(), NEW));
    }
}

#[test]
fn derived_table_can_be_added() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let spec = TableSpec { id: 9, name: "order".to_owned(), kind: TableKind::Derived };
    state.declare(&[spec]).unwrap();
    put(&mut state, 9, 1);
    assert_eq!(state.view().count(9, b"", b""), Ok(1));
    state.persist().unwrap();
    drop(state);
    let reopened = State::open(directory.path(), &files(), &specs()).unwrap();
    assert_eq!(reopened.view().kind(9), None, "derived tables are not recorded");
}
