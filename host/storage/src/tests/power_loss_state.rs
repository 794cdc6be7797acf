//! The state's workload and model for the power loss tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use xxhash_rust::xxh3::Xxh3;

use super::power_loss::{Expectation, Work};
use super::{INDEX, OTHER, ROWS, applied_state, durable_rows, rows_of, specs};
use crate::testing::disk::Disk;
use crate::{AppliedId, State, StorageError, TableId, View};

/// Rows by table and key.
type Model = BTreeMap<(TableId, Vec<u8>), Vec<u8>>;

/// The hash of the rows after each commit, starting with the empty state.
#[derive(Clone)]
pub struct StateExpected {
    commits: Arc<Mutex<Vec<u128>>>,
    /// The last commit that `persist` made durable.
    persisted: usize,
}

fn sum<'a>(rows: impl Iterator<Item = (TableId, &'a [u8], &'a [u8])>) -> u128 {
    let mut sum = Xxh3::new();
    for (table, key, value) in rows {
        for number in [table as usize, key.len(), value.len()] {
            sum.update(&number.to_le_bytes());
        }
        sum.update(key);
        sum.update(value);
    }
    sum.digest128()
}

fn sum_of_model(model: &Model) -> u128 {
    sum(model.iter().map(|((table, key), value)| (*table, key.as_slice(), value.as_slice())))
}

fn sum_of_view(view: &View) -> u128 {
    let rows = durable_rows(view);
    sum(rows.iter().map(|(table, key, value)| (*table, key.as_slice(), value.as_slice())))
}

fn open(disk: &Disk) -> Result<State, String> {
    let opened = State::open(Path::new(""), &disk.opener(), &specs());
    opened.map_err(|error| format!("failed to open: {error}"))
}

impl Expectation for StateExpected {
    fn check(&self, disk: &Disk, write_on: bool) -> Result<(), String> {
        let mut state = open(disk)?;
        let view = state.view();
        let found = view.applied_state().applied.map_or(0, |applied| applied.index as usize);
        let commits = self.commits.lock().clone();
        if found < self.persisted {
            return Err(format!("commit {} is lost, this is {found}", self.persisted));
        }
        let expected = commits.get(found).ok_or("it is at a commit that was never made")?;
        if found > 0 && *view.applied_state() != applied_state(found as u64) {
            return Err(format!("its applied state is not that of commit {found}"));
        }
        if sum_of_view(&view) != *expected {
            return Err(format!("rows of commit {found} are lost or wrong"));
        }
        // The derived table has the keys of `ROWS`.
        if state.load_derived().map_err(|error| error.to_string())? {
            let keys = |table| rows_of(&*state.view(), table).into_iter().map(|(_, key, _)| key);
            if !keys(INDEX).eq(keys(ROWS)) {
                return Err(format!("the saved derived table is not that of commit {found}"));
            }
        }
        super::finish_removals(&mut state).map_err(|error| error.to_string())?;
        let bytes =
            durable_rows(&*state.view()).into_iter().map(|(_, key, value)| key.len() + value.len());
        if sum_of_view(&state.view()) != *expected {
            return Err("removing the deleted rows changes others".to_owned());
        }
        if bytes.sum::<usize>() as u64 != state.flushed.contents.totals.bytes {
            return Err("it reports the wrong total row size".to_owned());
        }
        if !write_on {
            return Ok(());
        }
        let mut overlay = state.overlay();
        overlay.put(ROWS, b"after", b"the power cut").map_err(|error| error.to_string())?;
        let failed = |error: crate::StorageError| error.to_string();
        let after =
            state.commit(overlay.into_writes(), applied_state(1_000_000)).map_err(failed)?;
        state.persist().map_err(failed)?;
        let image = disk.current();
        let reopened = open(&Disk::holding(image))?;
        if sum_of_view(&reopened.view()) != sum_of_view(&after) {
            return Err("what was written after the power cut is lost".to_owned());
        }
        Ok(())
    }
}

pub struct StateWork {
    state: State,
    model: Model,
    expected: Arc<Mutex<Option<StateExpected>>>,
    commits: Arc<Mutex<Vec<u128>>>,
}

impl Work for StateWork {
    type Expected = StateExpected;

    fn start(disk: &Disk, expected: Arc<Mutex<Option<StateExpected>>>) -> Self {
        let mut state = open(disk).expect("a new state");
        state.rebuild(Ok::<_, StorageError>).expect("empty derived tables");
        state.write_in_background().expect("a thread");
        let model = Model::new();
        let commits = Arc::new(Mutex::new(vec![sum_of_model(&model)]));
        *expected.lock() = Some(StateExpected { commits: commits.clone(), persisted: 0 });
        Self { state, model, expected, commits }
    }

    fn step(&mut self, random: &mut StdRng) {
        if random.random_bool(0.2) {
            self.state.take_written().expect("the disk works");
        }
        if self.state.has_removals() && random.random() {
            self.state.remove_slice().expect("the disk works");
        }
        for _ in 0..random.random_range(0..6) {
            self.commit(random);
        }
        if random.random_bool(0.3) {
            self.state.save_derived_step().expect("the disk works");
        }
        if random.random_bool(0.2) {
            let (commits, expected) = (self.commits.clone(), self.expected.clone());
            let on_disk = move |applied: Result<Option<AppliedId>, StorageError>| {
                let applied = applied.expect("the disk works");
                let persisted = applied.map_or(0, |applied| applied.index as usize);
                *expected.lock() = Some(StateExpected { commits, persisted });
            };
            self.state.persist_in_background(on_disk).expect("the disk works");
        } else if random.random_bool(0.5) {
            let last = self.commits.lock().len() - 1;
            let applied = self.state.persist().expect("the disk works");
            assert_eq!(applied.map_or(0, |applied| applied.index), last as u64);
            let commits = self.commits.clone();
            *self.expected.lock() = Some(StateExpected { commits, persisted: last });
        }
    }
}

impl StateWork {
    fn commit(&mut self, random: &mut StdRng) {
        let mut overlay = self.state.overlay();
        for _ in 0..random.random_range(0..30) {
            let tables: &[_] = if random.random_bool(0.8) { &[ROWS, INDEX] } else { &[OTHER] };
            let table = tables[0];
            let key = vec![b'k'; random.random_range(0..3)];
            let key = [key, random.random_range(0..300u16).to_be_bytes().to_vec()].concat();
            match random.random_range(0..20) {
                0 => {
                    let end = [key.clone(), vec![random.random()]].concat();
                    for table in tables {
                        overlay.delete_range(*table, &key, &end).expect("the table exists");
                    }
                    self.model.retain(|(of, row), _| {
                        *of != table || row.as_slice() < &key[..] || row.as_slice() >= &end[..]
                    });
                }
                1..=4 => {
                    for table in tables {
                        overlay.delete(*table, &key).expect("the table exists");
                    }
                    self.model.remove(&(table, key));
                }
                _ => {
                    let long = random.random_bool(0.02);
                    let length = random.random_range(0..if long { 40_000 } else { 700 });
                    let mut value = vec![0; length];
                    random.fill(value.as_mut_slice());
                    for table in tables {
                        overlay.put(*table, &key, &value).expect("the table exists");
                    }
                    self.model.insert((table, key), value);
                }
            }
            overlay.finish_entry();
        }
        let index = {
            let mut commits = self.commits.lock();
            commits.push(sum_of_model(&self.model));
            commits.len() as u64 - 1
        };
        let view =
            self.state.commit(overlay.into_writes(), applied_state(index)).expect("the disk works");
        assert_eq!(view.applied_state().applied.map(|applied| applied.index), Some(index));
    }
}
