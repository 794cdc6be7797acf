//! Invalid files cause an error rather than a panic, and are not modified.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{ROWS, applied_state, seed, specs};
use crate::{Log, LogBatch, State, StorageError, Tables, files};

fn fill(directory: &Path) {
    let (mut log, _) = Log::open(directory, &files()).unwrap();
    let entries = (0..100).map(|index| (index, Bytes::from(vec![7; 500]))).collect();
    log.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
    let mut state = State::open(directory, &files(), &specs()).unwrap();
    let mut overlay = state.overlay();
    for number in 0..100u8 {
        overlay.put(ROWS, &[number], &[number; 400]).unwrap();
    }
    state.commit(overlay.into_writes(), applied_state(1)).unwrap();
    state.persist().unwrap();
}

fn open(directory: &Path, name: &str) -> Result<(), StorageError> {
    match name {
        "log.wal" => Log::open(directory, &files()).map(|_| ()),
        _ => State::open(directory, &files(), &specs()).map(|_| ()),
    }
}

/// Asserts that a file with this content is rejected and left unchanged.
fn assert_rejected(directory: &Path, name: &str, content: &[u8]) {
    let path = directory.join(name);
    fs::write(&path, content).unwrap();
    let error = open(directory, name).expect_err("rejected");
    assert!(error.to_string().contains(name), "{error}");
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error:?}");
    assert!(fs::read(&path).unwrap() == content, "{name} has been changed: {error}");
}

#[test]
fn random_content_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = StdRng::seed_from_u64(seed());
    for name in ["log.wal", "state.redb"] {
        for length in [1, 8, 100, 4096, 100_000] {
            let mut garbage = vec![0; length];
            random.fill(garbage.as_mut_slice());
            assert_rejected(directory.path(), name, &garbage);
        }
    }
}

#[test]
fn truncated_file_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path());
    for name in ["log.wal", "state.redb"] {
        let whole = fs::read(directory.path().join(name)).unwrap();
        for eighth in 1..8 {
            assert_rejected(directory.path(), name, &whole[..whole.len() * eighth / 8]);
            assert_rejected(directory.path(), name, &whole[..(whole.len() * eighth / 8) & !4095]);
        }
        assert_rejected(directory.path(), name, &whole[..whole.len() - 1]);
        assert_rejected(directory.path(), name, &whole[..300]);
    }
}

/// A flipped header bit may go unnoticed or cause an error, but must not panic.
#[test]
fn damaged_header_does_not_panic() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path());
    let mut random = StdRng::seed_from_u64(seed());
    for name in ["log.wal", "state.redb"] {
        let path = directory.path().join(name);
        let whole = fs::read(&path).unwrap();
        for _ in 0..150 {
            let mut damaged = whole.clone();
            damaged[random.random_range(0..320)] ^= 1 << random.random_range(0..8);
            fs::write(&path, &damaged).unwrap();
            if let Err(error) = open(directory.path(), name) {
                assert!(error.to_string().contains(name), "{error}");
            }
        }
    }
}

/// Opening a large file does not read all of it, so damage surfaces as an error of a later read or
/// write. If redb panics again during its cleanup, the process exits with a one-line message, so
/// each file is tested in a child process.
#[test]
fn damaged_page_does_not_panic() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = StdRng::seed_from_u64(seed());
    let path = directory.path().join("state.redb");
    {
        let mut state = State::open(directory.path(), &files(), &specs()).unwrap();
        for index in 1..20u64 {
            let mut overlay = state.overlay();
            for number in 0..200u64 {
                let key = (index * 1000 + number).to_be_bytes();
                overlay.put(ROWS, &key, &[number as u8; 150]).unwrap();
            }
            state.commit(overlay.into_writes(), applied_state(index)).unwrap();
        }
        state.persist().unwrap();
    }
    let whole = fs::read(&path).unwrap();
    let mut errors = 0;
    for round in 0..200 {
        let mut damaged = whole.clone();
        let page = random.random_range(1..whole.len() / 4096) * 4096;
        let range = match round % 3 {
            0 => page..page + 4096,
            1 => page..page + 16,
            _ => page + 2..page + 4,
        };
        random.fill(&mut damaged[range]);
        fs::write(&path, &damaged).unwrap();
        errors += usize::from(is_detected(directory.path()));
    }
    assert!(errors > 20, "only {errors} damaged pages were detected");
}

const DAMAGED_DIRECTORY: &str = "INSTAR_TEST_DAMAGED_DIRECTORY";
const USED: &str = "damage not reached";
const DETECTED: &str = "damage detected";

/// Uses the state in a child process. Returns whether it detected damage.
fn is_detected(directory: &Path) -> bool {
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tests::files::damaged_page_child", "--ignored"])
        .arg("--nocapture")
        .env(DAMAGED_DIRECTORY, directory)
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let exited_cleanly = output.status.code() == Some(1)
        && stderr.starts_with("error: a database file is damaged: ")
        && stderr.lines().count() == 1;
    assert!(
        exited_cleanly || stdout.contains(USED) || stdout.contains(DETECTED),
        "{}: {stdout}{stderr}",
        output.status
    );
    !stdout.contains(USED)
}

#[test]
#[ignore = "child process of damaged_page_does_not_panic"]
fn damaged_page_child() {
    let Some(directory) = std::env::var_os(DAMAGED_DIRECTORY) else { return };
    match use_state(Path::new(&directory)) {
        Ok(()) => println!("{USED}"),
        Err(_) => println!("{DETECTED}"),
    }
}

fn use_state(directory: &Path) -> Result<(), StorageError> {
    let mut state = State::open(directory, &files(), &specs())?;
    let view = state.view();
    let mut count = 0;
    view.scan(ROWS, b"", b"", false, &mut |_, _| {
        count += 1;
        std::ops::ControlFlow::Continue(())
    })?;
    for index in 1..20u64 {
        view.get(ROWS, &(index * 1000 + 7).to_be_bytes(), &mut |_| {})?;
    }
    let mut overlay = state.overlay();
    overlay.put(ROWS, b"a row", b"behind them")?;
    state.commit(overlay.into_writes(), applied_state(21)).map(drop)
}
