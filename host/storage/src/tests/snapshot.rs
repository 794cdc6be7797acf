//! Writing, verifying and installing valid and invalid snapshots.

use std::fs;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::{INDEX, OTHER, ROWS, applied_state, durable_rows, specs};
use crate::state::rows::chunk::{Chunk, ROW_HEAD_BYTES};
use crate::state::snapshot::{self, SnapshotReader};
use crate::testing::disk::{Disk, Faults};
use crate::testing::{self, install};
use crate::{FileOpener, State, StorageError, TableKind, TableSpec, Tables, files};

/// A state with some rows, at the commit with this number.
fn state(directory: &Path, number: u64) -> State {
    state_over(directory, number, &files())
}

fn state_over(directory: &Path, number: u64, opener: &FileOpener) -> State {
    let mut state = State::open(directory, opener, &specs()).unwrap();
    let mut overlay = state.overlay();
    for row in 0..number {
        overlay.put(ROWS, &row.to_be_bytes(), &vec![row as u8; row as usize % 50]).unwrap();
        overlay.put(OTHER, &[row as u8], b"").unwrap();
        overlay.put(INDEX, &row.to_be_bytes(), b"derived").unwrap();
    }
    state.commit(overlay.into_writes(), applied_state(number)).unwrap();
    state.persist().unwrap();
    state
}

#[test]
fn installed_snapshot_equals_its_source() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let source = state(here.path(), 30);
    let path = here.path().join("a.snapshot");
    snapshot::write(&source.view(), &path).unwrap();
    assert_eq!(snapshot::verify(&path).unwrap(), applied_state(30));

    let mut target = state(there.path(), 5);
    let (views, old) = (target.views(), target.view());
    let old_rows = durable_rows(&*old);
    let view = install(&mut target, &path).unwrap();
    assert_eq!(*view.applied_state(), applied_state(30));
    assert_eq!(durable_rows(&*view), durable_rows(&*source.view()));
    assert_eq!(target.flushed.contents.totals, source.flushed.contents.totals);
    assert_eq!(view.count(INDEX, b"", b"").unwrap(), 0);

    assert_eq!(*views.latest().applied_state(), applied_state(5), "it has no derived tables yet");
    target.rebuild(Ok::<_, StorageError>).unwrap();
    assert_eq!(*views.latest().applied_state(), applied_state(30));
    assert_eq!(durable_rows(&*old), old_rows, "an old view remains valid");

    // The installed state is already durable, and accepts commits.
    drop((view, old, views, target));
    let mut target = State::open(there.path(), &files(), &specs()).unwrap();
    assert_eq!(*target.view().applied_state(), applied_state(30));
    let mut overlay = target.overlay();
    overlay.put(ROWS, b"more", b"").unwrap();
    let view = target.commit(overlay.into_writes(), applied_state(31)).unwrap();
    assert_eq!(durable_rows(&*view).len(), 61);
}

/// etcd panicked when a second snapshot arrived while it was applying the first (etcd issue 18055).
#[test]
fn consecutive_snapshots_install_18055() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut target = state(there.path(), 5);
    let mut held = vec![target.view()];
    for number in [30, 40] {
        let source_directory = tempfile::tempdir().unwrap();
        let source = state(source_directory.path(), number);
        let path = here.path().join("a.snapshot");
        snapshot::write(&source.view(), &path).unwrap();
        let view = install(&mut target, &path).unwrap();
        assert_eq!(durable_rows(&*view), durable_rows(&*source.view()));
        held.push(view);
    }
    // The first snapshot's derived tables were never rebuilt, and its views are still held.
    target.rebuild(Ok::<_, StorageError>).unwrap();
    assert_eq!(*target.views().latest().applied_state(), applied_state(40));
    assert_eq!(
        held.iter().map(|view| view.applied_state().clone()).collect::<Vec<_>>(),
        [5, 30, 40].map(applied_state)
    );
    drop((held, target));
    let target = State::open(there.path(), &files(), &specs()).unwrap();
    assert_eq!(*target.view().applied_state(), applied_state(40));
}

#[test]
fn empty_state_round_trips() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let path = directory.path().join("a.snapshot");
    snapshot::write(&state.view(), &path).unwrap();
    assert_eq!(install(&mut state, &path).unwrap().applied_state().applied, None);
}

/// A snapshot that is truncated or changed at any byte is rejected, with the offset and the reason.
#[test]
fn damaged_snapshot_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.snapshot");
    snapshot::write(&state(directory.path(), 6).view(), &path).unwrap();
    let whole = fs::read(&path).unwrap();
    let assert_rejected = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        let error = snapshot::verify(&path).expect_err("rejected");
        assert!(matches!(error, StorageError::Corrupt { .. }), "{error:?}");
        assert!(error.to_string().contains("at byte"), "{error}");
    };
    for length in 0..whole.len() {
        assert_rejected(&whole[..length]);
    }
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            assert_rejected(&damaged);
        }
    }
    assert_rejected(&[whole.as_slice(), b"x"].concat());
}

