//! The server process: starts all parts in order, waits for a reason to exit, and shuts them down.
//!
//! Ports and certificates come first and the data directory second, so a start that fails on them
//! changes nothing on disk (except for self-signed certificates). A directory of etcd's is taken
//! over first. Then come the state machine, the state, Raft, and finally the client API. Shutdown
//! runs in reverse order. With `--auto-join`, a member that finds its data unusable then starts again.

mod auto_join;
mod backend;
mod bootstrap;
mod ephemeral;
mod error;
mod options;
mod raft_thread;
pub(crate) mod repair;

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use instar_archive::OpenStore;
use instar_config::{Config, PRODUCT_VERSION, limits};
use instar_env::{Runtime, StopSignals, thread};
use instar_storage::{DataDir, Log, LogState, Views};

use self::auto_join::Joining;
use self::backend::{NodeBackend, Shared};
use self::bootstrap::{check_first_start, check_name, open_files};
use self::ephemeral::TemporaryDirectory;
pub use self::error::ServerError;
use self::options::{api_settings, new_lessor, node_options, uploads};
use self::raft_thread::{RaftStart, RaftThread};
use self::repair::Repair;
use crate::api::{self, Build, Listeners};
use crate::apply::RecoveredState;
use crate::archive::{Archive, Source};
use crate::lease::{LeaseClient, Lessor, LessorLinks};
use crate::node::Node;
use crate::node::revision_times::TimesFile;
use crate::raft::PeerConnector;
use crate::raft::error::{ExitReason, StartError};
use crate::scheduler::Scheduler;
use crate::startup::settings::urls;
use crate::startup::{StartupError, process, systemd};
use crate::takeover;

/// How long a removed member keeps running, so that it can respond to the client that removed it.
const REMOVAL_GRACE: Duration = Duration::from_millis(250);

/// Runs a member until it receives a stop signal, is removed, or fails.
pub fn run(mut config: Config, build: Build, open_store: OpenStore) -> Result<(), ServerError> {
    process::raise_file_limit();
    api::check_tokens(&config.auth)?;
    let _temporary = TemporaryDirectory::create(&config)?;
    let mut signals = StopSignals::default();
    let mut unusable = None;
    loop {
        match run_member(&mut config, &build, open_store, &mut signals, unusable) {
            Err(error) if error.needs_new_id() && auto_join::can_rejoin(&config) => {
                unusable = Some(error);
            }
            ended => return ended,
        }
    }
}

/// Runs under one member ID. `unusable` is why the previous run ended, if there was one.
fn run_member(
    config: &mut Config,
    build: &Build,
    open_store: OpenStore,
    signals: &mut StopSignals,
    unusable: Option<ServerError>,
) -> Result<(), ServerError> {
    let archive = config.archive.as_ref().map(|it| Archive::open(it, open_store)).transpose()?;
    let ports = bind(config)?;
    let Ports { clients, peers, connector } = &ports;
    if takeover::run(config, clients, peers, connector, signals)?.is_break() {
        return Ok(());
    }
    let opened = match &config.auto_join {
        Some(settings) => {
            Joining { config, settings, clients, peers, connector, signals }.open_files(unusable)?
        }
        None => open_files(config, connector, signals)?,
    };
    let Some((data, mut log)) = opened else { return Ok(()) };
    let repair = Repair { config, data: &data, connector, signals };
    let Some(replica) = open_state(repair, &mut log, build.commit)? else { return Ok(()) };
    serve(config, build, ports, Opened { data, log, replica, archive }, signals)
}

/// A member's bound ports, and its client for peers.
struct Ports {
    clients: Listeners,
    peers: Listeners,
    connector: Arc<PeerConnector>,
}

/// A member's open files, and its archive.
struct Opened {
    data: DataDir,
    log: (Log, LogState),
    replica: RecoveredState,
    archive: Option<Archive>,
}

