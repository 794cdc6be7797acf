//! Keeps the times of revisions (`instar_apply::revision_times`) in a file, so that a restart keeps them.
//!
//! The file is not synced. Times that a crash loses are mostly recorded again when the log is
//! replayed; the rest stay unknown.
//!
//! `member/times` holds `INSTARTM`, the version 1 (4 bytes), and records of a first and a last revision, their time in
//! milliseconds, and the checksum of those three (8 bytes each). It is rewritten through `times.new`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use instar_apply::revision_times::{RevisionTimes, Run};
use instar_env::mpsc::{self, RecvTimeoutError, SyncSender};
use instar_env::thread::{self, JoinHandle};
use instar_storage::create_private;
use xxhash_rust::xxh3::xxh3_64;

use crate::limits;

const FILE: &str = "times";
const UNFINISHED: &str = "times.new";
/// A magic number and a version.
const HEADER: &[u8; 12] = b"INSTARTM\x01\0\0\0";
const RECORD_BYTES: usize = 32;
/// The records from which the file is written again, without the runs that were dropped.
const RECORDS_MAX: usize = 2 * limits::REVISION_TIMES;
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// The thread that saves the times.
pub struct TimesFile {
    running: SyncSender<()>,
    thread: JoinHandle<()>,
}

impl TimesFile {
    /// Adds the file's times to `times`, and starts to save new ones.
    pub fn start(directory: &Path, times: Arc<RevisionTimes>) -> io::Result<Self> {
        match fs::read(directory.join(FILE)) {
            Ok(bytes) => times.restore(decode(&bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "cannot read the times of earlier revisions"),
        }
        let mut saver = Saver { directory: directory.to_owned(), times, open: None, saved: 0 };
        let (running, stop) = mpsc::sync_channel(1);
        let thread = thread::spawn("times", move || {
            let (mut is_running, mut was_failing) = (true, false);
            while is_running {
                is_running = stop.recv_timeout(SAVE_INTERVAL) == Err(RecvTimeoutError::Timeout);
                let error = saver.save().err();
                if !was_failing && let Some(error) = &error {
                    tracing::warn!(%error, "cannot save the times of revisions; retrying");
                }
                was_failing = error.is_some();
            }
        })?;
        Ok(Self { running, thread })
    }

    /// Saves the last times.
    pub fn stop(self) {
        drop(self.running);
        if self.thread.join().is_err() {
            tracing::error!("the thread that saves the times of revisions panicked");
        }
    }
}

struct Saver {
    directory: PathBuf,
    times: Arc<RevisionTimes>,
    /// The file and its number of records. `None` if it must be written again.
    open: Option<(File, usize)>,
    /// The last revision that has been written to the file.
    saved: u64,
}

impl Saver {
    fn save(&mut self) -> io::Result<()> {
        let runs = self.times.after(self.saved);
        let Some(last) = runs.last() else { return Ok(()) };
        self.open = Some(match self.open.take() {
            Some((mut file, records)) if records < RECORDS_MAX => {
                file.write_all(&encode(&runs))?;
                (file, records + runs.len())
            }
            _ => {
                let all = self.times.after(0);
                let mut file = create_private(&self.directory.join(UNFINISHED))?;
                file.write_all(&[&HEADER[..], &encode(&all)].concat())?;
                fs::rename(self.directory.join(UNFINISHED), self.directory.join(FILE))?;
                (file, all.len())
            }
        });
        self.saved = last.last;
        Ok(())
    }
}

fn encode(runs: &[Run]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(runs.len() * RECORD_BYTES);
    for Run { first, last, time_ms } in runs {
        let numbers = [first, last, time_ms].map(|number| number.to_le_bytes());
        bytes.extend(numbers.as_flattened());
        bytes.extend(xxh3_64(numbers.as_flattened()).to_le_bytes());
    }
    bytes
}

/// Skips the records that are damaged.
fn decode(bytes: &[u8]) -> impl Iterator<Item = Run> {
    let (numbers, _) = bytes.strip_prefix(HEADER).unwrap_or_default().as_chunks::<8>();
    numbers.as_chunks::<4>().0.iter().filter_map(|record| {
        let [first, last, time_ms, checksum] = record.map(u64::from_le_bytes);
        let is_valid =
            xxh3_64(record[..3].as_flattened()) == checksum && (1..=last).contains(&first);
        is_valid.then_some(Run { first, last, time_ms })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_loses_only_its_record() {
        let runs = [2, 3, 4].map(|first| Run { first, last: first, time_ms: 10 * first });
        let mut bytes = [&HEADER[..], &encode(&runs)].concat();
        assert_eq!(Vec::from_iter(decode(&bytes)), runs);
        bytes[HEADER.len() + 17] ^= 1;
        assert_eq!(Vec::from_iter(decode(&bytes[..bytes.len() - 1])), [runs[1]]);
        assert_eq!(decode(&bytes[1..]).count(), 0);
    }
}
