//! Disk errors: the first failure is permanent and names its cause, and a failed write is never
//! acknowledged.

use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::power_loss_log::{LogModel, random_batch};
use super::{ROWS, applied_state, durable_rows, seed, specs};
use crate::testing::disk::{Disk, Faults};
use crate::{LogBatch, State, StorageError};

fn failing(operations: u64, only_syncs: bool, kind: ErrorKind) -> Faults {
    Faults { operations_left: Some(operations), only_syncs, kind: Some(kind), sync_lies: false }
}

fn cases() -> impl Iterator<Item = Faults> {
    [ErrorKind::StorageFull, ErrorKind::Other].into_iter().flat_map(|kind| {
        let writes = (0..60).map(move |operations| failing(operations, false, kind));
        writes.chain((0..12).map(move |operations| failing(operations, true, kind)))
    })
}

fn assert_names_cause(error: &StorageError, file: &str, kind: ErrorKind) {
    let text = error.to_string();
    let reason = std::io::Error::from(kind).to_string();
    assert!(text.contains(file) && text.contains(&reason), "{text}");
}

#[test]
fn log_rejects_all_writes_after_a_failure() {
    let mut random = StdRng::seed_from_u64(seed());
    for faults in cases() {
        let disk = Disk::default();
        let (mut log, mut model) = LogModel::read(&disk).expect("a new log");
        disk.set_faults(faults);
        let (error, failed) = loop {
            let batch = random_batch(&model, &mut random);
            match log.write(&batch) {
                Ok(()) => model.apply(&batch),
                Err(error) => break (error, batch),
            }
        };
        assert_names_cause(&error, "log.wal", faults.kind.unwrap());

        disk.set_faults(Faults::default());
        let vote = LogBatch { vote: Some(Bytes::from_static(b"too late")), ..LogBatch::default() };
        for _ in 0..2 {
            assert_eq!(log.write(&vote), Err(error.clone()));
        }
        drop(log);
        let image = disk.with_content(|content| content.image(&mut random));
        let found = LogModel::read(&Disk::holding(image)).expect("it opens").1;
        let mut with_failed = model.clone();
        with_failed.apply(&failed);
        assert!(found == model || found == with_failed);
    }
}

#[test]
fn state_rejects_all_writes_after_a_failure() {
    let mut random = StdRng::seed_from_u64(seed());
    for faults in cases() {
        let disk = Disk::default();
        let open = |disk: &Disk| State::open(Path::new(""), &disk.opener(), &specs());
        let mut state = open(&disk).expect("a new state");
        disk.set_faults(faults);
        let mut persisted = 0;
        let error = (1u64..)
            .find_map(|number| {
                let mut overlay = state.overlay();
                let value = vec![1; random.random_range(0..3000)];
                overlay.put(ROWS, &number.to_be_bytes(), &value).unwrap();
                let committed = state.commit(overlay.into_writes(), applied_state(number));
                let result = committed.and_then(|_| state.persist());
                result.map(|applied| persisted = applied.map_or(0, |applied| applied.index)).err()
            })
            .expect("a write fails eventually");
        assert_names_cause(&error, "state.redb", faults.kind.unwrap());

        disk.set_faults(Faults::default());
        assert_eq!(state.persist(), Err(error.clone()));
        let overlay = state.overlay();
        assert_eq!(state.commit(overlay.into_writes(), applied_state(9)).map(|_| ()), Err(error));
        drop(state);
        let image = disk.with_content(|content| content.image(&mut random));
        let reopened = open(&Disk::holding(image)).expect("it opens");
        let reopened_view = reopened.view();
        let found = reopened_view.applied_state().applied_index();
        assert!(found == persisted || found == persisted + 1, "{persisted}, now {found}");
        assert_eq!(durable_rows(&*reopened_view).len() as u64, found);
    }
}