/// Starts Raft and the client API, waits for a reason to exit, and stops them.
fn serve(
    config: &Config,
    build: &Build,
    ports: Ports,
    opened: Opened,
    signals: &mut StopSignals,
) -> Result<(), ServerError> {
    let Ports { clients, peers, connector } = ports;
    let Opened { data, log, replica, archive } = opened;
    let identity = *data.identity();
    if config.mlock {
        // Only after the engine has reserved its memory. Otherwise it would hit the lock limit and
        // fail with a misleading error.
        process::lock_memory().map_err(StartupError::LockMemory)?;
    }
    check_name(config, identity.member_id, &replica.state)?;
    let views = replica.views();
    let machines = replica.machines.clone();

    let options = node_options(config, &data, thread::cores(), connector, build.commit);
    let request_timeout = options.raft.request_timeout;
    let lessor = Arc::new(new_lessor(config, &machines.active()));
    let log_reader = log.0.reader();
    let start = RaftStart::new(config, &data, options, log, replica, lessor.clone(), peers);
    let hash_checks = config.maintenance.hash_checks;
    let raft = RaftThread::start(start)?.start_hash_checks(hash_checks, &views, &machines)?;
    let leases = start_lessor(lessor, raft.node(), &views)?;
    let ttl_batches = raft.node().ttl_batches();
    let leases = || {
        let (lessor, links) = leases.clone();
        LeaseClient::new(lessor, links, ttl_batches.clone(), request_timeout)
    };
    let times = TimesFile::start(data.files(), raft.node().times.clone())?;
    let source = || Source::new(raft.node(), &views, &machines, &data, log_reader);
    let archiver = archive.map(|archive| archive.start(source())).transpose()?;
    let shared = Shared {
        node: raft.node().clone(),
        archive: archiver.as_ref().map(|archiver| archiver.progress()),
        views,
        scheduler: new_scheduler(config, raft.node(), request_timeout),
        machines: machines.clone(),
        module_meter: Arc::default(),
        files: data.files().to_owned(),
        snapshot_directory: data.snapshots(),
        max_txn_ops: config.max_txn_ops,
        request_timeout,
    };
    let backends = NodeBackend::for_all_workers(&shared, config.caches.watch_bytes(), leases)?;
    let settings = api_settings(config, &identity, build.clone());
    raft.node().upgrade.set_uploads(uploads(config));
    let server = api::serve(clients, backends, settings)?;

    let end = wait_for_exit(raft.node(), &server, config, signals)?;
    let _watchdog =
        if matches!(end, Exit::Signal) { None } else { Some(start_shutdown_watchdog()?) };
    server.stop(end.grace(request_timeout));
    if let Some(archiver) = archiver {
        archiver.stop();
    }
    raft.stop();
    times.stop();
    match end {
        Exit::Signal => Ok(()),
        Exit::Failed(reason) => Err(ServerError::Failed(reason)),
        Exit::LostData(reason) => Err(ServerError::LostData(reason)),
        Exit::Removed => Ok(()),
        Exit::RemovedEarlier(error) => Err(error),
    }
}

/// Binds the ports for clients and for peers, and loads the certificates.
fn bind(config: &mut Config) -> Result<Ports, ServerError> {
    let clients = Listeners::for_clients(config)?.secured(&config.security.clients, "client")?;
    let connector = Arc::new(PeerConnector::new(&config.security.peers, config.local_address)?);
    check_first_start(config, &connector)?;
    let peers = Listeners::for_peers(config)?.secured(&config.security.peers, "peer")?;
    if config.is_ephemeral {
        config.advertise_bound_ports(&clients.addresses(), &peers.addresses());
    }
    Ok(Ports { clients, peers, connector })
}

/// Opens the state, repairing it if necessary. `None` if a stop signal arrived meanwhile.
fn open_state(
    mut repair: Repair<'_>,
    log: &mut (Log, LogState),
    commit: &str,
) -> Result<Option<RecoveredState>, ServerError> {
    let Some(()) = repair.check(log)? else { return Ok(None) };
    let identity = repair.data.identity();
    // Logged after the check, so that an error about the files is the only output.
    tracing::info!(
        version = PRODUCT_VERSION,
        commit,
        member = format!("{:x}", identity.member_id),
        cluster = format!("{:x}", identity.cluster_id),
        data_dir = %repair.config.data_dir.display(),
        cache_bytes = repair.config.caches.total_bytes,
        memory_limit_bytes = repair.config.caches.memory_limit_bytes,
        "starting"
    );
    repair.open_replica(log)
}

