//! Large values in blocks: their content, and the space that they take.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{ROWS, applied_state, rows_of, scratch, seed, specs};
use crate::state::file::pages::DirectReader;
use crate::{State, Tables, files, in_memory};

fn commit(state: &mut State, rows: impl IntoIterator<Item = (u32, Option<Vec<u8>>)>) {
    let mut overlay = state.overlay();
    for (key, value) in rows {
        match value {
            Some(value) => overlay.put(ROWS, &key.to_be_bytes(), &value).unwrap(),
            None => overlay.delete(ROWS, &key.to_be_bytes()).unwrap(),
        }
    }
    let index = state.view().applied_state().applied_index() + 1;
    state.commit(overlay.into_writes(), applied_state(index)).unwrap();
}

/// A state in format 2.
fn open(directory: &Path) -> State {
    let mut state = State::open(directory, &files(), &specs()).unwrap();
    (0..3).for_each(|_| commit(&mut state, []));
    state
}

fn file_bytes(state: &mut State) -> u64 {
    state.persist().unwrap();
    state.view().size().file_bytes()
}

/// Lengths near the size of a block, or far from any. Half of the values end in zeros.
fn random_value(random: &mut StdRng) -> Vec<u8> {
    let length = match random.random_range(0..4) {
        0 => random.random_range(0..1_000),
        1 => random.random_range(0..10_000),
        2 => (1 << random.random_range(13..18)) - random.random_range(15..18),
        _ => random.random_range(0..100_000),
    };
    let mut value = vec![0; length];
    let random_bytes = if random.random() { length } else { random.random_range(0..=length) };
    random.fill(&mut value[..random_bytes]);
    value
}

#[test]
fn compression_shrinks_the_file_but_not_what_the_quota_counts() {
    let directory = scratch();
    let mut state = open(directory.path());
    let rows = |first: u32| {
        (first..first + 2_000).map(|key| (key, Some(key.to_string().repeat(3_000).into_bytes())))
    };
    commit(&mut state, rows(1_000));
    assert!(file_bytes(&mut state) > 24_000_000, "format 2 has no compressed values");
    commit(&mut state, []);
    commit(&mut state, rows(3_000));
    assert!(file_bytes(&mut state) < 28_000_000);
    drop(state);

    let mut state = open(directory.path());
    let view = state.view();
    assert!(view.size().has_unpacked_rows() && view.size().in_use_bytes() > 48_000_000);
    assert!((24_000_000..25_000_000).contains(&view.size().needed_bytes()));
    let values = rows_of(&*view, ROWS).into_iter().map(|(_, _, value)| Some(value));
    assert!(values.eq(rows(1_000).chain(rows(3_000)).map(|(_, value)| value)));
    commit(&mut state, (3_000..5_000).map(|key| (key, None)));
    super::finish_removals(&mut state).unwrap();
    assert!((24_000_000..24_200_000).contains(&state.view().size().needed_bytes()));
}

#[test]
fn every_kind_of_read_returns_what_was_written() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut model = BTreeMap::new();
    for round in 0..150 {
        let rows: BTreeMap<_, _> = (0..random.random_range(1..12))
            .map(|_| {
                (
                    random.random_range(0..40),
                    random.random_bool(0.7).then(|| random_value(&mut random)),
                )
            })
            .collect();
        model.extend(rows.clone());
        commit(&mut state, rows);
        if round % 30 == 29 {
            state.persist().unwrap();
            drop(state);
            state = State::open(directory.path(), &files(), &specs()).unwrap();
        }
        let live =
            || model.iter().filter_map(|(key, value)| Some((key.to_be_bytes(), value.as_ref()?)));
        let (view, mut values) = (state.view(), live().map(|(_, value)| value));
        let keys: Vec<u8> = live().flat_map(|(key, _)| key).collect();
        let mut check = |value: &[u8]| {
            assert!(value == values.next().unwrap());
            ControlFlow::Continue(())
        };
        assert!(view.get_many(ROWS, &keys, 4, &mut check).unwrap());
        let mut rows = live().rev();
        let mut compare = |key: &[u8], value: &[u8]| {
            assert!(rows.next().is_some_and(|row| row.0 == key && row.1 == value));
            ControlFlow::Continue(())
        };
        view.scan(ROWS, b"", b"", true, &mut compare).unwrap();
        assert!(rows.next().is_none());
        if let Some((key, value)) = live().next() {
            assert!(view.get(ROWS, &key, &mut |found| assert!(found == value)).unwrap());
        }
    }
    state.persist().unwrap();
    // Deleted rows count until they are removed.
    while state.has_removals() {
        state.remove_slice().unwrap();
    }
    let bytes: usize = model.values().flatten().map(|value| 4 + value.len()).sum();
    assert_eq!(state.flushed.contents.totals.bytes, bytes as u64);
}

/// Large reads bypass redb, and see the last durable commit, which may be older or newer than their
/// view.
#[test]
fn views_keep_their_values_across_checkpoints() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = open(directory.path());
    let (mut model, mut views) = (BTreeMap::new(), Vec::new());
    for round in 0..300u32 {
        let rows: BTreeMap<_, _> = (0..if round == 0 { 300 } else { 6 })
            .map(|_| {
                (
                    random.random_range(0..300),
                    vec![random.random(); random.random_range(600..3_000)],
                )
            })
            .collect();
        commit(&mut state, rows.iter().map(|(key, value)| (*key, Some(value.clone()))));
        model.extend(rows);
        if random.random_bool(0.3) {
            state.persist().unwrap();
        }
        views.push((state.view(), model.clone()));
        views.drain(..views.len().saturating_sub(5));
        for (view, model) in [&views[0], &views[views.len() - 1]] {
            assert!(rows_of(&**view, ROWS).iter().map(|(.., value)| value).eq(model.values()));
        }
    }
}

