//! Implements the API's [`Backend`] on top of the node, the state machine and storage.

mod admin;
pub mod backup;
mod machine;
mod module;
mod module_queries;
mod procedure;
mod query_pool;
mod shadow;
mod shared;
mod standby;
mod upgrade;

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use instar_config::limits;
use instar_env::thread::spawn_blocking;
use instar_storage::free_bytes;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, RangeRequest, RangeResponse};
use proto::instar::log::host_command::Kind;
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, Machines, Modules, QueryModuleRequest,
    QueryModuleResponse, ShadowReport, ShadowRequest, UpgradeStatus,
};
use proto::instar::{kv, log as log_pb};
use proto::{Alarm, AlarmKind};
use tokio::sync::{Semaphore, mpsc};

use crate::api::{
    Backend, ComponentRequest, MachineRequest, MemberInfo, ModuleRequest, NodeStatus, PeerStatus,
    Priority, Query, RaftStatus, ReadResponse, RequestError, SnapshotFile, WriteResponse,
};
use crate::apply::{self, Handle, MachineDigest, Standby, TokenKey, WatchEvent};
use crate::lease::LeaseClient;
use crate::metrics::{MachineGauge, metrics};
use crate::node::{StatusRequests, kv_requests};
use crate::panics;
use crate::raft::error::MoveLeaderError;
use crate::raft::{self, ChangeError, MembershipChange, OutOfService};
use crate::runtime::{ActiveQuerier, Admission, QueryError, QueryResponse, Telemetry};
use crate::watch::{History, HistoryCache, HistoryError, Hub, PreviousCache};
use module_queries::ModuleQueries;
use query_pool::QueryPool;
pub use shared::Shared;

/// The revision of a store that has never been written to, as in etcd.
const FIRST_REVISION: u64 = 1;

/// The backend of one client worker thread.
pub struct NodeBackend {
    shared: Shared,
    handle: Arc<Handle>,
    /// A warm instance. Only this worker's thread uses it, so the lock is never contended.
    reader: Mutex<ActiveQuerier>,
    query_pool: QueryPool,
    /// For `Priority::Low`.
    scan_pool: QueryPool,
    module_queries: ModuleQueries,
    leases: LeaseClient,
    /// Limits the number of snapshots written concurrently.
    snapshots: Arc<Semaphore>,
    watches: Hub,
    previous_values: Arc<PreviousCache>,
}

impl NodeBackend {
    /// Creates one backend per worker thread. They share the query threads and the caches of
    /// watches, which take `watch_cache_bytes`.
    pub fn for_all_workers(
        shared: &Shared,
        watch_cache_bytes: usize,
        leases: impl Fn() -> LeaseClient,
    ) -> std::io::Result<Vec<Arc<Self>>> {
        let handle_count = shared.node.handle_count();
        let query_pool = QueryPool::start(&shared.machines, handle_count, Priority::Normal)?;
        let scan_pool =
            QueryPool::start(&shared.machines, limits::BROWSE_SCAN_THREADS, Priority::Low)?;
        let module_queries = ModuleQueries::start(&shared.machines)?;
        let snapshots = Arc::new(Semaphore::new(limits::CLIENT_SNAPSHOTS));
        let history = Arc::<HistoryCache>::default();
        let previous_bytes = watch_cache_bytes / limits::WATCH_PREVIOUS_DIVISOR;
        let previous_values = Arc::new(PreviousCache::new(previous_bytes));
        let backend = |(number, handle)| {
            Arc::new(NodeBackend {
                watches: Hub::new(shared.node.feed.clone(), number, history.clone())
                    .with_recent_bytes(watch_cache_bytes - previous_bytes),
                previous_values: previous_values.clone(),
                shared: shared.clone(),
                handle,
                reader: Mutex::new(shared.machines.reader()),
                query_pool: query_pool.clone(),
                scan_pool: scan_pool.clone(),
                module_queries: module_queries.clone(),
                leases: leases(),
                snapshots: snapshots.clone(),
            })
        };
        Ok((0..handle_count)
            .filter_map(|number| Some((number, shared.node.handle(number)?)))
            .map(backend)
            .collect())
    }

