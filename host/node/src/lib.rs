//! One member of the cluster: starts Raft and the apply thread, and runs the background tasks.
//!
//! It also has the parts of a member that the API uses, but that know no client protocol: `archive`,
//! `backup`, `lease`, `load`, `scheduler` and `watch`.

pub mod archive;
pub mod auto_compaction;
pub mod auto_defragment;
pub mod auto_disarm;
pub mod background;
pub mod backup;
mod compiling;
pub mod defragment;
pub mod history;
pub mod history_size;
pub mod integrity;
pub mod kv_requests;
pub(crate) mod leader_tasks;
pub mod lease;
pub(crate) mod lease_queries;
mod limits;
pub mod live_limits;
pub mod load;
pub(crate) mod local_queries;
pub mod lost_writes_alarm;
pub(crate) mod module_timers;
pub mod open_state;
mod peer_handler;
mod peer_queries;
pub(crate) mod prepare;
mod required_auth;
pub mod revision_times;
mod rollback_check;
pub mod scheduler;
pub(crate) mod stall_alarm;
pub mod start_flags;
#[cfg(test)]
mod tests;
pub mod upgrade;
pub mod upload;
pub mod watch;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use instar_apply::digests::RecentDigests;
use instar_apply::handles::{Handle, Handles};
use instar_apply::machine::auto_rollback;
use instar_apply::machine::shadow::ShadowSlot;
use instar_apply::revision_times::RevisionTimes;
use instar_apply::{
    Applier, ApplyOutputs, ApplyThread, DigestComparison, EventFeed, Mounts, Observer, RaftLinks,
    RecoveredState, Waiters,
};
use instar_config::logging;
use instar_env::thread::JoinHandle;
use instar_raft::builder::Shared;
use instar_raft::state_machine::SnapshotData;
use instar_raft::transport::client::PeerError;
use instar_raft::{
    Consensus, ConsensusBuilder, MemberStatus, PeerListener, RaftOptions, RepairError, StartError,
};
use instar_runtime::{ComponentRegistry, Outcome};
use instar_storage::{Log, LogState, Views};
pub use lease_queries::{PeerTtlBatch, Ttl, TtlBatch, TtlRequest, TtlResponse, Ttls};
pub use local_queries::LocalQueries;
use parking_lot::Mutex;
pub use peer_handler::{LoadRequests, StatusRequests};
use tokio::sync::mpsc;

use self::defragment::{DefragmentError, Pace};
use self::leader_tasks::LeaderTasks;
use self::live_limits::LiveLimits;
use self::peer_handler::NodePeerHandler;
use self::prepare::Preparer;
use self::upgrade::Upgrade;

/// The configuration of a member.
pub struct NodeOptions {
    pub raft: RaftOptions,
    /// Entries that take longer than this to apply are logged.
    pub slow_apply: Duration,
    pub upgrade: upgrade::Settings,
    /// `None` if it is not known.
    pub memory_bytes: Option<u64>,
}

/// A running member: consensus, the apply thread and the background tasks.
pub struct Node {
    pub raft: Arc<Consensus>,
    pub status: Arc<MemberStatus>,
    /// The events of applied entries.
    pub feed: Arc<EventFeed>,
    pub shadows: Arc<ShadowSlot>,
    pub mounts: Arc<ArcSwap<Mounts>>,
    pub waiters: Arc<Waiters>,
    pub times: Arc<RevisionTimes>,
    pub upgrade: Arc<Upgrade>,
    pub limits: Arc<LiveLimits>,
    views: Views,
    /// Taken when the member stops, which ends the thread.
    apply: Mutex<Option<ApplyThread>>,
    digests: Arc<RecentDigests>,
    machines: Arc<ComponentRegistry>,
    /// Held while the state is defragmented.
    defragmenting: tokio::sync::Mutex<()>,
    /// The directory with the member's files.
    directory: std::path::PathBuf,
    handles: Arc<Handles>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    ttl_batches: mpsc::Sender<TtlBatch>,
    peer_ttl_batches: Mutex<Option<mpsc::Receiver<PeerTtlBatch>>>,
    status_requests: Mutex<Option<StatusRequests>>,
    load_requests: Mutex<Option<LoadRequests>>,
}

