//! The server process: starts all parts in order, waits for a reason to exit, and shuts them down.
//!
//! Ports and certificates come first and the data directory second, so a start that fails on them
//! changes nothing on disk (except for self-signed certificates). A directory of etcd's is taken
//! over first. Then come the state machine, the state, Raft, and finally the client API. Shutdown
//! runs in reverse order. With `--auto-join`, a member that finds its data unusable then starts again.

mod discovery;
mod ephemeral;
mod error;
mod options;
mod ports;
mod raft_thread;
mod refusals;
pub(crate) mod repair;
mod start;

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use instar_api::{Build, NodeBackend, Shared};
use instar_apply::RecoveredState;
use instar_archive::OpenStore;
use instar_config::{Config, PRODUCT_VERSION, Url};
use instar_env::{Runtime, StopSignals, thread};
use instar_node::Node;
use instar_node::archive::{Archive, Source};
use instar_node::lease::{LeaseClient, Lessor, LessorLinks};
use instar_node::revision_times::TimesFile;
use instar_node::scheduler::Scheduler;
use instar_raft::error::{ExitReason, StartError};
use instar_raft::joining::record::Record;
use instar_storage::{DataDir, Log, LogState, Remains, State, Views};
use proto::instar::v1::ServingState;

use self::discovery::discover;
use self::ephemeral::TemporaryDirectory;
pub use self::error::ServerError;
use self::options::{api_settings, new_lessor, node_options};
use self::ports::Ports;
use self::raft_thread::{RaftStart, RaftThread};
pub use self::refusals::Refused;
use self::repair::Repair;
use self::start::{Eviction, Files, Start, Started};
use crate::limits;
use crate::startup::StartupError;
use crate::startup::checks::{await_own_names, check_name_among};
use crate::startup::settings::urls;
use crate::startup::threads::client_threads;
use crate::startup::{process, systemd};
use crate::takeover;

/// How long a removed member keeps running, so that it can respond to the client that removed it.
const REMOVAL_GRACE: Duration = Duration::from_millis(250);

/// How often a member that is not ready checks whether its disk is the reason.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a member until it receives a stop signal, is removed, or fails.
pub fn run(mut config: Config, build: Build, open_store: OpenStore) -> Result<(), ServerError> {
    process::raise_file_limit();
    // Before a take-over begins, so that etcd can still be started again.
    instar_runtime::check_host()?;
    instar_api::check_tokens(&config.auth)?;
    await_own_names(&config)?;
    let _temporary = TemporaryDirectory::create(&config)?;
    let mut signals = StopSignals::default();
    let (mut eviction, mut replace_from) = (None, None);
    loop {
        let archive =
            config.archive.as_ref().map(|it| Archive::open(it, open_store)).transpose()?;
        let ports = Ports::bind(&mut config)?;
        let Some(started) =
            start(&mut config, &ports, archive.as_ref(), &mut signals, eviction.take())?
        else {
            return Ok(());
        };
        let Started { files: Files { data, mut log }, is_forced } = started;
        let mut repair = Repair {
            config: &config,
            data: &data,
            connector: &ports.connector,
            signals: &mut signals,
            is_forced,
        };
        let Some(replica) = open_state(&mut repair, &mut log, build.commit)? else { return Ok(()) };
        if let Some(min_index) = replace_from.take() {
            let Some(()) = repair.save_lost_writes(replica, &log, min_index)? else {
                return Ok(());
            };
            continue;
        }
        let opened = Opened { data, log, replica, archive, is_forced };
        match serve(&config, &build, ports, opened, &mut signals) {
            Err(ServerError::HasLostWrites { leader_committed }) => {
                (config.force_new_cluster, replace_from) = (false, Some(leader_committed));
            }
            Err(error) if config.auto_join.is_some() => eviction = Some(Eviction::of(error)?),
            ended => return ended,
        }
    }
}

/// Takes over from etcd, runs discovery, and opens the files. `None` if a stop signal arrived.
fn start(
    config: &mut Config,
    ports: &Ports,
    archive: Option<&Archive>,
    signals: &mut StopSignals,
    eviction: Option<Eviction>,
) -> Result<Option<Started>, ServerError> {
    let Ports { clients, peers, connector } = ports;
    if takeover::run(config, clients, peers, connector, signals)?.is_break()
        || discover(config, None, signals)?.is_break()
    {
        return Ok(None);
    }
    let Some(started) = (Start { config, ports, archive, signals }).run(eviction)? else {
        return Ok(None);
    };
    let Files { data, log } = &started.files;
    if !data.is_new() && discover(config, Some(&log.1), signals)?.is_break() {
        return Ok(None);
    }
    Ok(Some(started))
}

/// A member's open files, and its archive.
struct Opened {
    data: DataDir,
    log: (Log, LogState),
    replica: RecoveredState,
    archive: Option<Archive>,
    is_forced: bool,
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
    let Opened { data, log, replica, archive, is_forced } = opened;
    let identity = *data.identity();
    if config.mlock {
        // Only after the engine has reserved its memory. Otherwise it would hit the lock limit and
        // fail with a misleading error.
        process::lock_memory().map_err(StartupError::LockMemory)?;
    }
    check_name(config, identity.member_id, &replica.state)?;
    check_state_is_own(&data, &replica.state)?;
    let views = replica.views();
    let machines = replica.machines.clone();

