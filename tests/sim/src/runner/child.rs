//! Runs one seed in a process of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result};
use instar_env::Bug;
use serde::{Deserialize, Serialize};

use crate::world::trace::Detail;

/// The file in which a run leaves its report.
pub const REPORT_FILE: &str = "report.json";
const MEMORY_DIRECTORY: &str = "/dev/shm";
/// Makes glibc keep freed memory and use huge pages, which saves a sixth of a run's CPU time.
/// mimalloc is as fast, but it reads the simulated clock, and so changes the trace.
const MALLOC_TUNABLES: &str = "glibc.malloc.hugetlb=1:glibc.malloc.arena_max=1:\
    glibc.malloc.tcache_count=1000:glibc.malloc.mmap_threshold=33554432:\
    glibc.malloc.trim_threshold=1073741824";

#[derive(Clone)]
pub struct Job {
    pub seed: u64,
    pub bug: Option<Bug>,
    pub detail: Detail,
    pub cache: PathBuf,
}

/// The result of a run.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    pub violation: Option<String>,
    pub digest: String,
    pub simulated: Duration,
    /// How long the cluster took to serve after the last fault.
    pub recovery: Duration,
    pub peak_heap_bytes: usize,
    pub rare_paths: BTreeSet<String>,
    pub counts: BTreeMap<String, u64>,
}

impl Job {
    /// The options that select this run.
    pub fn options(&self) -> String {
        let bug = self.bug.map(|bug| format!(" --bug {bug:?}")).unwrap_or_default();
        format!("--seed {}{bug}", self.seed)
    }

    /// A run that ends without a report counts as a violation.
    pub fn run(&self) -> Result<Report> {
        let directory = scratch_directory()?;
        let mut command = Command::new(env::current_exe()?);
        command.args(self.options().split(' ')).arg("--cache").arg(&self.cache);
        command.arg("--in-directory").arg(directory.path());
        // No variable may change what a seed does.
        command.env_clear().envs(env::var_os("RUST_BACKTRACE").map(|it| ("RUST_BACKTRACE", it)));
        command.env("GLIBC_TUNABLES", MALLOC_TUNABLES);
        match self.detail {
            Detail::Nothing => command.arg("--quiet").stderr(Stdio::null()),
            Detail::Timeline => &mut command,
            Detail::Verbose => command.arg("--verbose"),
        };
        let status = command.status().context("start the simulator")?;
        match fs::read(directory.path().join(REPORT_FILE)) {
            Ok(report) => Ok(serde_json::from_slice(&report)?),
            Err(_) => Ok(Report {
                violation: Some(format!("the run ended with {status}")),
                ..Report::default()
            }),
        }
    }
}

/// Prefers memory, where fsync is free. Members refuse snapshots if little space is left.
fn scratch_directory() -> Result<tempfile::TempDir> {
    let has_room =
        instar_storage::free_bytes(MEMORY_DIRECTORY.as_ref()).is_ok_and(|it| it >= Some(2 << 30));
    let parent = if has_room { MEMORY_DIRECTORY.into() } else { env::temp_dir() };
    tempfile::tempdir_in(&parent).with_context(|| format!("create a directory in {parent:?}"))
}
