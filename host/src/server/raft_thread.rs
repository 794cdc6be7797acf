//! The thread that runs the node: Raft and its background tasks.

use std::path::PathBuf;
use std::sync::Arc;

use instar_api::Listeners;
use instar_apply::RecoveredState;
use instar_config::{Config, HashChecksConfig};
use instar_env::panics;
use instar_env::thread::{self, JoinHandle};
use instar_env::{Runtime, RuntimeHandle, mpsc};
use instar_node::integrity::hash_checks::HashChecks;
use instar_node::integrity::{monitor, scrub};
use instar_node::lease::Lessor;
use instar_node::{LocalQueries, Node, NodeOptions};
use instar_node::{auto_compaction, auto_defragment, auto_disarm, history};
use instar_raft::error::StartError;
use instar_runtime::ComponentRegistry;
use instar_storage::{DataDir, Log, LogState, Scrub, Views};
use tokio::sync::oneshot;

use super::error::ServerError;
use super::repair;
use crate::limits;
use crate::takeover::{self, EtcdPeers};

/// The inputs of the Raft thread.
pub(super) struct RaftStart {
    options: NodeOptions,
    log: (Log, LogState),
    replica: RecoveredState,
    lessor: Arc<Lessor>,
    peers: Listeners,
    scrub: Scrub,
    directory: PathBuf,
    early_compaction: bool,
    defragment_from_bytes: Option<u64>,
    auto_defragment: bool,
    auto_disarm: bool,
    has_archive: bool,
}

impl RaftStart {
    pub(super) fn new(
        config: &Config,
        data: &DataDir,
        options: NodeOptions,
        log: (Log, LogState),
        replica: RecoveredState,
        lessor: Arc<Lessor>,
        peers: Listeners,
    ) -> Self {
        Self {
            options,
            log,
            scrub: Scrub::new(data.files(), replica.views()),
            replica,
            lessor,
            peers,
            directory: data.files().to_owned(),
            early_compaction: config.maintenance.early_compaction,
            defragment_from_bytes: config.maintenance.defragment_from_bytes,
            auto_defragment: config.maintenance.auto_defragment,
            auto_disarm: config.maintenance.auto_disarm,
            has_archive: config.archive.is_some(),
        }
    }
}

/// The thread that runs Raft's Tokio runtime.
pub(super) struct RaftThread {
    node: Arc<Node>,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
    runtime: RuntimeHandle,
}

impl RaftThread {
    pub(super) fn start(start: RaftStart) -> Result<Self, ServerError> {
        let (stop, stopping) = oneshot::channel();
        let (started, result) = mpsc::sync_channel(1);
        // A panic in a blocking task is reported to the task that awaits it.
        let runtime = Runtime::with_blocking_threads(panics::contain)?;
        let handle = runtime.handle();
        let thread = thread::spawn("raft", move || {
            runtime.block_on(async {
                let RaftStart { options, log, replica, lessor, peers, .. } = start;
                let views = replica.views();
                let machines = replica.machines.clone();
                let peers = peers.into_peer_listeners();
                let connector = options.raft.connector.clone();
                let cluster_id = options.raft.own.cluster_id;
                let has_auto_join = options.raft.auto_join.is_some();
                let node = Node::start(options, log, replica, vec![lessor], peers).await;
                let running = node.as_ref().ok().cloned();
                // `start` waits for exactly this message.
                drop(started.send(node));
                if let Some(node) = running {
                    if start.has_archive {
                        // Before the first purge, and until the archive's end is known.
                        node.status.indices.keep_for_archive(0);
                    }
                    tokio::spawn(monitor::watch(
                        node.clone(),
                        views.clone(),
                        machines.reader(),
                        has_auto_join,
                    ));
                    tokio::spawn(history::begin(node.clone(), views.clone()));
                    if start.auto_disarm {
                        tokio::spawn(auto_disarm::run(node.clone(), views.clone()));
                    }
                    tokio::spawn(repair::run(node.clone()));
                    tokio::spawn(instar_node::lost_writes_alarm::raise_if_due(node.clone()));
                    let etcd = EtcdPeers { connector, cluster_id };
                    tokio::spawn(takeover::watch_remaining(
                        node.status.clone(),
                        views.clone(),
                        etcd,
                    ));
                    tokio::spawn(scrub::run(
                        start.scrub,
                        node.status.service.clone(),
                        node.status.exit.clone(),
                    ));
                    if let Some(bytes) = start.defragment_from_bytes {
                        tokio::spawn(defragment_at_start(bytes, node.clone(), views.clone()));
                    }
                    if start.auto_defragment {
                        tokio::spawn(auto_defragment::run(node.clone(), views.clone()));
                    }
                    if start.early_compaction {
                        auto_compaction::early::start(node.clone(), views.clone());
                    }
                    tokio::spawn(auto_compaction::run(start.directory, node.clone(), views));
                    // A dropped sender also means stop: the process is exiting on an error.
                    drop(stopping.await);
                    node.raft.stop().await;
                }
            });
            // A DNS lookup for a vanished peer can block for as long as the resolver allows.
            runtime.shutdown_last(limits::STOP_WORK);
        })?;
        let stopped = || StartError::Raft("the Raft thread exited during startup".to_owned());
        let node = result.recv().map_err(|_| stopped())??;
        Ok(Self { node, stop, thread, runtime: handle })
    }

    pub(super) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Starts etcd's corruption checks. Stops Raft if the initial check fails.
    pub(super) fn start_hash_checks(
        self,
        config: HashChecksConfig,
        views: &Views,
        machines: &Arc<ComponentRegistry>,
    ) -> Result<Self, ServerError> {
        let own = LocalQueries::new(views.clone(), machines.clone(), &self.node.status);
        match self.runtime.block_on(HashChecks { node: self.node.clone(), own }.start(config)) {
            Ok(()) => Ok(self),
            Err(error) => {
                self.stop();
                Err(error.into())
            }
        }
    }

    /// Transfers leadership, stops Raft, and waits until the files are closed.
    pub(super) fn stop(self) {
        // Here, because that thread may itself be waiting for disk space.
        self.node.status.budget.set_running(false);
        // Sending fails only if the thread has already exited.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            tracing::error!("the Raft thread panicked");
        }
        self.node.join_threads();
    }
}

/// Defragments if that would free at least `threshold_bytes`. Unlike in etcd, clients are served
/// meanwhile.
async fn defragment_at_start(threshold_bytes: u64, node: Arc<Node>, views: Views) {
    let (size_bytes, in_use_bytes) = {
        let view = views.latest();
        (view.size().peak_bytes(), view.size().in_use_bytes())
    };
    if size_bytes.saturating_sub(in_use_bytes) < threshold_bytes {
        tracing::info!(size_bytes, in_use_bytes, threshold_bytes, "Skipping defragmentation");
    } else if let Err(error) = node.defragment().await {
        tracing::warn!(%error, "defragmentation at startup failed");
    }
}
