//! Runs command-line clients: `instarctl`, etcd's tools, and others such as `curl`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use crate::cluster::{Cluster, Member, NetworkHost, Switch, etcd_programs, instarctl};
use crate::condition::Host;

/// Root's name and password, which `Ctl::of` uses for a member that has a token.
pub const ROOT: (&str, &str) = ("root", "secret");
/// The defaults of 2 s and 5 s are too short for a busy host.
const LONG_TIMEOUTS: &str = "--dial-timeout=60s --command-timeout=180s";

/// The arguments of a command: a list, or one string that is split at spaces.
pub trait Arguments {
    fn words(&self) -> Vec<String>;
}

impl Arguments for str {
    fn words(&self) -> Vec<String> {
        self.split(' ').map(str::to_owned).collect()
    }
}

impl Arguments for String {
    fn words(&self) -> Vec<String> {
        self.as_str().words()
    }
}

impl<T: AsRef<str>> Arguments for [T] {
    fn words(&self) -> Vec<String> {
        self.iter().map(|word| word.as_ref().to_owned()).collect()
    }
}

impl<T: AsRef<str>, const N: usize> Arguments for [T; N] {
    fn words(&self) -> Vec<String> {
        self.as_slice().words()
    }
}

impl<T: AsRef<str>> Arguments for Vec<T> {
    fn words(&self) -> Vec<String> {
        self.as_slice().words()
    }
}

/// What a command printed, and its exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct Output {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn succeeded(&self) -> bool {
        self.code == Some(0)
    }
}

/// A program, with the flags and the environment that all its commands share.
///
/// The methods that take `Arguments` only convert them, so that their futures are compiled once.
#[derive(Clone, Debug)]
pub struct Ctl {
    program: PathBuf,
    flags: Vec<String>,
    /// `None` removes a variable.
    variables: Vec<(String, Option<OsString>)>,
    directory: Option<PathBuf>,
    input: String,
}

impl Ctl {
    pub fn new(program: impl AsRef<Path>) -> Self {
        let (flags, variables, input) = Default::default();
        Self { program: program.as_ref().to_owned(), flags, variables, directory: None, input }
    }

    pub fn instarctl() -> Result<Self> {
        instarctl().map(Self::new)
    }

    /// etcd's own `etcdctl`.
    pub fn etcdctl() -> Result<Self> {
        Ok(Self::new(&etcd_programs().map_err(anyhow::Error::msg)?.etcdctl))
    }

    /// etcd's own `etcdutl`.
    pub fn etcdutl() -> Result<Self> {
        Ok(Self::new(&etcd_programs().map_err(anyhow::Error::msg)?.etcdutl))
    }

    /// Sends commands to `endpoints`, with the default timeouts.
    pub fn at(&self, endpoints: &str) -> Self {
        self.flags(&[format!("--endpoints={endpoints}")])
    }

    /// Sends commands to `member`, with long timeouts. They run as root if the member has a token.
    pub fn of(&self, member: &Member) -> Self {
        let ctl = self.at(&member.address).with_long_timeouts();
        if member.token.is_some() { ctl.as_user(ROOT.0, ROOT.1) } else { ctl }
    }

    pub fn with_long_timeouts(&self) -> Self {
        self.flags(LONG_TIMEOUTS)
    }

    pub fn as_user(&self, user: &str, password: &str) -> Self {
        self.flags(&[format!("--user={user}:{password}")])
    }

    /// Adds words that precede the arguments of every command.
    pub fn flags(&self, flags: &(impl Arguments + ?Sized)) -> Self {
        Self { flags: [self.flags.clone(), flags.words()].concat(), ..self.clone() }
    }

    pub fn env(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.variables.push((name.to_owned(), Some(value.into())));
        self
    }

    pub fn env_remove(mut self, name: &str) -> Self {
        self.variables.push((name.to_owned(), None));
        self
    }

    pub fn in_directory(&self, directory: &Path) -> Self {
        Self { directory: Some(directory.to_owned()), ..self.clone() }
    }

    /// Writes `input` to the stdin of every command that runs to its end.
    pub fn with_input(&self, input: &str) -> Self {
        Self { input: input.to_owned(), ..self.clone() }
    }

    /// Runs at low priority, for commands that compile.
    pub fn nice(mut self) -> Self {
        self.flags.insert(0, self.program.display().to_string());
        Self { program: "nice".into(), ..self }
    }

    /// Runs commands on another host than the case's.
    pub fn on(&self, host: &NetworkHost) -> Result<Self> {
        let [launcher, words @ ..] = host.launcher()?;
        let flags = [&words[..], &[text(&self.program)], &self.flags].concat();
        Ok(Self { program: launcher.into(), flags, ..self.clone() })
    }

    /// Builds a command whose streams are pipes, and whose process is killed on drop.
    pub fn command(&self, arguments: &(impl Arguments + ?Sized)) -> Command {
        self.build(arguments.words())
    }

    /// Starts a long-running command.
    pub fn spawn(&self, arguments: &(impl Arguments + ?Sized)) -> Result<Child> {
        self.command(arguments).spawn().with_context(|| format!("start {}", self.program.display()))
    }

    /// Runs a command, whatever its exit code.
    pub fn run(
        &self,
        arguments: &(impl Arguments + ?Sized),
    ) -> impl Future<Output = Result<Output>> {
        self.execute(arguments.words(), None)
    }

