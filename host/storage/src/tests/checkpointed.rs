//! Reads of rows that bypass redb: their results, and the pages that they read.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{ROWS, applied_state, finish_removals, seed, specs};
use crate::testing::disk::Disk;
use crate::{ChecksumRequest, State, Tables, View};

type Model = BTreeMap<u32, Vec<u8>>;

fn commit(state: &mut State, model: &mut Model, rows: Vec<(u32, Option<Vec<u8>>)>) {
    let mut overlay = state.overlay();
    for (key, value) in rows {
        match value {
            Some(value) => {
                overlay.put(ROWS, &key.to_be_bytes(), &value).unwrap();
                model.insert(key, value);
            }
            None => {
                overlay.delete(ROWS, &key.to_be_bytes()).unwrap();
                model.remove(&key);
            }
        }
    }
    let index = state.view().applied_state().applied_index() + 10;
    state.commit(overlay.into_writes(), applied_state(index)).unwrap();
}

/// A state whose checkpoint has a small row for each even key below `2 * rows`.
fn filled(disk: &Disk, rows: u32, cache_bytes: usize) -> (State, Model) {
    let cache = cache_bytes..=cache_bytes;
    let mut state = State::open_with_cache(Path::new(""), &disk.opener(), &specs(), cache).unwrap();
    let mut model = Model::new();
    let rows = (0..rows).map(|key| (2 * key, Some(key.to_le_bytes().repeat(50))));
    commit(&mut state, &mut model, rows.collect());
    state.persist().unwrap();
    (state, model)
}

/// The values that `get_many` visits, and whether it has found all.
fn list(view: &View, keys: &[u32]) -> (Vec<Vec<u8>>, bool) {
    let keys = Vec::from_iter(keys.iter().flat_map(|key| key.to_be_bytes()));
    let mut values = Vec::new();
    let found = view.get_many(ROWS, &keys, size_of::<u32>(), &mut |value| {
        values.push(value.to_vec());
        ControlFlow::Continue(())
    });
    (values, found.unwrap())
}

fn shuffled(model: &Model, count: usize, random: &mut StdRng) -> Vec<u32> {
    let mut keys = Vec::from_iter(model.keys().copied());
    keys.partial_shuffle(random, count).0.to_vec()
}

fn compare(view: &View, model: &Model, random: &mut StdRng) {
    let mut keys = shuffled(model, 200, random);
    let expected = Vec::from_iter(keys.iter().map(|key| model[key].clone()));
    let missing = (random.random_range(0..5_000) * 2..).step_by(2);
    keys.extend(missing.filter(|key| !model.contains_key(key)).take(1));
    assert!(list(view, &keys) == (expected, false));

    let [start, end] = [0..6_000, 3_000..9_000].map(|it| random.random_range::<u32, _>(it));
    let end = if random.random() { &end.to_be_bytes()[..] } else { &[] };
    let rows = if random.random() { u32::MAX } else { random.random_range(0..500) };
    let request = ChecksumRequest { start: &start.to_be_bytes(), end, rows, bytes: u32::MAX };
    assert_eq!(view.checksum(ROWS, &request), request.by_scan(view, ROWS));
}

/// Rows are put, overwritten and deleted above a random key. Old views outlive the pages of their checkpoint.
#[test]
fn rows_are_those_of_the_view_whatever_has_changed_since_the_checkpoint() {
    let random = &mut StdRng::seed_from_u64(seed());
    let (mut state, mut model) = filled(&Disk::default(), 4_000, 0);
    let mut views = Vec::new();
    for _ in 0..60 {
        let lowest = random.random_range(0..8_200);
        let share_of_puts = [0.0, 0.5, 1.0][random.random_range(0..3)];
        let rows = (0..random.random_range(1..100)).map(|_| {
            let value = vec![random.random(); random.random_range(0..700)];
            (random.random_range(lowest..8_400), random.random_bool(share_of_puts).then_some(value))
        });
        commit(&mut state, &mut model, rows.collect());
        match random.random_range(0..4) {
            0 => drop(state.persist().unwrap()),
            1 => finish_removals(&mut state).unwrap(),
            _ => {}
        }
        views.push((state.view(), model.clone()));
        views.drain(..views.len().saturating_sub(8));
        for (view, model) in [&views[0], &views[views.len() - 1]] {
            compare(view, model, random);
        }
    }
}

#[test]
fn scattered_rows_bypass_the_cache_until_they_are_listed_often() {
    let (disk, random) = (Disk::default(), &mut StdRng::seed_from_u64(seed()));
    let (mut state, mut model) = filled(&disk, 80_000, 2 << 20);
    // Rows that were appended since the checkpoint do not prevent it.
    commit(&mut state, &mut model, (0..2_000).map(|it| (200_000 + it, Some(vec![1]))).collect());
    let (view, keys) = (state.view(), shuffled(&model, 100, random));
    let expected = Vec::from_iter(keys.iter().map(|key| model[key].clone()));
    let misses = view.file().cache_misses();
    assert!(list(&view, &keys) == (expected, true));
    let misses = view.file().cache_misses() - misses;
    assert!(misses < 60, "redb has read {misses} pages for 100 rows");

    (0..40).for_each(|_| drop(list(&view, &keys)));
    disk.take_counts();
    list(&view, &keys);
    let reads = disk.take_counts().reads;
    assert!(reads < 50, "{reads} reads for 100 rows that were listed before");
}

#[test]
fn checksum_of_unchanged_rows_bypasses_the_cache() {
    let (state, _) = filled(&Disk::default(), 4_000, 0);
    let (view, request) =
        (state.view(), ChecksumRequest { start: &[], end: &[], rows: u32::MAX, bytes: u32::MAX });
    let misses = view.file().cache_misses();
    assert_eq!(view.checksum(ROWS, &request).unwrap().rows, 4_000);
    let misses = view.file().cache_misses() - misses;
    assert!(misses < 20, "redb has read {misses} of more than 200 pages");
}
