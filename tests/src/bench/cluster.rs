//! Starts a cluster of server processes in a fresh directory on disk.
//!
//! Every server gets the same etcd flags. Dropping the cluster kills the processes, since nothing
//! is measured afterwards. During PGO training they are stopped gracefully instead, because they
//! write their profiles on exit.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use prost::Message;
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use tempfile::TempDir;

use super::error::BenchError;
use super::grpc;
use super::message::{Keyed, framed};

/// How long members may take to elect a leader and respond.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The variable that tells a PGO-instrumented server where to write its profile, and how long such
/// a server may take to stop.
const PROFILE_VARIABLE: &str = "LLVM_PROFILE_FILE";
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to reach a member.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How much of a log an error message shows.
const LOG_LINES_SHOWN: usize = 8;
const LOG_LINE_CHARACTERS_SHOWN: usize = 300;
/// 8 GiB: above either server's default quota, so that a million keys fit.
const QUOTA_BYTES: u64 = 8 << 30;

/// The kind of server under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Program {
    Instar,
    Etcd,
    /// The benchmark's built-in no-op server.
    Floor,
}

/// A server to measure.
#[derive(Clone, Debug)]
pub struct Subject {
    pub program: Program,
    /// Its name in the tables.
    pub label: String,
    pub binary: PathBuf,
    /// Whether a module workload installs its module.
    pub has_modules: bool,
    /// A cache of compiled code that outlives the cluster. Only for Instar.
    pub cache: Option<PathBuf>,
}

/// A running cluster with a known leader.
pub struct Cluster {
    // Fields are dropped in this order, so the processes exit before their directory is removed.
    members: Vec<Process>,
    leader: SocketAddr,
    started_in: Duration,
    _directory: TempDir,
}

struct Process {
    child: Child,
    client: SocketAddr,
    log: PathBuf,
}

