//! One member of the cluster: puts the parts together, and takes them apart again.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use thiserror::Error;
use tokio::sync::{Notify, mpsc, oneshot};

use super::RequestError;
use super::apply::ApplyThread;
use super::clock::ReplicatedClock;
use super::confirmer::Confirmer;
use super::dialling::Dialler;
use super::digests::Digests;
use super::disk_health;
use super::election_timer::Timing;
use super::elections::Elections;
use super::feed::EventFeed;
use super::flushes::Flushes;
use super::lease_rounds::{LeaseRound, PeerLeaseRound};
use super::log_store::LogStore;
use super::machine_keeper::MachineKeeper;
use super::membership::{ChangePolicy, MemberRecord, MembershipChange};
use super::membership_keeper::{Attempt, ChangeError, MembershipKeeper, is_leaving};
use super::network::{OwnIdentity, Peers};
use super::observer::Observer;
use super::peer_service::PeerListener;
use super::probation;
use super::progress::{Expelled, Progress};
use super::retention::Retention;
use super::running::Replica;
use super::shadow::Shadows;
use super::shard::{Shard, Shards};
use super::state_machine::StateMachine;
use super::types::{Member, Raft, StoredMembership};
use super::upgrade::Upgrade;
use super::upkeep::Upkeep;
use super::wiring::{Wiring, own_record};
use crate::limits;
use crate::logging;
use crate::storage::{Log, LogState};

/// How often a member that is not yet in the membership as it should be tries again.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// The same where only a leader of a later version could take in the rest.
const PUBLISH_AGAIN_INTERVAL: Duration = Duration::from_secs(1);

/// How long a change of the membership that could not be proposed waits before it is tried again.
const CHANGE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// How often a member that is about to be removed asks whether it is.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(20);

const LOST_DATA: &str = "it has lost its data since it joined, and with it what it voted and acknowledged; remove it \
                         from the cluster and add it as a new member. If it was restored from a backup, another \
                         member still has the data from before: restore all of them, with a new \
                         --initial-cluster-token";

/// What a member is started with.
pub struct NodeOptions {
    pub own: OwnIdentity,
    pub name: String,
    pub client_urls: Vec<String>,
    /// The members that the cluster begins with, this one among them: id -> name and peer URLs. Every member must be
    /// started with the same. None for a member that joins a running cluster.
    pub initial_members: BTreeMap<u64, (String, Vec<String>)>,
    pub heartbeat_interval_ms: u64,
    pub election_timeout_ms: u64,
    /// After how many entries the log is shortened.
    pub snapshot_entries: u64,
    /// How many entries stay behind a snapshot.
    pub kept_entries: u64,
    /// Entries that take longer to apply are logged.
    pub slow_apply: Duration,
    /// Where snapshots lie while they are sent or received.
    pub snapshot_directory: PathBuf,
    /// How many client runtimes there are.
    pub shards: usize,
    pub request_timeout: Duration,
    /// Drawn anew for each start of the process.
    pub process_incarnation: u64,
    pub change_policy: ChangePolicy,
    /// Begin as the only member, whatever the log says of others.
    pub force_new_cluster: bool,
    pub dialler: Arc<Dialler>,
}

impl NodeOptions {
    pub(super) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms)
    }

    pub(super) fn timing(&self) -> Timing {
        let heartbeat_interval = Duration::from_millis(self.heartbeat_interval_ms);
        Timing { heartbeat_interval, election_timeout: self.election_timeout() }
    }
}

/// Why a member could not start.
#[derive(Debug, Error)]
pub enum StartError {
    #[error("raft cannot be set up: {0}")]
    Configuration(String),
    #[error("the raft log cannot be read: {0}")]
    Log(String),
    #[error("raft cannot start: {0}")]
    Raft(String),
    #[error(
        "the member has been permanently removed from the cluster; its data directory is of no use any more: start a \
         new member, with an empty one, after adding it to the cluster"
    )]
    Removed,
    #[error("a thread or the peer listener cannot be started: {0}")]
    System(#[from] io::Error),
}

