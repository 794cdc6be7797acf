//! Starts consensus in two steps, because the state machine needs the log before Raft runs.
//!
//! [`ConsensusBuilder::new`] recovers the log and creates what the state machine shares with Raft.
//! [`ConsensusBuilder::start`] starts openraft, the peer service and all tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use instar_config::Environment;
use instar_env::thread::JoinHandle;
use instar_env::tunable;
use instar_storage::{Log, LogState, Views};
use tokio::sync::{Notify, mpsc};

use super::config::{RaftOptions, openraft_config};
use super::consensus::Consensus;
use super::disk_watchdog;
use super::election::driver::Elections;
use super::error::StartError;
use super::eviction::detect_removal;
use super::handle::{RaftChannels, RaftHandles, ReadIndexBatch};
use super::joining::admission::Admission;
use super::log::commit_file;
use super::log::flush_callbacks::FlushCallbacks;
use super::log::force_new_cluster::force_new_cluster;
use super::log::recovery::{begin_log, purge_superseded, recover};
use super::log::store::{LogStore, Recovered};
use super::log::sync_scheduler::SyncScheduler;
use super::log::writer::LogWriter;
use super::membership::AppliedMembership;
use super::peer_service::{self, PeerHandler, PeerListener, PeerService, ServiceInputs};
use super::placement::handover::Handover;
use super::proposal::proposer::Proposer;
use super::publish::Publisher;
use super::quorum_watch::watch_quorum;
use super::read::leader_client::LeaderClient;
use super::read::read_index;
use super::reconfigure::changer::MembershipChanger;
use super::retention::Retention;
use super::state_machine::{Apply, Raft, StateMachine, applied_state};
use super::status::MemberStatus;
use super::status_updater::follow_metrics;
use super::transport::client::tunnel::TunnelEnds;
use super::transport::client::{Network, Peers};
use super::types::{MemberAttributes, Proposal};
use crate::limits;

/// What the state machine shares with consensus. `R` is the reply to a proposal.
pub struct Shared<R> {
    pub status: Arc<MemberStatus>,
    pub handles: Arc<RaftHandles<R>>,
    pub peers: Arc<Peers>,
    pub log: LogStore,
    pub sync_scheduler: Arc<SyncScheduler>,
    /// The state on disk covers the log up to this index. The log is never purged beyond it.
    pub durable_applied_index: Arc<AtomicU64>,
}

/// A member whose log is open, but whose Raft instance is not running yet.
pub struct ConsensusBuilder<R> {
    options: RaftOptions,
    views: Views,
    shared: Shared<R>,
    flushes: Arc<FlushCallbacks>,
    proposal_sender: mpsc::Sender<Vec<Proposal>>,
    proposals: mpsc::Receiver<Vec<Proposal>>,
    reads: mpsc::Receiver<ReadIndexBatch>,
}

