//! The server process: starts all parts in order, waits for a reason to exit, and shuts them down.
//!
//! Ports and certificates come first and the data directory second, so a start that fails on them
//! changes nothing on disk (except for self-signed certificates). Then come the state machine, the
//! state, Raft, and finally the client API. Shutdown runs in reverse order.

mod backend;
mod module_test;
mod open_state;
pub(crate) mod repair;
mod signals;
mod systemd;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use proto::instar::v1::Uploads;
use thiserror::Error;
use tokio::sync::{Semaphore, oneshot};

use self::backend::{NodeBackend, Shared};
pub use self::module_test::{ModuleTestError, test_module};
use crate::metrics::metrics;
use crate::node::integrity::hash_checks::HashChecks;
use crate::raft::RaftOptions;
use instar_config::{
    AutoCompaction, ClusterState, Config, Discovery, HashChecksConfig, InitialCluster, Url, limits,
};
use instar_net::discovery::{self, DiscoveryError};
use instar_net::tls::CertificateError;
use instar_storage::{
    DataDir, DataDirError, Identity, Log, LogState, REPLACE_MEMBER, Scrub, State, StorageError,
    Views, files, unsynced_files,
};

use self::backend::query_pool::QueryPool;
use self::signals::StopSignals;
use crate::api::{self, BindError, Listeners, Protocols, ServeError, TokenError};
use crate::apply::RecoveredState;
use crate::lease::{LeaseClient, Lessor, LessorLinks};
use crate::node::{LocalQueries, Node, NodeOptions};
use crate::panics;
use crate::raft::error::{ExitReason, StartError};
use crate::raft::{self, ChangePolicy, JoinError, LocalIdentity, PeerConnector, RepairError};
use crate::runtime::{BUILT_IN, ComponentRegistry, Machine, RuntimeError};
use crate::watch::{HistoryCache, Hub};
use repair::Repair;

/// How long a removed member keeps running, so that it can answer the client that removed it.
const REMOVAL_GRACE: Duration = Duration::from_millis(250);

/// Why the server could not start, or had to exit. Each message says what to do.
#[derive(Debug, Error)]
pub enum ServerError {
    #[error(
        "cannot lock memory for --memory-mlock: {0}; raise the limit with `ulimit -l unlimited`, \
         or with LimitMEMLOCK=infinity in the systemd unit"
    )]
    LockMemory(std::io::Error),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "the data directory {directory} belongs to member {found:?}, but {name:?} is a different \
         member of that cluster; check --name and --data-dir"
    )]
    OtherName { directory: String, found: String, name: String },
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    Storage(#[from] StorageError),
    #[error("cannot load the state: {0}; check the disk; if it is healthy, {REPLACE_MEMBER}")]
    State(std::io::Error),
    #[error(
        "{member:x} found data inconsistency with peers: its keys differ from those of member {peer:x} at revision \
         {revision}; compare the members with `endpoint hashkv`, and on the one that differs delete member/state.redb \
         and start it again"
    )]
    Inconsistent { member: u64, peer: u64, revision: i64 },
    #[error("{damage}; {failure}")]
    Unrepaired { damage: StorageError, failure: RepairError },
    #[error(
        "cannot run the state machine: {0}; check the system's limits on memory and address space"
    )]
    Machine(#[from] RuntimeError),
    #[error(transparent)]
    Raft(#[from] StartError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    #[error(
        "cannot start a thread or install a signal handler: {0}; check the system's limits on \
         threads and open files"
    )]
    System(#[from] std::io::Error),
    #[error("member stopped after a fatal error: {0}")]
    Failed(String),
}

