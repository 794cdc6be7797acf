//! Starts a cluster of server processes in a fresh directory on disk, and restarts, adds and
//! discards its members.
//!
//! Every server gets the same etcd flags. Dropping the cluster kills the processes, since nothing
//! is measured afterwards. During PGO training they are stopped gracefully instead, because they
//! write their profiles on exit.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use prost::Message;
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use tempfile::TempDir;

use super::error::BenchError;
use super::message::{Keyed, framed};
use super::{disk, grpc};
use tests::cluster::free_port;

/// How long members may take to load their data, elect a leader and respond.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
/// The variable that tells a PGO-instrumented server where to write its profile.
const PROFILE_VARIABLE: &str = "LLVM_PROFILE_FILE";
/// How long a member may take to exit after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between attempts to reach a member, and so the resolution of start times.
const RETRY_DELAY: Duration = Duration::from_millis(2);
/// How much of a log an error message shows.
const LOG_LINES_SHOWN: usize = 8;
const LOG_LINE_CHARACTERS_SHOWN: usize = 300;
/// 8 GiB: above either server's default quota, so that a million keys fit.
pub const QUOTA_BYTES: u64 = 8 << 30;
/// The election timeout on a busy host. It also raises the request timeout from 7 s to 15 s.
const BUSY_ELECTION_TIMEOUT_MS: u64 = 5_000;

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
    pub quota_bytes: u64,
    pub is_host_busy: bool,
}

/// A running cluster with a known leader.
pub struct Cluster {
    // Fields are dropped in this order, so the processes exit before their directory is removed.
    members: Vec<Process>,
    subject: Subject,
    /// The number of members so far, including discarded ones.
    created: usize,
    leader: SocketAddr,
    started_in: Duration,
    directory: TempDir,
}

/// A member's name and addresses.
#[derive(Clone)]
pub struct Identity {
    name: String,
    client: SocketAddr,
    peer: SocketAddr,
}

impl Identity {
    /// The ports are outside the ephemeral range. One inside it could be taken by any outgoing
    /// connection before the member listens on it.
    fn new(number: usize) -> Self {
        let address = || SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        Self { name: format!("m{number}"), client: address(), peer: address() }
    }

    pub fn peer_url(&self) -> String {
        format!("http://{}", self.peer)
    }
}

struct Process {
    child: Child,
    command: Command,
    identity: Identity,
    log: PathBuf,
}

