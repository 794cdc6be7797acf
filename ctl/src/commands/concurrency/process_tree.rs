//! Finds and stops all the processes that a command has started.
//!
//! The command stays in this process group, so that it keeps the terminal and gets Ctrl-C. Its descendants are
//! therefore found by parent ID instead of by group. This process adopts orphaned descendants, so none can escape.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::signal::unix::{self, SignalKind};

use crate::go;

/// The time from SIGTERM to SIGKILL, and from then until the remaining processes are reported.
const GRACE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    id: Pid,
    parent: Pid,
    is_zombie: bool,
}

#[derive(Debug)]
pub struct ProcessTree {
    /// The children that this process had before the command, such as that of `2> >(tee log)`.
    others: HashSet<Pid>,
    exits: unix::Signal,
}

impl ProcessTree {
    /// Call it before the command starts.
    pub fn new() -> io::Result<Self> {
        let own = process::getpid();
        process::set_child_subreaper(Some(own))?;
        // Without /proc, the list of processes would be empty.
        fs::metadata("/proc/self/stat")?;
        let others = all()?.iter().filter(|it| it.parent == own).map(|it| it.id).collect();
        Ok(Self { others, exits: unix::signal(SignalKind::child())? })
    }

    /// Waits for the adopted processes as they exit, so that no zombies pile up. The caller waits
    /// for `command`.
    pub async fn reap(&mut self, command: Option<u32>) -> Infallible {
        let own = process::getpid();
        let command = command.and_then(|id| Pid::from_raw(id.cast_signed()));
        while self.exits.recv().await.is_some() {
            // After an error, the next exit repeats this.
            for child in all().unwrap_or_default() {
                if child.parent == own && child.is_zombie && Some(child.id) != command {
                    _ = process::waitpid(Some(child.id), WaitOptions::NOHANG);
                    self.others.remove(&child.id);
                }
            }
        }
        std::future::pending().await
    }

    /// Sends SIGTERM, and SIGKILL after `GRACE` or at `kill_by`, whichever comes first. The error
    /// says which processes may still run, such as those of another user.
    pub async fn stop(&self, kill_by: Instant) -> Result<(), String> {
        match self.signal_all(kill_by.clamp(Instant::now(), Instant::now() + GRACE)).await {
            Ok(left) if left.is_empty() => Ok(()),
            Ok(left) => {
                let ids = Vec::from_iter(left.iter().map(|id| id.as_raw_nonzero().to_string()));
                Err(format!("these processes did not stop: {}", ids.join(", ")))
            }
            Err(error) => Err(format!(
                "the command may still run: {}",
                go::path_error("read", "/proc", &error)
            )),
        }
    }

    async fn signal_all(&self, kill_at: Instant) -> io::Result<Vec<Pid>> {
        // A process may have exited meanwhile. One that refuses signals is returned below.
        for id in self.running()? {
            _ = process::kill_process(id, Signal::TERM);
            // A suspended process would not handle it.
            _ = process::kill_process(id, Signal::CONT);
        }
        loop {
            let running = self.running()?;
            if running.is_empty() || Instant::now() >= kill_at + GRACE {
                return Ok(running);
            }
            if Instant::now() >= kill_at {
                for id in running {
                    _ = process::kill_process(id, Signal::KILL);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Parents come first, so that a script does not go on to its next line.
    fn running(&self) -> io::Result<Vec<Pid>> {
        let mut rest = all()?;
        rest.retain(|it| !self.others.contains(&it.id));
        let mut parents = HashSet::from([process::getpid()]);
        let mut running = Vec::new();
        while !parents.is_empty() {
            let children = Vec::from_iter(rest.extract_if(.., |it| parents.contains(&it.parent)));
            running.extend(children.iter().filter(|it| !it.is_zombie).map(|it| it.id));
            parents = children.iter().map(|it| it.id).collect();
        }
        Ok(running)
    }
}

/// The processes of this host.
fn all() -> io::Result<Vec<Process>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let is_process = entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit);
        // The process may have exited, or be hidden from this user.
        if is_process && let Ok(stat) = fs::read(entry.path().join("stat")) {
            found.extend(parse(&String::from_utf8_lossy(&stat)));
        }
    }
    Ok(found)
}

/// Reads `ID (NAME) STATE PARENT …`. The name may contain any character.
fn parse(stat: &str) -> Option<Process> {
    let id = |text: &str| Pid::from_raw(text.parse().ok()?);
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let is_zombie = fields.next()? == "Z";
    Some(Process { id: id(stat.split_once(' ')?.0)?, parent: id(fields.next()?)?, is_zombie })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_of_a_process_may_look_like_its_fields() {
        let [id, parent] = [42, 7].map(|id| Pid::from_raw(id).expect("not 0"));
        let expected = Process { id, parent, is_zombie: false };
        assert_eq!(parse("42 (a) Z 1 (b) S 7 42 42 0 -1\n"), Some(expected));
        assert_eq!(parse("1 (init) S 0 1 1 0 -1\n"), None);
    }
}
