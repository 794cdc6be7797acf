//! Defragmentation preserves all rows under concurrent writes and interruptions.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{INDEX, OTHER, ROWS, applied_state, durable_rows, seed, specs};
use crate::limits;
use crate::testing::disk::Disk;
use crate::testing::install;
use crate::{FileOpener, State, Tables, files, snapshot};

fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

/// Commits a batch that deletes multiples of 7, and gives other rows a value that identifies the
/// batch.
fn commit(state: &mut State, index: u64, numbers: impl IntoIterator<Item = u32>) {
    let mut overlay = state.overlay();
    for number in numbers {
        // Every 50th is large enough for a block.
        let length = if number % 50 == 1 { 3_000 } else { 200 };
        let value = [index.to_le_bytes().to_vec(), vec![number as u8; length]].concat();
        match number % 7 {
            0 => overlay.delete(ROWS, &key(number)).unwrap(),
            _ => overlay.put(ROWS, &key(number), &value).unwrap(),
        }
        overlay.put(OTHER, &key(number / 100), &value[..8]).unwrap();
        overlay.put(INDEX, &key(number), b"derived").unwrap();
    }
    state.commit(overlay.into_writes(), applied_state(index)).unwrap();
}

/// A state whose file is mostly free space.
fn fragmented(directory: &Path) -> State {
    let mut state = State::open(directory, &files(), &specs()).unwrap();
    for batch in 0..20 {
        commit(&mut state, batch, batch as u32 * 1000..batch as u32 * 1000 + 1000);
    }
    state.persist().unwrap();
    let mut overlay = state.overlay();
    overlay.delete_range(ROWS, &key(1000), &key(19_000)).unwrap();
    state.commit(overlay.into_writes(), applied_state(20)).unwrap();
    state.persist().unwrap();
    state
}

#[test]
fn releases_space_and_keeps_all_rows() {
    let directory = tempfile::tempdir().unwrap();
    drop(fragmented(directory.path()));
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    commit(&mut state, 20, 1..2);
    state.persist().unwrap();
    let before = state.view();
    let rows = durable_rows(&*before);
    assert!(before.size().peak_bytes() > 3_000_000, "{}", before.size().peak_bytes());
    assert!(before.size().in_use_bytes() < 1_000_000, "{}", before.size().in_use_bytes());

    let mut work = state.begin_defragment().unwrap();
    work.copy().unwrap();
    let after = state.finish_defragment(work).unwrap();
    assert_eq!(durable_rows(&*after), rows);
    assert_eq!(after.applied_state(), before.applied_state());
    assert_eq!(after.count(INDEX, b"", b""), before.count(INDEX, b"", b""));
    assert_eq!(after.size().in_use_bytes(), before.size().in_use_bytes());
    assert_eq!(after.size().peak_bytes(), after.size().in_use_bytes());
    assert!(2 * after.size().file_bytes() < before.size().file_bytes(), "{:?}", after.size());
    // Views of the old file remain readable.
    assert_eq!(durable_rows(&*before), rows);
    drop(before);
    let on_disk = std::fs::metadata(directory.path().join("state.redb")).unwrap().len();
    assert!(on_disk < 3_000_000, "{on_disk}");

    commit(&mut state, 21, 500..600);
    let rows = durable_rows(&*state.view());
    assert_eq!(state.persist().unwrap().map(|applied| applied.index), Some(21));
    drop(state);
    let reopened = State::open(directory.path(), &files(), &specs()).unwrap();
    assert_eq!(durable_rows(&*reopened.view()), rows);
    assert_eq!(*reopened.view().applied_state(), applied_state(21));
}

#[test]
fn new_state_is_as_small_as_in_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    for index in 0..20 {
        commit(&mut state, index, index as u32..index as u32 + 2);
        state.persist().unwrap();
        let view = state.view();
        assert!(view.size().peak_bytes() < 53_248, "{} at {index}", view.size().peak_bytes());
        assert!(view.size().in_use_bytes() <= view.size().peak_bytes());
    }
}

#[test]
fn concurrent_writes_are_copied() {
    let directory = tempfile::tempdir().unwrap();
    let state = Mutex::new(fragmented(directory.path()));
    let mut work = state.lock().begin_defragment().unwrap();
    let done = AtomicBool::new(false);
    let mut random = StdRng::seed_from_u64(seed());
    let (work, last) = std::thread::scope(|threads| {
        let copying = threads.spawn(|| {
            work.copy().unwrap();
            done.store(true, Ordering::SeqCst);
            work
        });
        let mut index = 20;
        while !done.load(Ordering::SeqCst) || index < 60 {
            index += 1;
            let begin = random.random_range(0..20_000);
            commit(&mut state.lock(), index, begin..begin + 50);
        }
        (copying.join().unwrap(), index)
    });
    let mut state = state.into_inner();
    // Also write between `copy` and `finish_defragment`.
    commit(&mut state, last + 1, 3..4_000);
    let rows = durable_rows(&*state.view());
    let after = state.finish_defragment(work).unwrap();
    assert_eq!(durable_rows(&*after), rows);
    drop((after, state));
    let reopened = State::open(directory.path(), &files(), &specs()).unwrap();
    assert_eq!(durable_rows(&*reopened.view()), rows);
    assert_eq!(*reopened.view().applied_state(), applied_state(last + 1));
}