    fn with_reader<T>(&self, work: impl FnOnce(&mut ActiveQuerier) -> T) -> T {
        work(&mut self.reader.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Fails while this member is out of service.
    fn check_service(&self) -> Result<(), RequestError> {
        self.shared.node.status.out_of_service().map_or(Ok(()), |why| Err(why.into()))
    }

    /// The alarms in this member's state, plus its own if it is out of service and so cannot apply
    /// that alarm.
    fn alarms(&self) -> Vec<Alarm> {
        let view = self.shared.views.latest();
        let query = kv_requests::list_alarms();
        let reply = self.with_reader(|reader| reader.query(&view, &query));
        let mut alarms = match reply.map_err(|error| self.shared.query_error(error)) {
            Ok(reply) => kv_requests::alarms(&reply.body),
            Err(error) => {
                tracing::warn!(error = %error, "cannot read the alarms");
                Vec::new()
            }
        };
        let own = self.shared.node.status.out_of_service().map(|why| Alarm {
            member_id: self.shared.node.member_id(),
            kind: match why {
                OutOfService::Corrupt => AlarmKind::Corrupt,
                OutOfService::Damaged(_) | OutOfService::Stalled(_) => AlarmKind::Stalled,
            },
        });
        alarms.extend(own.filter(|own| !alarms.contains(own)));
        alarms
    }

    /// The key's value at the revision before the event.
    fn read_previous(&self, event: &WatchEvent) -> Option<Bytes> {
        let range = RangeRequest {
            key: Bytes::copy_from_slice(event.key()),
            revision: event.revision - 1,
            ..RangeRequest::default()
        };
        let etcd = InternalRaftRequest { range: Some(range), ..InternalRaftRequest::default() };
        // The watcher's permission was checked when the watch was created.
        let request = apply::internal_request(kv::request::Kind::Etcd(etcd));
        let view = self.shared.views.latest();
        match self.with_reader(|reader| reader.query(&view, &request)) {
            Ok(reply) => {
                let response = RangeResponse::decode(reply.body).ok()?;
                Some(response.kvs.into_iter().next()?.encode_to_vec().into())
            }
            // The revision has been compacted.
            Err(QueryError::Rejected(_)) => None,
            Err(error) => {
                tracing::warn!(%error, "cannot read the previous value; sending the watch event without it");
                None
            }
        }
    }

    /// The revision of the last compaction that has removed all its rows.
    fn finished_compaction(&self) -> Result<i64, RequestError> {
        let view = self.shared.views.latest();
        let query = kv_requests::compaction_progress();
        let reply = self.with_reader(|reader| reader.query(&view, &query));
        let body = reply.map_err(|error| self.shared.query_error(error))?.body;
        kv_requests::finished_compaction(&body).ok_or_else(|| {
            RequestError::Unavailable("the state machine does not support compaction".to_owned())
        })
    }
}

impl From<raft::error::ProposeError> for RequestError {
    fn from(error: raft::error::ProposeError) -> Self {
        match error {
            raft::error::ProposeError::TooManyRequests => Self::TooManyRequests,
            raft::error::ProposeError::NotProposed => Self::NotProposed,
            raft::error::ProposeError::TimedOut => Self::Timeout,
            raft::error::ProposeError::LeaderLost | raft::error::ProposeError::TermOver => {
                Self::TimeoutLeaderFailed
            }
            raft::error::ProposeError::ConnectionLost => Self::TimeoutConnectionLost,
            raft::error::ProposeError::DiskStalled(reason) => Self::Unavailable(reason.to_string()),
            raft::error::ProposeError::Stopped => Self::Stopped,
            raft::error::ProposeError::OutOfService(why) => why.into(),
        }
    }
}

impl From<MoveLeaderError> for RequestError {
    fn from(error: MoveLeaderError) -> Self {
        match error {
            MoveLeaderError::NoLeader => Self::NoLeader,
            MoveLeaderError::NotForwarded(_) => Self::Unavailable(error.to_string()),
            MoveLeaderError::NotLeader => Self::NotLeader,
            MoveLeaderError::BadTransferee => Self::BadLeaderTransferee,
            MoveLeaderError::TimedOut => Self::TimeoutLeaderTransfer,
        }
    }
}

impl From<OutOfService> for RequestError {
    fn from(why: OutOfService) -> Self {
        match why {
            OutOfService::Corrupt => Self::Corrupt,
            OutOfService::Damaged(_) | OutOfService::Stalled(_) => {
                Self::Unavailable(why.to_string())
            }
        }
    }
}

/// Counts a proposal as failed when dropped. As in etcd, that includes a client that stops waiting.
struct FailedProposalGuard;

impl Drop for FailedProposalGuard {
    fn drop(&mut self) {
        metrics().proposals_failed.inc();
    }
}

fn read_response(reply: QueryResponse) -> ReadResponse {
    ReadResponse { revision: reply.revision, body: reply.body, next: reply.next }
}

fn member_info(member: raft::MemberRecord) -> MemberInfo {
    MemberInfo {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        is_learner: member.is_learner,
    }
}

impl Backend for NodeBackend {
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError> {
        self.with_reader(|reader| reader.admit(request, self.shared.max_txn_ops))
            .map_err(|error| self.shared.query_error(error))
    }

    async fn propose(&self, request: Bytes) -> Result<WriteResponse, RequestError> {
        self.check_service()?;
        let guard = FailedProposalGuard;
        let outcome = self.handle.propose(request).await?;
        std::mem::forget(guard);
        match outcome.response {
            Ok(body) => Ok(WriteResponse { revision: outcome.revision, body }),
            Err(rejection) => Err(RequestError::Rejected(rejection)),
        }
    }

    async fn query(&self, request: Bytes, heavy: bool) -> Result<ReadResponse, RequestError> {
        self.check_service()?;
        let view = self.shared.views.latest();
        let reply = if heavy {
            self.query_pool.query(view.clone(), request.clone()).await?
        } else {
            self.with_reader(|reader| reader.query(&view, &request))
        };
        self.shared.node.shadows.observe_query(&view, &request, &reply);
        let reply = reply.map_err(|error| self.shared.query_error(error))?;
        apply::count_query(&request, &reply.body);
        Ok(read_response(reply))
    }

    async fn query_many<T: Send + 'static>(
        &self,
        priority: Priority,
        work: impl FnOnce(&mut Query<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        self.check_service()?;
        let pool = if priority == Priority::Low { &self.scan_pool } else { &self.query_pool };
        let shared = self.shared.clone();
        let done = pool.run(move |reader| {
            let view = shared.views.latest();
            work(&mut |request| {
                let reply = reader.query(&view, request);
                reply.map(read_response).map_err(|error| shared.query_error(error))
            })
        });
        done.await?
    }

    async fn read_index(&self) -> Result<(), RequestError> {
        self.check_service()?;
        let confirmed = self.handle.read_index().await;
        Ok(confirmed.inspect_err(|_| metrics().read_indexes_failed.inc())?)
    }

    async fn renew_lease(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.check_service()?;
        Ok(self.leases.renew(id).await?)
    }

    async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.check_service()?;
        Ok(self.leases.remaining(id).await?)
    }

    /// Compaction proceeds in steps through the log, so check again after each applied entry.
    async fn compacted(&self, revision: i64) -> Result<(), RequestError> {
        loop {
            let applied_index = self.shared.node.status.applied_index();
            if self.finished_compaction()? >= revision {
                return Ok(());
            }
            self.check_service()?;
            let next = self.shared.node.status.wait_applied(applied_index + 1);
            tokio::time::timeout(self.shared.request_timeout, next)
                .await
                .map_err(|_| RequestError::Timeout)?;
        }
    }

    fn db_size_in_use_bytes(&self) -> u64 {
        self.shared.views.latest().size().in_use_bytes()
    }

    fn disk_free_bytes(&self) -> Option<u64> {
        free_bytes(&self.shared.files).ok()
    }

    async fn defragment(&self) -> Result<(), RequestError> {
        self.shared
            .node
            .defragment()
            .await
            .map_err(|error| RequestError::Unavailable(error.to_string()))
    }

    async fn snapshot(&self) -> Result<SnapshotFile, RequestError> {
        self.check_service()?;
        let permit = self.snapshots.clone().try_acquire_owned();
        let permit = permit.map_err(|_| RequestError::TooManyRequests)?;
        let view = self.shared.views.latest();
        let directory = self.shared.snapshot_directory.clone();
        let first_machine = self.shared.machines.first();
        let written = spawn_blocking(move || {
            let _permit = permit;
            let _timer = metrics().maintenance.snapshot_seconds.start_timer();
            backup::write_backup(&view, first_machine.as_deref(), &directory)
        });
        let written = written.await.map_err(|_| RequestError::Stopped)?;
        written.map_err(|error| RequestError::Unavailable(error.to_string()))
    }

    fn raft_status(&self) -> RaftStatus {
        RaftStatus {
            raft_term: self.raft_term(),
            leader: self.shared.node.raft.leader_id().unwrap_or(0),
            is_learner: self.shared.node.raft.is_learner(),
        }
    }

    fn raft_term(&self) -> u64 {
        self.shared.node.status.term()
    }

    async fn out_of_service(&self) -> RequestError {
        let why = self.shared.node.status.wait_out_of_service().await;
        RequestError::Unavailable(why.to_string())
    }

    async fn in_service(&self) {
        self.shared.node.status.wait_in_service().await;
    }

    fn status(&self) -> NodeStatus {
        let view = self.shared.views.latest();
        NodeStatus {
            raft_status: self.raft_status(),
            revision: self.revision(),
            raft_index: self.shared.node.status.committed_index(),
            raft_applied_index: self.shared.node.status.applied_index(),
            db_size_bytes: view.size().peak_bytes(),
            db_size_in_use_bytes: view.size().in_use_bytes(),
            state_file_bytes: view.size().file_bytes(),
            alarms: self.alarms(),
            errors: match self.shared.node.status.out_of_service() {
                None | Some(OutOfService::Corrupt) => {
                    self.shared.node.status.disk.stall().iter().map(ToString::to_string).collect()
                }
                Some(why) => vec![why.to_string()],
            },
        }
    }

    async fn peer_status(&self, id: u64) -> PeerStatus {
        match self.shared.node.raft.peer_status(id).await {
            Ok(Some(status)) => PeerStatus::Reported(Box::new(status)),
            Ok(None) => PeerStatus::Unsupported,
            Err(error) => PeerStatus::Unreachable(error.to_string()),
        }
    }

    fn status_requests(&self) -> Option<StatusRequests> {
        self.shared.node.status_requests()
    }

    fn revision(&self) -> u64 {
        self.shared.views.latest().applied_state().revision.max(FIRST_REVISION)
    }

    fn machine_metrics(&self) -> Vec<MachineGauge> {
        let view = self.shared.views.latest();
        let figures = self.with_reader(|reader| reader.figures(&view));
        figures.map_err(|error| self.shared.query_error(error)).unwrap_or_else(|error| {
            tracing::warn!(error = %error, "cannot read the state machine's metrics");
            Vec::new()
        })
    }

    fn watches(&self) -> &Hub {
        &self.watches
    }

    fn previous(&self, event: &WatchEvent) -> Option<Bytes> {
        self.previous_values.get(event, || self.read_previous(event))
    }

    fn is_authentication_on(&self) -> Result<bool, RequestError> {
        let view = self.shared.views.latest();
        apply::is_authentication_enabled(&view).map_err(|error| self.shared.storage_error(&error))
    }

    fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        let view = self.shared.views.latest();
        let reply = self.with_reader(|reader| reader.query(&view, request));
        Ok(reply.map_err(|error| self.shared.query_error(error))?.body)
    }

