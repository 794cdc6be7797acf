//! A cluster to measure: the harness's members with the servers' default flags, and the timed
//! operations on them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use proto::etcdserverpb::{StatusRequest, StatusResponse};
use tempfile::TempDir;
use tests::cluster::{ClusterSpec, Member};

use crate::grpc::{self, Api, Endpoint};
use crate::memory_limit::MemoryLimit;
use crate::options::{Config, Program};
use crate::tls::Certificates;
use crate::usage;

/// How long members may take to load their data, elect a leader and respond.
const READY_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay between attempts to reach a member, and so the resolution of start times.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
/// How long a learner may take to catch up, and how often its promotion is tried.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(1_800);
const PROMOTION_INTERVAL: Duration = Duration::from_millis(50);
/// How much of a log an error message shows.
const LOG_LINES_SHOWN: usize = 8;
/// 8 GiB: above either server's default quota, so that a million keys fit.
const QUOTA_BYTES: u64 = 8 << 30;
/// The election timeout on a busy host. It also raises the request timeout from 7 s to 15 s.
const BUSY_ELECTION_TIMEOUT_MS: u64 = 5_000;

/// A server to measure.
#[derive(Clone, Debug)]
pub struct Subject {
    pub program: Program,
    /// Its name in the tables.
    pub label: &'static str,
    pub binary: PathBuf,
    /// Whether a module workload installs its module.
    pub has_modules: bool,
}

impl Subject {
    pub fn is_instar(&self) -> bool {
        self.program == Program::Instar
    }
}

/// What one run needs to start its clusters.
pub struct Setup<'a> {
    pub subject: &'a Subject,
    pub members: usize,
    pub config: &'a Config,
    /// A directory on disk that all runs share.
    pub directory: &'a Path,
    /// If set, clients and peers use mutual TLS.
    pub tls: Option<&'static Certificates>,
}

impl Setup<'_> {
    /// Creates the members of a fresh cluster, without starting them.
    pub fn prepare(&self) -> Result<Cluster> {
        self.prepare_with(|spec| spec)
    }

    /// Like `prepare`, with further settings.
    pub fn prepare_with(&self, change: fn(ClusterSpec) -> ClusterSpec) -> Result<Cluster> {
        let directory = tempfile::tempdir_in(self.directory).context("create a data directory")?;
        let program = match self.subject.program {
            Program::Etcd => tests::cluster::Program::Etcd,
            Program::Instar | Program::Floor => tests::cluster::Program::Instar,
        };
        let mut spec = ClusterSpec::new(program, self.members, directory.path())
            .with_binary(&self.subject.binary)
            .with_server_defaults()
            .flag("quota-backend-bytes", QUOTA_BYTES);
        if self.config.is_host_busy {
            spec = spec.flag("election-timeout", BUSY_ELECTION_TIMEOUT_MS);
        }
        let memory_limit_bytes =
            self.config.memory_limit_bytes.filter(|_| self.subject.is_instar());
        if let Some(bytes) = memory_limit_bytes {
            spec = spec.flag("memory-limit-bytes", bytes);
        }
        if let Some(tls) = self.tls {
            spec = spec.with_mutual_tls(&tls.authority, &tls.identity)?;
        }
        let mut harness = change(spec).prepare()?;
        // As on a user's host, only the very first start compiles the built-in state machine.
        std::os::unix::fs::symlink(self.directory, harness.members[0].user_cache())?;
        if self.subject.program == Program::Floor {
            for member in &mut harness.members {
                member.flags = vec![
                    format!("--serve-floor={}", address(member).port()),
                    format!("--data-dir={}", directory.path().display()),
                ];
                let certificates = format!("--floor-certificates={}", self.directory.display());
                member.flags.extend(self.tls.map(|_| certificates));
            }
        }
        let (program, is_host_busy) = (self.subject.program, self.config.is_host_busy);
        let (started_in, tls) = (Duration::ZERO, self.tls);
        Ok(Cluster {
            harness,
            leader: 0,
            program,
            tls,
            is_host_busy,
            memory_limit_bytes,
            enforced_limit: None,
            started_in,
            directory,
        })
    }

    /// Runs `work` on a fresh cluster.
    pub async fn run<T>(&self, work: impl AsyncFnOnce(&mut Cluster) -> Result<T>) -> Result<T> {
        self.prepare()?.run(work).await
    }
}

