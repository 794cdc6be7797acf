//! Reads the CPU, memory and disk usage of processes from the kernel. Linux only, like etcd's own
//! process metrics.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// The unit of `/proc/PID/stat`: USER_HZ is 100 on every supported architecture. The kernel scales
/// user and system time to the scheduler's exact total, so the error is at most one tick.
const TICK_MS: u64 = 10;
/// The unit of `st_blocks` and of a block device's statistics.
const SECTOR_BYTES: u64 = 512;

/// The resident memory of some processes, in MiB.
#[derive(Clone, Copy, Default, Debug)]
pub struct Memory {
    /// The sum of their highest sizes so far (VmHWM), which need not coincide.
    pub peak: f64,
    pub resident: f64,
    /// The part that is not file-backed (RssAnon). etcd memory-maps its database, so its resident
    /// size includes pages that the kernel could drop.
    pub anonymous: f64,
}

fn read(path: &str, parse: impl Fn(&str) -> Option<u64>) -> Result<u64> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    parse(&text).with_context(|| format!("cannot parse {path}"))
}

/// The sum of the numbers after `name` in a file of each process.
fn sum_of(pids: &[u32], file: &str, name: &str) -> Result<u64> {
    let parse = |text: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_ascii_whitespace().next()?.parse().ok()
    };
    pids.iter().map(|pid| read(&format!("/proc/{pid}/{file}"), parse)).sum()
}

/// The sum of some whitespace-separated numbers, by their positions.
fn columns(text: &str, positions: &[usize]) -> Option<u64> {
    positions.iter().map(|&at| text.split_ascii_whitespace().nth(at)?.parse::<u64>().ok()).sum()
}

/// The user and system time that a process has used.
pub fn cpu_of(pid: u32) -> Result<Duration> {
    Ok(Duration::from_millis(read(&format!("/proc/{pid}/stat"), stat_ticks)? * TICK_MS))
}

/// The user and system time of this process's children that have exited and been waited for.
pub fn cpu_of_children() -> Result<Duration> {
    // cutime + cstime (fields 16 and 17).
    let ticks = read("/proc/self/stat", |text| columns(text.rsplit_once(')')?.1, &[13, 14]))?;
    Ok(Duration::from_millis(ticks * TICK_MS))
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Thread {
    id: u64,
    pub name: String,
}

/// The user and system time of each thread of a process.
pub fn cpu_of_threads(pid: u32) -> Result<BTreeMap<Thread, Duration>> {
    let parse = |text: &str| {
        let name = text.rsplit_once(')')?.0.split_once('(')?.1.to_owned();
        Some((Thread { id: columns(text, &[0])?, name }, stat_ticks(text)?))
    };
    let mut threads = BTreeMap::new();
    for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
        // A thread may exit at any time.
        let Ok(text) = fs::read_to_string(entry?.path().join("stat")) else { continue };
        let (thread, ticks) = parse(&text).with_context(|| format!("cannot parse {text:?}"))?;
        threads.insert(thread, Duration::from_millis(ticks * TICK_MS));
    }
    Ok(threads)
}

/// utime + stime (fields 14 and 15). The command name (field 2) may contain spaces and parentheses.
fn stat_ticks(text: &str) -> Option<u64> {
    columns(text.rsplit_once(')')?.1, &[11, 12])
}

/// The total non-idle time of all CPUs, including time stolen by the hypervisor.
pub fn host_busy_time() -> Result<Duration> {
    // cpu user nice system idle iowait irq softirq steal. Guest time is already included in user.
    let ticks = read("/proc/stat", |text| columns(text, &[1, 2, 3, 6, 7, 8]))?;
    Ok(Duration::from_millis(ticks * TICK_MS))
}

/// How often the threads of these processes have gone to sleep, and so been woken. Threads that have
/// exited do not count.
pub fn wake_ups(pids: &[u32]) -> Result<u64> {
    let mut sum = 0;
    for pid in pids {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let file = format!("task/{}/status", thread?.file_name().display());
            sum += sum_of(&[*pid], &file, "voluntary_ctxt_switches:").unwrap_or(0);
        }
    }
    Ok(sum)
}