impl Node {
    /// Starts the apply thread, consensus and the background tasks, in that order. Must be called
    /// on the Raft runtime.
    pub async fn start(
        options: NodeOptions,
        log: (Log, LogState),
        replica: RecoveredState,
        observers: Vec<Arc<dyn Observer>>,
        peer_listeners: Vec<PeerListener>,
    ) -> Result<Arc<Self>, StartError> {
        let views = replica.views();
        let machines = replica.machines.clone();
        let (log_state, directory) = (log.1.clone(), options.raft.directory.clone());
        let (builder, log_thread) = ConsensusBuilder::new(options.raft, log, views.clone())?;
        let shared = builder.shared();
        let (status, handles) = (shared.status.clone(), shared.handles.clone());
        let module_timers = module_timers::ModuleTimers::new(shared, views.clone());
        let first_machine = machines.first().unwrap_or_default();
        let origin = upgrade::Origin::of(builder.options(), shared, &log_state, &first_machine);
        let live_limits = options.upgrade.start_flags.limits.follow(&views, &status.budget);
        let upgrade = Upgrade::start(shared, &views, &machines, origin, options.upgrade);
        let applier = Applier::new(replica, raft_links(shared), observers, options.slow_apply);
        let outputs = applier.outputs().clone();
        let ApplyOutputs { digests, feed, shadows, upload_views, mounts, waiters, times } = outputs;
        let (apply, thread) = ApplyThread::start(applier)?;
        let preparer = Preparer::new(shared, &machines, &views, upload_views, options.memory_bytes);

        let (peer_lease_sender, peer_ttl_batches) = mpsc::channel(limits::PEER_TTL_BATCHES);
        let (status_sender, status_requests) = mpsc::channel(limits::PEER_STATUS_REQUESTS);
        let (load_sender, load_requests) = mpsc::channel(limits::LOAD_REQUESTS);
        let handler = NodePeerHandler {
            digests: digests.clone(),
            status: status.clone(),
            views: views.clone(),
            reader: Mutex::new(machines.reader()),
            local_queries: LocalQueries::new(views.clone(), machines.clone(), &status),
            ttl_batches: peer_lease_sender,
            status_requests: status_sender,
            load_requests: load_sender,
            first_machine,
            upgrade: upgrade.clone(),
        };
        let raft =
            builder.start(Arc::new(apply.clone()), Arc::new(handler), peer_listeners).await?;

        tokio::spawn(preparer.run());
        tokio::spawn(module_timers.run());
        spawn_machine_tasks(views.clone(), &machines, &status, handles.own());

        Ok(Arc::new(Self {
            ttl_batches: start_lease_queries(&raft),
            raft,
            status,
            apply: Mutex::new(Some(apply)),
            digests,
            machines,
            defragmenting: tokio::sync::Mutex::new(()),
            feed,
            shadows,
            mounts,
            waiters,
            times,
            upgrade,
            limits: live_limits,
            views,
            directory,
            handles,
            threads: Mutex::new(vec![log_thread, thread]),
            peer_ttl_batches: Mutex::new(Some(peer_ttl_batches)),
            status_requests: Mutex::new(Some(status_requests)),
            load_requests: Mutex::new(Some(load_requests)),
        }))
    }

    /// The Raft handle of a client runtime.
    pub fn handle(&self, number: usize) -> Option<Arc<Handle>> {
        self.handles.get(number)
    }

    /// The number of client runtimes.
    pub fn handle_count(&self) -> usize {
        self.handles.client_count()
    }

    /// The Raft handle for this member's internal requests, on the Raft runtime.
    pub fn own_handle(&self) -> Arc<Handle> {
        self.handles.own()
    }

    /// Proposes an internal command without waiting for its outcome.
    pub fn propose_unattended(&self, command: Bytes) {
        let handle = self.own_handle();
        tokio::spawn(async move {
            if let Err(error) = handle.propose(command).await {
                logging::debug!(error = %error, "the outcome of an internal proposal is unknown");
            }
        });
    }

    /// The channel for lease TTL requests to the leader.
    pub fn ttl_batches(&self) -> mpsc::Sender<TtlBatch> {
        self.ttl_batches.clone()
    }

    /// The channel of TTL requests that peers send to this member while it leads. Only the first
    /// call returns it.
    pub fn peer_ttl_batches(&self) -> Option<mpsc::Receiver<PeerTtlBatch>> {
        self.peer_ttl_batches.lock().take()
    }

    /// The channel of status requests that peers send. Only the first call returns it.
    pub fn status_requests(&self) -> Option<StatusRequests> {
        self.status_requests.lock().take()
    }

    /// The channel of load requests that peers send. Only the first call returns it.
    pub fn load_requests(&self) -> Option<LoadRequests> {
        self.load_requests.lock().take()
    }

    /// Waits until this member can serve: a read index has succeeded, and the membership has this
    /// member's current attributes. etcd is ready at the same point.
    pub async fn ready(&self) {
        self.own_handle().retry_read_index().await;
        self.status.leader.wait_reached().await;
        self.raft.wait_published().await;
        self.raft.wait_vote().await;
        history::wait_begun(&self.status).await;
        self.upgrade.finish_start().await;
    }