/// Why a member has ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    Failed(String),
    /// From the cluster, by an operator.
    Removed,
}

/// Why the leadership was not moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MoveLeaderError {
    #[error("this member does not lead")]
    NotLeader,
    #[error("this is no member that could lead")]
    BadTransferee,
    #[error("the other member did not take over in time")]
    TimedOut,
}

/// A running member. It lives on the raft runtime; what others need of it is shared.
pub struct Node {
    pub(super) raft: Raft,
    /// Of raft.
    pub(super) confirmer: Arc<Confirmer>,
    runtime: tokio::runtime::Handle,
    pub(super) own_id: u64,
    pub progress: Arc<Progress>,
    clock: Arc<ReplicatedClock>,
    pub(super) peers: Arc<Peers>,
    pub(super) membership: Arc<MembershipKeeper>,
    /// Gone once the member stops, and with it the thread.
    apply: Mutex<Option<ApplyThread>>,
    pub(super) digests: Arc<Digests>,
    /// Held while the state is defragmented.
    pub(super) defragmenting: tokio::sync::Mutex<()>,
    /// The events of what is applied.
    pub feed: Arc<EventFeed>,
    /// Where machines are rehearsed.
    pub shadows: Arc<Shadows>,
    pub upgrade: Arc<Upgrade>,
    shards: Arc<Shards>,
    /// Asks the proposer to say when it holds nothing.
    drains: mpsc::Sender<oneshot::Sender<()>>,
    /// Told once this member has published itself.
    published: Notify,
    threads: Mutex<Vec<JoinHandle<()>>>,
    pub(super) election_timeout: Duration,
    lease_rounds: mpsc::Sender<LeaseRound>,
    peer_lease_rounds: Mutex<Option<mpsc::Receiver<PeerLeaseRound>>>,
    pub(super) request_timeout: Duration,
}

impl Node {
    /// Starts the member and serves its peers. To be called on the raft runtime, which its tasks stay on.
    pub async fn start(
        options: NodeOptions,
        log: (Log, LogState),
        replica: Replica,
        observers: Vec<Arc<dyn Observer>>,
        peer_listeners: Vec<PeerListener>,
    ) -> Result<Arc<Self>, StartError> {
        let (views, machines) = (replica.views(), replica.machines.clone());
        let (wiring, mut queues) = Wiring::new(&options, &views)?;
        let reader = machines.reader();
        let upgrade = Upgrade::start(&options, &wiring, &views, &log.1);
        let (log, recovered) = wiring.recover(&options, log, &views)?;
        let (log_store, log_handle) = wiring.start_log(log, recovered)?;
        let (apply, apply_handle) =
            wiring.start_applying(&options, replica, log_store.clone(), observers)?;
        let log = log_store.clone();
        let state_machine =
            StateMachine::new(apply.clone(), views.clone(), wiring.progress.clone());
        let raft = wiring.start_raft(&options, log_store, state_machine).await?;

        let node = Arc::new(Self {
            confirmer: Arc::new(Confirmer::new(raft.clone(), wiring.peers.clone())),
            raft: raft.clone(),
            runtime: tokio::runtime::Handle::current(),
            own_id: options.own.member_id,
            progress: wiring.progress.clone(),
            clock: wiring.clock.clone(),
            peers: wiring.peers.clone(),
            membership: wiring.keeper(&options, raft),
            apply: Mutex::new(Some(apply)),
            digests: wiring.digests.clone(),
            defragmenting: tokio::sync::Mutex::new(()),
            feed: wiring.feed.clone(),
            shadows: wiring.shadows.clone(),
            upgrade,
            shards: wiring.shards.clone(),
            drains: wiring.drains.clone(),
            published: Notify::new(),
            threads: Mutex::new(vec![log_handle, apply_handle]),
            election_timeout: options.election_timeout(),
            lease_rounds: wiring.lease_rounds.clone(),
            peer_lease_rounds: Mutex::new(queues.peer_lease_rounds.take()),
            request_timeout: options.request_timeout,
        });
        let elections = node.start_timers(&log, &options)?;
        wiring.serve_peers(&options, &node, &elections, &views, &machines, peer_listeners)?;
        wiring.spawn_proposing(&node, queues);
        let shard = wiring.shards.own();
        let progress = wiring.progress;
        tokio::spawn(probation::mind_queries(machines.clone(), shard.clone()));
        let keeper = MachineKeeper {
            own_id: options.own.member_id,
            machines,
            views: views.clone(),
            progress: progress.clone(),
            shard: shard.clone(),
            arrivals: wiring.arrivals,
            log,
        };
        tokio::spawn(keeper.run());
        tokio::spawn(Upkeep { reader, views, progress, shard: shard.clone() }.run());
        tokio::spawn(async move { shard.run().await });
        tokio::spawn(node.membership.clone().run());
        tokio::spawn(node.clone().follow_metrics(wiring.flushes, elections));
        tokio::spawn(node.clone().notice_expulsion());
        tokio::spawn(node.clone().publish(own_record(&options)));
        Ok(node)
    }

