//! The budget knows the free space in real files, and releasing it loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::{ROWS, applied_state, rows_of, seed, specs};
use crate::budget::{DataFile, Purpose, occupied_bytes};
use crate::data_dir::{LOG, STATE};
use crate::file::Backend;
use crate::state::upkeep::space::Space;
use crate::{DiskBudget, FileOpener, Log, LogBatch, State, View, unsynced_files};

const MIB: u64 = 1 << 20;

type Rows = BTreeMap<u32, Vec<u8>>;

fn budget_in(directory: &TempDir, quota_bytes: Option<u64>) -> DiskBudget {
    DiskBudget::open(directory.path(), &directory.path().join(LOG), quota_bytes).unwrap()
}

fn directory_with_budget() -> (TempDir, DiskBudget) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join(LOG), "").unwrap();
    let budget = budget_in(&directory, None);
    (directory, budget)
}

/// A state, and the rows that it must have.
struct Trial {
    state: State,
    space: Space,
    directory: TempDir,
    rows: Rows,
    next_key: u32,
    random: StdRng,
}

impl Trial {
    fn new() -> Self {
        Self::with_cache(1 << 20..=1 << 20)
    }

    fn with_cache(cache: std::ops::RangeInclusive<usize>) -> Self {
        let (directory, budget) = directory_with_budget();
        let state =
            State::open_within(directory.path(), &unsynced_files(), &specs(), cache, budget);
        let random = StdRng::seed_from_u64(seed());
        Self {
            state: state.unwrap(),
            space: Space::default(),
            directory,
            rows: Rows::new(),
            next_key: 0,
            random,
        }
    }

    fn append(&mut self, count: usize, value_bytes: usize) {
        let mut overlay = self.state.overlay();
        for _ in 0..count {
            let mut value = vec![0; value_bytes];
            self.random.fill(&mut value[..]);
            overlay.put(ROWS, &self.next_key.to_be_bytes(), &value).unwrap();
            self.rows.insert(self.next_key, value);
            self.next_key += 1;
        }
        self.state.commit(overlay.into_writes(), applied_state(10)).unwrap();
    }

    /// Deletes and removes rows as the apply thread does.
    fn delete_every(&mut self, nth: usize) {
        let mut overlay = self.state.overlay();
        for key in Vec::from_iter(self.rows.keys().copied().step_by(nth)) {
            overlay.delete(ROWS, &key.to_be_bytes()).unwrap();
            self.rows.remove(&key);
        }
        self.state.commit(overlay.into_writes(), applied_state(10)).unwrap();
        while self.state.has_removals() {
            self.state.remove_slice().unwrap();
            self.persist_if_due();
        }
    }

    fn persist_if_due(&mut self) {
        if self.state.has_rewritten_much() {
            self.state.persist().unwrap();
        }
    }

    /// The pages in use, and the size of the file, once checkpoints have freed all they can.
    fn settled_bytes(&mut self) -> (u64, u64) {
        self.state.persist().unwrap();
        self.state.persist().unwrap();
        self.space.search(&mut self.state).unwrap();
        self.state.budget().measure();
        let file_bytes = occupied_bytes(&self.directory.path().join(STATE)).unwrap();
        (self.state.budget().in_use_bytes(DataFile::State), file_bytes)
    }
}

fn assert_holds(view: &View, rows: &Rows) {
    let expected =
        rows.iter().map(|(key, value)| (ROWS, key.to_be_bytes().to_vec(), value.clone()));
    assert!(rows_of(view, ROWS).into_iter().eq(expected));
}

#[test]
fn released_pages_are_in_no_view_and_no_checkpoint() {
    let mut trial = Trial::with_cache(1 << 10..=1 << 20);
    let mut reopened = 0;
    let mut old = (trial.state.view(), Rows::new());
    let mut durable = Rows::new();
    let mut releases = 0;
    for _ in 0..300 {
        let size = trial.random.random_range(0..4);
        match trial.random.random_range(0..8) {
            0..3 => trial.append([900, 300, 60, 3][size], [30, 400, 3_000, 150_000][size]),
            3 => {
                // Its last checkpoint is then known.
                trial.delete_every(size + 1);
                trial.state.persist().unwrap();
                durable = trial.rows.clone();
            }
            4 => _ = trial.space.repack_slice(&mut trial.state).unwrap(),
            5 => {
                trial.state.persist_in_background(drop).unwrap();
                durable = trial.rows.clone();
                if trial.random.random_bool(0.7) {
                    old = (trial.state.view(), trial.rows.clone());
                }
                reopened += u32::from(trial.state.grow_cache().unwrap().is_some());
            }
            6 => old = (trial.state.view(), trial.rows.clone()),
            _ => {
                trial.state.wait_for_disk().unwrap();
                let crashed = tempfile::tempdir().unwrap();
                fs::copy(trial.directory.path().join(STATE), crashed.path().join(STATE)).unwrap();
                let recovered = State::open(crashed.path(), &unsynced_files(), &specs()).unwrap();
                assert_holds(&recovered.view(), &durable);
            }
        }
        trial.space.search(&mut trial.state).unwrap();
        if trial.random.random() {
            releases += u32::from(trial.state.budget().release_all());
        }
        assert_holds(&old.0, &old.1);
        assert_holds(&trial.state.view(), &trial.rows);
    }
    assert!(releases > 0, "no page was found free");
    assert!(reopened > 0, "the cache never grew");
}