/// Starts the lessor's thread, which exits when Raft stops.
fn start_lessor(
    lessor: Arc<Lessor>,
    node: &Arc<Node>,
    views: &Views,
) -> Result<(Arc<Lessor>, LessorLinks), ServerError> {
    let links = LessorLinks {
        handle: node.own_handle(),
        status: node.status.clone(),
        views: views.clone(),
    };
    let Some(peers) = node.peer_ttl_batches() else { return Ok((lessor, links)) };
    let runtime = Runtime::new()?;
    let run = lessor.clone().run(links.clone(), peers);
    thread::spawn("lease", move || runtime.block_on(run))?;
    Ok((lessor, links))
}

enum Exit {
    Signal,
    Removed,
    /// With `--auto-join`: its ID was removed before this start, perhaps by a replacement.
    RemovedEarlier(ServerError),
    LostData(String),
    Failed(String),
}

impl Exit {
    /// The time that calls in flight get. Raft keeps running meanwhile, so that they can complete.
    fn grace(&self, request_timeout: Duration) -> Duration {
        match self {
            Exit::Signal => request_timeout + limits::STOP_CLIENTS,
            _ => limits::STOP_CLIENTS,
        }
    }
}

/// Opens the client API once the member is ready. Returns on a stop signal, on removal, or on a
/// fatal error.
fn wait_for_exit(
    node: &Arc<Node>,
    server: &api::Server,
    config: &Config,
    signals: &mut StopSignals,
) -> Result<Exit, ServerError> {
    let runtime = Runtime::new()?;
    runtime.block_on(async {
        let stop_signal = signals.listen()?;
        let was_ready = Cell::new(false);
        let ready = async {
            let mut ready = pin!(node.ready());
            tokio::select! {
                () = &mut ready => {}
                // This may last, so let clients connect and see the reason.
                _ = node.status.service.wait_out_of_service() => {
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
            was_ready.set(true);
            systemd::notify_ready();
            ephemeral::print_url(config);
            std::future::pending::<()>().await;
        };
        let end = tokio::select! {
            () = stop_signal => Exit::Signal,
            ended = node.raft.wait_exit() => match ended {
                ExitReason::Failed(reason) => Exit::Failed(reason),
                ExitReason::LostData(reason) => Exit::LostData(reason),
                _ if config.auto_join.is_none() || was_ready.get() => Exit::Removed,
                ExitReason::Removed => Exit::RemovedEarlier(StartError::Removed.into()),
                ExitReason::RemovedByForce => Exit::RemovedEarlier(ServerError::RemovedByForce),
            },
            () = ready => Exit::Signal,
        };
        if let Exit::Removed = end {
            tokio::time::sleep(REMOVAL_GRACE).await;
            let error = "the member has been permanently removed from the cluster";
            tracing::warn!(error, "server error");
            tracing::warn!("data-dir used by this member must be removed");
        }
        Ok(end)
    })
}

/// Starts a watchdog that ends the process if shutdown hangs, for example on a stuck disk. Dropping
/// the result disarms it.
fn start_shutdown_watchdog() -> std::io::Result<Arc<()>> {
    let guard = Arc::new(());
    let watched = Arc::downgrade(&guard);
    thread::spawn("end", move || {
        thread::sleep(limits::STOP_UNSUPERVISED);
        assert!(watched.upgrade().is_none(), "shutdown timed out: a thread did not stop");
    })?;
    Ok(guard)
}

fn new_scheduler(config: &Config, node: &Node, request_timeout: Duration) -> Arc<Scheduler> {
    let (cores, budget) = (thread::cores(), config.caches.in_flight_bytes());
    Scheduler::new(cores, budget, request_timeout, &config.client_limits, node.status.clone())
}
