//! The checks of the host that runs `doctor`.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use instar_config::logging::one_line;
use instar_doctor::{Finding, not_checked};

use super::finding;
use crate::commands::support::child_process::server_program;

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
        Ok(Some(free)) => finding::disk_space(&place, free),
        Ok(None) => {
            not_checked(&format!("the free space in {place}"), "its file system reports no size")
        }
        Err(error) => not_checked(&format!("the free space in {place}"), error),
    };
    vec![open_files, latency, space, compiled_code()]
}

/// Asks the server's binary, because only it has the engine.
fn compiled_code() -> Finding {
    const SUBJECT: &str = "whether this host can run compiled code";
    let Ok(server) = server_program("") else {
        return not_checked(SUBJECT, "instar was not found");
    };
    match Command::new(server).arg("--check-host").stdin(Stdio::null()).output() {
        Ok(output) if output.status.success() => {
            Finding::Ok("a process of this shell can run compiled code".to_owned())
        }
        Ok(output) if output.status.code() == Some(1) => Finding::Problem(
            one_line(String::from_utf8_lossy(&output.stderr).trim()).to_string(),
            "a member would exit at its start",
        ),
        Ok(_) => not_checked(SUBJECT, "the instar binary is older than instarctl"),
        Err(error) => not_checked(SUBJECT, format!("cannot run instar: {error}")),
    }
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
