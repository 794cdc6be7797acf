//! Puts the parts together, and takes them apart again.
//!
//! Order of the start: ports and certificates first, then the data directory, so that a start that fails has changed
//! nothing on disk (but for certificates that the member makes for itself); then the machine, the state, raft, and clients
//! last. The end goes the other way round.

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

/// How long a member that was removed goes on, so that whoever asked it for that is answered.
const REMOVAL_GRACE: Duration = Duration::from_millis(250);

/// Why the server could not start, or had to end. Each says what to do.
#[derive(Debug, Error)]
pub enum ServerError {
    #[error(
        "the memory cannot be locked, as --memory-mlock asks: {0}; allow it with `ulimit -l unlimited`, or \
         LimitMEMLOCK=infinity in a unit of systemd's"
    )]
    LockMemory(std::io::Error),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "the data directory {directory} is that of member {found:?}, and {name:?} is another member of its cluster; \
         check --name and --data-dir"
    )]
    OtherName { directory: String, found: String, name: String },
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{0}; check the disk; if it is sound, {REPLACE_MEMBER}")]
    Storage(#[from] StorageError),
    #[error("the state cannot be loaded: {0}; check the disk; if it is sound, {REPLACE_MEMBER}")]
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
        "the state machine cannot be run: {0}; see the system's limits on memory and address space"
    )]
    Machine(#[from] RuntimeError),
    #[error(transparent)]
    Raft(#[from] StartError),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Tokens(#[from] TokenError),
    #[error(
        "a thread or a signal handler cannot be set up: {0}; see the system's limits on threads and files"
    )]
    System(#[from] std::io::Error),
    #[error("this member has stopped, because it can no longer keep its word: {0}")]
    Failed(String),
}

/// Runs a member until it is told to stop, or fails.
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
        // Not before the engine has reserved what it needs: it would fail over the limit, and not know why.
        lock_memory().map_err(ServerError::LockMemory)?;
    }
    check_name(&config, identity.member_id, &replica.state)?;
    let (views, machines) = (replica.views(), replica.machines.clone());

    let shards = std::thread::available_parallelism().map_or(1, usize::from);
    let options = node_options(&config, &data, shards, connector);
    let request_timeout = options.raft.request_timeout;
    let keeper = Arc::new(lease_keeper(&config, &machines.active()));
    let start = RaftStart {
        options,
        log,
        replica,
        keeper: keeper.clone(),
        peers,
        scrub: Scrub::new(data.files(), views.clone()),
        auto_compaction: config.auto_compaction,
        defragment_from_bytes: config.upkeep.defragment_from_bytes,
    };
    let raft = RaftThread::start(start)?.checked(config.upkeep.hash_checks, &views, &machines)?;
    let leases = keep_leases(keeper, &raft.node, &views)?;
    let lease_rounds = raft.node.lease_rounds();
    let leases = || {
        let (keeper, links) = leases.clone();
        LeaseClient::new(keeper, links, lease_rounds.clone(), request_timeout)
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
    let coordinators = coordinators(&shared, leases)?;
    let settings = api_settings(&config, &identity);
    raft.node.upgrade.set_uploads(uploads(&config, &settings));
    let server = api::serve(clients, coordinators, settings)?;

    let end = wait_for_end(&raft.node, &server, &config, &mut signals)?;
    server.stop(limits::STOP_CLIENTS);
    raft.stop();
    match end {
        End::Asked => Ok(()),
        End::Failed(reason) => Err(ServerError::Failed(reason)),
        End::Removed => Ok(()),
    }
}

/// The state, repaired if need be; `None` if the process was told to stop meanwhile.
fn open_state(
    mut repair: Repair<'_>,
    log: &mut (Log, LogState),
) -> Result<Option<RecoveredState>, ServerError> {
    let Some(()) = repair.check(log)? else { return Ok(None) };
    let identity = repair.data.identity();
    // Not before: what is wrong with the files is one sentence, and stands alone.
    tracing::info!(
        member = format!("{:x}", identity.member_id),
        cluster = format!("{:x}", identity.cluster_id),
        data_dir = %repair.config.data_dir.display(),
        "starting"
    );
    repair.open_replica(log)
}