    fn token_key(&self) -> Result<Option<TokenKey>, RequestError> {
        let view = self.shared.views.latest();
        apply::token_key(&*view).map_err(|error| self.shared.storage_error(&error))
    }

    async fn make_token_key(&self) -> Result<(), RequestError> {
        let key = Bytes::copy_from_slice(&rand::random::<TokenKey>());
        let command = log_pb::PutTokenKey { key };
        admin::propose(&self.handle, Kind::PutTokenKey(command)).await
    }

    fn time_ms(&self) -> u64 {
        self.shared.node.raft.time_ms()
    }

    fn check_auth_survives_rollback(&self) -> Result<(), RequestError> {
        let view = self.shared.views.latest();
        let slots = apply::slots(&*view).map_err(|error| self.shared.storage_error(&error))?;
        let Ok(previous) = MachineDigest::try_from(&slots.previous[..]) else { return Ok(()) };
        let is_known = apply::is_authentication_known(&*view, &previous);
        if is_known.map_err(|error| self.shared.storage_error(&error))? {
            return Ok(());
        }
        let message = "cannot enable authentication while the cluster can roll back to a machine that does not \
         support it and would serve every client: finalise the active machine first (`instarctl \
         machine finalise`)";
        Err(admin::reject(admin::FAILED_PRECONDITION, message))
    }

