//! Damaged state pages are found by reads or the scrub, reported once, and replaced by a snapshot.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::channel;

use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::{OTHER, ROWS, applied_state, durable_rows, scratch, specs};
use crate::state::file::database::open_database;
use crate::testing::install;
use crate::{Scrub, State, StorageError, Tables, files, snapshot};

pub fn flip(path: &Path, offset: u64, bit: u8) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset).unwrap();
}

/// Flips a bit in every copy of these bytes.
fn flip_in(path: &Path, bytes: &[u8]) {
    let content = fs::read(path).unwrap();
    let places = content.windows(bytes.len()).enumerate().filter(|(_, found)| *found == bytes);
    assert!(
        places.map(|(at, _)| flip(path, at as u64, 0)).count() > 0,
        "the bytes are not in the file"
    );
}

fn value(number: u32) -> Vec<u8> {
    format!("value {number:06} {}", "v".repeat(200)).into_bytes()
}

fn put(state: &mut State, numbers: std::ops::Range<u32>) -> Result<(), StorageError> {
    let mut overlay = state.overlay();
    for number in numbers {
        let table = if number % 10 == 9 { OTHER } else { ROWS };
        overlay.put(table, &number.to_be_bytes(), &value(number))?;
    }
    let index = state.view().applied_state().applied_index() + 1;
    state.commit(overlay.into_writes(), applied_state(index))?;
    state.persist().map(drop)
}

/// A freshly opened state with two levels of branch pages, none of them cached.
fn reopened(directory: &Path) -> State {
    let open = || State::open(directory, &files(), &specs()).unwrap();
    put(&mut open(), 0..5_000).unwrap();
    open()
}

/// Runs a full scrub pass. Returns the number of bytes read.
pub fn scrub_pass(directory: &Path, state: &State) -> Result<u64, StorageError> {
    let (mut scrub, mut bytes) = (Scrub::new(directory, state.views()), 0);
    loop {
        let step = scrub.step(64 << 10)?;
        bytes += step.bytes;
        if step.ends_pass {
            return Ok(bytes);
        }
    }
}

#[test]
fn damaged_page_is_detected_on_read_and_replaced_by_a_snapshot() {
    let directory = scratch();
    let (path, healthy) = (directory.path().join("state.redb"), directory.path().join("healthy"));
    let state = reopened(directory.path());
    let rows = durable_rows(&*state.view());
    snapshot::write(&state.view(), &healthy).unwrap();
    drop(state);
    flip_in(&path, &value(1_234));

    let mut state =
        State::open(directory.path(), &files(), &specs()).expect("that page is not read");
    let (sender, reports) = channel();
    state.on_damage(move |damage| sender.send(damage.clone()).unwrap());
    let view = state.view();
    assert_eq!(
        view.get(ROWS, &7u32.to_be_bytes(), &mut |found| assert_eq!(found, value(7))),
        Ok(true)
    );
    let read =
        view.get(ROWS, &1_234u32.to_be_bytes(), &mut |_| panic!("damaged data was returned"));
    let damage = read.unwrap_err();
    assert!(damage.to_string().starts_with("state.redb is damaged: the page at byte "), "{damage}");
    assert_eq!(reports.try_recv().as_ref(), Ok(&damage));
    assert_eq!(snapshot::write(&view, &directory.path().join("sent")).as_ref(), Err(&damage));
    assert_eq!(put(&mut state, 0..1).as_ref(), Err(&damage));
    assert_eq!(state.begin_defragment().err().as_ref(), Some(&damage));

    install(&mut state, &healthy).unwrap();
    state.rebuild(Ok::<_, StorageError>).unwrap();
    assert_eq!(state.damage(), None);
    assert!(durable_rows(&*state.view()) == rows);
    assert!(reports.try_recv().is_err(), "it is reported once");
    flip_in(&path, &value(4_321));
    assert_eq!(scrub_pass(directory.path(), &state).err(), reports.try_recv().ok());
    assert!(state.damage().is_some(), "the new file has the listener, too");
}

#[test]
fn defragmentation_does_not_copy_damage() {
    let directory = scratch();
    let mut state = reopened(directory.path());
    let mut work = state.begin_defragment().unwrap();
    flip_in(&directory.path().join("state.redb"), &value(1_234));
    assert!(work.copy().unwrap_err().is_damage());
    assert!(state.finish_defragment(work).unwrap_err().is_damage());
    assert!(!directory.path().join("state.defragmented").exists());
}

/// No parent of such a page was read from the file, so only the hash from the write can verify it.
#[test]
fn written_page_is_verified_after_cache_eviction() {
    const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
    let directory = scratch();
    let path = directory.path().join("state.redb");
    let database = open_database(&path, &files(), 0).unwrap();
    let transaction = database.begin_write().unwrap();
    let mut table = transaction.open_table(TABLE).unwrap();
    for number in 0..500u32 {
        table.insert(&number.to_be_bytes()[..], &value(number)[..]).unwrap();
    }
    drop(table);
    transaction.commit().unwrap();
    let get = || -> Result<_, redb::Error> {
        let table = database.begin_read()?.open_table(TABLE)?;
        let found = table.get(&250u32.to_be_bytes()[..])?;
        Ok(found.map(|found| found.value().to_vec()))
    };
    assert_eq!(get().unwrap(), Some(value(250)));
    flip_in(&path, &value(250));
    assert!(get().is_err() && database.pages().damage().is_some());
}

/// The bytes that the kernel has fetched from a disk for this thread, if it counts them.
fn disk_read_bytes() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    let line = counters.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    line.map_or(0, |bytes| bytes.parse().unwrap())
}

#[test]
fn scrub_reads_from_the_disk_although_the_kernel_has_cached_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    put(&mut state, 0..5_000).unwrap();
    state.persist().unwrap();
    let disk_bytes_of_pass = || {
        let before = disk_read_bytes();
        let scrubbed = scrub_pass(directory.path(), &state).unwrap();
        (disk_read_bytes() - before).min(scrubbed)
    };
    let cached = disk_bytes_of_pass();
    // Where files are in memory, both passes count nothing.
    crate::file::forget_cached(&directory.path().join("state.redb"));
    assert_eq!(cached, disk_bytes_of_pass());
}

#[test]
fn scrub_reads_every_row_once_and_tolerates_concurrent_commits() {
    let directory = scratch();
    let mut state = reopened(directory.path());
    let bytes = scrub_pass(directory.path(), &state).unwrap();
    let rows_bytes = state.view().size().in_use_bytes();
    assert!((rows_bytes..3 * rows_bytes).contains(&bytes), "{bytes} for {rows_bytes}");

    let mut scrub = Scrub::new(directory.path(), state.views());
    std::thread::scope(|scope| {
        let writer =
            scope.spawn(|| (0..200).try_for_each(|n| put(&mut state, n * 25..n * 25 + 100)));
        while !writer.is_finished() {
            scrub.step(1 << 20).unwrap();
        }
        writer.join().unwrap().unwrap();
    });
    // The last row of the last table, which redb has in its cache.
    flip_in(&directory.path().join("state.redb"), &value(4_999));
    assert!(scrub_pass(directory.path(), &state).unwrap_err().is_damage());
}
