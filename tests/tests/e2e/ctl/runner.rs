//! The sides of a CLI comparison: etcd's tools, and `instarctl` linked under their names. Each side
//! has its own server, and all servers have the same member and cluster IDs.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result};
use tests::cluster::{Cluster, ClusterSpec, Program, etcd_programs, instarctl};
use tests::ctl::Ctl;
use tokio::process::Command;

/// The peer URL that all servers advertise. It is never dialled, but IDs are derived from it.
const PEER: &str = "http://127.0.0.1:1";

/// The timeout for a command that is expected to exit.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const NAMES: [&str; 2] = ["etcdctl", "etcdutl"];

/// A pair of client binaries and the server that they connect to.
pub struct Side {
    /// Has no `--endpoints`.
    pub etcdctl: Ctl,
    pub etcdutl: Ctl,
    pub cluster: Cluster,
}

impl Side {
    /// Starts the server. The clients are in the directory `programs`.
    async fn start(programs: &Path, server: Program, directory: PathBuf) -> Result<Self> {
        let spec =
            ClusterSpec::new(server, 1, &directory).flag("initial-advertise-peer-urls", PEER);
        let cluster = spec.flag("initial-cluster", format!("m0={PEER}")).start().await?;
        let [etcdctl, etcdutl] = NAMES.map(|name| Ctl::new(programs.join(name)));
        Ok(Self { etcdctl, etcdutl, cluster })
    }

    pub fn address(&self) -> &str {
        &self.cluster.members[0].address
    }

    /// etcdctl, connected to this side's server.
    pub fn ctl(&self) -> Ctl {
        self.etcdctl.at(self.address())
    }

    pub async fn run(&self, args: &[&str]) -> Result<Output> {
        finish(self.ctl().command(args), b"").await
    }

    pub async fn run_on_files(&self, args: &[&str]) -> Result<Output> {
        finish(self.etcdutl.command(args), b"").await
    }
}

/// Runs a command to its end, which a difference between the sides may keep it from reaching.
pub async fn finish(command: Command, input: &[u8]) -> Result<Output> {
    let line = format!("{command:?}");
    let output = tokio::time::timeout(COMMAND_TIMEOUT, tests::ctl::finish(command, input)).await;
    output.with_context(|| format!("{line} timed out"))?
}

/// Returns etcd's tools and ours, each with its own etcd server.
pub async fn sides(directory: &Path) -> Result<[Side; 2]> {
    let [theirs, ours] = programs(directory)?;
    let start = |programs, name| Side::start(programs, Program::Etcd, directory.join(name));
    Ok(tokio::try_join!(start(&theirs, "etcd"), start(&ours, "ours"))?.into())
}

/// Returns etcd's tools with etcd, etcd's tools with `subject`, and our tools with `subject`.
pub async fn sides_with(subject: Program, directory: &Path) -> Result<[Side; 3]> {
    let [theirs, ours] = programs(directory)?;
    let etcd = Side::start(&theirs, Program::Etcd, directory.join("etcd"));
    let start = |programs, name| Side::start(programs, subject, directory.join(name));
    Ok(tokio::try_join!(etcd, start(&theirs, "subject"), start(&ours, "ours"))?.into())
}

/// Returns the directory of etcd's tools, and one with links to `instarctl` under their names.
fn programs(directory: &Path) -> Result<[PathBuf; 2]> {
    let links = directory.join("programs");
    std::fs::create_dir_all(&links)?;
    for name in NAMES {
        symlink(instarctl()?, links.join(name)).context("link instarctl")?;
    }
    Ok([etcd_programs().map_err(anyhow::Error::msg)?.etcdctl.with_file_name(""), links])
}
