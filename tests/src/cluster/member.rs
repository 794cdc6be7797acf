//! A cluster member: its process, data directory and log file.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use instar_config::ClientTls;
use instar_net::discovery::Tls;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use tonic::transport::Endpoint;

use super::hosts::{CLIENT_PORT, NetworkHost, Switch};
use super::links::PeerPort;
use super::preload::{preload, require_dynamic_server};
use super::{READY_TIMEOUT, dialers, free_port};
use crate::client::{Client, Target, Token, within};
use crate::condition::Host;
use crate::wait::Wait;

/// The line that a member logs when it is ready. The text is etcd's.
pub const READY: &str = "ready to serve client requests";
/// The timeout of one attempt in `retry_until_ok`.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A member, running or not.
#[derive(Debug)]
pub struct Member {
    pub name: String,
    /// `host:port` for clients.
    pub address: String,
    pub data_directory: PathBuf,
    pub log_path: PathBuf,
    /// The command-line flags. Changes take effect at the next start.
    pub flags: Vec<String>,
    /// Environment variables, besides those of the test.
    pub variables: Vec<(String, String)>,
    /// The token that this member's clients present, if authentication is on.
    pub token: Option<String>,
    /// How its clients connect, if not in plaintext to `address`.
    pub target: Option<Target>,
    /// A change takes effect at the next start.
    pub binary: PathBuf,
    pub(super) has_disk_faults: bool,
    pub(super) network_host: Option<NetworkHost>,
    host: Option<Host>,
    child: Option<Child>,
    paused: bool,
    /// The offset in the log file at which the current process started writing.
    log_start: usize,
}

/// How a process exited.
#[derive(Debug)]
pub struct Exit {
    pub status: ExitStatus,
    pub took: Duration,
}

impl Member {
    pub const PEER_URL_FLAG: &str = "--initial-advertise-peer-urls=";

    /// Creates a member under `directory`, with its own client port. Does not start it.
    pub(super) fn new(
        binary: &Path,
        name: &str,
        directory: &Path,
        peer_port: PeerPort,
        flags: Vec<String>,
    ) -> Self {
        let address = match &peer_port.host {
            Some(host) => format!("{}:{CLIENT_PORT}", host.address),
            None => format!("127.0.0.1:{}", free_port()),
        };
        let data_directory = match Host::current() {
            Some(host) => host.volume(directory, name, binary).join(name),
            None => directory.join(name),
        };
        let mut all = vec![
            format!("--name={name}"),
            format!("--data-dir={}", data_directory.display()),
            format!("--listen-client-urls=http://{address}"),
            format!("--advertise-client-urls=http://{address}"),
            format!("--listen-peer-urls={}", peer_port.listen_url()),
            format!("{}{}", Self::PEER_URL_FLAG, peer_port.url()),
        ];
        all.extend(flags);
        Self {
            name: name.to_owned(),
            address,
            data_directory,
            log_path: directory.join(format!("{name}.log")),
            binary: binary.to_owned(),
            has_disk_faults: false,
            flags: all,
            variables: Vec::new(),
            token: None,
            target: None,
            network_host: peer_port.host,
            host: Host::current(),
            child: None,
            paused: false,
            log_start: 0,
        }
    }

    /// Creates a member with the same binary, flags and parent directory, to join a running
    /// cluster. Call `set_initial_cluster` before starting it.
    pub(super) fn sibling(&self, name: &str, peer_port: PeerPort) -> Self {
        let directory = self.log_path.parent().unwrap_or(&self.log_path);
        let own = ["name", "data-dir", "listen-", "advertise-", "initial-", "force-new-cluster"];
        let is_own =
            |flag: &&String| own.iter().any(|name| flag.trim_start_matches("--").starts_with(name));
        let flags = self.flags.iter().filter(|flag| !is_own(flag)).cloned().collect();
        let mut sibling = Self::new(&self.binary, name, directory, peer_port, flags);
        sibling.has_disk_faults = self.has_disk_faults;
        sibling.token.clone_from(&self.token);
        sibling
    }

    /// With `tls`, switches all its URLs to https, and makes its clients connect that way.
    pub(super) fn with_tls(mut self, tls: Option<&Tls>) -> Result<Self> {
        let Some(tls) = tls else { return Ok(self) };
        self.flags.iter_mut().for_each(|flag| *flag = flag.replace("=http://", "=https://"));
        let endpoint = tls.secure(Endpoint::from_shared(format!("https://{}", self.address))?)?;
        self.target = Some(Target { endpoint, token: Token::default() });
        Ok(self)
    }

