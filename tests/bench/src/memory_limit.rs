//! Holds each process of a run to a memory limit, and samples its peak memory.
//!
//! A process whose anonymous memory exceeds the limit fails the work in progress, because a container
//! would have been killed. Only a cgroup also limits the page cache. The benchmark creates cgroups
//! only in a directory that the user names.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::MissedTickBehavior;

use crate::meter::MIB;
use crate::usage;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The file that holds a cgroup's limit, in versions 2 and 1 of cgroups.
const LIMIT_FILES: [&str; 2] = ["memory.max", "memory.limit_in_bytes"];

pub struct MemoryLimit {
    pub bytes: u64,
    /// The cgroup in which each process gets a cgroup of its own.
    parent: Option<PathBuf>,
    groups: RefCell<BTreeSet<PathBuf>>,
    pids: RefCell<Vec<u32>>,
}

/// The most memory that any one process has had, in MiB.
#[derive(Clone, Copy, Default, Debug)]
pub struct Peak {
    pub anonymous: f64,
    pub resident: f64,
}

impl MemoryLimit {
    pub fn new(bytes: u64, parent: Option<PathBuf>) -> Self {
        Self { bytes, parent, groups: RefCell::default(), pids: RefCell::default() }
    }

    /// Limits a process that has just started. Processes of the same name share a cgroup, so that the
    /// cached pages of a restarted member still count.
    pub fn add(&self, name: &str, pid: u32) -> Result<()> {
        self.pids.borrow_mut().push(pid);
        let Some(parent) = &self.parent else { return Ok(()) };
        let group = parent.join(format!("instar-bench-{}-{name}", std::process::id()));
        if !self.groups.borrow().contains(&group) {
            fs::create_dir(&group).with_context(|| format!("cannot create {}", group.display()))?;
            self.groups.borrow_mut().insert(group.clone());
        }
        enter(&group, self.bytes, pid)
    }

    /// Runs `work`, unless a process exceeds the limit first.
    pub async fn watch<T>(&self, work: impl Future<Output = Result<T>>) -> Result<(T, Peak)> {
        let (mut work, mut peak) = (pin!(work), Peak::default());
        let mut due = tokio::time::interval(SAMPLE_INTERVAL);
        due.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                result = &mut work => {
                    let result = result?;
                    self.sample(&mut peak)?;
                    return Ok((result, peak));
                }
                _ = due.tick() => self.sample(&mut peak)?,
            }
        }
    }

    fn sample(&self, peak: &mut Peak) -> Result<()> {
        let mut running = Vec::new();
        for pid in self.pids.take() {
            // A process that has exited has no memory statistics.
            if let Ok(memory) = usage::memory_of(&[pid]) {
                peak.anonymous = peak.anonymous.max(memory.anonymous);
                peak.resident = peak.resident.max(memory.resident);
                running.push(pid);
            }
        }
        self.pids.replace(running);
        let (used, limit) = (peak.anonymous, self.bytes as f64 / MIB);
        ensure!(used <= limit, "out of memory: a process has {used:.0} MiB of {limit:.0} MiB");
        Ok(())
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        for group in self.groups.get_mut().iter() {
            if let Err(error) = fs::remove_dir(group) {
                eprintln!("cannot remove the cgroup {}: {error}", group.display());
            }
        }
    }
}

/// Sets a cgroup's limit, and moves a process into it.
fn enter(group: &Path, bytes: u64, pid: u32) -> Result<()> {
    let limit = LIMIT_FILES.iter().map(|name| group.join(name)).find(|path| path.exists());
    let limit = limit.with_context(|| {
        format!("{} has no memory controller; enable it in the parent cgroup", group.display())
    })?;
    for (path, value) in [(limit, bytes), (group.join("cgroup.procs"), pid.into())] {
        fs::write(&path, value.to_string())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::block_on;

    #[test]
    fn work_fails_only_above_the_limit() {
        let watch = |bytes| {
            let limit = MemoryLimit::new(bytes, None);
            limit.add("test", std::process::id()).expect("no cgroup is needed");
            block_on(1, limit.watch(async { Ok(()) }))
        };
        let ((), peak) = watch(1 << 40).expect("enough memory");
        assert!(peak.anonymous > 0.0 && peak.resident >= peak.anonymous, "{peak:?}");
        assert!(watch(1).expect_err("one byte").to_string().starts_with("out of memory"));
    }

    #[test]
    fn limit_is_written_for_either_version_of_cgroups() {
        for name in LIMIT_FILES {
            let group = tempfile::tempdir().expect("a directory");
            enter(group.path(), 4096, 7).expect_err("there is no memory controller");
            fs::write(group.path().join(name), "max").expect(name);
            enter(group.path(), 4096, 7).expect(name);
            let read = |name| fs::read_to_string(group.path().join(name)).expect(name);
            assert_eq!([read(name), read("cgroup.procs")], ["4096", "7"]);
        }
    }
}