    let options = node_options(config, &data, is_forced, connector, build.commit);
    let request_timeout = options.raft.request_timeout;
    let last_backup =
        options.upgrade.start_flags.last_backup.clone().expect("a server has a directory");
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
        last_backup,
        live_bytes: Arc::default(),
        views,
        scheduler: new_scheduler(config, raft.node(), request_timeout),
        machines: machines.clone(),
        module_meter: Arc::default(),
        dry_run_request: Arc::default(),
        files: data.files().to_owned(),
        max_txn_ops: config.max_txn_ops,
        request_timeout,
    };
    let backends = NodeBackend::for_all_workers(&shared, &config.caches, leases)?;
    let settings = api_settings(config, &identity, build.clone());
    let server = instar_api::serve(clients, backends, settings)?;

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
        Exit::Signal | Exit::Removed => Ok(()),
        Exit::Error(error) => Err(error),
    }
}

/// Checks `--name` against the members of a state.
fn check_name(config: &Config, own_id: u64, state: &State) -> Result<(), ServerError> {
    let members = instar_raft::recorded_members(state.view().applied_state())?;
    let names: Vec<_> = members.iter().map(|member| (member.id, &*member.name)).collect();
    if let Some(was) = check_name_among(config, own_id, &names)? {
        tracing::warn!(was, name = config.name, "renaming the member of this data directory");
    }
    if let Some(own) = members.iter().find(|member| member.id == own_id)
        && members.len() > 1
        && !Url::same_places(&Url::parse_valid(&own.peer_urls), &config.advertise_peer_urls)
    {
        tracing::warn!(
            peer_urls = own.peer_urls.join(","),
            "the cluster expects this member at other URLs than --initial-advertise-peer-urls; if \
             the member has moved, run `instarctl member update`; if there is no quorum for that, \
             restart the member at the expected URLs"
        );
    }
    Ok(())
}

/// A member with peers learns from them that its files do not belong together.
fn check_state_is_own(data: &DataDir, state: &State) -> Result<(), ServerError> {
    let applied_state = Some(state.view().applied_state().clone());
    let record =
        Record::read(&Remains { identity: Some(*data.identity()), applied_state, log: None })?;
    if let (Some(own), [_]) = (record.own(), &record.members[..])
        && !own.data_incarnation.is_empty()
        && own.data_incarnation != data.identity().incarnation[..]
    {
        return Err(data.state_of_another().into());
    }
    Ok(())
}

/// Opens the state, repairing it if necessary. `None` if a stop signal arrived meanwhile.
fn open_state(
    repair: &mut Repair<'_>,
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
        initial_cache_bytes = repair.config.caches.initial_bytes,
        cache_bytes = repair.config.caches.total_bytes,
        memory_limit_bytes = repair.config.caches.memory_limit_bytes,
        client_threads = client_threads(repair.config),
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
    Error(ServerError),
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
    server: &instar_api::Server,
    config: &Config,
    signals: &mut StopSignals,
) -> Result<Exit, ServerError> {
    let runtime = Runtime::new()?;
    runtime.block_on(async {
        let stop_signal = signals.listen()?;
        let was_ready = Cell::new(false);
        let ready = async {
            let mut ready = pin!(async {
                node.ready().await;
                if config.auth.is_required {
                    node.require_authentication().await;
                }
            });
            tokio::select! {
                () = &mut ready => {}
                // This may last, so let clients connect and see the reason.
                _ = node.status.service.wait_out_of_service() => {
                    server.open();
                    ready.await;
                }
                () = lacks_space(node) => {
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
            reason = node.raft.wait_exit() => {
                exit_for(reason, config.auto_join.is_some() && !was_ready.get()).await
            }
            () = ready => Exit::Signal,
        };
        Ok(end)
    })
}

/// Waits until a full disk keeps the member from catching up. It can serve serializable reads meanwhile.
async fn lacks_space(node: &Node) {
    let status = &node.status;
    loop {
        tokio::time::sleep(SPACE_INTERVAL).await;
        let is_full = status.service.state() == ServingState::DiskFull;
        let is_blocked = is_full || status.budget.has_waiting_writes();
        // An empty state would claim that no key exists, and that authentication is off.
        if is_blocked && status.members.applied().stored.get_node(&node.member_id()).is_some() {
            return;
        }
    }
}

/// `may_be_outdated` says that the removal may be that of an ID which this member has had before.
async fn exit_for(reason: ExitReason, may_be_outdated: bool) -> Exit {
    Exit::Error(match reason {
        ExitReason::Failed(reason) => ServerError::Failed(reason),
        ExitReason::Disowned => ServerError::Disowned,
        ExitReason::LostEntry(index) => ServerError::LostEntry(index),
        ExitReason::HasLostWrites { leader_committed } => {
            ServerError::HasLostWrites { leader_committed }
        }
        ExitReason::NeverJoined => ServerError::NeverJoined,
        ExitReason::Removed if may_be_outdated => StartError::Removed.into(),
        ExitReason::RemovedByForce if may_be_outdated => Refused::RemovedByForce.into(),
        ExitReason::Removed => {
            tokio::time::sleep(REMOVAL_GRACE).await;
            let error = "the member has been permanently removed from the cluster";
            tracing::warn!(error, "server error");
            tracing::warn!("data-dir used by this member must be removed");
            return Exit::Removed;
        }
        // Not a failure, so that a supervisor does not start the old cluster again.
        ExitReason::RemovedByForce => {
            tracing::warn!(error = %Refused::RemovedByForce, "server error");
            return Exit::Removed;
        }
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
    Scheduler::new(
        node.handle_count(),
        &config.caches,
        request_timeout,
        &config.client_limits,
        node.status.clone(),
    )
}
