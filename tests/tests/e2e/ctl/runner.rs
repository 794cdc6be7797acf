//! The sides of a CLI comparison: etcd's tools, and `instarctl` linked under their names. Each side
//! has its own server, and all servers have the same member and cluster IDs.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use tests::cluster::{Cluster, ClusterSpec, Program, etcd_programs, instarctl};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

/// The timeout for a command that is expected to exit.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The peer URL that all servers advertise. It is never dialled, but IDs are derived from it.
const PEER: &str = "http://127.0.0.1:1";

/// A pair of client binaries and the server that they connect to.
pub struct Side {
    pub etcdctl: PathBuf,
    pub etcdutl: PathBuf,
    pub cluster: Cluster,
}

impl Side {
    pub fn address(&self) -> &str {
        &self.cluster.members[0].address
    }

    /// Builds an etcdctl command for this side's server.
    pub fn command(&self, args: &[String]) -> Command {
        self.command_at(self.address(), args)
    }

    /// Builds an etcdctl command for the server at `address`.
    pub fn command_at(&self, address: &str, args: &[String]) -> Command {
        let mut command = Command::new(&self.etcdctl);
        command.arg(format!("--endpoints={address}")).args(args);
        prepared(command)
    }

    /// Builds an etcdctl command without `--endpoints`.
    pub fn bare_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.etcdctl);
        command.args(args);
        prepared(command)
    }

    pub async fn run(&self, args: &[&str]) -> Result<Output> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        finish(self.command(&args), b"").await
    }

    pub async fn run_on_files(&self, args: &[&str]) -> Result<Output> {
        let mut command = Command::new(&self.etcdutl);
        command.args(args);
        finish(prepared(command), b"").await
    }

    /// Starts a long-running command. The caller reads its output from the child.
    pub fn start(&self, args: &[&str]) -> Result<Child> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        self.command(&args).spawn().context("start etcdctl")
    }
}

pub fn prepared(mut command: Command) -> Command {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true);
    command
}

/// Runs a command to completion, with `input` on its stdin.
pub async fn finish(mut command: Command, input: &[u8]) -> Result<Output> {
    let mut child = command.spawn().context("start a command")?;
    let mut stdin = child.stdin.take().context("no stdin")?;
    // The command may exit without reading.
    drop(stdin.write_all(input).await);
    drop(stdin);
    let output = tokio::time::timeout(COMMAND_TIMEOUT, child.wait_with_output()).await;
    output.with_context(|| format!("{command:?} timed out"))?.context("wait for the command")
}

/// Returns etcd's tools and ours, each with its own etcd server, or the reason to skip the test.
pub async fn sides(directory: &Path) -> Result<Result<[Side; 2], String>> {
    let start = |name: &str| server(Program::Etcd, directory.join(name));
    with_servers(directory, start("etcd"), start("ours")).await
}

/// Returns etcd's tools with etcd, etcd's tools with `subject`, and our tools with `subject`; or
/// the reason to skip the test.
pub async fn sides_with(subject: Program, directory: &Path) -> Result<Result<[Side; 3], String>> {
    let etcd = server(Program::Etcd, directory.join("etcd"));
    let ours = server(subject, directory.join("ours"));
    let [etcd, ours] = match with_servers(directory, etcd, ours).await? {
        Ok(sides) => sides,
        Err(reason) => return Ok(Err(reason)),
    };
    let cluster = server(subject, directory.join("subject")).await?;
    let (etcdctl, etcdutl) = (etcd.etcdctl.clone(), etcd.etcdutl.clone());
    Ok(Ok([etcd, Side { etcdctl, etcdutl, cluster }, ours]))
}

async fn with_servers(
    directory: &Path,
    etcd: impl Future<Output = Result<Cluster>>,
    ours: impl Future<Output = Result<Cluster>>,
) -> Result<Result<[Side; 2], String>> {
    let programs = match etcd_programs() {
        Ok(programs) => programs,
        Err(reason) => return Ok(Err(reason)),
    };
    let links = directory.join("programs");
    std::fs::create_dir_all(&links)?;
    let instarctl = instarctl()?;
    for name in ["etcdctl", "etcdutl"] {
        symlink(&instarctl, links.join(name)).context("link instarctl")?;
    }
    let etcd = Side {
        etcdctl: programs.etcdctl.clone(),
        etcdutl: programs.etcdutl.clone(),
        cluster: etcd.await?,
    };
    let ours = Side {
        etcdctl: links.join("etcdctl"),
        etcdutl: links.join("etcdutl"),
        cluster: ours.await?,
    };
    Ok(Ok([etcd, ours]))
}

async fn server(program: Program, directory: PathBuf) -> Result<Cluster> {
    let plan = ClusterSpec::new(program, 1, &directory);
    let plan = plan.flag("initial-advertise-peer-urls", PEER);
    plan.flag("initial-cluster", format!("m0={PEER}")).start().await
}