impl Process {
    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn stop(&mut self) {
        let (pid, started_at) = (Pid::from_raw(self.child.id() as i32), Instant::now());
        if self.is_running() && kill(pid, Signal::SIGTERM).is_ok() {
            while self.is_running() && started_at.elapsed() < STOP_TIMEOUT {
                std::thread::sleep(RETRY_DELAY);
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if is_training() {
            self.stop();
        }
        // An error here means that the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Cluster {
    /// Starts `members` processes with fresh data under `directory`, and waits until all respond.
    pub fn start(subject: &Subject, members: usize, directory: &Path) -> Result<Self, BenchError> {
        Self::start_on(subject, members, directory, &mut |_| Ok(()))
    }

    /// Like `start`, but first calls `prepare` with each member's command, so that it can create
    /// the data directory.
    pub fn start_on(
        subject: &Subject,
        members: usize,
        directory: &Path,
        prepare: &mut dyn FnMut(&Command) -> Result<(), BenchError>,
    ) -> Result<Self, BenchError> {
        if !subject.binary.exists() {
            let (label, path) = (subject.label.clone(), subject.binary.clone());
            return Err(BenchError::NoBinary { label, path });
        }
        fs::create_dir_all(directory).map_err(BenchError::io("create the data directory"))?;
        let data = tempfile::Builder::new().prefix("data-").tempdir_in(directory);
        let data = data.map_err(BenchError::io("create a data directory"))?;
        let ports = free_ports(members * 2)?;
        let (clients, peers) = ports.split_at(members);
        let mut commands = Vec::new();
        for (at, &client) in clients.iter().enumerate() {
            let command = match subject.program {
                Program::Floor => floor_command(subject, client),
                Program::Instar | Program::Etcd => command(subject, data.path(), at, client, peers),
            };
            prepare(&command)?;
            commands.push((command, client, data.path().join(format!("{at}.log"))));
        }
        let started_at = Instant::now();
        let mut processes = Vec::new();
        for (command, client, log) in commands {
            processes.push(spawn(command, client, log)?);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(BenchError::io("start a runtime"))?;
        let leader = runtime.block_on(wait_ready(&subject.label, &mut processes))?;
        let started_in = started_at.elapsed();
        Ok(Self { members: processes, leader, started_in, _directory: data })
    }

    /// The time from spawning the processes until all responded.
    pub fn started_in(&self) -> Duration {
        self.started_in
    }

    /// The processes' ids.
    pub fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.child.id()).collect()
    }

    /// Every member's client address.
    pub fn members(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.client).collect()
    }

    /// The client address of the member that was the leader when the cluster became ready.
    pub fn leader(&self) -> SocketAddr {
        self.leader
    }

    /// The tail of each member's log, for error messages.
    pub fn log_tails(&self) -> String {
        let ends = self.members.iter().map(|member| tail_of(&member.log));
        ends.collect::<Vec<_>>().join("\n--\n")
    }
}

/// Whether the servers record a profile for PGO.
pub fn is_training() -> bool {
    std::env::var_os(PROFILE_VARIABLE).is_some()
}

/// Ports that were free a moment ago.
fn free_ports(count: usize) -> Result<Vec<SocketAddr>, BenchError> {
    let mut listeners = Vec::new();
    for _ in 0..count {
        let listener = TcpListener::bind("127.0.0.1:0");
        listeners.push(listener.map_err(BenchError::io("find a free port"))?);
    }
    let addresses = listeners.iter().map(TcpListener::local_addr);
    addresses.collect::<Result<_, _>>().map_err(BenchError::io("find a free port"))
}

fn floor_command(subject: &Subject, client: SocketAddr) -> Command {
    let mut command = Command::new(&subject.binary);
    command.arg("--serve-floor").arg(client.port().to_string());
    command
}

fn command(
    subject: &Subject,
    data: &Path,
    at: usize,
    client: SocketAddr,
    peers: &[SocketAddr],
) -> Command {
    let cluster: Vec<String> =
        peers.iter().enumerate().map(|(at, peer)| format!("m{at}=http://{peer}")).collect();
    let name = format!("m{at}");
    let (client, peer) = (format!("http://{client}"), format!("http://{}", peers[at]));
    let mut command = Command::new(&subject.binary);
    command
        .arg("--data-dir")
        .arg(data.join(&name))
        .args(["--name", &name])
        .args(["--listen-client-urls", &client])
        .args(["--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer])
        .args(["--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &cluster.join(",")])
        .args(["--initial-cluster-state", "new"])
        .args(["--initial-cluster-token", "bench"])
        .args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
    if let Some(cache) = &subject.cache {
        command.arg("--machine-cache-dir").arg(cache);
    }
    command
}

fn spawn(mut command: Command, client: SocketAddr, log: PathBuf) -> Result<Process, BenchError> {
    let output = File::create(&log).map_err(BenchError::io("create a log file"))?;
    let error = output.try_clone().map_err(BenchError::io("create a log file"))?;
    for (variable, _) in std::env::vars_os() {
        if variable.to_string_lossy().starts_with("ETCD_") {
            command.env_remove(variable);
        }
    }
    let what = format!("start {}", command.get_program().display());
    let spawned = command.stdin(Stdio::null()).stdout(output).stderr(error).spawn();
    Ok(Process { child: spawned.map_err(BenchError::io(what))?, client, log })
}

/// Waits until every member serves a linearizable read and one is the leader. Returns the leader's
/// address.
async fn wait_ready(label: &str, members: &mut [Process]) -> Result<SocketAddr, BenchError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let mut leader = None;
        let mut responding = 0;
        for member in members.iter_mut() {
            if let Ok(Some(status)) = member.child.try_wait() {
                return Err(failed(label, format!("exited with {status}"), &member.log));
            }
            let Ok(Ok(status)) = tokio::time::timeout(READY_TIMEOUT, probe(member.client)).await
            else {
                continue;
            };
            responding += 1;
            let id = status.header.map_or(0, |header| header.member_id);
            if status.leader != 0 && status.leader == id {
                leader = Some(member.client);
            }
        }
        if let (true, Some(leader)) = (responding == members.len(), leader) {
            return Ok(leader);
        }
        if Instant::now() > deadline {
            let what = format!("did not form a cluster within {READY_TIMEOUT:?}");
            return Err(failed(label, what, &members[0].log));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn probe(address: SocketAddr) -> Result<StatusResponse, grpc::CallError> {
    const KEPT_BYTES: usize = 64 * 1024;
    let mut sender = grpc::connect(address).await?;
    let get = Keyed::get(false).with_key(0);
    grpc::call(&mut sender, &grpc::head(address, grpc::RANGE)?, get, KEPT_BYTES).await?;
    let status = framed(&StatusRequest::default());
    let head = grpc::head(address, grpc::STATUS)?;
    let response = grpc::call(&mut sender, &head, status, KEPT_BYTES).await?;
    StatusResponse::decode(response.message)
        .map_err(|error| grpc::CallError::Connection(error.to_string()))
}

fn failed(label: &str, what: String, log: &Path) -> BenchError {
    BenchError::Member { label: label.to_owned(), what, log: tail_of(log) }
}

fn tail_of(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
    let short = |line: &&str| line.chars().take(LOG_LINE_CHARACTERS_SHOWN).collect::<String>();
    last.iter().map(short).collect::<Vec<_>>().join("\n")
}