impl<R: Send + 'static> ConsensusBuilder<R> {
    /// Recovers the log and starts its writer thread, which exits after the Raft runtime stops.
    pub fn new(
        options: RaftOptions,
        log: (Log, LogState),
        views: Views,
    ) -> Result<(Self, JoinHandle<()>), StartError> {
        let view = views.latest();
        let applied_index = view.applied_state().applied_index();
        let membership = AppliedMembership::decode(&view.applied_state().membership)
            .map_err(StartError::Membership)?;
        if membership.removed.contains(&options.own.member_id) {
            return Err(StartError::Removed);
        }
        let status = Arc::new(MemberStatus::with_budget(applied_index, log.0.budget().clone()));
        status.members.set_latest(Arc::new(membership.stored.clone()));
        status.members.set_applied(membership.clone());

        let (log, recovered) = prepare_log(&options, log.0, &log.1, &views, membership)?;
        let sync_scheduler = Arc::<SyncScheduler>::default();
        let flushes = Arc::<FlushCallbacks>::default();
        let durable_applied_index = Arc::new(AtomicU64::new(applied_index));
        let reader = log.reader();
        let (writer, thread) =
            LogWriter::start(log, sync_scheduler.clone(), flushes.clone(), status.clone())?;
        let durable = durable_applied_index.clone();
        let cache_bytes = options.log_cache_bytes;
        let log = LogStore::new(writer, reader, recovered, cache_bytes, durable, status.clone());

        let (proposal_sender, proposals) = mpsc::channel(tunable!(limits::PROPOSAL_BATCHES));
        let (read_batches, reads) = mpsc::channel(tunable!(limits::READ_INDEX_BATCHES));
        let channels = RaftChannels {
            member_id: options.own.member_id,
            incarnation: options.process_incarnation,
            request_timeout: options.request_timeout,
            status: status.clone(),
            proposals: proposal_sender.clone(),
            read_batches,
        };
        let peers = Peers::new(
            options.own.clone(),
            status.clone(),
            options.election_timeout(),
            options.snapshot_directory.clone(),
            options.connector.clone(),
        );
        status.clock.observe(view.applied_state().time_ms);
        let shared = Shared {
            status,
            handles: Arc::new(RaftHandles::new(options.client_runtimes, &channels)),
            peers: Arc::new(peers),
            log,
            sync_scheduler,
            durable_applied_index,
        };
        Ok((Self { options, views, shared, flushes, proposal_sender, proposals, reads }, thread))
    }

    pub fn options(&self) -> &RaftOptions {
        &self.options
    }

    pub fn shared(&self) -> &Shared<R> {
        &self.shared
    }

    /// Starts Raft and serves peers. Must be called on the Raft runtime, where the tasks stay.
    pub async fn start(
        self,
        apply: Arc<dyn Apply>,
        handler: Arc<dyn PeerHandler>,
        listeners: Vec<PeerListener>,
    ) -> Result<Arc<Consensus>, StartError> {
        let (tunnel_ends, tunnels) = mpsc::channel(limits::NEW_TUNNELS);
        // First, because openraft replays the log, which may find the disk full.
        disk_watchdog::start(&self.shared.handles, self.shared.status.clone())?;
        let raft = self.start_openraft(apply, tunnel_ends).await?;
        let Self { options, views, shared, flushes, proposal_sender, proposals, reads } = self;
        let Shared { handles, peers, log, sync_scheduler, .. } = shared;
        let request_timeout = options.request_timeout;
        let leader = LeaderClient::new(raft.clone(), peers.clone(), log.vote_reader());
        let membership =
            Arc::new(MembershipChanger::new(raft.clone(), peers.clone(), options.change_policy));

        // Only tasks hold the log, so that its writer thread exits when the runtime stops.
        let elections =
            Arc::new(Elections::new(raft.clone(), log.clone(), peers.clone(), options.timing()));
        tokio::spawn(elections.clone().run(membership.clone()));
        let retention =
            Retention::new(raft.clone(), log.clone(), peers.clone(), views.clone(), &options);
        tokio::spawn(retention.run());
        tokio::spawn(peers.partials().clone().expire(peers.status().budget.clone()));
        tokio::spawn(commit_file::keep_current(options.directory.clone(), log.clone()));

        let admission = Admission {
            settings: options.auto_join.clone(),
            leader: leader.clone(),
            changer: membership.clone(),
            handler: handler.clone(),
            log: log.clone(),
            views: views.clone(),
        };
        let inputs = ServiceInputs {
            elections: elections.clone(),
            log: log.clone(),
            sync_scheduler,
            membership: membership.clone(),
            proposals: proposal_sender,
            request_timeout,
            views,
            handler: handler.clone(),
            zone: options.placement.zone.clone(),
        };
        let service = PeerService::new(&leader, inputs);
        peer_service::serve(service, admission.into_routes(), listeners, tunnels)?;

        // A member stops only once, so one slot is enough.
        let (drain_sender, drains) = mpsc::channel(1);
        let (own_handle, published) = (handles.own(), Arc::new(Notify::new()));
        let proposer = Proposer::new(raft.clone(), peers.clone(), handles);
        tokio::spawn(proposer.run(proposals, drains));
        tokio::spawn(read_index::serve_reads(leader.clone(), request_timeout, reads));
        tokio::spawn(async move { own_handle.run().await });
        tokio::spawn(membership.clone().run());
        tokio::spawn(detect_removal(peers.clone(), elections.closed_streams()));
        tokio::spawn(follow_metrics(raft, peers.clone(), flushes, elections));
        let advertised = options.advertised_peer_urls.clone();
        tokio::spawn(watch_quorum(peers.clone(), options.auto_join.is_some(), advertised));
        tokio::spawn(Handover::new(peers.clone(), membership.clone()).run());
        tokio::spawn(super::placement::probe::measure_regularly(peers.clone()));
        let (own, changer) = (local_member(&options), membership.clone());
        let publisher = Publisher { own, peers, changer, request_timeout };
        tokio::spawn(publisher.run(published.clone()));
        Ok(Arc::new(Consensus::new(leader, membership, drain_sender, published, &options)))
    }

    async fn start_openraft(
        &self,
        apply: Arc<dyn Apply>,
        tunnel_ends: TunnelEnds,
    ) -> Result<Raft, StartError> {
        let Self { options, shared: Shared { status, peers, log, .. }, .. } = self;
        let measured = log.clone();
        let bytes_after = Arc::new(move |index| measured.bytes_after(index));
        let network = Network::new(
            peers.clone(),
            self.flushes.clone(),
            bytes_after,
            tunnel_ends,
            self.views.clone(),
        );
        let state_machine = StateMachine::new(apply, self.views.clone(), status.clone());
        let config = openraft_config(options)?;
        new_raft(peers.own_id(), config, network, log.clone(), state_machine).await
    }
}