/// Runs a member until it receives a stop signal, is removed, or fails.
pub fn run(mut config: Config) -> Result<(), ServerError> {
    raise_file_limit();
    api::check_tokens(&config.auth)?;
    let clients = listen(&config)?;
    let peers = Listeners::none(config.shares_ports);
    let peers = peers.and(&config.listen_peer_urls, "listen-peer-urls", Protocols::Everything)?;
    let clients = clients.secured(&config.security.clients, "client")?;
    let peers = peers.secured(&config.security.peers, "peer")?;
    let connector = Arc::new(PeerConnector::new(&config.security.peers, config.local_address)?);
    let mut signals = StopSignals::default();
    let opened = open_files(&mut config, &connector, &mut signals)?;
    let Some((data, mut log)) = opened else { return Ok(()) };
    let repair =
        Repair { config: &config, data: &data, connector: &connector, signals: &mut signals };
    let Some(replica) = open_state(repair, &mut log)? else { return Ok(()) };
    let identity = *data.identity();
    if config.locks_memory {
        // Only after the engine has reserved its memory. Otherwise it would hit the lock limit and
        // fail with a misleading error.
        lock_memory().map_err(ServerError::LockMemory)?;
    }
    check_name(&config, identity.member_id, &replica.state)?;
    let (views, machines) = (replica.views(), replica.machines.clone());

    let shards = std::thread::available_parallelism().map_or(1, usize::from);
    let options = node_options(&config, &data, shards, connector);
    let request_timeout = options.raft.request_timeout;
    let lessor = Arc::new(new_lessor(&config, &machines.active()));
    let start = RaftStart {
        options,
        log,
        replica,
        lessor: lessor.clone(),
        peers,
        scrub: Scrub::new(data.files(), views.clone()),
        auto_compaction: config.auto_compaction,
        defragment_from_bytes: config.upkeep.defragment_from_bytes,
    };
    let raft = RaftThread::start(start)?.start_hash_checks(
        config.upkeep.hash_checks,
        &views,
        &machines,
    )?;
    let leases = start_lessor(lessor, &raft.node, &views)?;
    let lease_rounds = raft.node.lease_rounds();
    let leases = || {
        let (lessor, links) = leases.clone();
        LeaseClient::new(lessor, links, lease_rounds.clone(), request_timeout)
    };
    let shared = Shared {
        node: raft.node.clone(),
        views,
        machines: machines.clone(),
        files: data.files().to_owned(),
        snapshot_directory: data.snapshots(),
        max_txn_ops: config.max_txn_ops,
        request_timeout,
    };
    let backends = backends(&shared, leases)?;
    let settings = api_settings(&config, &identity);
    raft.node.upgrade.set_uploads(uploads(&config, &settings));
    let server = api::serve(clients, backends, settings)?;

    let end = wait_for_exit(&raft.node, &server, &config, &mut signals)?;
    server.stop(limits::STOP_CLIENTS);
    raft.stop();
    match end {
        Exit::Signal => Ok(()),
        Exit::Failed(reason) => Err(ServerError::Failed(reason)),
        Exit::Removed => Ok(()),
    }
}

/// Opens the state, repairing it if necessary. `None` if a stop signal arrived meanwhile.
fn open_state(
    mut repair: Repair<'_>,
    log: &mut (Log, LogState),
) -> Result<Option<RecoveredState>, ServerError> {
    let Some(()) = repair.check(log)? else { return Ok(None) };
    let identity = repair.data.identity();
    // Logged after the check, so that an error about the files is the only output.
    tracing::info!(
        member = format!("{:x}", identity.member_id),
        cluster = format!("{:x}", identity.cluster_id),
        data_dir = %repair.config.data_dir.display(),
        "starting"
    );
    repair.open_replica(log)
}

/// This member's upload policy, as reported to peers.
fn uploads(config: &Config, settings: &api::Settings) -> Uploads {
    match (config.machine_upgrades, settings.machine_upgrades) {
        (true, _) => Uploads::Allowed,
        (false, true) => Uploads::Loopback,
        (false, false) => Uploads::Denied,
    }
}

fn api_settings(config: &Config, identity: &Identity) -> api::Settings {
    api::Settings {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        max_request_bytes: config.max_request_bytes,
        quota_backend_bytes: config.quota_backend_bytes,
        election_timeout: Duration::from_millis(u64::from(config.election_timeout_ms)),
        http: config.http.clone(),
        grpc: config.grpc.clone(),
        auth: config.auth.clone(),
        minimum_lease_ttl_s: minimum_lease_ttl_s(config),
        machine_upgrades: config.machine_upgrades
            || config.listen_client_urls.iter().all(Url::is_loopback),
    }
}

/// Binds all client and metrics listeners.
fn listen(config: &Config) -> Result<Listeners, BindError> {
    let http = &config.http;
    let protocols = match http.listen_http_urls.is_empty() {
        true => Protocols::Everything,
        false => Protocols::GrpcOnly,
    };
    Listeners::none(config.shares_ports)
        .and(&config.listen_client_urls, "listen-client-urls", protocols)?
        .and(&http.listen_http_urls, "listen-client-http-urls", Protocols::HttpOnly)?
        .and(&http.listen_metrics_urls, "listen-metrics-urls", Protocols::MetricsOnly)
}

