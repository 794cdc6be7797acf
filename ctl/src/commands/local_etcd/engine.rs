//! Runs `instar --rehearse` at a low priority, in a scratch directory that is removed afterwards.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use instar_etcd::rehearsal::Reply;
use rustix::process::{Pid, getpriority_process, setpriority_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::commands::support::child_process::{exit_text, server_program};
use crate::commands::support::work_directory::WorkDirectory;
use crate::failure::Failure;
use crate::go;

/// The default of `nice`. Linux derives the priority of I/O from it.
const NICENESS: i32 = 10;
/// What a rehearsal leaves free, because etcd may use the same disk: four of its WAL files.
const RESERVE_BYTES: u64 = 256 << 20;
const ROOM_INTERVAL: Duration = Duration::from_millis(200);
const EXIT_WAIT: Duration = Duration::from_secs(1);
const LOG: &str = "log";

pub struct Engine {
    process: Child,
    scratch: WorkDirectory,
}

impl Engine {
    /// `server` is the value of `--server`.
    pub fn start(parent: &Path, server: &str) -> Result<Self, Failure> {
        let scratch = WorkDirectory::create(parent, "instar-rehearsal-")
            .map_err(|failure| failure.with_hint("pass another --scratch-dir"))?;
        let mut command = Command::new(server_program(server)?);
        command.arg("--rehearse").stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(File::create(scratch.path().join(LOG))?);
        let process = command.kill_on_drop(true).spawn().map_err(unusable)?;
        // It waits for its job, and the threads that it then starts inherit the priority.
        let id = process.id().unwrap_or_default();
        let lower = || -> std::io::Result<()> {
            let niceness = getpriority_process(None)?.max(NICENESS);
            setpriority_process(Pid::from_raw(id.cast_signed()), niceness)?;
            // Without memory, the kernel then ends this process before etcd.
            fs::write(format!("/proc/{id}/oom_score_adj"), "1000")
        };
        if let Err(error) = lower() {
            err_line!("Warning: cannot lower the rehearsal's priority: {}", go::io_error(&error));
        }
        Ok(Self { process, scratch })
    }

    pub fn scratch(&self) -> PathBuf {
        self.scratch.path().to_owned()
    }

    /// Sends a job or a round.
    pub async fn ask(&mut self, message: serde_json::Result<String>) -> Result<Reply, Failure> {
        let Child { stdin: Some(input), stdout: Some(output), .. } = &mut self.process else {
            return Err(unusable("it has no pipes"));
        };
        let sent = input.write_all((message.map_err(unusable)? + "\n").as_bytes()).await;
        match (sent, BufReader::new(output).lines().next_line().await?) {
            (Ok(()), Some(line)) => serde_json::from_str(&line).map_err(unusable),
            _ => Err(unusable(exit_text(self.process.wait().await?))),
        }
    }

    /// `None` without `/proc`.
    pub fn peak_memory_bytes(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()?)).ok()?;
        let kib = status.split_once("VmHWM:")?.1.split_whitespace().next()?;
        Some(kib.parse::<u64>().ok()? << 10)
    }

    /// Ends the process, removes the files, and returns the warnings that it has logged.
    pub async fn stop(mut self) -> Result<Vec<Warning>, Failure> {
        // Waiting closes its input, and it then flushes its log.
        if tokio::time::timeout(EXIT_WAIT, self.process.wait()).await.is_err() {
            self.process.kill().await?;
        }
        let log = fs::read_to_string(self.scratch.path().join(LOG))?;
        self.scratch.close()?;
        Ok(log.lines().filter_map(warning).collect())
    }
}

pub struct Warning {
    pub text: String,
    /// Whether the warning may make connections fail. The server marks such a log line with the field
    /// `impact`.
    pub may_fail_connections: bool,
}

fn warning(line: &str) -> Option<Warning> {
    let Value::Object(mut fields) = serde_json::from_str(line).ok()? else { return None };
    let text = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let may_fail_connections = fields.remove("impact").is_some();
    let mut warning = text(fields.remove("msg")?);
    if let Some(flag) = fields.remove("flag-name").map(text).filter(|it| !warning.contains(it)) {
        warning = format!("--{flag}: {warning}");
    }
    fields.retain(|name, _| !["level", "ts", "caller"].contains(&name.as_str()));
    warning.extend(fields.into_iter().map(|(name, value)| format!("; {name}: {}", text(value))));
    Some(Warning { text: warning, may_fail_connections })
}

fn unusable(reason: impl std::fmt::Display) -> Failure {
    Failure::error(format!("instar cannot run the rehearsal: {reason}")).with_hint(
        "check the free memory, and set --server to an instar binary of the same release as \
         instarctl",
    )
}

/// Fails unless the scratch directory can grow by `bytes`.
pub fn require_room(scratch: &Path, bytes: u64) -> Result<(), Failure> {
    let needed = bytes + RESERVE_BYTES;
    match instar_storage::free_bytes(scratch)? {
        Some(free) if free < needed => {
            let (needed, free) = (go::size(needed), go::size(free));
            let parent = scratch.parent().unwrap_or(scratch).display();
            let message =
                format!("the rehearsal needs {needed} free in {parent}, which has {free}");
            Err(Failure::error(message).with_hint("pass a --scratch-dir on a larger disk"))
        }
        _ => Ok(()),
    }
}

/// Returns once the disk is nearly full.
pub async fn lack_of_room(scratch: &Path) -> Failure {
    loop {
        tokio::time::sleep(ROOM_INTERVAL).await;
        if let Err(failure) = require_room(scratch, 0) {
            return failure;
        }
    }
}