#[test]
fn search_finds_nearly_all_scattered_free_pages() {
    let mut trial = Trial::new();
    trial.append(40_000, 300);
    trial.settled_bytes();
    trial.delete_every(4);
    while trial.space.repack_slice(&mut trial.state).unwrap() {
        trial.state.persist().unwrap();
    }
    let (in_use, _) = trial.settled_bytes();
    assert!(in_use < 30_000 * 340 + MIB / 2, "{in_use} bytes are in use");
}

#[test]
fn reserve_is_made_of_whole_files_and_replaces_that_of_release_0_6() {
    let (directory, _) = directory_with_budget();
    let (single, files) = (directory.path().join("reserve"), directory.path().join("reserve.d"));
    fs::write(&single, vec![1; 12 << 20]).unwrap();
    let budget = budget_in(&directory, None);
    budget.maintain().unwrap();
    assert!(budget.holds_reserve() && !single.exists());
    assert!(occupied_bytes(&files).unwrap() >= 12 * MIB);
    assert_eq!(fs::read_dir(files).unwrap().count(), 24);
}

/// A file on a disk on which another program takes all space that is released.
#[derive(Debug)]
struct FullFile;

impl Backend for FullFile {
    fn len(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn read(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }
}

#[test]
fn only_the_log_takes_the_last_of_the_reserve() {
    let (directory, _) = directory_with_budget();
    let (single, files) = (directory.path().join("reserve"), directory.path().join("reserve.d"));
    fs::write(&single, vec![1; 12 << 20]).unwrap();
    let budget = budget_in(&directory, None);
    let full: FileOpener = Arc::new(|_| Ok(Box::new(FullFile)));
    let left_after = |purpose, name| {
        let file = budget.opener(&full, purpose)(&directory.path().join(name)).unwrap();
        assert_eq!(file.write(0, &[1]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        occupied_bytes(&single).unwrap() + occupied_bytes(&files).unwrap()
    };
    assert_eq!(left_after(Purpose::Optional, "copy"), 12 * MIB);
    assert_eq!(left_after(Purpose::Replacement, "snapshot"), MIB);
    assert_eq!(left_after(Purpose::Essential(DataFile::State), STATE), MIB / 2);
    assert_eq!(left_after(Purpose::Essential(DataFile::Log), LOG), 0);
}

#[test]
fn copy_for_a_dry_run_is_not_mistaken_for_the_state() {
    let mut trial = Trial::new();
    trial.append(100, 100_000);
    trial.settled_bytes();
    trial.delete_every(1);
    let (in_use, _) = trial.settled_bytes();
    assert!(in_use < MIB, "{in_use} bytes are in use");
    let (budget, other) = (trial.state.budget(), tempfile::tempdir().unwrap());
    let opener = budget.opener(&unsynced_files(), Purpose::Optional);
    drop(State::open(other.path(), &opener, &specs()).unwrap());
    budget.measure();
    assert_eq!(budget.in_use_bytes(DataFile::State), in_use);
}

#[test]
fn old_view_must_end_once_the_files_reach_the_bound_of_the_quota() {
    let (directory, _) = directory_with_budget();
    let budget = budget_in(&directory, Some(MIB));
    assert_eq!(budget.check_pinned(50 * MIB), Ok(()));
    let opener = budget.opener(&unsynced_files(), Purpose::Essential(DataFile::State));
    let state = opener(&directory.path().join(STATE)).unwrap();
    state.write(0, &vec![1; 80 << 20]).unwrap();
    budget.measure();
    assert_eq!(budget.check_pinned(50 * MIB), Err(crate::MustEnd::AtBound));
    assert_eq!(budget.check_pinned(MIB), Ok(()));
}

#[test]
fn removal_needs_a_few_megabytes_at_any_size() {
    for batches in [6, 24] {
        let mut trial = Trial::new();
        (0..batches).for_each(|_| trial.append(5_000, 400));
        let (_, before) = trial.settled_bytes();
        trial.delete_every(6);
        let (_, after) = trial.settled_bytes();
        assert!(after < before + 2 * crate::limits::REWRITTEN_BYTES, "from {before} to {after}");
    }
}

#[test]
fn repacking_frees_what_half_empty_pages_and_blocks_hold() {
    for value_bytes in [200, 2_000] {
        let mut trial = Trial::new();
        trial.append(12_000_000 / value_bytes, value_bytes);
        let (full, _) = trial.settled_bytes();
        trial.delete_every(2);
        while trial.space.repack_slice(&mut trial.state).unwrap() {
            trial.persist_if_due();
        }
        let (repacked, _) = trial.settled_bytes();
        assert!(repacked < full * 6 / 10, "{value_bytes}: from {full} to {repacked}");
        assert_holds(&trial.state.view(), &trial.rows);
    }
}

#[test]
fn old_view_pins_what_was_removed_after_it() {
    let mut trial = Trial::new();
    trial.append(100, 100_000);
    let view = trial.state.view();
    trial.delete_every(1);
    assert!(trial.settled_bytes().0 > 9 * MIB && !trial.space.has_pages_to_free(&trial.state));
    assert!(trial.state.budget().pins().pinned_bytes() > 9 * MIB);
    drop(view);
    assert!(trial.space.has_pages_to_free(&trial.state));
    assert!(trial.settled_bytes().0 < MIB && !trial.space.has_pages_to_free(&trial.state));
}

#[test]
fn fixed_part_of_the_log_keeps_its_space() {
    const SEGMENT: u64 = 1 << 16;
    const FIXED: u64 = crate::limits::LOG_FIXED_SEGMENTS * SEGMENT;
    let (directory, budget) = directory_with_budget();
    let open =
        || Log::open_with_segments(directory.path(), &unsynced_files(), budget.clone(), SEGMENT);
    let occupied = || occupied_bytes(&directory.path().join(LOG)).unwrap();
    let (mut log, _) = open().unwrap();
    assert!(occupied() < SEGMENT, "opening has changed the file");
    log.write(&LogBatch::default()).unwrap();
    assert!(occupied() >= FIXED && budget.log_spare_bytes() > FIXED - SEGMENT);
    // One entry for each segment. A log of such large frames otherwise grows by holes.
    for index in 0..40 {
        let entries = vec![(index, Bytes::from(vec![1; 40_000]))];
        log.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
    }
    assert_eq!(budget.log_spare_bytes(), 0);
    let purge = LogBatch { purge_through: Some((39, Bytes::new())), ..LogBatch::default() };
    log.write(&purge).unwrap();
    assert!(budget.release_all());
    assert!(occupied() >= FIXED + 40_000 && budget.log_spare_bytes() == FIXED);
    drop(log);
    assert_eq!(open().unwrap().1.purged, purge.purge_through);
    assert_eq!(budget.log_spare_bytes(), FIXED);
}

#[test]
fn log_is_recovered_after_its_unused_pages_were_released() {
    let (directory, budget) = directory_with_budget();
    let open =
        || Log::open_with_segments(directory.path(), &unsynced_files(), budget.clone(), 1 << 16);
    let mut random = StdRng::seed_from_u64(seed());
    let (mut log, _) = open().unwrap();
    let mut entries = Vec::new();
    for index in 0..600_u64 {
        let entry = (index, Bytes::from(vec![index as u8 | 1; random.random_range(1..20_000)]));
        entries.push(entry.clone());
        let mut batch = LogBatch { entries: vec![entry], ..LogBatch::default() };
        if index % 100 == 99 {
            batch.purge_through = Some((index - 5, Bytes::new()));
            entries.retain(|(kept, _)| *kept > index - 5);
        }
        log.write(&batch).unwrap();
        budget.release_all();
        if random.random_ratio(1, 20) {
            drop(log);
            (log, _) = open().unwrap();
            assert_eq!(log.corrected_bits(), 0);
        }
        assert!(log.reader().read(0..u64::MAX, usize::MAX).unwrap() == entries, "at {index}");
    }
    assert!(occupied_bytes(&directory.path().join(LOG)).unwrap() < MIB * 2 / 3);
}