pub struct Cluster {
    // Fields are dropped in this order, so the processes exit before their directory is removed.
    pub harness: tests::cluster::Cluster,
    /// The leader's index when the cluster was last found ready.
    leader: usize,
    program: Program,
    tls: Option<&'static Certificates>,
    /// Whether the load must adapt to a host that has other work.
    pub is_host_busy: bool,
    /// The limit that each member's peak resident memory is compared with at the end.
    memory_limit_bytes: Option<u64>,
    enforced_limit: Option<Rc<MemoryLimit>>,
    /// The time from spawning the processes until all responded.
    pub started_in: Duration,
    directory: TempDir,
}

impl Cluster {
    /// Sets a flag of every member, before they start.
    #[must_use]
    pub fn with_flag(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        let start = format!("--{name}=");
        for member in &mut self.harness.members {
            member.flags.retain(|flag| !flag.starts_with(&start));
            member.flags.push(format!("{start}{value}"));
        }
        self
    }

    /// Holds each member to a limit from its start, instead of checking its memory at the end.
    #[must_use]
    pub fn with_memory_limit(mut self, limit: &Rc<MemoryLimit>) -> Self {
        (self.memory_limit_bytes, self.enforced_limit) = (None, Some(limit.clone()));
        if self.is_instar() { self.with_flag("memory-limit-bytes", limit.bytes) } else { self }
    }

    /// Starts a member's process, without waiting until it serves.
    pub fn spawn(&mut self, at: usize) -> Result<()> {
        let member = &mut self.harness.members[at];
        member.spawn()?;
        let Some(limit) = &self.enforced_limit else { return Ok(()) };
        limit.add(&member.name, member.pid().context("a started member has no process ID")?)
    }

    /// Starts the members that are stopped, and waits until all serve.
    pub async fn start(&mut self) -> Result<()> {
        for at in 0..self.harness.members.len() {
            if !self.harness.members[at].is_started() {
                self.spawn(at)?;
            }
        }
        self.wait_until_ready().await
    }

    /// Starts the members, runs `work`, and stops them. An error includes the ends of their logs.
    pub async fn run<T>(mut self, work: impl AsyncFnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let result = async {
            let started_at = Instant::now();
            self.start().await?;
            self.started_in = started_at.elapsed();
            let result = work(&mut self).await?;
            self.check_memory_limit()?;
            for member in &mut self.harness.members {
                kill(member).await?;
            }
            anyhow::Ok(result)
        };
        result.await.map_err(|error| {
            let logs: Vec<String> = self.harness.members.iter().map(log_tail).collect();
            anyhow!("{error:#}\nThe members' logs end with:\n{}", logs.join("\n--\n"))
        })
    }

    fn check_memory_limit(&self) -> Result<()> {
        let Some(limit) = self.memory_limit_bytes else { return Ok(()) };
        let mut peak = 0;
        for member in &self.harness.members {
            peak = peak.max(member.peak_resident_bytes()?);
        }
        let found = format!("a member's resident memory reached {} MiB", peak >> 20);
        ensure!(peak <= limit, "{found}, above the limit of {} MiB", limit >> 20);
        eprintln!("{found}");
        Ok(())
    }

