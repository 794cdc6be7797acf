//! Test clusters of real server processes that can be started, paused, killed and restarted.
//!
//! Every member gets its own client port, peer port, data directory and log file. Dropping a
//! `Member` kills its process.

mod dialers;
mod disk;
mod faults;
mod hosts;
mod links;
mod member;
mod membership;
mod namespace;
mod packets;
mod ports;
mod preload;
mod program;
mod proxy;
mod wire;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use instar_net::discovery::Tls;

pub use disk::{Flip, Fsync};
pub use faults::Fault;
pub use hosts::{CASE_ADDRESS, CLIENT_PORT, NetworkHost, PEER_PORT, Switch};
pub use member::{Exit, Member};
pub use namespace::outside;
pub use packets::{Connection, Direction, Packets};
pub use ports::free_port;
pub use preload::{StaticServer, require_dynamic_server};
pub use program::{Program, etcd_programs, instarctl};
pub use proxy::Proxy;
pub use wire::Shape;

use crate::certificates::{Authority, Identity};
use crate::client::{Client, within};
use crate::condition::{Condition, STALE_ADDRESS};
use crate::wait::Wait;
use links::{Links, PeerPort};
use packets::Rules;

/// How long members may take to become ready on a busy host.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause of a client that repeats a request.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many times to try with new ports if another process binds one of them first.
const START_ATTEMPTS: usize = 5;
/// The messages that Instar and etcd log when a port is taken.
const PORT_TAKEN: [&str; 2] = ["the port is in use", "address already in use"];

/// What connects the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Network {
    Loopback,
    Relays,
    Hosts,
}

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    pub program: Program,
    pub members: usize,
    /// The directory for data and logs. Created if missing.
    pub directory: PathBuf,
    /// Extra flags for every member.
    pub flags: Vec<String>,
    network: Network,
    has_disks: bool,
    has_test_flags: bool,
    /// Overrides the default binary of `program`.
    binary: Option<PathBuf>,
    /// How clients connect, if the members use TLS.
    tls: Option<Tls>,
}

impl ClusterSpec {
    /// A cluster of `members` members of `program` under `directory`, with default flags.
    pub fn new(program: Program, members: usize, directory: &Path) -> Self {
        let directory = directory.to_owned();
        Self {
            program,
            members,
            directory,
            flags: Vec::new(),
            network: Network::Loopback,
            has_disks: false,
            has_test_flags: true,
            binary: None,
            tls: None,
        }
    }

    /// Routes peer traffic through relays that can be cut, delayed and throttled.
    #[must_use]
    pub fn with_links(mut self) -> Self {
        self.network = Network::Relays;
        self
    }

    /// Gives each member a host of its own, whose packets can be dropped: see `Packets`. The case
    /// must be in an `on_hosts` table.
    #[must_use]
    pub fn with_hosts(mut self) -> Self {
        self.network = Network::Hosts;
        self
    }

    /// Enables fsync delays: see `Member::set_fsync`.
    #[must_use]
    pub fn with_disks(mut self) -> Self {
        self.has_disks = true;
        self
    }

    /// Leaves out the flags that speed up tests: short Raft timeouts and the shared cache.
    #[must_use]
    pub fn with_server_defaults(mut self) -> Self {
        self.has_test_flags = false;
        self
    }

    /// Uses another build of the server, such as an earlier release.
    #[must_use]
    pub fn with_binary(mut self, binary: &Path) -> Self {
        self.binary = Some(binary.to_owned());
        self
    }

    /// Makes clients and peers use mutual TLS. All of them present `identity`.
    pub fn with_mutual_tls(mut self, authority: &Authority, identity: &Identity) -> Result<Self> {
        for prefix in ["", "peer-"] {
            self = self
                .flag(&format!("{prefix}cert-file"), &identity.cert)
                .flag(&format!("{prefix}key-file"), &identity.key)
                .flag(&format!("{prefix}trusted-ca-file"), &authority.file)
                .flag(&format!("{prefix}client-cert-auth"), true);
        }
        Ok(Self { tls: Some(authority.client_tls(identity)?), ..self })
    }

    /// Makes each member cache compiled state machines in its own data directory, which is the
    /// server's default.
    #[must_use]
    pub fn without_shared_cache(self) -> Self {
        self.flag("machine-cache-dir", "")
    }

    /// Adds a flag and its value.
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Self {
        self.flags.push(format!("--{name}={}", value.to_string()));
        self
    }

    /// Starts the members and waits until all are ready.
    pub async fn start(self) -> Result<Cluster> {
        for attempt in 1.. {
            let mut cluster = self.create_members(attempt)?;
            match cluster.start_all().await {
                Err(_) if attempt < START_ATTEMPTS && cluster.port_was_taken() => {}
                started => return started.map(|()| cluster),
            }
        }
        unreachable!("the last attempt returns")
    }

    /// Creates the members without starting them, so that the caller can adjust them before
    /// `Cluster::start_all`.
    pub fn prepare(&self) -> Result<Cluster> {
        self.create_members(1)
    }

