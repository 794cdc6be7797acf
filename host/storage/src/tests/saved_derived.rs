//! Derived tables are loaded from the file exactly as they were, or not at all.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{INDEX, ROWS, applied_state, rows_of, scratch, seed, specs};
use crate::testing::install;
use crate::{State, StorageError, TableKind, TableSpec, files, snapshot};

const SECOND: u32 = 3;

fn open(directory: &Path) -> State {
    let second = TableSpec { id: SECOND, name: "second".to_owned(), kind: TableKind::Derived };
    State::open(directory, &files(), &[specs(), vec![second]].concat()).unwrap()
}

fn derived(state: &State) -> Vec<(u32, Vec<u8>, Vec<u8>)> {
    [INDEX, SECOND].into_iter().flat_map(|table| rows_of(&*state.view(), table)).collect()
}

/// Changes about 80 KB of derived tables that level off at 1.5 MB.
fn commit(state: &mut State, random: &mut StdRng) {
    let mut overlay = state.overlay();
    for _ in 0..100 {
        let table = [INDEX, SECOND][random.random_range(0..2)];
        let key = random.random_range(0..1_000u32).to_be_bytes();
        let mut value = [0; 1_000];
        random.fill(&mut value[..200]);
        if random.random_bool(0.8) {
            overlay.put(table, &key, &value).unwrap()
        } else {
            overlay.delete(table, &key).unwrap()
        }
    }
    overlay.put(ROWS, b"key", b"value").unwrap();
    let index = state.view().applied_state().applied_index() + 1;
    state.commit(overlay.into_writes(), applied_state(index)).unwrap();
}

fn save(state: &mut State) {
    while state.has_derived_to_save() {
        state.save_derived_step().unwrap();
    }
    state.persist().unwrap();
}

/// A state whose derived tables are saved.
fn saved(directory: &Path, random: &mut StdRng) -> State {
    let mut state = open(directory);
    state.rebuild(Ok::<_, StorageError>).unwrap();
    (0..20).for_each(|_| commit(&mut state, random));
    assert!(state.lacks_saved_derived());
    save(&mut state);
    state
}

fn loads(state: State, directory: &Path) -> bool {
    let rows = derived(&state);
    drop(state);
    let mut state = open(directory);
    let is_loaded = state.load_derived().unwrap();
    assert!(derived(&state) == if is_loaded { rows } else { Vec::new() });
    is_loaded
}

#[test]
fn restart_at_any_point_of_a_copy_loads_the_same_rows() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = saved(directory.path(), &mut random);
    for _ in 0..500 {
        commit(&mut state, &mut random);
        state.save_derived_step().unwrap();
        let is_copying = state.has_derived_to_save();
        if random.random_bool(if is_copying { 0.15 } else { 0.01 }) {
            state.persist().unwrap();
            let rows = derived(&state);
            drop(state);
            state = open(directory.path());
            assert!(state.load_derived().unwrap() && derived(&state) == rows);
        }
    }
    save(&mut state);
    assert!(loads(state, directory.path()));
}

#[test]
fn old_records_are_deleted() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = saved(directory.path(), &mut random);
    let mut file_bytes_after = |commits| {
        for _ in 0..commits {
            (0..10).for_each(|_| commit(&mut state, &mut random));
            save(&mut state);
        }
        state.view().size().file_bytes()
    };
    let (early, late) = (file_bytes_after(15), file_bytes_after(45));
    assert!(late < early * 3 / 2, "{early} bytes, then {late}");
}

#[test]
fn nothing_is_saved_in_format_1() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = open(directory.path());
    state.rebuild(Ok::<_, StorageError>).unwrap();
    commit(&mut state, &mut random);
    save(&mut state);
    assert!(state.flushed.contents.marker().is_none() && !loads(state, directory.path()));
}

#[test]
fn writer_without_the_derived_tables_invalidates_them() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    drop(saved(directory.path(), &mut random));
    let mut state = open(directory.path());
    let mut overlay = state.overlay();
    overlay.delete(ROWS, b"key").unwrap();
    state.commit(overlay.into_writes(), state.view().applied_state().clone()).unwrap();
    save(&mut state);
    assert!(!loads(state, directory.path()));
}

#[test]
fn they_are_saved_again_after_a_defragmentation() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = saved(directory.path(), &mut random);
    let mut work = state.begin_defragment().unwrap();
    work.copy().unwrap();
    state.finish_defragment(work).unwrap();
    assert!(state.lacks_saved_derived() && !derived(&state).is_empty());
    save(&mut state);
    assert!(loads(state, directory.path()));
}

#[test]
fn empty_tables_of_an_installed_snapshot_are_not_saved() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = saved(directory.path(), &mut random);
    let file = directory.path().join("a.snapshot");
    snapshot::write(&state.view(), &file).unwrap();
    install(&mut state, &file).unwrap();
    state.publish_without_derived();
    save(&mut state);
    assert!(!loads(state, directory.path()));
}

#[test]
fn very_large_batch_is_saved_with_the_next_copy() {
    for is_copied in [false, true] {
        let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
        let mut state = saved(directory.path(), &mut random);
        let mut overlay = state.overlay();
        overlay
            .put(INDEX, b"large", &vec![7; crate::limits::DERIVED_BATCH_BYTES as usize])
            .unwrap();
        state.commit(overlay.into_writes(), applied_state(100)).unwrap();
        assert!(state.lacks_saved_derived());
        commit(&mut state, &mut random);
        if is_copied {
            save(&mut state);
        }
        state.persist().unwrap();
        assert_eq!(loads(state, directory.path()), is_copied);
    }
}