    /// Runs a command that must succeed, and returns its stdout.
    pub fn succeeds(
        &self,
        arguments: &(impl Arguments + ?Sized),
    ) -> impl Future<Output = Result<String>> {
        self.stdout(arguments.words(), false)
    }

    /// Like `succeeds`, without the white space around the output.
    pub fn trimmed(
        &self,
        arguments: &(impl Arguments + ?Sized),
    ) -> impl Future<Output = Result<String>> {
        self.stdout(arguments.words(), true)
    }

    /// Like `succeeds`, for a command that prints JSON.
    pub fn json(
        &self,
        arguments: &(impl Arguments + ?Sized),
    ) -> impl Future<Output = Result<Value>> {
        self.parse(arguments.words())
    }

    /// Runs a command that must fail with `error` in its stderr.
    pub fn fails(
        &self,
        arguments: &(impl Arguments + ?Sized),
        error: &str,
    ) -> impl Future<Output = Result<Output>> {
        self.execute(arguments.words(), Some(Err(error)))
    }

    fn build(&self, words: Vec<String>) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.flags).args(words).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.envs(Host::current().iter().flat_map(Host::variables)).envs(Switch::variables());
        for (name, value) in &self.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
    }

    /// `expected` is success, or a part of the error, or `None` if any result will do.
    async fn execute(
        &self,
        words: Vec<String>,
        expected: Option<Result<(), &str>>,
    ) -> Result<Output> {
        let line = format!(
            "{} {:.500}",
            self.program.display(),
            [&self.flags[..], &words].concat().join(" ")
        );
        let raw = finish(self.build(words), self.input.as_bytes()).await.context(line.clone())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (code, stdout, stderr) = (raw.status.code(), text(&raw.stdout), text(&raw.stderr));
        match expected {
            Some(Ok(())) => ensure!(code == Some(0), "{line}: {}: {stdout}{stderr}", raw.status),
            Some(Err(error)) => {
                let is_expected = code != Some(0) && stderr.contains(error);
                ensure!(is_expected, "{line}: expected {error:?}, got {code:?}: {stdout}{stderr}");
            }
            None => {}
        }
        Ok(Output { code, stdout, stderr })
    }

    async fn stdout(&self, words: Vec<String>, trims: bool) -> Result<String> {
        let stdout = self.execute(words, Some(Ok(()))).await?.stdout;
        Ok(if trims { stdout.trim().to_owned() } else { stdout })
    }

    async fn parse(&self, words: Vec<String>) -> Result<Value> {
        let stdout = self.stdout(words, true).await?;
        serde_json::from_str(&stdout).context(stdout)
    }

    /// Checks the output of `doctor`. Ignores the exit code, which also depends on the test host.
    pub async fn doctor_says(&self, part: &str) -> Result<()> {
        let printed = self.in_directory(&std::env::temp_dir()).run("doctor").await?.stdout;
        ensure!(printed.contains(part), "no {part:?} in: {printed}");
        Ok(())
    }

    /// Uploads `NAME.wasm` from `directory` and activates it.
    pub async fn activate_module(&self, directory: &Path, name: &str, grant: &str) -> Result<()> {
        let file = text(&directory.join(format!("{name}.wasm")));
        self.json(&["module", "put", &file, "--grant", grant, "-w", "json"]).await?;
        self.json(&["module", "activate", name, "-w", "json"]).await.map(drop)
    }

    /// Uploads and activates a state machine, which leaves it on probation.
    pub async fn activate_machine(&self, file: &Path) -> Result<()> {
        let put = self.json(&["machine", "put", &text(file), "-w", "json"]).await?;
        let digest = put["digest"].as_str().with_context(|| format!("no digest in {put}"))?;
        self.succeeds(&["machine", "prepare", digest]).await?;
        self.succeeds(&["machine", "activate", digest]).await.map(drop)
    }

    pub async fn save(&self, backup: &Path) -> Result<()> {
        self.succeeds(&["snapshot", "save", &text(backup)]).await.map(drop)
    }

    /// Restores the data directories of a cluster that is not running. Returns the log of the last
    /// restore.
    pub async fn restore(&self, cluster: &Cluster, backup: &Path, more: &[&str]) -> Result<String> {
        let mut log = String::new();
        for member in &cluster.members {
            log = self.execute(restore_arguments(member, backup, more), Some(Ok(()))).await?.stderr;
        }
        Ok(log)
    }

    /// Like `restore`, for a cluster that goes on at the backup's revision.
    pub async fn restore_exactly(&self, cluster: &Cluster, backup: &Path) -> Result<String> {
        self.restore(cluster, backup, &[EXACT_COPY]).await
    }
}

pub const EXACT_COPY: &str = "--bump-revision=0";

/// The arguments of `snapshot restore` for a member, derived from its server flags.
pub fn restore_arguments(member: &Member, backup: &Path, more: &[&str]) -> Vec<String> {
    let kept = ["--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise-peer-urls="];
    let flags = member.flags.iter().filter(|flag| kept.iter().any(|name| flag.starts_with(name)));
    [["snapshot", "restore", &text(backup)].words(), flags.cloned().collect(), more.words()]
        .concat()
}

/// A path as an argument.
pub fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Runs a command from `Ctl::command` to its end, with `input` on its stdin.
pub async fn finish(mut command: Command, input: &[u8]) -> Result<std::process::Output> {
    let mut child = command.spawn().context("start the command")?;
    let mut stdin = child.stdin.take().context("no stdin")?;
    // The command may exit without reading.
    drop(stdin.write_all(input).await);
    drop(stdin);
    child.wait_with_output().await.context("wait for the command")
}