    /// Starts what drives elections, purges the log and watches the disk. The node keeps none of it: the log thread has to
    /// end with the runtime.
    fn start_timers(&self, log: &LogStore, options: &NodeOptions) -> io::Result<Arc<Elections>> {
        let (raft, peers, kept_entries) = (&self.raft, &self.peers, options.kept_entries);
        let elections =
            Arc::new(Elections::new(raft.clone(), log.clone(), peers.clone(), options.timing()));
        tokio::spawn(elections.clone().run(self.membership.clone()));
        tokio::spawn(Retention::new(raft.clone(), log.clone(), peers.clone(), kept_entries).run());
        disk_health::watch(&self.shards, self.progress.clone())?;
        Ok(elections)
    }

    /// The shard of a client runtime.
    pub fn shard(&self, number: usize) -> Option<Arc<Shard>> {
        self.shards.get(number)
    }

    /// How many client runtimes there are.
    pub fn shard_count(&self) -> usize {
        self.shards.of_clients()
    }

    /// For what this member asks of itself; its runtime is raft's.
    pub fn own_shard(&self) -> Arc<Shard> {
        self.shards.own()
    }

    /// Proposes a command for this member itself, and does not wait for what becomes of it.
    pub fn propose_unattended(&self, command: Bytes) {
        let shard = self.own_shard();
        tokio::spawn(async move {
            if let Err(error) = shard.propose(command).await {
                logging::debug!(error = %error, "a proposal of this member has no known outcome");
            }
        });
    }

    /// Where the leader is asked for the time of leases.
    pub fn lease_rounds(&self) -> mpsc::Sender<LeaseRound> {
        self.lease_rounds.clone()
    }

    /// What peers ask this member for while it leads. There is one receiver: later calls give none.
    pub fn peer_lease_rounds(&self) -> Option<mpsc::Receiver<PeerLeaseRound>> {
        self.peer_lease_rounds.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Waits until this member can serve: a leader has confirmed that it leads, and the membership says of this member
    /// what it says of itself (etcd is ready at the same point).
    pub async fn ready(&self) {
        let shard = self.own_shard();
        while shard.read_index().await.is_err() {}
        self.published.notified().await;
        self.upgrade.started().await;
    }

    /// A way to the apply thread, unless the member is stopping.
    pub(super) fn apply(&self) -> io::Result<ApplyThread> {
        let apply = self.apply.lock().unwrap_or_else(PoisonError::into_inner).clone();
        apply.ok_or_else(|| io::Error::other("this member is stopping"))
    }

    pub fn member_id(&self) -> u64 {
        self.own_id
    }

    /// Replicated time, as far as this member can tell.
    pub fn time_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// The leader, unless this member has lost touch with it, or cannot follow it because its disk is stalled.
    pub fn leader_id(&self) -> Option<u64> {
        let can_follow = self.progress.is_leader() || self.progress.disk.stall().is_none();
        self.progress.leader_id_within(self.election_timeout * 3).filter(|_| can_follow)
    }

    /// Whether this member follows without a vote.
    pub fn is_learner(&self) -> bool {
        self.progress.is_learner()
    }

    /// The members as of the last entry that was applied here.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.progress.applied_membership().records()
    }