#[test]
fn every_block_but_the_open_one_can_be_read_directly() {
    let mut state = State::open(Path::new(""), &in_memory(), &specs()).unwrap();
    (0..3).for_each(|_| commit(&mut state, []));
    commit(&mut state, (0..500).map(|key| (key, Some(vec![key as u8; 5_000]))));
    state.persist().unwrap();
    let file = state.view().file().clone();
    let mut reader = DirectReader::open(&file, "blocks").unwrap();
    let found: Vec<u8> =
        (0..).map_while(|block| reader.block(block).map(<[u8]>::to_vec)).flatten().collect();
    let written: Vec<u8> = (0..500).flat_map(|key| [key as u8; 5_000]).collect();
    assert!(written.starts_with(&found));
    assert!((1..8_192).contains(&(written.len() - found.len())), "only the open block is missing");
}

#[test]
fn remembered_place_of_a_deleted_block_never_yields_another() {
    let mut state = State::open(Path::new(""), &in_memory(), &specs()).unwrap();
    (0..3).for_each(|_| commit(&mut state, []));
    let mut first_block_after = |byte: u8| {
        commit(&mut state, (0..100).map(|key| (key, Some(vec![byte; 5_000]))));
        state.persist().unwrap();
        let file = state.view().file().clone();
        DirectReader::open(&file, "blocks").unwrap().block(0).map(|block| block[0])
    };
    assert_eq!(first_block_after(0), Some(0));
    // Its page stays readable until it is reused.
    let later: Vec<_> = (1..20).map(first_block_after).collect();
    assert!(later.iter().flatten().all(|byte| *byte == 0), "{later:?}");
    assert_eq!(later.last(), Some(&None));
}

#[test]
fn deletion_lowers_the_size_in_use_at_once_but_not_the_peak() {
    let directory = scratch();
    let mut state = open(directory.path());
    let empty = state.view().size().in_use_bytes();
    commit(&mut state, [(1, Some(vec![1; 100_000]))]);
    state.persist().unwrap();
    let full = state.view().size().in_use_bytes();
    commit(&mut state, [(1, None)]);
    assert_eq!(state.view().size().in_use_bytes(), empty);
    state.persist().unwrap();
    drop(state);
    assert_eq!(open(directory.path()).view().size().peak_bytes(), full);
}

#[test]
fn value_that_looks_like_a_pointer_is_a_value() {
    let mut state = State::open(Path::new(""), &in_memory(), &specs()).unwrap();
    (0..3).for_each(|_| commit(&mut state, [(1, Some(vec![1; 1_000]))]));
    state.persist().unwrap();
    let forged = [&state.flushed.contents.marker().unwrap()[..], &[0; 10], &[9, 0, 0, 0]].concat();
    commit(&mut state, [(1, Some(forged.clone()))]);
    state.persist().unwrap();
    assert_eq!(rows_of(&*state.view(), ROWS)[0].2, forged);
}

#[test]
fn file_is_barely_larger_than_the_values_at_any_size() {
    const PAYLOAD: usize = 12 << 20;
    for length in [1_000, 1_400, 2_049, 4_097, 8_400, 16_385, 33_000, 100_000, 1 << 20] {
        let directory = scratch();
        let mut state = open(directory.path());
        let keys: Vec<u32> = (0..(PAYLOAD / length) as u32).collect();
        for batch in keys.chunks((200_000 / length).max(1)) {
            commit(&mut state, batch.iter().map(|key| (*key, Some(vec![7; length]))));
        }
        let factor = file_bytes(&mut state) as f64 / (keys.len() * length) as f64;
        assert!(factor < 1.1, "{factor} times the payload with values of {length} bytes");
    }
}

#[test]
fn file_levels_off_while_rows_are_replaced() {
    let (directory, mut random) = (scratch(), StdRng::seed_from_u64(seed()));
    let mut state = open(directory.path());
    let mut sizes = Vec::new();
    for _ in 0..20 {
        for batch in 0..10 {
            // Neighbours in a block are replaced in different transactions.
            let keys = (0..20).map(|row| row * 10 + batch);
            commit(
                &mut state,
                keys.map(|key| (key, Some(vec![7; random.random_range(2_000..20_000)]))),
            );
        }
        sizes.push(file_bytes(&mut state));
    }
    assert!(sizes[19] < sizes[4] * 3 / 2, "{sizes:?}");
}

#[test]
fn defragmentation_packs_the_rows_of_format_1() {
    let directory = scratch();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    commit(&mut state, (0..2_100).map(|key| (key, Some(vec![key as u8; 8_400]))));
    (0..2).for_each(|_| commit(&mut state, []));
    let (before, rows) = (file_bytes(&mut state), rows_of(&*state.view(), ROWS));
    assert!(state.view().size().has_unpacked_rows());
    let mut work = state.begin_defragment().unwrap();
    work.copy().unwrap();
    let view = state.finish_defragment(work).unwrap();
    assert!(rows_of(&*view, ROWS) == rows && !view.size().has_unpacked_rows());
    assert!(view.size().file_bytes() < before * 6 / 10, "{:?} after {before}", view.size());
}
