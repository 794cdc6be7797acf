//! Network namespaces that have no name and no mount.
//!
//! Only file descriptors, threads and processes of the test refer to one, so the kernel removes it,
//! with its interfaces and rules, when the test ends in any way.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, setns, unshare};

const OF_THIS_THREAD: &str = "/proc/thread-self/ns/net";
/// The main thread never leaves the namespace in which the tests were started.
const OF_MAIN_THREAD: &str = "/proc/self/ns/net";

#[derive(Debug)]
pub struct Namespace(File);

impl Namespace {
    pub fn new() -> Result<Self> {
        on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET).context("creating a network namespace needs root")?;
            Ok(Self(File::open(OF_THIS_THREAD)?))
        })
    }

    /// A path by which other processes can open the namespace.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Moves the calling thread here. The threads and processes that it starts later follow.
    pub fn enter(&self) -> Result<()> {
        setns(&self.0, CloneFlags::CLONE_NEWNET).context("enter a network namespace")
    }

    /// Runs `work` on a thread in this namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        on_new_thread(|| self.enter().and_then(|()| work()))
    }

    /// The words that precede a program to run it here. The kernel kills the process when the thread
    /// that started it ends, so that it does not keep the namespace after a killed test.
    pub fn launcher(&self) -> [String; 4] {
        ["setpriv", "--pdeathsig=KILL", "nsenter", &format!("--net={}", self.path())]
            .map(str::to_owned)
    }

    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let [launcher, words @ ..] = self.launcher();
        let mut command = Command::new(launcher);
        command.args(words).arg(program);
        command
    }

    /// Runs `line`, which is split at spaces and must succeed. Returns its output.
    pub fn run(&self, line: &str, input: &str) -> Result<String> {
        let mut words = line.split(' ');
        let mut command = self.command(words.next().unwrap_or_default());
        command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("run setpriv, from util-linux")?;
        let written = child.stdin.take().context("no stdin")?.write_all(input.as_bytes());
        let output = child.wait_with_output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{line}` failed: {} (input: {input:?})", errors.trim());
        written.with_context(|| format!("write to `{line}`"))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Runs `work` on the real network, whichever namespace the calling case is in. That is for what
/// all cases share, such as a build that downloads its dependencies.
pub fn outside<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let identity = |path| std::fs::metadata(path).map(|it| it.ino()).ok();
    if identity(OF_THIS_THREAD) == identity(OF_MAIN_THREAD) {
        return work();
    }
    Namespace(File::open(OF_MAIN_THREAD)?).inside(work)
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