    /// Sets the `--initial-cluster` flags for joining an existing cluster of `members`.
    pub fn set_initial_cluster(&mut self, members: &[proto::etcdserverpb::Member]) {
        let own = self.peer_url();
        let pairs = members.iter().flat_map(|member| {
            let is_own = member.peer_ur_ls.contains(&own);
            let name = if is_own { self.name.clone() } else { format!("{:x}", member.id) };
            member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
        });
        let cluster = pairs.collect::<Vec<_>>().join(",");
        self.flags.retain(|flag| !flag.starts_with("--initial-cluster"));
        self.flags.push(format!("--initial-cluster={cluster}"));
        self.flags.push("--initial-cluster-state=existing".into());
    }

    /// Replaces a flag, from the next start on.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        let prefix = format!("--{name}=");
        self.flags.retain(|flag| !flag.starts_with(&prefix));
        self.flags.push(prefix + value);
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> String {
        let url = self.flags.iter().find_map(|each| each.strip_prefix(Self::PEER_URL_FLAG));
        url.unwrap_or_default().to_owned()
    }

    /// The peer port itself, without a name or a relay. Its certificate is not checked.
    pub fn peer_endpoint(&self) -> Result<Endpoint> {
        let url = self.flags.iter().rev().find_map(|flag| flag.strip_prefix("--listen-peer-urls="));
        let endpoint = Endpoint::from_shared(url.context("no peer port")?.to_owned())?;
        let tls = Tls::read(&ClientTls { skip_verify: true, ..ClientTls::default() })?;
        Ok(tls.context("no TLS")?.secure(endpoint)?)
    }

    /// The directory that the members of a cluster use instead of `~/.cache`.
    pub fn user_cache(&self) -> PathBuf {
        self.log_path.with_file_name("cache")
    }

    /// Starts the process without waiting until it is ready.
    pub fn spawn(&mut self) -> Result<()> {
        ensure!(self.child.is_none(), "{} is already running", self.name);
        let log = File::options().create(true).append(true).open(&self.log_path);
        let log = log.with_context(|| format!("open {}", self.log_path.display()))?;
        self.log_start = usize::try_from(log.metadata()?.len())?;
        let mut command = match (&self.network_host, &self.host) {
            (Some(host), _) => host.command(&self.binary)?,
            (None, Some(host)) => host.command(&self.binary),
            (None, None) => Command::new(&self.binary),
        };
        command.args(&self.flags).envs(Switch::variables()).stdin(Stdio::null());
        // These would set flags of both servers, or let a member reach a real bucket.
        for (name, _) in std::env::vars_os() {
            if ["ETCD_", "AWS_"].iter().any(|it| name.to_string_lossy().starts_with(it)) {
                command.env_remove(name);
            }
        }
        if let Some(host) = &self.host {
            command.envs(host.variables());
            if host.condition.needs_preload() {
                require_dynamic_server()?;
                preload(&mut command)?;
            } else {
                host.note_effect()?;
            }
            if self.log_start > 0 {
                host.note_restart(&self.peer_url())?;
            }
        }
        command.env("XDG_CACHE_HOME", self.user_cache()).envs(self.variables.clone());
        command.stdout(log.try_clone()?).stderr(log);
        if self.has_disk_faults {
            self.preload_slow_fsync(&mut command)?;
        }
        let child = command.spawn().with_context(|| format!("start {}", self.binary.display()))?;
        dialers::register(self.peer_url(), child.id());
        self.child = Some(child);
        Ok(())
    }

    /// Starts the process and waits until it is ready.
    pub async fn start(&mut self) -> Result<()> {
        self.start_within(READY_TIMEOUT).await
    }

    /// Like `start`, for a member that has much to do first.
    pub async fn start_within(&mut self, timeout: Duration) -> Result<()> {
        self.spawn()?;
        self.wait_logged_within(READY, timeout).await
    }

    /// Stops the process with SIGTERM if it is running, starts `binary` on the same data, and waits
    /// until it is ready.
    pub async fn restart_with(&mut self, binary: &Path) -> Result<()> {
        if self.is_started() {
            let status = self.terminate().await?.status;
            // etcd exits by re-raising the signal.
            let is_clean = status.success() || status.signal() == Some(Signal::SIGTERM as i32);
            ensure!(is_clean, "{} exited with {status} after SIGTERM", self.name);
        }
        binary.clone_into(&mut self.binary);
        self.start().await
    }

    /// Waits until the process logs that it is ready. Fails if it exits first.
    pub async fn wait_ready(&mut self) -> Result<()> {
        self.wait_logged(READY).await
    }

    /// Waits until the process logs `text`. Fails if it exits first.
    pub async fn wait_logged(&mut self, text: &str) -> Result<()> {
        self.wait_logged_within(text, READY_TIMEOUT).await
    }

    async fn wait_logged_within(&mut self, text: &str, timeout: Duration) -> Result<()> {
        let wait = Wait::new(&format!("{} logs {text:?}", self.name)).at_most(timeout);
        loop {
            // Read the status first: a process may log the text just before it exits.
            let (ended, log) = (self.ended()?, self.log());
            if log.contains(text) {
                return Ok(());
            }
            if let Some(status) = ended {
                bail!("{} exited before it logged {text:?}: {status}", self.name);
            }
            wait.pause(log.lines().last().unwrap_or("its log is empty")).await?;
        }
    }

