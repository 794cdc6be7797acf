//! Snapshot transfers that are interrupted, and the derived tables that they carry.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{INDEX, OTHER, ROWS, applied_state, durable_rows, rows_of, scratch, seed, specs};
use crate::snapshot::{self, Position, Progress, Source, Transfer};
use crate::testing::disk::Disk;
use crate::{FileOpener, State, StorageError, files, in_memory, limits};

const ID: u64 = 77;

/// A state of about 3 MB, of which a third is derived. Some values are compressed, and some buffered.
fn sender(random: &mut StdRng) -> State {
    let mut state = State::open(Path::new(""), &in_memory(), &specs()).unwrap();
    state.rebuild(Ok::<_, StorageError>).unwrap();
    for (index, rows) in [(10, 0..1_000u32), (11, 998..1_002)] {
        let mut overlay = state.overlay();
        for row in rows {
            let mut value = vec![0; random.random_range(0..4_000)];
            let random_bytes = value.len() >> (row % 2);
            random.fill(&mut value[..random_bytes]);
            overlay.put([ROWS, OTHER][row as usize % 3 / 2], &row.to_be_bytes(), &value).unwrap();
            overlay.put(INDEX, &row.to_be_bytes(), &value[..value.len() / 2]).unwrap();
        }
        state.commit(overlay.into_writes(), applied_state(index)).unwrap();
    }
    state
}

fn bytes_after(source: &Source, position: Option<&Position>) -> Vec<u8> {
    let mut bytes = Vec::new();
    source.write_to(position, &mut bytes).unwrap();
    bytes
}

/// Sends at most `limit_bytes` of what the file lacks. Returns the offset at which it began, and the result.
fn attempt(source: &Source, path: &Path, opener: &FileOpener, limit_bytes: u64) -> (u64, bool) {
    let position = Progress::of(path, opener).unwrap().map(|progress| progress.position);
    let offset = position.as_ref().map_or(0, Position::offset);
    let bytes = bytes_after(source, position.as_ref());
    assert_eq!(offset + bytes.len() as u64, source.size_bytes());
    let transfer = Transfer { snapshot_id: ID, size_bytes: source.size_bytes(), offset };
    (offset, snapshot::receive(bytes.take(limit_bytes), transfer, path, opener).is_ok())
}

/// Installs a received file, and checks it against the sender. Returns whether it had the derived tables.
fn install(sender: &State, received: &Path) -> bool {
    let mut state = State::open(received.parent().unwrap(), &files(), &specs()).unwrap();
    let installed = state.install_snapshot(received).unwrap();
    assert_eq!(installed.applied_state(), sender.view().applied_state());
    assert!(durable_rows(&*installed) == durable_rows(&*sender.view()), "the rows differ");
    assert_eq!(installed.stored_totals().unwrap().rows, durable_rows(&*installed).len() as u64);
    let is_loaded = state.load_derived().unwrap();
    let is_equal = rows_of(&*state.view(), INDEX) == rows_of(&*sender.view(), INDEX);
    assert_eq!(is_equal, is_loaded);
    is_loaded
}

#[test]
fn transfer_that_is_cut_many_times_gives_the_same_state() {
    let random = &mut StdRng::seed_from_u64(seed());
    let (sender, directory) = (sender(random), scratch());
    let source = Source::resumable(sender.view(), u64::MAX).unwrap();
    let path = directory.path().join("partial");
    let mut cut_at = 0;
    loop {
        let limit_bytes = random.random_range(0..600_000);
        let (offset, is_complete) = attempt(&source, &path, &files(), limit_bytes);
        assert!(cut_at <= offset + limits::TRANSFER_SAVE_BYTES + 5_000, "{cut_at} to {offset}");
        cut_at = offset + limit_bytes;
        if is_complete {
            break;
        }
    }
    assert_eq!(Progress::of(&path, &files()), Ok(None));
    assert!(install(&sender, &path));
}

#[test]
fn transfer_resumes_after_a_power_loss_at_any_fsync() {
    let random = &mut StdRng::seed_from_u64(seed());
    let sender = sender(random);
    let source = Source::resumable(sender.view(), u64::MAX).unwrap();
    let (disk, images) = (Disk::default(), Arc::new(Mutex::new(Vec::new())));
    let (taken, mut hook_random) = (images.clone(), StdRng::seed_from_u64(random.random()));
    disk.on_sync(Some(Box::new(move |content| taken.lock().push(content.image(&mut hook_random)))));
    assert_eq!(attempt(&source, Path::new("missing"), &disk.opener(), u64::MAX), (0, true));

    let mut offsets = Vec::new();
    for image in images.lock().drain(..) {
        let directory = scratch();
        let path = directory.path().join("partial");
        std::fs::write(&path, image).unwrap();
        // A file that was just being created is replaced.
        if offsets.iter().all(|offset| *offset == 0) && Progress::of(&path, &files()).is_err() {
            continue;
        }
        let (offset, is_complete) = attempt(&source, &path, &files(), u64::MAX);
        assert!(is_complete && install(&sender, &path));
        offsets.push(offset);
    }
    offsets.dedup();
    let saves = source.size_bytes() / limits::TRANSFER_SAVE_BYTES;
    assert!(offsets.len() as u64 >= saves - 1, "{offsets:?}");
}

#[test]
fn damage_before_an_interruption_is_found_at_the_end() {
    let (sender, directory) = (sender(&mut StdRng::seed_from_u64(1)), scratch());
    let source = Source::resumable(sender.view(), u64::MAX).unwrap();
    let path = directory.path().join("partial");
    let mut bytes = bytes_after(&source, None);
    let (_, _, value) = rows_of(&*sender.view(), INDEX).swap_remove(0);
    let value_at = bytes.windows(value.len()).position(|window| window == value).unwrap();
    bytes[value_at] ^= 1;
    let transfer = Transfer { snapshot_id: ID, size_bytes: source.size_bytes(), offset: 0 };
    snapshot::receive(&bytes[..bytes.len() / 2], transfer, &path, &files()).unwrap_err();

    let offset = Progress::of(&path, &files()).unwrap().unwrap().position.offset();
    for (snapshot_id, offset) in [(ID + 1, offset), (ID, offset + 1)] {
        let other = Transfer { snapshot_id, offset, ..transfer };
        let error = snapshot::receive(io::empty(), other, &path, &files()).unwrap_err();
        assert!(error.to_string().contains("does not continue"), "{error}");
    }
    let rest = &bytes[offset as usize..];
    let error = snapshot::receive(rest, Transfer { offset, ..transfer }, &path, &files());
    assert!(error.unwrap_err().to_string().contains("checksum is wrong"));
}

#[test]
fn derived_tables_are_sent_only_if_they_are_complete_and_fit() {
    let sender = sender(&mut StdRng::seed_from_u64(1));
    let has_derived = |source: Result<Source, StorageError>| {
        let directory = scratch();
        let path = directory.path().join("partial");
        assert_eq!(attempt(&source.unwrap(), &path, &files(), u64::MAX), (0, true));
        install(&sender, &path)
    };
    let size_bytes = Source::resumable(sender.view(), u64::MAX).unwrap().size_bytes();
    assert!(has_derived(Source::resumable(sender.view(), snapshot::needed_bytes(size_bytes))));
    assert!(!has_derived(Source::resumable(sender.view(), size_bytes)));
    assert!(!has_derived(Source::single_pass(sender.view())));

    let unbuilt = State::open(Path::new(""), &in_memory(), &specs()).unwrap();
    assert_eq!(unbuilt.view().complete_derived_tables(), []);
}
