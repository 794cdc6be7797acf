//! Damaged pages of the state: found when they are read or by the scrub, reported once, and replaced by a snapshot.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::channel;

use redb::{ReadableDatabase, TableDefinition};

use super::{OTHER, ROWS, durable_rows, mark, scratch, specs};
use crate::state_file::open_database;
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
    assert!(places.map(|(at, _)| flip(path, at as u64, 0)).count() > 0, "they are not in the file");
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
    let index = state.view().mark().applied_index() + 1;
    state.commit(overlay.into_writes(), mark(index))?;
    state.persist().map(drop)
}

/// A state with branches on two levels, of which this process has read and written nothing.
fn reopened(directory: &Path) -> State {
    let open = || State::open(directory, &files(), &specs()).unwrap();
    put(&mut open(), 0..5_000).unwrap();
    open()
}

/// Returns the bytes that it read.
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
fn a_damaged_page_is_found_when_it_is_read_and_a_snapshot_replaces_it() {
    let directory = scratch();
    let (path, healthy) = (directory.path().join("state.redb"), directory.path().join("healthy"));
    let state = reopened(directory.path());
    let rows = durable_rows(&*state.view());
    snapshot::write(&state.view(), &healthy).unwrap();
    drop(state);
    flip_in(&path, &value(1_234));

    let mut state =
        State::open(directory.path(), &files(), &specs()).expect("that page is not read");
    let (tell, told) = channel();
    state.on_damage(move |damage| tell.send(damage.clone()).unwrap());
    let view = state.view();
    assert_eq!(
        view.get(ROWS, &7u32.to_be_bytes(), &mut |found| assert_eq!(found, value(7))),
        Ok(true)
    );
    let read = view.get(ROWS, &1_234u32.to_be_bytes(), &mut |_| panic!("it is served"));
    let damage = read.unwrap_err();
    assert!(damage.to_string().starts_with("state.redb is damaged: the page at byte "), "{damage}");
    assert_eq!(told.try_recv().as_ref(), Ok(&damage));
    assert_eq!(snapshot::write(&view, &directory.path().join("sent")).as_ref(), Err(&damage));
    assert_eq!(put(&mut state, 0..1).as_ref(), Err(&damage));
    assert_eq!(state.begin_defragment().err().as_ref(), Some(&damage));

    state.install_snapshot(&healthy).unwrap();
    state.rebuild(Ok::<_, StorageError>).unwrap();
    assert_eq!(state.damage(), None);
    assert!(durable_rows(&*state.view()) == rows);
    assert!(told.try_recv().is_err(), "it is reported once");
    flip_in(&path, &value(4_321));
    assert_eq!(scrub_pass(directory.path(), &state).err(), told.try_recv().ok());
    assert!(state.damage().is_some(), "the new file has the listener, too");
}

#[test]
fn a_defragmentation_does_not_carry_damage_along() {
    let directory = scratch();
    let mut state = reopened(directory.path());
    let work = state.begin_defragment().unwrap();
    flip_in(&directory.path().join("state.redb"), &value(1_234));
    assert!(work.copy().unwrap_err().is_damage());
    assert!(state.finish_defragment(work).unwrap_err().is_damage());
    assert!(!directory.path().join("state.defragmented").exists());
}

/// Such a page has no parent that was read from the file.
#[test]
fn a_page_that_this_process_wrote_is_verified_when_it_has_left_the_cache() {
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
        let found = database.begin_read()?.open_table(TABLE)?.get(&250u32.to_be_bytes()[..])?;
        Ok(found.map(|found| found.value().to_vec()))
    };
    assert_eq!(get().unwrap(), Some(value(250)));
    flip_in(&path, &value(250));
    assert!(get().is_err() && database.pages().damage().is_some());
}

#[test]
fn the_scrub_reads_every_row_once_and_takes_commits_for_no_damage() {
    let directory = scratch();
    let mut state = reopened(directory.path());
    let bytes = scrub_pass(directory.path(), &state).unwrap();
    let rows_bytes = state.view().size_in_use_bytes();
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
