//! Stands in for a container: kills a member whose anonymous memory exceeds the limit. Unlike a control group,
//! this needs no privileges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tests::cluster::Member;

/// The least that the manual allows.
pub const LIMIT_BYTES: u64 = 256 << 20;

pub struct Limit {
    peak_bytes: Arc<AtomicU64>,
    is_lifted: Arc<AtomicBool>,
    watcher: Option<JoinHandle<()>>,
}

impl Limit {
    /// Starts the member, and waits until it is ready.
    pub async fn start(member: &mut Member) -> Result<Limit> {
        member.flags.retain(|flag| !flag.starts_with("--memory-limit-bytes"));
        member.flags.push(format!("--memory-limit-bytes={LIMIT_BYTES}"));
        member.spawn()?;
        let pid = member.pid().context("no process")?;
        let (peak_bytes, is_lifted) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (peak, lifted) = (peak_bytes.clone(), is_lifted.clone());
        let watcher = thread::spawn(move || {
            while let Some(bytes) = anonymous_bytes(pid).filter(|_| !lifted.load(Relaxed)) {
                peak.fetch_max(bytes, Relaxed);
                if bytes > LIMIT_BYTES && kill(Pid::from_raw(pid as i32), Signal::SIGKILL).is_ok() {
                    return;
                }
                thread::sleep(Duration::from_millis(2));
            }
        });
        let limit = Limit { peak_bytes, is_lifted, watcher: Some(watcher) };
        let ready = member.wait_ready().await;
        limit.check("the start")?;
        ready.map(|()| limit)
    }

    /// Fails if the member was killed. Otherwise it logs the peak since the last check.
    pub fn check(&self, what: &str) -> Result<()> {
        let peak_mib = self.peak_bytes.load(Relaxed) >> 20;
        let is_killed = self.watcher.as_ref().is_some_and(JoinHandle::is_finished);
        ensure!(!is_killed, "{what}: the member has ended, at {peak_mib} MiB");
        self.peak_bytes.store(0, Relaxed);
        if std::env::var_os("INSTAR_SHOW_MEMORY").is_some() {
            println!("{peak_mib:>4} MiB  {what}");
        }
        Ok(())
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        self.is_lifted.store(true, Relaxed);
        drop(self.watcher.take().map(JoinHandle::join));
    }
}

fn anonymous_bytes(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}
