//! The process between `lock` and its command. It stops the command when `lock` cannot, because
//! `lock` has been killed or is frozen.
//!
//! Invariant: no process of the command runs past the last `Order::RunUntil`, or for long after the
//! connection to `lock` has closed. If the guard itself is killed, `lock` stops the processes.
//!
//! The guard is this binary under another name, so that `pkill instarctl` leaves it running. Its
//! standard input is a socket, which carries one JSON message per line.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream as BlockingStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{self, Pid, Signal};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};

use super::process_tree::ProcessTree;
use super::session::Deadlines;
use super::signals::{ENDING, Signals};
use crate::commands::support::child_process;

/// The name under which this binary runs as the guard.
pub const NAME: &str = "lock-guard";
/// A signal that reaches both `lock` and the guard within this time was sent to their whole group.
const SAME_SIGNAL: Duration = Duration::from_millis(50);

#[derive(Debug, Serialize, Deserialize)]
pub enum Order {
    /// Times of the host's monotonic clock, so that a late message does not extend them.
    RunUntil {
        terminate: Duration,
        kill: Duration,
    },
    PassOn(i32),
    Stop,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    NotStarted(String),
    /// The command has ended with this wait status, while the lock was held.
    Exited(i32),
    /// The guard has stopped the command, because the lock was lost or could expire.
    Stopped,
    /// The text says which processes may still run.
    NotStopped(String),
}

impl From<Deadlines> for Order {
    fn from(deadlines: Deadlines) -> Self {
        let (clock, now) = (clock(), Instant::now());
        let at = |deadline: Instant| clock + deadline.saturating_duration_since(now);
        Self::RunUntil { terminate: at(deadlines.terminate), kill: at(deadlines.kill) }
    }
}

fn clock() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().expect("the monotonic clock is not negative")
}

/// One end of the connection between `lock` and the guard.
#[derive(Debug)]
pub struct Connection {
    incoming: Lines<BufReader<OwnedReadHalf>>,
    outgoing: OwnedWriteHalf,
}

impl Connection {
    fn new(stream: BlockingStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let (incoming, outgoing) = UnixStream::from_std(stream)?.into_split();
        Ok(Self { incoming: BufReader::new(incoming).lines(), outgoing })
    }

    /// Starts the guard, which starts `command` at its first order.
    pub fn to_new_guard(
        command: &[String],
        variables: impl IntoIterator<Item = (&'static str, String)>,
    ) -> io::Result<Self> {
        let (ours, theirs) = BlockingStream::pair()?;
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0(NAME).args(command).envs(variables).stdin(OwnedFd::from(theirs)).spawn()?;
        Self::new(ours)
    }

    /// Sending fails only if the other process has ended, which `receive` then reports.
    pub async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("a message is plain data") + "\n";
        drop(self.outgoing.write_all(line.as_bytes()).await);
    }

    /// `None` if the other process has ended. May be cancelled.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.incoming.next_line().await.ok()??).ok()
    }
}

/// The guard's main function.
pub async fn run(command: Vec<OsString>) -> io::Result<()> {
    let mut lock = Connection::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    let (tree, signals) = (ProcessTree::new()?, Signals::install()?);
    let (Some(Order::RunUntil { terminate, kill }), [program, arguments @ ..]) =
        (lock.receive().await, command.as_slice())
    else {
        return Err(io::Error::other("only the command `lock` starts this program"));
    };
    let report = if clock() >= terminate {
        Report::Stopped
    } else {
        match Command::new(program).args(arguments).stdin(Stdio::null()).spawn() {
            Ok(child) => {
                let guard = Guard { child, tree, signals, terminate, kill, is_ending: false };
                guard.supervise(&mut lock).await?
            }
            Err(error) => {
                Report::NotStarted(child_process::spawn_error(&program.to_string_lossy(), &error))
            }
        }
    };
    lock.send(&report).await;
    Ok(())
}

struct Guard {
    child: Child,
    tree: ProcessTree,
    signals: Signals,
    terminate: Duration,
    kill: Duration,
    /// Whether a signal has asked the command to end.
    is_ending: bool,
}

impl Guard {
    async fn supervise(mut self, lock: &mut Connection) -> io::Result<Report> {
        let id = self.child.id();
        let mut received: Option<(Signal, Instant)> = None;
        let status = loop {
            tokio::select! {
                biased;
                signal = self.signals.next() => {
                    self.is_ending |= ENDING.contains(&signal);
                    received = Some((signal, Instant::now()));
                }
                order = lock.receive() => match order {
                    Some(Order::RunUntil { terminate, kill }) => {
                        (self.terminate, self.kill) = (terminate, kill);
                    }
                    Some(Order::PassOn(number)) => {
                        let signal = Signal::from_named_raw(number).expect("`lock` names a signal");
                        self.pass_on(signal, received.take()).await;
                    }
                    Some(Order::Stop) | None => break None,
                },
                () = tokio::time::sleep(self.terminate.saturating_sub(clock())) => break None,
                status = self.child.wait() => break Some(status?),
                never = self.tree.reap(id) => match never {},
            }
        };
        // A command that ends by itself may leave a daemon on purpose. A shell that a signal ends
        // leaves the very work that the lock protects.
        let is_complete = |status: ExitStatus| status.signal().is_none() && !self.is_ending;
        if !status.is_some_and(is_complete)
            && let Err(left) =
                self.tree.stop(Instant::now() + self.kill.saturating_sub(clock())).await
        {
            return Ok(Report::NotStopped(left));
        }
        Ok(status.map_or(Report::Stopped, |status| Report::Exited(status.into_raw())))
    }

    /// Ctrl-C and service managers signal every process. The command must not get that signal twice.
    async fn pass_on(&mut self, signal: Signal, received: Option<(Signal, Instant)>) {
        self.is_ending |= ENDING.contains(&signal);
        let is_for_all = match received.filter(|(_, at)| at.elapsed() < SAME_SIGNAL) {
            Some((received, _)) => received == signal,
            None => tokio::time::timeout(SAME_SIGNAL, self.signals.next()).await == Ok(signal),
        };
        let Some(id) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else {
            return;
        };
        if !is_for_all || process::getpgid(Some(id)) != Ok(process::getpgrp()) {
            // The command may have exited meanwhile.
            _ = process::kill_process(id, signal);
        }
    }
}