    /// Waits until every member serves a linearizable read and one is the leader.
    pub async fn wait_until_ready(&mut self) -> Result<()> {
        let wait = async {
            loop {
                self.check_running()?;
                if let Ok(Some(leader)) = self.find_leader().await {
                    self.leader = leader;
                    return Ok(());
                }
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::time::timeout(READY_TIMEOUT, wait).await.context("the members are not ready")?
    }

    async fn find_leader(&self) -> Result<Option<usize>> {
        let mut leader = None;
        // Probing stops at the first member that is not ready, and new members are the last.
        for (at, member) in self.members().into_iter().enumerate().rev() {
            let api = Api::connect(member).await?;
            api.revision().await?;
            let status: StatusResponse = api.call(grpc::STATUS, &StatusRequest {}).await?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                leader = Some(at);
            }
        }
        Ok(leader)
    }

    /// Fails if a member has exited on its own.
    pub fn check_running(&mut self) -> Result<()> {
        for member in &mut self.harness.members {
            if let Some(status) = member.ended()? {
                bail!("{} exited with {status}", member.name);
            }
        }
        Ok(())
    }

    /// Restarts a follower, or the only member, after SIGKILL and then after SIGTERM. Returns the
    /// time from each start until it serves.
    pub async fn restart_twice(&mut self) -> Result<[Duration; 2]> {
        let revision = self.connect().await?.revision().await?;
        let mut times = [Duration::ZERO; 2];
        for (time, is_crash) in times.iter_mut().zip([true, false]) {
            let at = self.follower().unwrap_or(self.leader);
            let member = &mut self.harness.members[at];
            if is_crash {
                kill(member).await?
            } else {
                _ = member.terminate().await?
            }
            let started_at = Instant::now();
            self.spawn(at)?;
            self.wait_until_ready().await?;
            *time = started_at.elapsed();
            let found = Api::connect(self.members()[at]).await?.revision().await?;
            ensure!(found == revision, "a restart changed the revision from {revision} to {found}");
        }
        Ok(times)
    }

    /// Adds a learner with an empty directory, promotes it, and waits until it serves. Returns its
    /// index.
    pub async fn add_member(&mut self) -> Result<usize> {
        let at = self.harness.add(self.leader, true).await?;
        self.spawn(at)?;
        let (id, started_at) = (self.harness.id(self.leader, at).await?, Instant::now());
        let client = self.harness.client(self.leader);
        while let Err(status) = client.member_promote(id).await {
            let reasons = ["in sync with leader", "unhealthy cluster", "not enough started"];
            let is_early = reasons.iter().any(|reason| status.message().contains(reason));
            ensure!(is_early && started_at.elapsed() < PROMOTION_TIMEOUT, "promotion: {status}");
            self.check_running()?;
            tokio::time::sleep(PROMOTION_INTERVAL).await;
        }
        self.wait_until_ready().await?;
        Ok(at)
    }

    /// Adds a replica, and waits until it serves.
    pub async fn add_replica(&mut self, zone: &str) -> Result<()> {
        let at = self.harness.add_replica(self.leader, zone).await?;
        self.spawn(at)?;
        self.wait_until_ready().await
    }

    /// Removes a follower, and ends its process.
    pub async fn remove_member(&mut self, at: usize) -> Result<()> {
        self.harness.remove(self.leader, self.harness.id(self.leader, at).await?).await?;
        kill(&mut self.harness.members.remove(at)).await?;
        self.wait_until_ready().await
    }

    pub fn pids(&self) -> Vec<u32> {
        self.harness.members.iter().filter_map(Member::pid).collect()
    }

    pub fn leader_pid(&self) -> Option<u32> {
        self.harness.members[self.leader].pid()
    }

    pub fn is_instar(&self) -> bool {
        self.program == Program::Instar
    }

    /// Every member's client address.
    pub fn members(&self) -> Vec<Endpoint> {
        let tls = self.tls.map(|tls| &tls.connector);
        self.harness.members.iter().map(|it| Endpoint { socket: address(it), tls }).collect()
    }

    pub fn leader(&self) -> Endpoint {
        self.members()[self.leader]
    }

    /// The index of a follower, if the cluster has one.
    pub fn follower(&self) -> Option<usize> {
        (0..self.harness.members.len()).find(|&at| at != self.leader)
    }

    /// A new connection to the leader.
    pub async fn connect(&self) -> Result<Api> {
        Api::connect(self.leader()).await
    }

    /// A directory that is removed with the cluster, on the same disk as its data.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The mean disk space of a member's database file.
    pub fn database_bytes(&self) -> Result<u64> {
        let is_etcd = self.program == Program::Etcd;
        self.mean_bytes(if is_etcd { "member/snap/db" } else { "member/state.redb" })
    }

    /// The mean disk space of a path in a member's data directory.
    pub fn mean_bytes(&self, inside: &str) -> Result<u64> {
        let mut sum = 0;
        for path in self.harness.members.iter().map(|member| member.data_directory.join(inside)) {
            sum += usage::allocated_bytes(&path).with_context(|| path.display().to_string())?;
        }
        Ok(sum / self.harness.members.len() as u64)
    }
}

/// Whether the servers record a profile for PGO.
pub fn is_training() -> bool {
    std::env::var_os("LLVM_PROFILE_FILE").is_some()
}

/// Sends SIGKILL, or SIGTERM if the member must write its profile when it exits.
async fn kill(member: &mut Member) -> Result<()> {
    if is_training() {
        member.terminate().await?;
    }
    member.kill();
    Ok(())
}

fn address(member: &Member) -> SocketAddr {
    member.address.parse().expect("the harness uses IP addresses")
}

fn log_tail(member: &Member) -> String {
    let log = member.log();
    let lines: Vec<String> = log.lines().map(|line| format!("{line:.300}")).collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}
