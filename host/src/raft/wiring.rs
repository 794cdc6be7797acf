//! How the parts of a member are wired when it starts.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::{Config, SnapshotPolicy};
use tokio::sync::{mpsc, oneshot};

use super::apply::{Applier, ApplyThread};
use super::arrivals::Arrivals;
use super::clock::ReplicatedClock;
use super::digests::{Digest, Digests};
use super::elections::Elections;
use super::environment;
use super::feed::EventFeed;
use super::flushes::Flushes;
use super::force_new_cluster::force_new_cluster;
use super::heartbeats::Heartbeats;
use super::leader::Leader;
use super::lease_rounds::{self, LeaseRound, PeerLeaseRound};
use super::local_queries::LocalQueries;
use super::log_pace::LogPace;
use super::log_store::{LogStore, Recovered};
use super::log_thread::LogThread;
use super::membership::AppliedMembership;
use super::membership_keeper::MembershipKeeper;
use super::network::{Network, Peers};
use super::node::{Node, NodeOptions, StartError};
use super::observer::Observer;
use super::peer_service::{self, PeerListener, PeerService};
use super::progress::Progress;
use super::proposer::{Proposal, Proposer};
use super::read_index::{self, ReadRound};
use super::running::{Replica, Running};
use super::shadow::Shadows;
use super::shard::{ShardLinks, Shards};
use super::state_machine::{StateMachine, applied_state};
use super::types::{self, DecodeError, Entry, LeaderId, LogId, Member, MemberAttributes, Raft};
use crate::limits;
use crate::runtime::Machines;
use crate::storage::{Log, LogBatch, LogState, Views};

/// What the parts of a member share.
pub struct Wiring {
    pub progress: Arc<Progress>,
    pub shards: Arc<Shards>,
    pub peers: Arc<Peers>,
    pub digests: Arc<Digests>,
    pub feed: Arc<EventFeed>,
    pub shadows: Arc<Shadows>,
    pub arrivals: Arc<Arrivals>,
    pub lease_rounds: mpsc::Sender<LeaseRound>,
    peer_lease_rounds: mpsc::Sender<PeerLeaseRound>,
    pub clock: Arc<ReplicatedClock>,
    durable_applied_index: Arc<AtomicU64>,
    log_pace: Arc<LogPace>,
    pub flushes: Arc<Flushes>,
    proposal_sender: mpsc::Sender<Vec<Proposal>>,
    pub drains: mpsc::Sender<oneshot::Sender<()>>,
}

/// The ends that tasks take.
pub struct Queues {
    proposals: mpsc::Receiver<Vec<Proposal>>,
    drains: mpsc::Receiver<oneshot::Sender<()>>,
    rounds: mpsc::Receiver<ReadRound>,
    lease_rounds: mpsc::Receiver<LeaseRound>,
    /// For whoever keeps the leases' time.
    pub peer_lease_rounds: Option<mpsc::Receiver<PeerLeaseRound>>,
}

impl Wiring {
    pub fn new(options: &NodeOptions, views: &Views) -> Result<(Self, Queues), StartError> {
        let view = views.latest();
        let applied_index = view.mark().applied_index();
        let progress = Arc::new(Progress::new(applied_index));
        let membership = applied_membership(views)?;
        progress.set_membership(Arc::new(membership.stored.clone()));
        let is_removed = membership.removed.contains(&options.own.member_id);
        progress.set_applied_membership(membership);
        if is_removed {
            return Err(StartError::Removed);
        }
        let (proposal_sender, proposals) = mpsc::channel(limits::PROPOSAL_BATCHES);
        // A member stops once.
        let (drain_sender, drains) = mpsc::channel(1);
        let (read_rounds, rounds) = mpsc::channel(limits::READ_ROUNDS);
        let (lease_sender, lease_rounds) = mpsc::channel(limits::READ_ROUNDS);
        let (peer_lease_sender, peer_lease_rounds) = mpsc::channel(limits::PEER_LEASE_ROUNDS);
        let peer_lease_rounds = Some(peer_lease_rounds);
        let links = ShardLinks {
            member_id: options.own.member_id,
            incarnation: options.process_incarnation,
            request_timeout: options.request_timeout,
            progress: progress.clone(),
            proposals: proposal_sender.clone(),
            read_rounds,
        };
        let peers = Peers::new(
            options.own.clone(),
            progress.clone(),
            options.election_timeout(),
            options.snapshot_directory.clone(),
            options.dialler.clone(),
        );
        let digests = Digests::default();
        digests.restart_from(Digest { index: applied_index, digest: view.mark().digest });
        let wiring = Self {
            shards: Arc::new(Shards::new(options.shards, &links)),
            peers: Arc::new(peers),
            digests: Arc::new(digests),
            feed: Arc::new(EventFeed::new(view.mark().revision, options.shards)),
            shadows: Arc::default(),
            arrivals: Arc::default(),
            lease_rounds: lease_sender,
            peer_lease_rounds: peer_lease_sender,
            clock: Arc::new(ReplicatedClock::starting_at(view.mark().time_ms)),
            durable_applied_index: Arc::new(AtomicU64::new(applied_index)),
            log_pace: Arc::default(),
            flushes: Arc::default(),
            progress,
            proposal_sender,
            drains: drain_sender,
        };
        Ok((wiring, Queues { proposals, drains, rounds, lease_rounds, peer_lease_rounds }))
    }

