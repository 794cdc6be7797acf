//! Transactions that are written in the background. A result counts only once the state takes it, so
//! these tests do not depend on the thread's speed.

use std::ops::{ControlFlow, Range};
use std::path::Path;

use super::{OTHER, ROWS, applied_state, finish_removals, rows_of, specs};
use crate::testing::disk::{Disk, Faults};
use crate::{State, StorageError, TableId, Tables, limits};

fn open(disk: &Disk) -> State {
    let mut state = State::open(Path::new(""), &disk.opener(), &specs()).unwrap();
    state.write_in_background().unwrap();
    state
}

fn commit(
    state: &mut State,
    table: TableId,
    keys: Range<u8>,
    value: Option<&[u8]>,
) -> Result<u64, StorageError> {
    let mut overlay = state.overlay();
    for key in keys {
        match value {
            Some(value) => overlay.put(table, &[key], value)?,
            None => overlay.delete(table, &[key])?,
        }
    }
    let index = state.view().applied_state().applied_index() + 10;
    state.commit(overlay.into_writes(), applied_state(index))?;
    Ok(index)
}

#[test]
fn newest_write_wins_in_both_directions() {
    let mut state = open(&Disk::default());
    for (keys, value) in
        [(0..12, Some(b"a")), (1..3, Some(b"b")), (2..9, None), (4..10, Some(b"c")), (5..6, None)]
    {
        commit(&mut state, OTHER, keys, value.map(|it| &it[..])).unwrap();
    }
    assert!(state.is_writing());
    let queued = state.view();
    state.persist().unwrap();
    for view in [queued, state.view()] {
        assert_eq!(view.count(OTHER, &[1], &[11]), Ok(7));
        for (reverse, expected) in [(false, b"bccccca"), (true, b"acccccb")] {
            let mut values = Vec::new();
            let visit = &mut |_: &[u8], value: &[u8]| {
                values.extend_from_slice(value);
                ControlFlow::Continue(())
            };
            view.scan(OTHER, &[1], &[11], reverse, visit).unwrap();
            assert_eq!(values, expected);
        }
    }
}

#[test]
fn size_counts_queued_puts_and_waits_for_queued_deletions() {
    let mut state = open(&Disk::default());
    commit(&mut state, ROWS, 0..200, Some(&[7; 1_000])).unwrap();
    let queued_bytes = state.view().size().in_use_bytes();
    state.wait_until_written().unwrap();
    assert_eq!(state.view().size().in_use_bytes(), queued_bytes);

    let index = commit(&mut state, ROWS, 0..200, None).unwrap();
    assert!(state.view().has_freed(index - 1) && !state.view().has_freed(index));
    finish_removals(&mut state).unwrap();
    let view = state.views().latest();
    assert!(view.has_freed(index) && view.size().in_use_bytes() < queued_bytes / 10);
}

#[test]
fn batches_beyond_the_limits_wait_and_are_all_stored() {
    let disk = Disk::default();
    let mut state = open(&disk);
    let batches = 2 * limits::STATE_JOBS as u8;
    let queue_bytes = limits::STATE_JOBS_BYTES * limits::STATE_JOB_THREADS;
    for batch in 0..batches {
        let bytes = if batch < batches - 3 { 1 } else { queue_bytes / 4 };
        commit(&mut state, ROWS, 5 * batch..5 * batch + 5, Some(&vec![batch; bytes])).unwrap();
    }
    assert!(
        state.flushed.contents.totals.bytes > 2 * queue_bytes as u64,
        "only the last is queued"
    );
    let rows = rows_of(&*state.view(), ROWS);
    state.persist().unwrap();
    assert!(rows_of(&*open(&Disk::holding(disk.current())).view(), ROWS) == rows);
}

#[test]
fn failure_of_the_disk_reaches_the_writer_and_stays() {
    let disk = Disk::default();
    let mut state = open(&disk);
    commit(&mut state, ROWS, 0..10, Some(b"a")).unwrap();
    disk.set_faults(Faults { operations_left: Some(0), ..Faults::default() });
    let failure = state.persist().unwrap_err();
    assert_eq!(commit(&mut state, ROWS, 10..11, Some(b"b")), Err(failure));
    assert!(!state.is_writing());
}