    fn pending_proposals(&self) -> u64 {
        let handles = (0..).map_while(|number| self.shared.node.handle(number));
        handles.map(|handle| handle.pending() as u64).sum()
    }

    fn members(&self) -> Vec<MemberInfo> {
        self.shared.node.raft.members().into_iter().map(member_info).collect()
    }

    async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<Vec<MemberInfo>, RequestError> {
        match self.shared.node.raft.change_membership(change).await {
            Ok(members) => Ok(members.into_iter().map(member_info).collect()),
            Err(ChangeError::Rejected(rejected)) => Err(rejected.into()),
            Err(ChangeError::Request(error)) => Err(error.into()),
        }
    }

    async fn machine(&self, request: MachineRequest) -> Result<Machines, RequestError> {
        self.check_service()?;
        machine::serve(&self.shared, &self.handle, request).await
    }

    async fn previous_machine(&self) -> Result<Option<Standby>, RequestError> {
        standby::previous(&self.shared).await
    }

    async fn candidate_machine(&self, digest: &[u8]) -> Result<Option<Standby>, RequestError> {
        standby::candidate(&self.shared, digest).await
    }

    async fn upgrade_status(&self) -> Result<UpgradeStatus, RequestError> {
        self.read_index().await?;
        upgrade::status(&self.shared).await
    }