/// Raises the open file limit to the hard limit, as Go's runtime does. Each client connection needs
/// a descriptor.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// Locks current and future pages in memory on first use, because far more is reserved than is ever
/// touched.
fn lock_memory() -> std::io::Result<()> {
    use rustix::mm::{MlockAllFlags, mlockall};
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
}

/// Opens the data directory and its log. `None` if a stop signal arrived during discovery.
fn open_files(
    config: &mut Config,
    connector: &Arc<PeerConnector>,
    signals: &mut StopSignals,
) -> Result<Option<(DataDir, (Log, LogState))>, ServerError> {
    if discover(config, None, signals)?.is_break() {
        return Ok(None);
    }
    let data = open_data(config, connector)?;
    let log = open_log(config, &data)?;
    check_cluster(config, &data, &log.1)?;
    if !data.is_new() && discover(config, Some(&log.1), signals)?.is_break() {
        return Ok(None);
    }
    Ok(Some((data, log)))
}

/// Runs discovery if it is configured and the member is new: it has no data directory, or its first
/// start ended before Raft wrote to `log`. Returns `Break` on a stop signal.
fn discover(
    config: &mut Config,
    log: Option<&LogState>,
    signals: &mut StopSignals,
) -> Result<ControlFlow<()>, ServerError> {
    let is_new = match log {
        None => !DataDir::exists(&config.data_dir),
        Some(log) => log.is_untouched(),
    };
    match &config.discovery {
        Some(discovery) if is_new => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let found = runtime.block_on(find_members(discovery, config, signals));
            // Do not wait for a pending DNS lookup.
            runtime.shutdown_background();
            let Some(cluster) = found? else { return Ok(ControlFlow::Break(())) };
            let own = cluster.member(&config.name);
            config.member_id = own.map_or(config.member_id, |own| own.id);
            config.initial_cluster = cluster;
        }
        Some(_) if log.is_some() => {
            tracing::warn!("ignoring discovery, because this member already has cluster data");
        }
        _ => {}
    }
    Ok(ControlFlow::Continue(()))
}

async fn find_members(
    discovery: &Discovery,
    config: &Config,
    signals: &mut StopSignals,
) -> Result<Option<InitialCluster>, ServerError> {
    let stop_signal = signals.listen()?;
    tokio::select! {
        found = discovery::find(discovery, config) => Ok(Some(found?)),
        () = stop_signal => Ok(None),
    }
}

fn open_data(config: &Config, connector: &Arc<PeerConnector>) -> Result<DataDir, ServerError> {
    let fresh = Identity {
        cluster_id: config.initial_cluster.cluster_id,
        member_id: config.member_id,
        incarnation: rand::random(),
    };
    let joins = config.initial_cluster_state == ClusterState::Existing;
    if DataDir::exists(&config.data_dir) {
        return Ok(DataDir::open_for_repair(&config.data_dir, fresh)?);
    }
    let (cluster, name) = (&config.initial_cluster, &config.name);
    if joins {
        let joined = raft::join(cluster, name, config.max_learners, connector)?;
        let (cluster_id, member_id) = (joined.cluster_id, joined.member_id);
        let identity = Identity { cluster_id, member_id, ..fresh };
        let machine = match joined.first_machine.is_empty() {
            true => BUILT_IN,
            false => &joined.first_machine,
        };
        return Ok(DataDir::begin(&config.data_dir, identity, machine)?);
    }
    raft::was_started_before(cluster, name, connector)?;
    Ok(DataDir::begin(&config.data_dir, fresh, BUILT_IN)?)
}

/// Checks the cluster flags against the data directory. As in etcd, the data wins, because the
/// flags may describe an earlier or later membership. The exception is a member that has never seen
/// a leader: its flags may have been corrected after a failed first start.
fn check_cluster(config: &Config, data: &DataDir, log: &LogState) -> Result<(), ServerError> {
    let joins = config.initial_cluster_state == ClusterState::Existing;
    if joins || !config.initial_cluster_is_given {
        return Ok(());
    }
    let described = Identity {
        cluster_id: config.initial_cluster.cluster_id,
        member_id: config.member_id,
        ..*data.identity()
    };
    match data.compare(&described) {
        Err(DataDirError::OtherCluster { found, expected, .. }) if !log.is_at_its_beginning() => {
            tracing::warn!(
                cluster = format!("{found:x}"),
                described = format!("{expected:x}"),
                "ignoring --initial-cluster and --initial-cluster-token, because this member \
                 already has cluster data"
            );
            Ok(())
        }
        // Flags that describe another member of this cluster mean that the directory is the wrong
        // one.
        compared => Ok(compared?),
    }
}