    /// The log of the current or most recent process.
    pub fn log(&self) -> String {
        let log = fs::read(&self.log_path).unwrap_or_default();
        String::from_utf8_lossy(log.get(self.log_start..).unwrap_or_default()).into_owned()
    }

    /// Sends SIGKILL and reaps the process.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            dialers::unregister(child.id());
            // An error means that the process has already exited.
            drop(child.kill());
            drop(child.wait());
        }
        self.paused = false;
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub async fn terminate(&mut self) -> Result<Exit> {
        self.signal(Signal::SIGTERM)?;
        self.wait_exit(READY_TIMEOUT).await
    }

    /// Waits up to `timeout` for the process to exit on its own.
    pub async fn wait_exit(&mut self, timeout: Duration) -> Result<Exit> {
        let (started, wait) =
            (Instant::now(), Wait::new(&format!("{} exits", self.name)).at_most(timeout));
        loop {
            if let Some(status) = self.ended()? {
                self.kill();
                return Ok(Exit { status, took: started.elapsed() });
            }
            wait.pause("it is running").await?;
        }
    }

    /// Pauses the process (SIGSTOP), and waits until all its threads have stopped.
    pub fn pause(&mut self) -> Result<()> {
        self.signal(Signal::SIGSTOP)?;
        self.paused = true;
        // On a busy host, the other threads keep running until the one that gets the signal has a CPU.
        let pid = Pid::from_raw(i32::try_from(self.pid().context("the member is not running")?)?);
        let stopped = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED;
        let flags = stopped | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG;
        let wait = Wait::new(&format!("{} has stopped", self.name));
        while waitid(Id::Pid(pid), flags)? == WaitStatus::StillAlive {
            std::thread::sleep(wait.next_pause("it is still running")?);
        }
        Ok(())
    }

    /// Resumes a paused process (SIGCONT).
    pub fn resume(&mut self) -> Result<()> {
        self.signal(Signal::SIGCONT)?;
        self.paused = false;
        Ok(())
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().with_context(|| format!("{} is not running", self.name))?;
        kill(Pid::from_raw(i32::try_from(pid)?), signal).context("send a signal")
    }

    /// The process ID, or `None` if the member is not started.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Whether the process was started and the test has not stopped it. It may have exited on its
    /// own.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Whether the process is started and not paused.
    pub fn is_serving(&self) -> bool {
        self.child.is_some() && !self.paused
    }

    /// The exit status, if the process has exited on its own. `None` if it is running or not
    /// started.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        self.child.as_mut().map_or(Ok(None), |child| child.try_wait().context("wait"))
    }

    /// How clients reach this member. It does not include `token`.
    pub fn target(&self) -> Target {
        self.target.clone().unwrap_or_else(|| self.address.clone().into())
    }

    /// A client of this member.
    pub fn client(&self) -> Client {
        let client = self.target().connect();
        match &self.token {
            Some(token) => client.with_token(token),
            None => client,
        }
    }

    /// Retries a request until it succeeds, for up to `READY_TIMEOUT`.
    pub async fn retry_until_ok<T>(
        &self,
        mut request: impl AsyncFnMut() -> Result<T, tonic::Status>,
    ) -> Result<T> {
        let wait =
            Wait::new(&format!("a request to {} succeeds", self.name)).at_most(READY_TIMEOUT);
        loop {
            // Boxed, so that `within` is compiled once for each `T`, not for each caller.
            let attempt: Pin<Box<dyn Future<Output = _>>> = Box::pin(request());
            match within(ATTEMPT_TIMEOUT, attempt).await {
                Ok(response) => return Ok(response),
                Err(status) => wait.pause(&status.to_string()).await?,
            }
        }
    }

    /// The resident memory of the process, in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.memory_bytes("VmRSS:")
    }

    /// The part of that which is not backed by a file.
    pub fn anonymous_bytes(&self) -> Result<u64> {
        self.memory_bytes("RssAnon:")
    }

    /// The peak resident memory of the process, in bytes.
    pub fn peak_resident_bytes(&self) -> Result<u64> {
        self.memory_bytes("VmHWM:")
    }

    /// The size of the locked (unswappable) address space, in bytes.
    pub fn locked_bytes(&self) -> Result<u64> {
        self.memory_bytes("VmLck:")
    }

    fn memory_bytes(&self, kind: &str) -> Result<u64> {
        let pid = self.pid().context("not running")?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).context("read /proc")?;
        let line = status.lines().find_map(|line| line.strip_prefix(kind));
        let kib = line
            .and_then(|line| line.split_whitespace().next())
            .context("field missing from /proc/PID/status")?;
        Ok(kib.parse::<u64>()? * 1024)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}
