//! The checks of the host that runs `doctor`.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use instar_doctor::{Finding, not_checked};

use super::finding;

/// The number of fsyncs in the disk check. Each follows a write of `SYNC_BYTES`.
const SYNCS: usize = 50;
const SYNC_BYTES: usize = 4096;

/// Writes and removes one small file in `directory`.
pub fn check(directory: &Path) -> Vec<Finding> {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let open_files = finding::open_files(&limits);
    let latency = match measure_fsync(directory) {
        Ok(took) => finding::disk(directory, took),
        Err(error) => return vec![open_files, finding::unwritable(directory, &error)],
    };
    let place = directory.display().to_string();
    let space = match instar_storage::free_bytes(directory) {
        Ok(free) => finding::disk_space(&place, free, 0),
        Err(error) => not_checked(&format!("the free space in {place}"), error),
    };
    vec![open_files, latency, space]
}

/// Returns the second slowest of `SYNCS` writes with fsync.
fn measure_fsync(directory: &Path) -> std::io::Result<Duration> {
    let path = directory.join(format!("doctor-{}.tmp", std::process::id()));
    let mut file = File::create_new(&path)?;
    let mut work = || {
        let mut took = Vec::with_capacity(SYNCS);
        for _ in 0..SYNCS {
            let began = Instant::now();
            file.write_all(&[0; SYNC_BYTES])?;
            file.sync_data()?;
            took.push(began.elapsed());
        }
        took.sort();
        Ok(took.iter().rev().nth(1).copied().unwrap_or_default())
    };
    let measured = work();
    fs::remove_file(&path)?;
    measured
}
