//! Deleted rows that are still in the file are invisible, whatever happens before their pass ends.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{ROWS, applied_state, rows_of, seed, specs};
use crate::testing::install;
use crate::{ChecksumRequest, State, Tables, files, snapshot};

/// A state, and the rows that it must have.
struct Trial {
    state: State,
    rows: BTreeMap<[u8; 4], Vec<u8>>,
    index: u64,
    next_key: u32,
    random: StdRng,
}

impl Trial {
    fn new(directory: &Path) -> Self {
        let state = State::open(directory, &files(), &specs()).unwrap();
        let random = StdRng::seed_from_u64(seed());
        Self { state, rows: BTreeMap::new(), index: 10, next_key: 0, random }
    }

    fn commit(&mut self, deleted: &[u32], put: impl IntoIterator<Item = u32>) {
        let mut overlay = self.state.overlay();
        for key in deleted.iter().map(|number| number.to_be_bytes()) {
            overlay.delete(ROWS, &key).unwrap();
            self.rows.remove(&key);
        }
        for key in put.into_iter().map(u32::to_be_bytes) {
            // The longer values are stored in blocks.
            let length = if self.random.random_ratio(1, 10) { 3_000 } else { 40 };
            let value = Vec::from_iter((0..length).map(|_| self.random.random_range(b'a'..b'e')));
            overlay.put(ROWS, &key, &value).unwrap();
            self.rows.insert(key, value);
        }
        self.index += 1;
        self.state.commit(overlay.into_writes(), applied_state(self.index)).unwrap();
    }

    fn append(&mut self, deleted: &[u32], count: u32) {
        self.next_key += count;
        self.commit(deleted, self.next_key - count..self.next_key);
    }

    fn old_keys(&mut self, count: usize) -> Vec<u32> {
        Vec::from_iter((0..count).map(|_| self.random.random_range(0..self.next_key)))
    }

    fn check(&mut self) {
        let view = self.state.view();
        let expected = self.rows.iter().map(|(key, value)| (ROWS, key.to_vec(), value.clone()));
        assert!(rows_of(&*view, ROWS).into_iter().eq(expected), "at {}", self.index);
        assert_eq!(view.count(ROWS, b"", b"").unwrap(), self.rows.len() as u64);
        for key in self.old_keys(20).into_iter().map(u32::to_be_bytes) {
            let expected = self.rows.get(&key).cloned();
            let mut found = None;
            view.get(ROWS, &key, &mut |value| found = Some(value.to_vec())).unwrap();
            assert_eq!(found, expected);
            let exists = view.get_many(ROWS, &key, 4, &mut |_| ControlFlow::Continue(()));
            assert_eq!(exists.unwrap(), expected.is_some());
            assert_eq!(view.count(ROWS, &key, b"").unwrap(), self.rows.range(key..).count() as u64);
        }
        let start = self.old_keys(1)[0].to_be_bytes();
        let request = ChecksumRequest { start: &start, end: b"", rows: 500, bytes: 100_000 };
        assert_eq!(view.checksum(ROWS, &request).unwrap(), request.by_scan(&*view, ROWS).unwrap());
    }
}

#[test]
fn views_equal_a_model_through_passes_restarts_and_copies() {
    compare_with_model(|_| ());
}

#[test]
fn views_equal_that_model_while_transactions_are_queued() {
    compare_with_model(|state| state.write_in_background().unwrap());
}

fn compare_with_model(set_up: fn(&mut State)) {
    let directory = tempfile::tempdir().unwrap();
    let mut trial = Trial::new(directory.path());
    set_up(&mut trial.state);
    trial.append(&[], 3_000);
    for _ in 0..90 {
        match trial.random.random_range(0..17) {
            0..7 => {
                let deleted = trial.old_keys(400);
                trial.append(&deleted, 200);
            }
            7 | 8 => trial.append(&[], 3),
            9..12 if trial.state.has_removals() => trial.state.remove_slice().unwrap(),
            12 => {
                trial.state.persist().unwrap();
                drop(trial.state);
                trial.state = State::open(directory.path(), &files(), &specs()).unwrap();
                set_up(&mut trial.state);
            }
            15 => trial.state.take_written().unwrap(),
            13 => {
                let mut work = trial.state.begin_defragment().unwrap();
                work.copy().unwrap();
                let deleted = trial.old_keys(400);
                trial.append(&deleted, 5);
                trial.state.finish_defragment(work).unwrap();
            }
            14 => {
                let copy = directory.path().join("snapshot");
                snapshot::write(&trial.state.view(), &copy).unwrap();
                install(&mut trial.state, &copy).unwrap();
            }
            // A repair puts rows again that were deleted.
            _ => {
                let repaired = trial.old_keys(5);
                trial.commit(&[], repaired);
            }
        }
        trial.check();
    }
}

#[test]
fn space_is_freed_when_the_pass_ends() {
    let directory = tempfile::tempdir().unwrap();
    let mut trial = Trial::new(directory.path());
    trial.append(&[], 5_000);
    let full = trial.state.view().size().in_use_bytes();
    trial.commit(&Vec::from_iter(0..4_900), []);
    assert!(!trial.state.view().has_freed(trial.index));
    assert!(trial.state.view().has_freed(trial.index - 1));
    super::finish_removals(&mut trial.state).unwrap();
    let view = trial.state.view();
    assert!(view.has_freed(trial.index));
    assert!(view.size().in_use_bytes() < full / 10, "{:?} of {full}", view.size());
    trial.check();
}