    async fn finalise_upgrade(&self) -> Result<UpgradeStatus, RequestError> {
        self.read_index().await?;
        upgrade::finalise(&self.shared, &self.handle).await
    }

    async fn shadow(
        &self,
        request: ShadowRequest,
    ) -> Result<mpsc::Receiver<ShadowReport>, RequestError> {
        self.check_service()?;
        shadow::begin(&self.shared, &self.handle, request).await
    }

    async fn module(&self, request: ModuleRequest) -> Result<Modules, RequestError> {
        self.check_service()?;
        module::serve(&self.shared, &self.handle, request).await
    }

    async fn call_module(
        &self,
        call: CallModuleRequest,
        identity: Option<kv::Identity>,
    ) -> Result<CallModuleResponse, RequestError> {
        self.check_service()?;
        procedure::call(&self.shared, &self.handle, call, identity).await
    }

    async fn query_module(
        &self,
        query: QueryModuleRequest,
        identity: Option<kv::Identity>,
    ) -> Result<QueryModuleResponse, RequestError> {
        self.check_service()?;
        procedure::query(&self.shared, &self.module_queries, query, identity).await
    }

    fn has_module_permissions(&self) -> Result<bool, RequestError> {
        Ok(upgrade::environment(&self.shared)?.has_module_settings())
    }

    async fn component(
        &self,
        request: ComponentRequest,
    ) -> Result<(MachineDigest, Bytes), RequestError> {
        self.read_index().await?;
        match request {
            ComponentRequest::Machine { digest } => machine::component(&self.shared, &digest).await,
            ComponentRequest::Module { name, digest } => {
                module::component(&self.shared, &name, digest).await
            }
        }
    }

    fn module_telemetry(&self) -> Option<Arc<Telemetry>> {
        Some(self.shared.machines.telemetry())
    }

    async fn move_leader(&self, to: u64) -> Result<(), RequestError> {
        Ok(self.shared.node.raft.move_leader(to).await?)
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), RequestError> {
        Ok(self.shared.node.raft.transfer_leader(to).await?)
    }

    async fn run(self: Arc<Self>) {
        // Separate tasks, so that waking one does not poll the others.
        let (for_leases, for_watches) = (self.clone(), self.clone());
        tokio::spawn(panics::lasting(async move { for_leases.leases.run().await }));
        tokio::spawn(panics::lasting(async move { for_watches.watches.run(&*for_watches).await }));
        self.handle.run().await;
    }
}

impl History for NodeBackend {
    async fn page(&self, request: Bytes) -> Result<Bytes, HistoryError> {
        self.check_service().map_err(|error| HistoryError(error.to_string()))?;
        let reply = self.query_pool.query(self.shared.views.latest(), request).await;
        let reply = reply.map_err(|error| HistoryError(error.to_string()))?;
        Ok(reply.map_err(|error| HistoryError(error.to_string()))?.body)
    }
}