    /// What raft left in the log, or what it is made to have left.
    pub fn recover(
        &self,
        options: &NodeOptions,
        (mut log, state): (Log, LogState),
        views: &Views,
    ) -> Result<(Log, Recovered), StartError> {
        let mut recovered = recover(&log, &state)?;
        if options.force_new_cluster {
            let (applied, _) = applied_state(views.latest().mark())?;
            let membership = applied_membership(views)?;
            let own_id = options.own.member_id;
            recovered = force_new_cluster(&mut log, recovered, own_id, applied, membership)?;
        }
        let is_new = recovered.vote.is_none() && recovered.last.is_none();
        if is_new && views.latest().mark().applied.is_none() && !options.initial_members.is_empty()
        {
            recovered = begin_log(&mut log, options)?;
        }
        Ok((log, recovered))
    }

    pub fn start_log(
        &self,
        log: Log,
        recovered: Recovered,
    ) -> Result<(LogStore, JoinHandle<()>), StartError> {
        let disk = log.reader();
        let (durable, progress) = (self.durable_applied_index.clone(), self.progress.clone());
        let (thread, handle) =
            LogThread::start(log, self.log_pace.clone(), self.flushes.clone(), progress.clone())?;
        Ok((LogStore::new(thread, disk, recovered, durable, progress), handle))
    }

    pub fn start_applying(
        &self,
        options: &NodeOptions,
        replica: Replica,
        log: LogStore,
        observers: Vec<Arc<dyn Observer>>,
    ) -> io::Result<(ApplyThread, JoinHandle<()>)> {
        let Replica { state, machines, running, stall } = replica;
        let Running { machine, slots, modules } = running;
        let (stall, reason) = stall.unzip();
        self.progress.set_stalled(reason);
        ApplyThread::start(Applier {
            own_id: options.own.member_id,
            slow_apply: options.slow_apply,
            state,
            machine,
            modules,
            machines,
            slots,
            shards: self.shards.clone(),
            progress: self.progress.clone(),
            clock: self.clock.clone(),
            feed: self.feed.clone(),
            durable_applied_index: self.durable_applied_index.clone(),
            log_pace: self.log_pace.clone(),
            observers,
            digests: self.digests.clone(),
            shadows: self.shadows.clone(),
            arrivals: self.arrivals.clone(),
            passed_over_index: 0,
            stall,
            backlog: Box::new(move |first, last| log.portion(first, last)),
        })
    }

    pub async fn start_raft(
        &self,
        options: &NodeOptions,
        log_store: LogStore,
        state_machine: StateMachine,
    ) -> Result<Raft, StartError> {
        let config = configuration(options)?;
        let network = Network { peers: self.peers.clone(), flushes: self.flushes.clone() };
        Raft::new(options.own.member_id, config, network, log_store, state_machine)
            .await
            .map_err(|error| StartError::Raft(error.to_string()))
    }

    pub fn keeper(&self, options: &NodeOptions, raft: Raft) -> Arc<MembershipKeeper> {
        Arc::new(MembershipKeeper::new(
            options.own.member_id,
            raft,
            self.progress.clone(),
            options.change_policy,
            options.election_timeout(),
        ))
    }

    pub fn serve_peers(
        &self,
        options: &NodeOptions,
        node: &Node,
        elections: &Arc<Elections>,
        views: &Views,
        machines: &Arc<Machines>,
        listeners: Vec<PeerListener>,
    ) -> io::Result<()> {
        let service = PeerService {
            raft: node.raft.clone(),
            confirmer: node.confirmer.clone(),
            elections: elections.clone(),
            heartbeats: Heartbeats::start(node.raft.clone(), self.progress.clone()),
            progress: self.progress.clone(),
            log_pace: self.log_pace.clone(),
            membership: node.membership.clone(),
            proposals: self.proposal_sender.clone(),
            lease_rounds: self.peer_lease_rounds.clone(),
            request_timeout: options.request_timeout,
            digests: self.digests.clone(),
            views: views.clone(),
            reader: Mutex::new(machines.reader()),
            local_queries: LocalQueries::new(
                views.clone(),
                machines.clone(),
                self.progress.clone(),
            ),
            first_machine: machines.first().unwrap_or_default(),
            peers: self.peers.clone(),
            upgrade: node.upgrade.clone(),
        };
        peer_service::serve(service, listeners)
    }