    /// Whether a member answers. This one does.
    pub async fn is_answering(self: &Arc<Self>, id: u64) -> bool {
        if id == self.own_id {
            return true;
        }
        let node = self.clone();
        let asking = self.runtime.spawn(async move {
            // Of no entries: any answer will do.
            let asked = node.peers.digests(id, &[]);
            matches!(tokio::time::timeout(limits::PEER_ANSWER, asked).await, Ok(Ok(_)))
        });
        asking.await.unwrap_or(false)
    }

    /// Changes the membership, through the leader if that is another member, and waits until the change is applied
    /// here. The change goes on if nobody waits for it any more.
    pub async fn change_membership(
        self: &Arc<Self>,
        change: MembershipChange,
    ) -> Result<Vec<MemberRecord>, ChangeError> {
        let node = self.clone();
        let changing = self.runtime.spawn(async move {
            let deadline = node.request_timeout;
            let made = async {
                loop {
                    match node.attempt_change(&change).await? {
                        Attempt::NotNow => tokio::time::sleep(CHANGE_RETRY_DELAY).await,
                        Attempt::Refused(refused) => return Err(ChangeError::Refused(refused)),
                        Attempt::Unknown => return Err(RequestError::LeaderLost.into()),
                        Attempt::Changed(changed) => return Ok(changed),
                    }
                }
            };
            let made = tokio::time::timeout(deadline, made).await;
            let changed = made.map_err(|_| ChangeError::from(RequestError::TimedOut))??;
            let settled = async {
                tokio::select! {
                    () = node.progress.wait_applied(changed.log_index) => {}
                    // A member that is removed may never come to apply it.
                    _ = node.progress.wait_expelled() => {}
                }
            };
            drop(tokio::time::timeout(node.election_timeout, settled).await);
            Ok(changed.members)
        });
        changing.await.map_err(|_| RequestError::Stopped)?
    }

    async fn attempt_change(&self, change: &MembershipChange) -> Result<Attempt, ChangeError> {
        match self.progress.leader_id() {
            _ if self.raft.is_leader() => Ok(self.membership.change(change).await),
            Some(leader_id) if leader_id != self.own_id => {
                let attempt = self.peers.change_membership(leader_id, change).await;
                attempt.map_err(|error| {
                    tracing::warn!(error = %error, "cannot forward a change of the membership");
                    RequestError::ConnectionLost.into()
                })
            }
            _ => Ok(Attempt::NotNow),
        }
    }

    /// Hands the leadership to another member, and waits until that has it.
    pub async fn move_leader(self: &Arc<Self>, to: u64) -> Result<(), MoveLeaderError> {
        if !self.raft.is_leader() {
            return Err(MoveLeaderError::NotLeader);
        }
        let membership = self.progress.membership();
        let is_voter = membership.voter_ids().any(|voter| voter == to);
        let leads = membership.get_node(&to).is_some_and(|member| !member.attributes().is_learner);
        if !is_voter || !leads {
            return Err(MoveLeaderError::BadTransferee);
        }
        if to == self.own_id {
            return Ok(());
        }
        let node = self.clone();
        let moving = self.runtime.spawn(async move {
            // A leader that hands over serves nobody meanwhile: not to one that will not answer.
            if !node.membership.is_in_touch(to) {
                return false;
            }
            let mut metrics = node.raft.server_metrics();
            if !node.membership.transfer(to, node.request_timeout).await {
                return false;
            }
            let taken = async {
                while metrics.borrow_watched().current_leader != Some(to) {
                    if metrics.changed().await.is_err() {
                        return;
                    }
                }
            };
            tokio::time::timeout(node.request_timeout, taken).await.is_ok()
        });
        match moving.await {
            Ok(true) => Ok(()),
            _ => Err(MoveLeaderError::TimedOut),
        }
    }