/// Opens the log, honouring `--wal-dir` and `--unsafe-no-fsync`.
fn open_log(config: &Config, data: &DataDir) -> Result<(Log, LogState), ServerError> {
    if let Some(directory) = &config.wal_dir {
        data.place_log(directory)?;
    }
    if config.unsafe_no_fsync {
        tracing::warn!(
            "fsync is disabled for the log (--unsafe-no-fsync): a power loss may lose \
             acknowledged writes"
        );
    }
    let opener = if config.unsafe_no_fsync { unsynced_files() } else { files() };
    let (log, state) = Log::open(data.files(), &opener)?;
    metrics().maintenance.damage.log_bits_corrected.inc_by(log.corrected_bits() as u64);
    Ok((log, state))
}

/// As in etcd, a member may be renamed. Taking the name of another member is an error, because it
/// suggests the wrong data directory.
fn check_name(config: &Config, own_id: u64, state: &State) -> Result<(), ServerError> {
    let members = raft::recorded_members(state.view().mark())?;
    let own = members.iter().find(|member| member.id == own_id);
    let Some(own) = own.filter(|own| !own.name.is_empty() && own.name != config.name) else {
        return Ok(());
    };
    let (found, name) = (own.name.clone(), config.name.clone());
    // Several members may share the default name.
    if !config.has_default_name() && members.iter().any(|member| member.name == name) {
        let directory = config.data_dir.display().to_string();
        return Err(ServerError::OtherName { directory, found, name });
    }
    tracing::warn!(was = found, name, "renaming the member of this data directory");
    Ok(())
}

/// Whether this member bootstraps the cluster with the other members named in its flags.
fn bootstraps_cluster(config: &Config, identity: &Identity) -> bool {
    config.initial_cluster_state == ClusterState::New
        && config.initial_cluster.cluster_id == identity.cluster_id
        && config.member_id == identity.member_id
}