/// The TCP segments that the whole host has sent, bare acknowledgements included.
pub fn tcp_segments() -> Result<u64> {
    read("/proc/net/snmp", |text| {
        let mut lines = text.lines().filter(|line| line.starts_with("Tcp:"));
        let at = lines.next()?.split_ascii_whitespace().position(|name| name == "OutSegs")?;
        columns(lines.next()?, &[at])
    })
}

/// The bytes that these processes have read with system calls. A mapped file, such as etcd's, needs none.
pub fn bytes_read(pids: &[u32]) -> Result<u64> {
    sum_of(pids, "io", "rchar:")
}

/// Counts the system calls of these processes while `work` runs, if `strace` is installed and may trace
/// them. That slows them, so nothing else may be measured meanwhile.
pub async fn system_calls<T>(
    pids: &[u32],
    work: impl Future<Output = Result<T>>,
) -> Result<(T, Option<u64>)> {
    let mut command = tokio::process::Command::new("strace");
    command.args([
        "--follow-forks",
        "--summary-only",
        "--summary-columns=calls,name",
        "--quiet=all",
    ]);
    command.args(pids.iter().map(|pid| format!("--attach={pid}")));
    let strace = command.stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let result = work.await?;
    let Ok(strace) = strace else { return Ok((result, None)) };
    if let Some(pid) = strace.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        kill_process(pid, Signal::INT)?;
    }
    let summary = String::from_utf8(strace.wait_with_output().await?.stderr)?;
    let total = summary.lines().find(|line| line.ends_with(" total"));
    Ok((result, total.and_then(|line| columns(line, &[0]))))
}

pub fn memory_of(pids: &[u32]) -> Result<Memory> {
    let mib = |name| sum_of(pids, "status", name).map(|kib| kib as f64 / 1024.0);
    Ok(Memory { peak: mib("VmHWM:")?, resident: mib("VmRSS:")?, anonymous: mib("RssAnon:")? })
}

/// The space that a file, or the files in a directory, occupy. Holes do not count.
pub fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.blocks() * SECTOR_BYTES);
    }
    let entries = fs::read_dir(path)?.map(|entry| match allocated_bytes(&entry?.path()) {
        // A running server may remove a file at any time.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        result => result,
    });
    entries.sum()
}

pub fn free_bytes(directory: &Path) -> Result<u64> {
    let space = rustix::fs::statvfs(directory).context("cannot read the free disk space")?;
    Ok(space.f_bavail * space.f_frsize)
}

/// Syncs the file system of `directory`, and returns a count of the bytes written to it.
///
/// The count is the block device's, and so includes the journal and other processes. A process's
/// own `write_bytes` counts a whole folio of the page cache, up to 2 MiB, when one block in it is
/// changed. It is used only if the file system has no single device, as with btrfs or overlayfs.
pub fn bytes_written(directory: &Path, pids: &[u32]) -> Result<u64> {
    let handle = File::open(directory)?;
    rustix::fs::syncfs(&handle).context("cannot sync the data directory")?;
    let device = handle.metadata()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let statistics = format!("/sys/dev/block/{major}:{minor}/stat");
    if Path::new(&statistics).exists() {
        Ok(read(&statistics, |text| columns(text, &[6]))? * SECTOR_BYTES)
    } else {
        sum_of(pids, "io", "write_bytes:")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parser_handles_parentheses_in_the_name() {
        let text = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 2 3 4 250 50 9 9 20 0 1 0";
        assert_eq!(stat_ticks(text), Some(300));
        assert_eq!(stat_ticks("7 (a"), None);
    }

    #[test]
    fn reads_cpu_time_and_memory_of_this_process() {
        let pid = std::process::id();
        let memory = memory_of(&[pid]).expect("status of this process");
        assert!(memory.peak > 0.0 && memory.resident > 0.0 && memory.anonymous > 0.0);
        let before = cpu_of(pid).expect("stat of this process");
        let deadline = std::time::Instant::now() + Duration::from_secs(10);
        while cpu_of(pid).expect("stat of this process") == before {
            assert!(std::time::Instant::now() < deadline, "the CPU time does not advance");
        }
        assert!(host_busy_time().expect("/proc/stat") > Duration::ZERO);
    }
}