impl Process {
    fn spawn(mut command: Command, identity: Identity, data: &Path) -> Result<Self, BenchError> {
        let log = data.join(format!("{}.log", identity.name));
        let output = File::create(&log).map_err(BenchError::io("create a log file"))?;
        let error = output.try_clone().map_err(BenchError::io("create a log file"))?;
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(variable);
            }
        }
        let what = format!("start {}", command.get_program().display());
        let spawned = command.stdin(Stdio::null()).stdout(output).stderr(error).spawn();
        Ok(Self { child: spawned.map_err(BenchError::io(what))?, command, identity, log })
    }

    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns whether the process has exited.
    fn stop(&mut self, signal: Signal) -> bool {
        let signal = if is_training() { Signal::SIGTERM } else { signal };
        let (pid, started_at) = (Pid::from_raw(self.child.id() as i32), Instant::now());
        if self.is_running() && kill(pid, signal).is_ok() {
            while self.is_running() && started_at.elapsed() < STOP_TIMEOUT {
                std::thread::sleep(RETRY_DELAY);
            }
        }
        !self.is_running()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if is_training() {
            self.stop(Signal::SIGTERM);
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
        let identities: Vec<Identity> = (0..members).map(Identity::new).collect();
        let mut commands = Vec::new();
        for identity in &identities {
            let command = match subject.program {
                Program::Floor => floor_command(subject, identity.client),
                _ => command(subject, data.path(), identity, &identities, "new"),
            };
            prepare(&command)?;
            commands.push(command);
        }
        let started_at = Instant::now();
        let mut processes = Vec::new();
        for (command, identity) in commands.into_iter().zip(identities) {
            processes.push(Process::spawn(command, identity, data.path())?);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(BenchError::io("start a runtime"))?;
        let leader = runtime.block_on(wait_ready(&subject.label, &mut processes))?;
        Ok(Self {
            members: processes,
            subject: subject.clone(),
            created: members,
            leader,
            started_in: started_at.elapsed(),
            directory: data,
        })
    }

    /// Waits until all members respond, and finds the leader again.
    pub async fn wait_until_ready(&mut self) -> Result<(), BenchError> {
        self.leader = wait_ready(&self.subject.label, &mut self.members).await?;
        Ok(())
    }

    /// Fails if a member has exited.
    pub fn check_running(&mut self) -> Result<(), BenchError> {
        check_running(&self.subject.label, &mut self.members)
    }

    /// Stops a member with a signal and starts it again. Returns the time from that start until all
    /// members respond.
    pub async fn restart(
        &mut self,
        address: SocketAddr,
        signal: Signal,
    ) -> Result<Duration, BenchError> {
        let member = self.members.iter_mut().find(|member| member.identity.client == address);
        let member = member.ok_or_else(|| BenchError::Load(format!("no member at {address}")))?;
        if !member.stop(signal) {
            let what = format!("did not exit within {STOP_TIMEOUT:?} of {signal}");
            return Err(failed(&self.subject.label, what, &member.log));
        }
        let started_at = Instant::now();
        member.child = member.command.spawn().map_err(BenchError::io("restart a member"))?;
        self.wait_until_ready().await?;
        Ok(started_at.elapsed())
    }

    /// Chooses the name and addresses of a member that is to be added.
    pub fn new_member(&mut self) -> Identity {
        self.created += 1;
        Identity::new(self.created - 1)
    }

    /// Starts a member that has been added through the API. Returns its client address.
    pub fn join(&mut self, identity: Identity) -> Result<SocketAddr, BenchError> {
        let old = self.members.iter().map(|member| member.identity.clone());
        let all: Vec<Identity> = old.chain([identity.clone()]).collect();
        let (data, address) = (self.directory.path(), identity.client);
        let command = command(&self.subject, data, &identity, &all, "existing");
        self.members.push(Process::spawn(command, identity, data)?);
        Ok(address)
    }

    /// Ends the process of a member that has been removed through the API.
    pub fn discard(&mut self, address: SocketAddr) {
        self.members.retain(|member| member.identity.client != address);
    }

    /// Whether the load must adapt to a host that has other work.
    pub fn is_host_busy(&self) -> bool {
        self.subject.is_host_busy
    }

    /// The parent of the members' data directories.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The mean disk space of a member's database file.
    pub fn database_bytes(&self) -> Result<u64, BenchError> {
        let is_etcd = self.subject.program == Program::Etcd;
        self.mean_bytes(if is_etcd { "member/snap/db" } else { "member/state.redb" })
    }

    /// The mean disk space of a member's data directory.
    pub fn data_bytes(&self) -> Result<u64, BenchError> {
        self.mean_bytes("member")
    }

    fn mean_bytes(&self, inside: &str) -> Result<u64, BenchError> {
        let mut sum = 0;
        for member in &self.members {
            let path = self.directory().join(&member.identity.name).join(inside);
            let what = format!("read the size of {}", path.display());
            sum += disk::allocated_bytes(&path).map_err(BenchError::io(what))?;
        }
        Ok(sum / self.members.len() as u64)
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
        self.members.iter().map(|member| member.identity.client).collect()
    }

    /// The client address of the member that was the leader when the cluster was last found ready.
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

fn floor_command(subject: &Subject, client: SocketAddr) -> Command {
    let mut command = Command::new(&subject.binary);
    command.arg("--serve-floor").arg(client.port().to_string());
    command
}

fn command(
    subject: &Subject,
    data: &Path,
    member: &Identity,
    all: &[Identity],
    cluster_state: &str,
) -> Command {
    let cluster: Vec<String> =
        all.iter().map(|member| format!("{}={}", member.name, member.peer_url())).collect();
    let (client, peer) = (format!("http://{}", member.client), member.peer_url());
    let mut command = Command::new(&subject.binary);
    command
        .arg("--data-dir")
        .arg(data.join(&member.name))
        .args(["--name", &member.name])
        .args(["--listen-client-urls", &client])
        .args(["--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer])
        .args(["--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &cluster.join(",")])
        .args(["--initial-cluster-state", cluster_state])
        .args(["--initial-cluster-token", "bench"])
        .args(["--quota-backend-bytes", &subject.quota_bytes.to_string()]);
    if subject.is_host_busy {
        command.args(["--election-timeout", &BUSY_ELECTION_TIMEOUT_MS.to_string()]);
    }
    if let Some(cache) = &subject.cache {
        command.arg("--machine-cache-dir").arg(cache);
    }
    command
}

fn check_running(label: &str, members: &mut [Process]) -> Result<(), BenchError> {
    for member in members {
        if let Ok(Some(status)) = member.child.try_wait() {
            return Err(failed(label, format!("exited with {status}"), &member.log));
        }
    }
    Ok(())
}

/// Waits until every member serves a linearizable read and one is the leader. Returns the leader's
/// address.
async fn wait_ready(label: &str, members: &mut [Process]) -> Result<SocketAddr, BenchError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        check_running(label, members)?;
        let mut leader = None;
        let mut responding = 0;
        // Probing stops at the first member that is not ready, and new members are the last.
        for address in members.iter().rev().map(|member| member.identity.client) {
            let Ok(Ok(status)) = tokio::time::timeout(READY_TIMEOUT, probe(address)).await else {
                break;
            };
            responding += 1;
            let id = status.header.map_or(0, |header| header.member_id);
            if status.leader != 0 && status.leader == id {
                leader = Some(address);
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