/// Boxed and not generic, so that openraft's code is compiled in this crate, not in each caller's.
fn new_raft(
    own_id: u64,
    config: Arc<openraft::Config>,
    network: Network,
    log: LogStore,
    state_machine: StateMachine,
) -> BoxFuture<'static, Result<Raft, StartError>> {
    Box::pin(async move {
        let raft = Raft::new(own_id, config, network, log, state_machine).await;
        raft.map_err(|error| StartError::Raft(error.to_string()))
    })
}

/// Recovers the log, applies `--force-new-cluster`, and writes a new cluster's first entry.
fn prepare_log(
    options: &RaftOptions,
    mut log: Log,
    state: &LogState,
    views: &Views,
    membership: AppliedMembership,
) -> Result<(Log, Recovered), StartError> {
    let own_id = options.own.member_id;
    let (applied, _) = applied_state(views.latest().applied_state())?;
    let recovered = recover(&log, state)?;
    let mut recovered = purge_superseded(&mut log, recovered, applied)?;
    let recorded = commit_file::read(&options.directory, &log)?;
    recovered.committed = recovered.committed.max(applied).max(recorded);
    if options.force_new_cluster {
        recovered = force_new_cluster(&mut log, recovered, own_id, applied, membership)?;
    }
    let is_new = recovered.vote.is_none() && recovered.last.is_none() && applied.is_none();
    if is_new && !options.initial_members.is_empty() {
        recovered = begin_log(&mut log, own_id, &options.initial_members)?;
    }
    Ok((log, recovered))
}

fn local_member(options: &RaftOptions) -> MemberAttributes {
    MemberAttributes {
        name: options.name.clone(),
        client_urls: options.client_urls.clone(),
        data_incarnation: Bytes::copy_from_slice(&options.own.data_incarnation),
        environments: Environment::supported_names(),
        placement: options.placement.clone(),
        memory_mib: options
            .memory_bytes
            .and_then(|bytes| u32::try_from(bytes >> 20).ok()?.try_into().ok()),
        ..MemberAttributes::default()
    }
}