/// What peers are told about this member's right to accept uploads.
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

/// Everything that clients are served on.
fn listen(config: &Config) -> Result<Listeners, BindError> {
    let http = &config.http;
    let purpose = match http.listen_http_urls.is_empty() {
        true => Protocols::Everything,
        false => Protocols::GrpcOnly,
    };
    Listeners::none(config.shares_ports)
        .and(&config.listen_client_urls, "listen-client-urls", purpose)?
        .and(&http.listen_http_urls, "listen-client-http-urls", Protocols::HttpOnly)?
        .and(&http.listen_metrics_urls, "listen-metrics-urls", Protocols::MetricsOnly)
}

/// Takes as many open files as the system allows, as Go's runtime does: each client is one.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "the limit on open files cannot be raised");
    }
}

/// Has the system keep in memory what is there now, and whatever comes, from its first use on: much more is reserved than
/// will ever be used.
fn lock_memory() -> std::io::Result<()> {
    use rustix::mm::{MlockAllFlags, mlockall};
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
}

/// The data directory and the log in it; `None` if the process was told to stop before the members had been found.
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

/// Has the members of a new cluster found, if the flags leave that to discovery: before there is data, and again where a
/// first start ended before raft wrote anything to its `log`. Breaks off if the process is told to stop meanwhile.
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
            // Whoever stops does not wait for DNS.
            runtime.shutdown_background();
            let Some(cluster) = found? else { return Ok(ControlFlow::Break(())) };
            let own = cluster.member(&config.name);
            config.member_id = own.map_or(config.member_id, |own| own.id);
            config.initial_cluster = cluster;
        }
        Some(_) if log.is_some() => {
            tracing::warn!("discovery is ignored, since this member has data of its cluster");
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
    let told_to_stop = signals.listen()?;
    tokio::select! {
        found = discovery::find(discovery, config) => Ok(Some(found?)),
        () = told_to_stop => Ok(None),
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

/// A member that has data knows its cluster from there, as in etcd: flags describe the cluster as it once was, or as it has
/// become since. Only where no leader was ever heard of, they may be what was mended after a first start that failed.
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
                "--initial-cluster and its token are ignored, since this member has data of its cluster"
            );
            Ok(())
        }
        // Flags that describe this very cluster, and another member of it, are for another directory.
        compared => Ok(compared?),
    }
}

/// The log, where and as safe as the operator wants it.
fn open_log(config: &Config, data: &DataDir) -> Result<(Log, LogState), ServerError> {
    if let Some(directory) = &config.wal_dir {
        data.place_log(directory)?;
    }
    if config.unsafe_no_fsync {
        tracing::warn!(
            "the log does not wait for the disk (--unsafe-no-fsync): a power cut may lose what was \
             acknowledged"
        );
    }
    let opener = if config.unsafe_no_fsync { unsynced_files() } else { files() };
    let (log, state) = Log::open(data.files(), &opener)?;
    metrics().maintenance.damage.log_bits_corrected.inc_by(log.corrected_bits() as u64);
    Ok((log, state))
}

/// Flags need not say whose data it is, and a member may be given another name, as in etcd: but not that of another one,
/// whose data this is not.
fn check_name(config: &Config, own_id: u64, state: &State) -> Result<(), ServerError> {
    let members = raft::recorded_members(state.view().mark())?;
    let own = members.iter().find(|member| member.id == own_id);
    let Some(own) = own.filter(|own| !own.name.is_empty() && own.name != config.name) else {
        return Ok(());
    };
    let (found, name) = (own.name.clone(), config.name.clone());
    // Several members may have been started without a name.
    if !config.has_default_name() && members.iter().any(|member| member.name == name) {
        let directory = config.data_dir.display().to_string();
        return Err(ServerError::OtherName { directory, found, name });
    }
    tracing::warn!(was = found, name, "the member of this data directory is given another name");
    Ok(())
}