/// A crafted snapshot can have a valid checksum.
#[test]
fn malformed_snapshot_with_a_valid_checksum_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.snapshot");
    let number = |number: u32| number.to_le_bytes().to_vec();
    let row = |table, key: &[u8], value: &[u8]| {
        let lengths = [number(key.len() as u32), number(value.len() as u32)].concat();
        [number(table), lengths, key.to_vec(), value.to_vec()].concat()
    };
    let encoded = applied_state(3).encode();
    let make = |tables: &[(u32, &str)], rows: &[Vec<u8>]| {
        let mut file = b"INSTARSN".to_vec();
        file.extend([number(2), number(encoded.len() as u32), encoded.clone()].concat());
        file.extend(number(tables.len() as u32));
        for (id, name) in tables {
            file.extend([number(*id), number(name.len() as u32), name.as_bytes().into()].concat());
        }
        let end = [number(u32::MAX), (rows.len() as u64).to_le_bytes().to_vec()].concat();
        let sum = xxh3_64(&[rows.concat(), file.clone(), end.clone()].concat());
        file.extend([rows.concat(), end, sum.to_le_bytes().to_vec()].concat());
        fs::write(&path, file).unwrap();
    };
    let tables = [(ROWS, "key"), (OTHER, "other")];
    make(&tables, &[row(ROWS, b"a", b""), row(ROWS, b"b", b""), row(OTHER, b"a", b"")]);
    assert_eq!(snapshot::verify(&path), Ok(applied_state(3)));

    let assert_rejected = |reason: &str| {
        let error = snapshot::verify(&path).expect_err("rejected").to_string();
        assert!(error.contains(reason), "{error}");
    };
    make(&tables, &[row(ROWS, b"b", b""), row(ROWS, b"a", b"")]);
    assert_rejected("out of order");
    make(&tables, &[row(ROWS, b"a", b""), row(ROWS, b"a", b"")]);
    assert_rejected("out of order");
    make(&tables, &[row(OTHER, b"a", b""), row(ROWS, b"b", b"")]);
    assert_rejected("out of order");
    make(&tables, &[row(INDEX, b"a", b"")]);
    assert_rejected("undeclared table");
    make(&[(OTHER, "other"), (ROWS, "key")], &[]);
    assert_rejected("out of order");
    make(&[(u32::MAX, "end")], &[]);
    assert_rejected("out of order");
    make(&vec![(1, "many"); crate::limits::STATE_TABLES + 1], &[]);
    assert_rejected("exceed the limit");
    make(&tables, &[[number(ROWS), number(u32::MAX), number(0)].concat()]);
    assert_rejected("exceeds the file size");
    make(&tables, &[[number(ROWS), number(1), number(u32::MAX), b"a".to_vec()].concat()]);
    assert_rejected("exceeds the file size");

    // A valid snapshot of an incompatible state machine.
    let mut state = state(directory.path(), 2);
    make(&[(ROWS, "key"), (OTHER, "of another machine")], &[]);
    assert!(install(&mut state, &path).is_err());
    make(&[(INDEX, "index")], &[]);
    assert!(install(&mut state, &path).is_err());
    assert_eq!(*state.view().applied_state(), applied_state(2));
}

/// Empty rows count towards the chunk size too.
#[test]
fn chunk_size_is_bounded() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.snapshot");
    snapshot::write(&state(directory.path(), 200).view(), &path).unwrap();
    let mut reader = SnapshotReader::open(&path).unwrap();
    let (mut chunk, mut chunks) = (Chunk::default(), 0);
    while reader.next_rows(&mut chunk, 500).unwrap() {
        assert!(chunk.rows().count() <= 500 / ROW_HEAD_BYTES + 1);
        chunks += 1;
    }
    assert!(chunks > 20);
}

/// A damaged snapshot or a full disk leaves the state unchanged.
#[test]
fn failed_installation_changes_nothing() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = here.path().join("a.snapshot");
    snapshot::write(&state(here.path(), 40).view(), &path).unwrap();
    let whole = fs::read(&path).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() - 20] ^= 1;

    let mut state = state(there.path(), 4);
    let rows = durable_rows(&*state.view());
    fs::write(&path, damaged).unwrap();
    assert!(install(&mut state, &path).is_err());
    fs::write(&path, &whole).unwrap();
    let full = Disk::default();
    let is_received = |operations: &u64| {
        full.clear();
        full.set_faults(Faults { operations_left: Some(*operations), ..Faults::default() });
        testing::receive(&path, &full.opener()).is_ok()
    };
    assert!((0..1_000).find(is_received) > Some(5));
    assert!(state.install_snapshot(&there.path().join("missing")).is_err());

    let overlay = state.overlay();
    let view = state.commit(overlay.into_writes(), applied_state(5)).unwrap();
    assert_eq!(durable_rows(&*view), rows);
    assert_eq!(view.count(INDEX, b"", b"").unwrap(), 4);
    state.persist().unwrap();
    drop((view, state));
    let reopened = State::open(there.path(), &files(), &specs()).unwrap();
    assert_eq!(durable_rows(&*reopened.view()), rows);
}

/// A crash during an installation leaves a file that is ignored.
#[test]
fn leftover_of_an_interrupted_installation_is_ignored() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = here.path().join("a.snapshot");
    snapshot::write(&state(here.path(), 40).view(), &path).unwrap();
    let mut target = state(there.path(), 4);
    fs::write(path.with_extension("received"), b"half a file").unwrap();
    assert_eq!(*install(&mut target, &path).unwrap().applied_state(), applied_state(40));
}

#[test]
fn snapshot_may_lack_tables_of_the_receiver() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = here.path().join("a.snapshot");
    snapshot::write(&state(here.path(), 3).view(), &path).unwrap();
    let mut tables = specs();
    tables.push(TableSpec { id: 20, name: "new".to_owned(), kind: TableKind::Durable });
    let mut target = State::open(there.path(), &files(), &tables).unwrap();
    let view = install(&mut target, &path).unwrap();
    assert_eq!(view.count(20, b"", b""), Ok(0));
    assert_eq!(view.count(ROWS, b"", b""), Ok(3));
}