    /// Starts the tasks that take what the shards send.
    pub fn spawn_proposing(&self, node: &Node, queues: Queues) {
        let proposer = Proposer {
            raft: node.raft.clone(),
            peers: self.peers.clone(),
            progress: self.progress.clone(),
            clock: self.clock.clone(),
            shards: self.shards.clone(),
            leader_patience: node.election_timeout * 2,
        };
        tokio::spawn(proposer.run(queues.proposals, queues.drains));
        let leader = Leader {
            raft: node.raft.clone(),
            confirmer: node.confirmer.clone(),
            peers: self.peers.clone(),
            progress: self.progress.clone(),
        };
        let timeout = node.request_timeout;
        tokio::spawn(read_index::make_rounds(leader.clone(), timeout, queues.rounds));
        tokio::spawn(lease_rounds::make_rounds(leader, timeout, queues.lease_rounds));
    }
}

fn applied_membership(views: &Views) -> Result<AppliedMembership, StartError> {
    AppliedMembership::decode(&views.latest().mark().membership)
        .map_err(|error| StartError::Raft(format!("the stored membership {error}")))
}

/// openraft's settings.
fn configuration(options: &NodeOptions) -> Result<Arc<Config>, StartError> {
    // How long openraft waits for a response to a heartbeat, and to a vote request. Those that come later it drops.
    let heartbeat_timeout_ms = options.election_timeout_ms * 3;
    let vote_timeout_ms = heartbeat_timeout_ms + limits::SLOW_PEER_ALLOWANCE.as_millis() as u64;
    let config = Config {
        cluster_name: format!("{:x}", options.own.cluster_id),
        // `elections` keeps the time. Of the next three only their use as timeouts is left.
        enable_tick: false,
        heartbeat_interval: heartbeat_timeout_ms,
        election_timeout_min: vote_timeout_ms,
        election_timeout_max: vote_timeout_ms + 1,
        // The default loses acknowledged writes: a leader that dies with a tail that is not on disk, and restarts at
        // once, would resume its term and give the same log id to another entry. Never to be changed
        // (tests: `a_restarted_leader_does_not_reuse_log_ids`).
        enable_leader_restore: Some(false),
        // A follower that has lost its log must not be taken for one that is only behind.
        allow_log_reversion: None,
        // A leader without a quorum steps down instead.
        quorum_loss_probe_interval: None,
        state_machine_channel_size: Some(limits::APPLY_COMMANDS),
        max_payload_entries: limits::APPEND_REQUEST_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_entries),
        // `retention` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A peer that is down is not tried before it answers a heartbeat.
        backoff: "50ms 100ms".to_owned(),
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| StartError::Configuration(error.to_string()))
}

/// Decodes what the log keeps of raft's own.
fn recover(log: &Log, state: &LogState) -> Result<Recovered, StartError> {
    let bad_row = |error: DecodeError| StartError::Log(format!("a row of it {error}"));
    let log_id = |row: &Bytes| types::log_id_from_row(row).map_err(bad_row);
    let vote = |row: &Bytes| types::vote_from_row(row).map_err(bad_row);
    let last_purged = state.purged.as_ref().map(|(_, row)| log_id(row)).transpose()?;
    let last_row = match state.last_index {
        Some(index) => log
            .reader()
            .read(index..index + 1, usize::MAX)
            .map_err(|error| StartError::Log(error.to_string()))?
            .pop(),
        None => None,
    };
    let last = last_row.map(|(_, row)| types::entry_from_row(row)).transpose().map_err(bad_row)?;
    Ok(Recovered {
        vote: state.vote.as_ref().map(vote).transpose()?,
        committed: state.committed.as_ref().map(log_id).transpose()?,
        last_purged,
        last: last.map(|entry| entry.log_id).or(last_purged),
    })
}

/// Gives a new cluster its first membership. Every member does it, with the same members.
///
/// `Raft::initialize` writes the same entry, but then campaigns without a pre-vote: a member that starts last would depose the
/// leader of the others.
fn begin_log(log: &mut Log, options: &NodeOptions) -> Result<Recovered, StartError> {
    let member = |(id, (name, peer_urls)): (&u64, &(String, Vec<String>))| {
        (*id, Member::initial(name.clone(), peer_urls.clone()))
    };
    let members: BTreeMap<u64, Member> = options.initial_members.iter().map(member).collect();
    let log_id =
        LogId { leader_id: LeaderId { term: 0, node_id: options.own.member_id }, index: 0 };
    let entry = Entry { log_id, payload: EntryPayload::Membership(members.into()) };
    let batch = LogBatch { entries: vec![(0, types::entry_to_row(&entry))], ..LogBatch::default() };
    log.write(&batch).map_err(|error| StartError::Log(error.to_string()))?;
    Ok(Recovered { last: Some(log_id), ..Recovered::default() })
}

pub fn own_record(options: &NodeOptions) -> Member {
    Member::new(MemberAttributes {
        name: options.name.clone(),
        client_urls: options.client_urls.clone(),
        data_incarnation: Bytes::copy_from_slice(&options.own.data_incarnation),
        environments: environment::published(),
        ..MemberAttributes::default()
    })
}