/// Whether this member begins the cluster together with the others that its flags name.
fn begins_cluster(config: &Config, identity: &Identity) -> bool {
    config.initial_cluster_state == ClusterState::New
        && config.initial_cluster.cluster_id == identity.cluster_id
        && config.member_id == identity.member_id
}

fn urls(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

fn own_identity(data: &DataDir) -> LocalIdentity {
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
    let begins = begins_cluster(config, identity);
    let members = config.initial_cluster.members.iter().filter(|_| begins);
    // In DNS a member finds no name but its own, and all have to begin with the same entry: it has no names then, and each
    // member tells its own later.
    let has_names = !matches!(config.discovery, Some(Discovery::Dns(_)));
    let initial_members: BTreeMap<u64, (String, Vec<String>)> = members
        .map(|member| {
            let name = if has_names { member.name.clone() } else { String::new() };
            (member.id, (name, urls(&member.peer_urls)))
        })
        .collect();
    let election_timeout_ms = u64::from(config.election_timeout_ms);
    let raft = RaftOptions {
        own: own_identity(data),
        name: config.name.clone(),
        client_urls: urls(&config.advertise_client_urls),
        initial_members,
        heartbeat_interval_ms: u64::from(config.heartbeat_interval_ms),
        election_timeout_ms,
        snapshot_entries: config.snapshot_count,
        kept_entries: config.upkeep.kept_entries,
        snapshot_directory: data.snapshots(),
        shards,
        // etcd's: time for a slow disk, and for an election on top.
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

/// As in etcd: three halves of the time of an election, in whole seconds.
fn minimum_lease_ttl_s(config: &Config) -> i64 {
    let ticks = config.election_timeout_ms / config.heartbeat_interval_ms.max(1);
    let minimum_ms = u64::from(3 * ticks / 2) * u64::from(config.heartbeat_interval_ms);
    minimum_ms.div_ceil(1_000) as i64
}

fn lease_keeper(config: &Config, machine: &Machine) -> Lessor {
    let extension = Duration::from_millis(u64::from(config.election_timeout_ms));
    Lessor::new(&machine.description().tables, minimum_lease_ttl_s(config), extension)
}

/// Starts the thread that keeps the time of leases; it ends with raft.
fn keep_leases(
    keeper: Arc<Lessor>,
    node: &Arc<Node>,
    views: &Views,
) -> Result<(Arc<Lessor>, LessorLinks), ServerError> {
    let links = LessorLinks {
        shard: node.own_shard(),
        progress: node.progress.clone(),
        views: views.clone(),
    };
    let Some(peers) = node.peer_lease_rounds() else { return Ok((keeper, links)) };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = keeper.clone().run(links.clone(), peers);
    std::thread::Builder::new().name("lease".to_owned()).spawn(move || runtime.block_on(run))?;
    Ok((keeper, links))
}

fn coordinators(
    shared: &Shared,
    leases: impl Fn() -> LeaseClient,
) -> Result<Vec<Arc<NodeBackend>>, ServerError> {
    let shards = shared.node.shard_count();
    let query_pool = QueryPool::start(&shared.machines, shards)?;
    let snapshots = Arc::new(Semaphore::new(limits::CLIENT_SNAPSHOTS));
    let past = Arc::<HistoryCache>::default();
    let coordinator = |(number, shard)| {
        Arc::new(NodeBackend {
            watches: Hub::new(shared.node.feed.clone(), number, past.clone()),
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
        .map(coordinator)
        .collect())
}

enum End {
    Asked,
    Removed,
    Failed(String),
}

/// Lets clients in and says so when the member is ready; returns when it is told to stop, or can no longer go on.
fn wait_for_end(
    node: &Arc<Node>,
    server: &api::Server,
    config: &Config,
    signals: &mut StopSignals,
) -> Result<End, ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let told_to_stop = signals.listen()?;
        let ready = async {
            let mut ready = pin!(node.ready());
            tokio::select! {
                () = &mut ready => {}
                // That may last, and its clients are to be told why.
                _ = node.progress.wait_out_of_service() => {
                    server.open();
                    ready.await;
                }
            }
            // Not before: a member that joins has nothing yet, and one that was away what there was then.
            server.open();
            tracing::info!(
                advertise_client_urls = urls(&config.advertise_client_urls).join(","),
                "ready to serve client requests"
            );
            systemd::tell_ready();
            std::future::pending::<()>().await;
        };
        let end = tokio::select! {
            () = told_to_stop => End::Asked,
            ended = node.raft.ended() => match ended {
                ExitReason::Failed(reason) => End::Failed(reason),
                ExitReason::Removed => End::Removed,
            },
            () = ready => End::Asked,
        };
        if !matches!(end, End::Asked) {
            end_in_time()?;
        }
        if let End::Removed = end {
            tokio::time::sleep(REMOVAL_GRACE).await;
            let error = "the member has been permanently removed from the cluster";
            tracing::warn!(error, "server error");
            tracing::warn!("data-dir used by this member must be removed");
        }
        Ok(end)
    })
}

/// Has the process end though a part of it does not, as one that waits for a disk that hangs.
fn end_in_time() -> std::io::Result<()> {
    let end = || {
        std::thread::sleep(limits::STOP_BY_ITSELF);
        panic!("this member has to end, and something in it does not");
    };
    std::thread::Builder::new().name("end".to_owned()).spawn(end).map(drop)
}

/// What raft's thread begins with.
struct RaftStart {
    options: NodeOptions,
    log: (Log, LogState),
    replica: RecoveredState,
    keeper: Arc<Lessor>,
    peers: Listeners,
    scrub: Scrub,
    auto_compaction: Option<AutoCompaction>,
    defragment_from_bytes: Option<u64>,
}

/// Defragments if that frees so much. etcd does so before it serves; here clients need not wait.
async fn defragment_at_start(threshold_bytes: u64, node: Arc<Node>, views: Views) {
    let (size_bytes, in_use_bytes) = {
        let view = views.latest();
        (view.size_bytes(), view.size_in_use_bytes())
    };
    if size_bytes.saturating_sub(in_use_bytes) < threshold_bytes {
        tracing::info!(size_bytes, in_use_bytes, threshold_bytes, "Skipping defragmentation");
    } else if let Err(error) = node.defragment().await {
        tracing::warn!(error, "the defragmentation at the start has failed");
    }
}

/// The thread with raft's runtime.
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
        // Whoever has something done on a thread of its own is told what becomes of it.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .on_thread_start(panics::contain)
            .build()?;
        let handle = runtime.handle().clone();
        let thread = std::thread::Builder::new().name("raft".to_owned()).spawn(move || {
            runtime.block_on(async {
                let RaftStart { options, log, replica, keeper, peers, .. } = start;
                let (views, reader) = (replica.views(), replica.machines.reader());
                let peers = peers.into_peer_listeners();
                let node = Node::start(options, log, replica, vec![keeper], peers).await;
                let running = node.as_ref().ok().cloned();
                // The starting thread waits for exactly this one message.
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
                    // A dropped sender means that the process ends without asking.
                    drop(stopping.await);
                    node.raft.stop().await;
                }
            });
            // The name of a peer that is gone may be looked up for as long as the resolver likes.
            runtime.shutdown_timeout(limits::STOP_WORK);
        })?;
        let stopped = || StartError::Raft("its thread ended early".to_owned());
        let node = result.recv().map_err(|_| stopped())??;
        Ok(Self { node, stop, thread, runtime: handle })
    }

    /// Starts etcd's corruption checks, and stops raft if the one at the start fails.
    fn checked(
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

    /// Hands the leadership over, stops raft, and waits until the files are closed.
    fn stop(self) {
        // A thread that has ended already needs no telling.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            tracing::error!("raft's thread has panicked");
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
    fn machines_are_replaced_on_public_addresses_only_if_the_operator_says_so() {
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