    fn create_members(&self, attempt: usize) -> Result<Cluster> {
        let binary = self.binary.clone().map_or_else(|| self.program.binary(), Ok)?;
        let names: Vec<String> = (0..self.members).map(|at| format!("m{at}")).collect();
        let is_distant = matches!(Condition::current(), Some(Condition::Distant(_)));
        let (mut links, rules) = match self.network {
            Network::Hosts => (None, Some(Rules::new()?)),
            Network::Loopback if !is_distant => (None, None),
            Network::Loopback | Network::Relays => (Some(Links::default()), None),
        };
        let ports = names.iter().map(|_| PeerPort::new(links.as_mut(), rules.as_ref()));
        let ports = ports.collect::<Result<Vec<PeerPort>>>()?;
        let _stale_routes = stale_routes(&ports)?;
        let urls = names.iter().zip(&ports).map(|(name, port)| format!("{name}={}", port.url()));
        let initial_cluster = urls.collect::<Vec<_>>().join(",");
        let directory = self.directory.join(format!("cluster{attempt}"));
        std::fs::create_dir_all(&directory).context("create the cluster directory")?;
        let members = names.iter().zip(ports).map(|(name, port)| {
            let mut flags = vec![format!("--initial-cluster={initial_cluster}")];
            if self.has_test_flags {
                flags.extend(program::timing_flags());
                flags.extend(self.program.cache_flag());
            }
            if is_distant {
                flags.push("--peer-auto-tls".to_owned());
            }
            flags.extend(self.flags.iter().cloned());
            let mut member = Member::new(&binary, name, &directory, port, flags);
            member.has_disk_faults = self.has_disks;
            member.with_tls(self.tls.as_ref())
        });
        let members = members.collect::<Result<_>>()?;
        let cluster = Cluster { members, links, rules, tls: self.tls.clone(), _stale_routes };
        if is_distant {
            cluster.shape_all(Shape::round_trip(Condition::round_trip()))?;
        }
        Ok(cluster)
    }
}

/// Makes the next member respond at the address to which a member's stale name leads.
fn stale_routes(ports: &[PeerPort]) -> Result<Vec<Proxy>> {
    if Condition::current() != Some(Condition::StaleNames) {
        return Ok(Vec::new());
    }
    let route = |(own, next): (&PeerPort, &PeerPort)| {
        Proxy::start_at(
            (STALE_ADDRESS, own.advertised).into(),
            &format!("127.0.0.1:{}", next.listened),
        )
    };
    ports.iter().zip(ports.iter().cycle().skip(1)).map(route).collect()
}

/// A test cluster.
#[derive(Debug)]
pub struct Cluster {
    pub members: Vec<Member>,
    links: Option<Links>,
    rules: Option<Rules>,
    _stale_routes: Vec<Proxy>,
    tls: Option<Tls>,
}

impl Cluster {
    /// Starts every member and waits until all are ready.
    pub async fn start_all(&mut self) -> Result<()> {
        for member in &mut self.members {
            member.spawn()?;
        }
        self.wait_ready().await
    }

    /// Waits until every started member is ready.
    pub async fn wait_ready(&mut self) -> Result<()> {
        for member in self.members.iter_mut().filter(|member| member.is_started()) {
            member.wait_ready().await?;
        }
        Ok(())
    }

    /// Sends SIGKILL to every member.
    pub fn kill_all(&mut self) {
        self.members.iter_mut().for_each(Member::kill);
    }

    fn port_was_taken(&self) -> bool {
        let reports_conflict = |log: String| PORT_TAKEN.iter().any(|message| log.contains(message));
        self.members.iter().any(|member| reports_conflict(member.log()))
    }

    /// The members' client addresses.
    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    /// A client of one member.
    pub fn client(&self, at: usize) -> Client {
        self.members[at].client()
    }

    /// Waits until the running members agree on a leader, and returns its index.
    pub async fn leader(&self) -> Result<usize> {
        let wait = Wait::new("the members agree on a leader").at_most(READY_TIMEOUT);
        loop {
            match self.current_leader().await {
                Ok(Some(leader)) => return Ok(leader),
                Ok(None) => wait.pause("they disagree, or have none").await?,
                Err(status) => wait.pause(&status.to_string()).await?,
            }
        }
    }

    async fn current_leader(&self) -> Result<Option<usize>, tonic::Status> {
        let mut leaders = Vec::new();
        let mut ids = Vec::new();
        for (at, member) in self.members.iter().enumerate().filter(|(_, m)| m.is_serving()) {
            let status = within(Duration::from_secs(2), member.client().status()).await?;
            ids.push((at, status.header.unwrap_or_default().member_id));
            leaders.push(status.leader);
        }
        let first = leaders.first().copied().unwrap_or_default();
        let agreed = first != 0 && leaders.iter().all(|&leader| leader == first);
        Ok(ids.into_iter().find(|&(_, id)| agreed && id == first).map(|(at, _)| at))
    }

    /// Waits until every member has applied all entries committed so far, and checks that all
    /// report the same revision and HashKV. Returns the revision.
    pub async fn wait_equal(&self) -> Result<i64> {
        let mut hashes = Vec::new();
        for member in &self.members {
            let client = member.client();
            member.retry_until_ok(async || client.get("any").await).await?;
            hashes.push(client.hash_kv(0).await.context("HashKV")?);
        }
        let rows: Vec<(i64, u32)> =
            hashes.iter().map(|hash| (hash.hash_revision, hash.hash)).collect();
        if rows.iter().any(|row| row != &rows[0]) {
            bail!("members differ; (revision, HashKV) of each: {rows:?}");
        }
        Ok(rows[0].0)
    }
}