    /// Waits until this member cannot go on, or is removed from the cluster. Never returns while all is well.
    pub async fn ended(&self) -> Ended {
        tokio::select! {
            reason = self.progress.wait_failure() => Ended::Failed(reason),
            why = self.progress.wait_expelled() => match why {
                Expelled::Removed => Ended::Removed,
                Expelled::LostData => Ended::Failed(LOST_DATA.to_owned()),
            },
        }
    }

    /// Hands the leadership over if this member has it, stops raft, and brings the state to disk.
    pub async fn stop(&self) {
        if self.raft.is_leader()
            && let Some(successor) = self.membership.successor()
        {
            match self.membership.transfer(successor, limits::STOP_TRANSFER).await {
                true => self.drain_proposals().await,
                false => {
                    tracing::warn!("nobody took the leadership over in time; an election will")
                }
            }
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(error = %error, "raft did not stop in order");
        }
    }

    /// Proposals that followers forwarded during a transfer wait here for the new leader, and nobody else would retry them.
    async fn drain_proposals(&self) {
        let (request, drained) = oneshot::channel();
        let draining = async { self.drains.send(request).await.is_ok() && drained.await.is_ok() };
        if tokio::time::timeout(limits::STOP_PROPOSALS, draining).await != Ok(true) {
            tracing::warn!("stopping with proposals in flight; their clients may time out");
        }
    }