#[test]
fn abandoned_defragmentation_removes_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = fragmented(directory.path());
    let rows = durable_rows(&*state.view());
    let path = directory.path().join("state.defragmented");
    let mut work = state.begin_defragment().unwrap();
    work.copy().unwrap();
    assert!(path.exists());
    drop(work);
    assert!(!path.exists());

    // Installing a snapshot invalidates the defragmentation.
    let file = directory.path().join("a.snapshot");
    snapshot::write(&state.view(), &file).unwrap();
    let mut work = state.begin_defragment().unwrap();
    install(&mut state, &file).unwrap();
    work.copy().unwrap();
    assert!(state.finish_defragment(work).is_err());
    assert!(!path.exists());
    assert_eq!(durable_rows(&*state.view()), rows);
    let mut work = state.begin_defragment().unwrap();
    work.copy().unwrap();
    state.finish_defragment(work).unwrap();
    assert_eq!(durable_rows(&*state.view()), rows);
}

#[test]
fn too_many_dirty_keys_abort_the_defragmentation() {
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
    let mut work = state.begin_defragment().unwrap();
    let mut overlay = state.overlay();
    let long = vec![7; limits::ROW_KEY_BYTES];
    for number in 0..limits::DEFRAGMENT_DIRTY_BYTES / limits::ROW_KEY_BYTES + 1 {
        overlay.delete(ROWS, &[&[number as u8], &long[1..]].concat()).unwrap();
    }
    state.commit(overlay.into_writes(), applied_state(1)).unwrap();
    let error = work.copy().unwrap_err().to_string();
    assert!(error.contains("too many concurrent writes"), "{error}");
    drop(work);
    commit(&mut state, 2, 1..5);
    state.persist().unwrap();
}

/// Puts the defragmentation's new file on `fresh`, and all other files on `old`.
fn two_disks(old: &Disk, fresh: &Disk) -> FileOpener {
    let (old, fresh) = (old.opener(), fresh.opener());
    Arc::new(move |path| {
        let is_fresh = path.extension().is_some_and(|end| end == "defragmented");
        if is_fresh { fresh(path) } else { old(path) }
    })
}

/// Simulates a power loss at every sync of either file. Before the rename, the old file must hold
/// all persisted commits. At the rename, the new file must be complete and durable.
#[test]
fn survives_power_loss_at_every_sync() {
    let seed = seed();
    for round in 0..10 {
        let mut random = StdRng::seed_from_u64(seed.wrapping_add(round));
        let (old, fresh) = (Disk::default(), Disk::default());
        let path = Path::new("a directory that is not there");
        let mut state = State::open(path, &two_disks(&old, &fresh), &specs()).unwrap();
        for index in 1..30 {
            let begin = random.random_range(0..2_000);
            commit(&mut state, index, begin..begin + 40);
        }
        state.persist().unwrap();
        let images: Arc<Mutex<Vec<Vec<u8>>>> = Arc::default();
        for disk in [&old, &fresh] {
            let (images, old) = (images.clone(), old.clone());
            let mut random = StdRng::seed_from_u64(random.random());
            let is_fresh = std::ptr::eq(disk, &fresh);
            disk.on_sync(Some(Box::new(move |content| {
                let image = if is_fresh {
                    old.with_content(|content| content.image(&mut random))
                } else {
                    content.image(&mut random)
                };
                images.lock().push(image);
            })));
        }
        let mut work = state.begin_defragment().unwrap();
        work.copy().unwrap();
        for index in 30..33 {
            commit(&mut state, index, 100..140);
        }
        let rows = durable_rows(&*state.view());
        // The directory does not exist, so the rename fails. That fails the state, because the
        // disk's content is then unknown.
        state.finish_defragment(work).expect_err("nothing can be renamed");
        assert!(state.persist().is_err());
        for disk in [&old, &fresh] {
            disk.on_sync(None);
        }
        let images = std::mem::take(&mut *images.lock());
        assert!(images.len() >= 3, "{}", images.len());
        for image in images {
            let found = State::open(path, &Disk::holding(image).opener(), &specs()).unwrap();
            let index = found.view().applied_state().applied_index();
            assert!((29..33).contains(&index), "{index}");
        }
        for _ in 0..5 {
            let image = fresh.with_content(|content| content.image(&mut random));
            let found = State::open(path, &Disk::holding(image).opener(), &specs()).unwrap();
            assert_eq!(*found.view().applied_state(), applied_state(32));
            assert_eq!(durable_rows(&*found.view()), rows);
        }
    }
}