fn urls(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

fn local_identity(data: &DataDir) -> LocalIdentity {
    let Identity { cluster_id, member_id, incarnation } = *data.identity();
    LocalIdentity { cluster_id, member_id, data_incarnation: incarnation }
}

fn node_options(
    config: &Config,
    data: &DataDir,
    shards: usize,
    connector: Arc<PeerConnector>,
) -> NodeOptions {
    let identity = data.identity();
    let begins = bootstraps_cluster(config, identity);
    let members = config.initial_cluster.members.iter().filter(|_| begins);
    // With DNS discovery a member knows only its own name, but all members must write an identical
    // first entry. That entry therefore has no names, and each member publishes its own later.
    let has_names = !matches!(config.discovery, Some(Discovery::Dns(_)));
    let initial_members: BTreeMap<u64, (String, Vec<String>)> = members
        .map(|member| {
            let name = if has_names { member.name.clone() } else { String::new() };
            (member.id, (name, urls(&member.peer_urls)))
        })
        .collect();
    let election_timeout_ms = u64::from(config.election_timeout_ms);
    let raft = RaftOptions {
        own: local_identity(data),
        name: config.name.clone(),
        client_urls: urls(&config.advertise_client_urls),
        initial_members,
        heartbeat_interval_ms: u64::from(config.heartbeat_interval_ms),
        election_timeout_ms,
        snapshot_entries: config.snapshot_count,
        kept_entries: config.upkeep.kept_entries,
        snapshot_directory: data.snapshots(),
        shards,
        // As in etcd: 5 s for a slow disk, plus time for an election.
        request_timeout: Duration::from_millis(5_000 + 2 * election_timeout_ms),
        process_incarnation: rand::random(),
        change_policy: ChangePolicy {
            strict: config.strict_reconfig_check,
            max_learners: config.max_learners,
        },
        force_new_cluster: config.force_new_cluster && !data.is_new(),
        connector,
    };
    NodeOptions { raft, slow_apply: config.upkeep.slow_apply }
}

/// As in etcd: 1.5 election timeouts, rounded up to whole seconds.
fn minimum_lease_ttl_s(config: &Config) -> i64 {
    let ticks = config.election_timeout_ms / config.heartbeat_interval_ms.max(1);
    let minimum_ms = u64::from(3 * ticks / 2) * u64::from(config.heartbeat_interval_ms);
    minimum_ms.div_ceil(1_000) as i64
}

fn new_lessor(config: &Config, machine: &Machine) -> Lessor {
    let extension = Duration::from_millis(u64::from(config.election_timeout_ms));
    Lessor::new(&machine.description().tables, minimum_lease_ttl_s(config), extension)
}

/// Starts the lessor's thread, which exits when Raft stops.
fn start_lessor(
    lessor: Arc<Lessor>,
    node: &Arc<Node>,
    views: &Views,
) -> Result<(Arc<Lessor>, LessorLinks), ServerError> {
    let links = LessorLinks {
        shard: node.own_shard(),
        progress: node.progress.clone(),
        views: views.clone(),
    };
    let Some(peers) = node.peer_lease_rounds() else { return Ok((lessor, links)) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = lessor.clone().run(links.clone(), peers);
    std::thread::Builder::new().name("lease".to_owned()).spawn(move || runtime.block_on(run))?;
    Ok((lessor, links))
}

fn backends(
    shared: &Shared,
    leases: impl Fn() -> LeaseClient,
) -> Result<Vec<Arc<NodeBackend>>, ServerError> {
    let shards = shared.node.shard_count();
    let query_pool = QueryPool::start(&shared.machines, shards)?;
    let snapshots = Arc::new(Semaphore::new(limits::CLIENT_SNAPSHOTS));
    let history = Arc::<HistoryCache>::default();
    let backend = |(number, shard)| {
        Arc::new(NodeBackend {
            watches: Hub::new(shared.node.feed.clone(), number, history.clone()),
            shared: shared.clone(),
            shard,
            reader: Mutex::new(shared.machines.reader()),
            query_pool: query_pool.clone(),
            leases: leases(),
            snapshots: snapshots.clone(),
        })
    };
    Ok((0..shards)
        .filter_map(|number| Some((number, shared.node.shard(number)?)))
        .map(backend)
        .collect())
}

enum Exit {
    Signal,
    Removed,
    Failed(String),
}

/// Opens the client API once the member is ready. Returns on a stop signal, on removal, or on a
/// fatal error.
fn wait_for_exit(
    node: &Arc<Node>,
    server: &api::Server,
    config: &Config,
    signals: &mut StopSignals,
) -> Result<Exit, ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop_signal = signals.listen()?;
        let ready = async {
            let mut ready = pin!(node.ready());
            tokio::select! {
                () = &mut ready => {}
                // This may last, so let clients connect and see the reason.
                _ = node.progress.wait_out_of_service() => {
                    server.open();
                    ready.await;
                }
            }
            // Not earlier: a new member has no data yet, and a restarted one has stale data.
            server.open();
            tracing::info!(
                advertise_client_urls = urls(&config.advertise_client_urls).join(","),
                "ready to serve client requests"
            );
            systemd::notify_ready();
            std::future::pending::<()>().await;
        };
        let end = tokio::select! {
            () = stop_signal => Exit::Signal,
            ended = node.raft.ended() => match ended {
                ExitReason::Failed(reason) => Exit::Failed(reason),
                ExitReason::Removed => Exit::Removed,
            },
            () = ready => Exit::Signal,
        };
        if !matches!(end, Exit::Signal) {
            start_shutdown_watchdog()?;
        }
        if let Exit::Removed = end {
            tokio::time::sleep(REMOVAL_GRACE).await;
            let error = "the member has been permanently removed from the cluster";
            tracing::warn!(error, "server error");
            tracing::warn!("data-dir used by this member must be removed");
        }
        Ok(end)
    })
}

/// Starts a watchdog that ends the process if shutdown hangs, for example on a stuck disk.
fn start_shutdown_watchdog() -> std::io::Result<()> {
    let end = || {
        std::thread::sleep(limits::STOP_BY_ITSELF);
        panic!("shutdown timed out: a thread did not stop");
    };
    std::thread::Builder::new().name("end".to_owned()).spawn(end).map(drop)
}

/// The inputs of the Raft thread.
struct RaftStart {
    options: NodeOptions,
    log: (Log, LogState),
    replica: RecoveredState,
    lessor: Arc<Lessor>,
    peers: Listeners,
    scrub: Scrub,
    auto_compaction: Option<AutoCompaction>,
    defragment_from_bytes: Option<u64>,
}