    /// Waits for the log and apply threads. To be called when the raft runtime is gone, and with it their handles.
    pub fn join_threads(&self) {
        drop(self.apply.lock().unwrap_or_else(PoisonError::into_inner).take());
        let threads =
            std::mem::take(&mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a thread of raft has panicked");
            }
        }
    }

    /// Keeps `progress` level with what openraft publishes: what changes seldom when it changes, the rest, which changes
    /// with every entry, in its own time.
    async fn follow_metrics(self: Arc<Self>, flushes: Arc<Flushes>, elections: Arc<Elections>) {
        let mut changes = self.raft.server_metrics();
        let mut ticks = tokio::time::interval(self.election_timeout / 10);
        let metrics = self.raft.metrics();
        let mut last = None;
        loop {
            let current = {
                let current = changes.borrow_and_update();
                self.note_membership(&current.membership_config);
                let leads = current.state == ServerState::Leader
                    && current.current_leader == Some(self.own_id);
                match elections.leader_vote().filter(|heard| *heard > current.vote) {
                    // openraft is still storing this vote.
                    Some(heard) => (heard.leader_id.term, Some(heard.leader_id.node_id), false),
                    None => (current.vote.leader_id.term, current.current_leader, leads),
                }
            };
            let (term, leader_id, leads) = current;
            self.progress.set_leader(term, leader_id, leads);
            flushes.release();
            if last.replace(current) != Some(current) {
                self.progress.leader_seen(Duration::ZERO);
                let leader = leader_id.map(|id| format!("{id:x}")).unwrap_or_default();
                tracing::info!(term, leader, leads, "the leader or the term has changed");
            }
            {
                let metrics = metrics.borrow_watched();
                if let Err(fatal) = &metrics.running_state {
                    self.progress.fail(fatal.to_string());
                    return;
                }
                if let Some(committed) = &metrics.local_committed {
                    self.progress.set_committed(committed.index);
                }
            }
            tokio::select! {
                // These end without a reason. The others have it by then, if raft did not panic.
                changed = changes.changed() => if changed.is_err() {
                    let running = metrics.borrow_watched().running_state.clone();
                    let reason = running.err().map(|fatal| fatal.to_string());
                    return self.progress.fail(reason.unwrap_or("raft has stopped".to_owned()));
                },
                _ = ticks.tick() => {}
            }
        }
    }

    fn note_membership(self: &Arc<Self>, membership: &Arc<StoredMembership>) {
        let is_new = membership.log_id() != self.progress.membership().log_id();
        if is_new {
            self.peers.retain(membership);
        }
        self.progress.set_membership(membership.clone());
        if is_new && is_leaving(membership, self.own_id) {
            tokio::spawn(self.clone().await_removal());
        }
        let own = membership.get_node(&self.own_id);
        self.progress.set_learner(own.is_some_and(|own| own.attributes().is_learner));
    }

    /// A member that hears of no leader asks the others whether it is one of them at all.
    async fn notice_expulsion(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(self.election_timeout);
        loop {
            ticks.tick().await;
            if self.progress.leader_id_within(self.election_timeout * 2).is_some() {
                continue;
            }
            if let Some(why) = self.ask_for_expulsion().await {
                return self.progress.set_expelled(why);
            }
        }
    }

    /// Nobody sends a voter the entry that removes it, but the one before, which says that it is the next. From there on it
    /// asks, until it would miss the leader anyway.
    async fn await_removal(self: Arc<Self>) {
        let asking = async {
            loop {
                if let Some(why) = self.ask_for_expulsion().await {
                    return why;
                }
                tokio::time::sleep(REMOVAL_INTERVAL).await;
            }
        };
        if let Ok(why) = tokio::time::timeout(self.election_timeout * 2, asking).await {
            self.progress.set_expelled(why);
        }
    }

    /// Why the others do not count this member among them; none if nobody says so.
    async fn ask_for_expulsion(&self) -> Option<Expelled> {
        let membership = self.progress.membership();
        let others = membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.own_id);
        for id in others {
            // Of no entries: only a refusal tells something.
            let asked = tokio::time::timeout(self.election_timeout, self.peers.digests(id, &[]));
            if let Ok(Err(error)) = asked.await
                && let Some(why) = error.expulsion()
            {
                return Some(why);
            }
        }
        None
    }

    /// Keeps trying until the membership says of this member what it says of itself. What a leader of an earlier version
    /// does not know, another one will, and nobody waits for it.
    async fn publish(self: Arc<Self>, own: Member) {
        loop {
            let membership = self.progress.membership();
            let known = membership.get_node(&self.own_id).map(Member::attributes);
            let is_published = known.is_some_and(|known| {
                let own = own.attributes();
                (&known.name, &known.client_urls, &known.data_incarnation)
                    == (&own.name, &own.client_urls, &own.data_incarnation)
            });
            let mut pause = PUBLISH_INTERVAL;
            if is_published {
                self.published.notify_one();
                if known.is_some_and(|it| it.environments == own.attributes().environments) {
                    return;
                }
                pause = PUBLISH_AGAIN_INTERVAL;
            }
            let publishing = async {
                match self.progress.leader_id() {
                    Some(leader_id) if leader_id == self.own_id => {
                        self.membership.set_attributes(self.own_id, own.clone()).await;
                    }
                    Some(leader_id) => {
                        if let Err(error) = self.peers.publish(leader_id, &own).await {
                            logging::debug!(error = %error, "cannot publish this member yet");
                        }
                    }
                    None => {}
                }
            };
            // Another member may lead by then, and this one is not ready before one has answered.
            drop(tokio::time::timeout(self.request_timeout, publishing).await);
            tokio::time::sleep(pause).await;
        }
    }
}