    /// Returns once authentication is on. Call it after `ready`.
    pub async fn require_authentication(&self) {
        required_auth::turn_on(self, &self.views).await;
    }

    /// Adopts the limits in this member's latest state.
    pub fn reload_limits(&self) {
        self.limits.reload(&self.views, &self.status.budget);
    }

    /// Compares this member's state digests with those of the voters.
    pub async fn compare_digests(&self) -> DigestComparison {
        peer_queries::compare_digests(&self.raft, &self.status.members, &self.digests).await
    }

    /// Takes this member out of service because its state has diverged. It keeps replicating the
    /// log, but applies nothing until `reinstall`.
    pub async fn quarantine(&self) {
        self.status.set_corrupt(true);
        self.raft.start_leadership_transfer().await;
    }

    /// Replaces this member's diverged state with the leader's. The member serves again once it has
    /// replayed the entries that were committed meanwhile.
    ///
    /// # Errors
    /// There is no leader, or its snapshot is incomplete or too old. The caller should retry.
    pub async fn reinstall(&self) -> Result<(), PeerError> {
        let leader_id = self.status.leader.id().filter(|id| *id != self.member_id());
        let leader_id = leader_id.ok_or(PeerError::NoLeader)?;
        let received = self.raft.peers().fetch_snapshot(leader_id, 0).await?;
        let index = received.snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let SnapshotData::File(file) = received.snapshot.snapshot else {
            return Err(PeerError::Snapshot(io::Error::new(
                io::ErrorKind::InvalidData,
                "the received snapshot is not a file",
            )));
        };
        Ok(self.apply()?.reinstall(file, index).await?)
    }

    /// Replaces this member's damaged state with a peer's.
    ///
    /// # Errors
    /// All but `Alone` are worth a retry.
    pub async fn repair(&self) -> Result<(), RepairError> {
        let (file, index) = self.raft.fetch_replacement().await?;
        Ok(self.apply()?.reinstall(file, index).await?)
    }

    /// Returns unused space in the state file to the file system, while the member keeps serving.
    pub async fn defragment(self: &Arc<Self>) -> Result<(), DefragmentError> {
        self.defragment_at(Pace::Full).await
    }

    async fn defragment_at(self: &Arc<Self>, pace: Pace) -> Result<(), DefragmentError> {
        let node = self.clone();
        // Spawned, so that it completes even if the caller is cancelled.
        let task = tokio::spawn(async move {
            let _exclusive = node.defragmenting.lock().await;
            defragment::run(|| node.apply(), pace).await
        });
        task.await.unwrap_or(Err(DefragmentError::Stopping))
    }

    /// A handle to the apply thread, unless the member is stopping.
    fn apply(&self) -> io::Result<ApplyThread> {
        let apply = self.apply.lock().clone();
        apply.ok_or_else(|| io::Error::new(io::ErrorKind::BrokenPipe, "this member is stopping"))
    }

    pub fn member_id(&self) -> u64 {
        self.raft.member_id()
    }

    /// Joins the log and apply threads. Call it after the Raft runtime, which holds their handles,
    /// is dropped.
    pub fn join_threads(&self) {
        drop(self.apply.lock().take());
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("the log or apply thread panicked");
            }
        }
    }
}

/// Starts the tasks that propose entries for the state machine.
fn spawn_machine_tasks(
    views: Views,
    machines: &Arc<ComponentRegistry>,
    status: &Arc<MemberStatus>,
    handle: Arc<Handle>,
) {
    tokio::spawn(auto_rollback::roll_back_on_query_fault(machines.clone(), handle.clone()));
    tokio::spawn(compiling::report(machines.compiling(), status.clone()));
    tokio::spawn(rollback_check::run(
        views.clone(),
        machines.clone(),
        status.clone(),
        handle.clone(),
    ));
    tokio::spawn(LeaderTasks { views, status: status.clone(), handle }.run(machines.reader()));
}

fn start_lease_queries(raft: &Consensus) -> mpsc::Sender<TtlBatch> {
    let (batches, requests) = mpsc::channel(limits::READ_INDEX_BATCHES);
    tokio::spawn(lease_queries::run(raft.leader_client(), raft.request_timeout(), requests));
    batches
}

fn raft_links(shared: &Shared<Outcome>) -> RaftLinks {
    let log = shared.log.clone();
    RaftLinks {
        member_id: shared.peers.own_id(),
        handles: shared.handles.clone(),
        status: shared.status.clone(),
        durable_applied_index: shared.durable_applied_index.clone(),
        sync_scheduler: shared.sync_scheduler.clone(),
        read_log: Box::new(move |first, last| log.read_chunk(first, last)),
    }
}