/// Defragments if that would free at least `threshold_bytes`. Unlike in etcd, clients are served
/// meanwhile.
async fn defragment_at_start(threshold_bytes: u64, node: Arc<Node>, views: Views) {
    let (size_bytes, in_use_bytes) = {
        let view = views.latest();
        (view.size_bytes(), view.size_in_use_bytes())
    };
    if size_bytes.saturating_sub(in_use_bytes) < threshold_bytes {
        tracing::info!(size_bytes, in_use_bytes, threshold_bytes, "Skipping defragmentation");
    } else if let Err(error) = node.defragment().await {
        tracing::warn!(error, "defragmentation at startup failed");
    }
}

/// The thread that runs Raft's Tokio runtime.
struct RaftThread {
    node: Arc<Node>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
    runtime: tokio::runtime::Handle,
}

impl RaftThread {
    fn start(start: RaftStart) -> Result<Self, ServerError> {
        let (stop, stopping) = oneshot::channel();
        let (started, result) = mpsc::sync_channel(1);
        // A panic in a blocking task is reported to the task that awaits it.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(panics::contain)
            .build()?;
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("raft".to_owned()).spawn(move || {
            runtime.block_on(async {
                let RaftStart { options, log, replica, lessor, peers, .. } = start;
                let (views, reader) = (replica.views(), replica.machines.reader());
                let peers = peers.into_peer_listeners();
                let node = Node::start(options, log, replica, vec![lessor], peers).await;
                let running = node.as_ref().ok().cloned();
                // `start` waits for exactly this message.
                drop(started.send(node));
                if let Some(node) = running {
                    tokio::spawn(crate::node::integrity::monitor::watch(
                        node.clone(),
                        views.clone(),
                        reader,
                    ));
                    tokio::spawn(repair::run(node.clone()));
                    tokio::spawn(crate::node::integrity::scrub::run(
                        start.scrub,
                        node.progress.clone(),
                    ));
                    if let Some(bytes) = start.defragment_from_bytes {
                        tokio::spawn(defragment_at_start(bytes, node.clone(), views.clone()));
                    }
                    if let Some(compaction) = start.auto_compaction {
                        tokio::spawn(crate::node::auto_compaction::run(
                            compaction,
                            node.clone(),
                            views,
                        ));
                    }
                    // A dropped sender also means stop: the process is exiting on an error.
                    drop(stopping.await);
                    node.raft.stop().await;
                }
            });
            // A DNS lookup for a vanished peer can block for as long as the resolver allows.
            runtime.shutdown_timeout(limits::STOP_WORK);
        })?;
        let stopped = || StartError::Raft("the Raft thread exited during startup".to_owned());
        let node = result.recv().map_err(|_| stopped())??;
        Ok(Self { node, stop, thread, runtime: handle })
    }

    /// Starts etcd's corruption checks. Stops Raft if the initial check fails.
    fn start_hash_checks(
        self,
        config: HashChecksConfig,
        views: &Views,
        machines: &Arc<ComponentRegistry>,
    ) -> Result<Self, ServerError> {
        let own = LocalQueries::new(views.clone(), machines.clone(), self.node.progress.clone());
        match self.runtime.block_on(HashChecks { node: self.node.clone(), own }.start(config)) {
            Ok(()) => Ok(self),
            Err(error) => {
                self.stop();
                Err(error)
            }
        }
    }

    /// Transfers leadership, stops Raft, and waits until the files are closed.
    fn stop(self) {
        // Sending fails only if the thread has already exited.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            tracing::error!("the Raft thread panicked");
        }
        self.node.join_threads();
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use instar_config::Invocation;

    #[test]
    fn uploads_on_public_addresses_need_the_flag() {
        let is_allowed = |arguments: &[&str]| {
            let arguments = arguments.iter().map(OsString::from);
            let identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
            match Config::from_args_and_environment(arguments, []) {
                Ok(Invocation::Serve(config)) => api_settings(&config, &identity).machine_upgrades,
                other => panic!("{other:?}"),
            }
        };
        let public = "--listen-client-urls=http://127.0.0.1:2379,http://10.0.0.1:2379";
        let advertised = "--advertise-client-urls=http://10.0.0.1:2379";
        assert!(is_allowed(&[]));
        assert!(!is_allowed(&[public, advertised]));
        assert!(is_allowed(&[public, advertised, "--machine-upgrades"]));
    }
}
