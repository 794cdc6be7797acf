//! A backend with canned responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use instar_apply::{
    Evaluation, EventFeed, LiveQuery, Mount, Standby, TokenKey, Via, Wait, Waiters, WatchEvent,
};
use instar_metrics::{MachineGauge, MachineStatus};
use instar_node::scheduler::{Scheduler, Slot};
use instar_node::watch::Hub;
use instar_node::{LoadRequests, StatusRequests};
use instar_raft::{ChangeRejected, MembershipChange};
use instar_runtime::{Admission, Rejection, Route, Telemetry};
use instar_storage::{AppliedState, StorageError, View};
use prost::Message;
use proto::instar::kv::{self, Identity};
use proto::instar::peer::{LoadRequest, LoadResponse};
use proto::instar::v1::{
    CallModuleRequest, CallModuleResponse, QueryModuleRequest, QueryModuleResponse,
};
use proto::{Alarm, etcdserverpb as pb};
use tokio::sync::Notify;

use super::auth::FakeUsers;
use crate::admin::Admin;
use crate::backend::*;

/// `query` and `propose` block on this key until `release` is notified.
pub(super) const KEY_THAT_WAITS: &str = "wait";
/// Likewise, a renewal of this lease blocks.
pub(super) const LEASE_THAT_WAITS: i64 = 1 << 40;
/// A range of this key returns a value of `limit` bytes.
pub(super) const KEY_THAT_IS_LARGE: &str = "large";

#[derive(Default)]
pub(super) struct Fake {
    pub(super) has_no_leader: AtomicBool,
    /// The number of `raft_status` calls while there was no leader.
    pub(super) leaderless_checks: AtomicU64,
    pub(super) is_learner: AtomicBool,
    pub(super) alarm: parking_lot::Mutex<Option<Alarm>>,
    pub(super) revision: AtomicU64,
    pub(super) db_size_bytes: AtomicU64,
    /// The part of that size which is about to be removed.
    pub(super) deleted_bytes: AtomicU64,
    /// The number of alarms raised.
    pub(super) raised: AtomicU64,
    /// Calls that have blocked, and those that were dropped while blocked.
    pub(super) waiting: AtomicU64,
    pub(super) dropped: AtomicU64,
    /// The number of responses for `KEY_THAT_IS_LARGE`.
    pub(super) large_responses: AtomicU64,
    pub(super) release: Notify,
    pub(super) watches: FakeHub,
    pub(super) scheduler: FakeScheduler,
    pub(super) users: FakeUsers,
    pub(super) waiters: Waiters,
    /// The body of every read. If it is set, no request is decoded.
    pub(super) benchmark_response: Option<Bytes>,
}

/// The watch hub of a store without events.
#[derive(Debug)]
pub(super) struct FakeHub(Hub);

impl Default for FakeHub {
    fn default() -> FakeHub {
        FakeHub(Hub::new(Arc::new(EventFeed::new(5, 1)), 0, Arc::default()))
    }
}

/// The scheduler of a member with two cores.
pub(super) struct FakeScheduler(Arc<Scheduler>, Arc<instar_raft::MemberStatus>);

impl Default for FakeScheduler {
    fn default() -> FakeScheduler {
        let status = Arc::new(instar_raft::MemberStatus::new(0));
        let timeout = std::time::Duration::from_secs(60);
        FakeScheduler(
            Scheduler::new(2, &instar_config::Caches::default(), timeout, &[], status.clone()),
            status,
        )
    }
}

/// Counts a call that is dropped while it is blocked.
struct DropCounter<'a>(&'a Fake);

impl Drop for DropCounter<'_> {
    fn drop(&mut self) {
        self.0.dropped.fetch_add(1, Ordering::SeqCst);
    }
}

impl Fake {
    async fn wait(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let waits = DropCounter(self);
        self.release.notified().await;
        std::mem::forget(waits);
    }

    fn check_leader(&self) -> Result<(), RequestError> {
        if self.has_no_leader.load(Ordering::SeqCst) { Err(RequestError::NoLeader) } else { Ok(()) }
    }

    async fn range(&self, range: pb::RangeRequest) -> ReadResponse {
        let revision = self.revision.load(Ordering::SeqCst);
        if range.key == KEY_THAT_WAITS {
            self.wait().await;
        }
        let value = if range.key == KEY_THAT_IS_LARGE {
            self.large_responses.fetch_add(1, Ordering::SeqCst);
            Bytes::from(vec![b'v'; range.limit as usize])
        } else {
            Bytes::from_static(b"value")
        };
        let kv = proto::mvccpb::KeyValue { key: range.key, value, ..Default::default() };
        let response = pb::RangeResponse { kvs: vec![kv], count: 1, ..Default::default() };
        ReadResponse { revision, body: response.encode_to_vec().into(), next: None }
    }

    /// Three messages with one key each.
    async fn range_stream(&self, step: kv::RangeStreamStep) -> ReadResponse {
        let mut response = self.range(step.range.clone().unwrap_or_default()).await;
        response.revision = 7;
        if step.sent_count < 2 {
            let next = kv::RangeStreamStep { sent_count: step.sent_count + 1, ..step };
            let kind = kv::request::Kind::RangeStreamStep(next);
            response.next = Some(kv::Request { kind: Some(kind) }.encode_to_vec().into());
        }
        response
    }
}

fn parse(request: &[u8]) -> Result<kv::request::Kind, RequestError> {
    let rejection =
        |code, message: &str| RequestError::Rejected(Rejection { code, message: message.into() });
    let malformed = || rejection(13, "grpc: error unmarshalling request: malformed");
    let kind = kv::Request::decode(request).map_err(|_| malformed())?.kind.ok_or_else(malformed)?;
    if let kv::request::Kind::Etcd(etcd) = &kind {
        let range = etcd.range.as_ref().map(|range| &range.key);
        let put = etcd.put.as_ref().map(|put| &put.key);
        if range.or(put).is_some_and(|key| key.is_empty()) {
            return Err(rejection(3, "etcdserver: key is not provided"));
        }
    }
    Ok(kind)
}

fn unsupported<T>() -> Result<T, RequestError> {
    Err(RequestError::Unavailable("the fake backend does not support this".to_owned()))
}

impl Backend for Fake {
    async fn run(self: Arc<Self>) {}
}

impl MemberBackend for Fake {
    fn raft_status(&self) -> RaftStatus {
        let has_leader = !self.has_no_leader.load(Ordering::SeqCst);
        if !has_leader {
            self.leaderless_checks.fetch_add(1, Ordering::SeqCst);
        }
        RaftStatus {
            raft_term: 2,
            leader: if has_leader { 0xa1 } else { 0 },
            is_transferring: false,
            is_learner: self.is_learner.load(Ordering::SeqCst),
            is_replica: false,
        }
    }

    fn quota_bytes(&self) -> Option<u64> {
        Some(2 << 30)
    }

    fn reload_limits(&self) {}

    fn raft_term(&self) -> u64 {
        self.raft_status().raft_term
    }

    fn revision(&self) -> u64 {
        self.status().revision
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.alarm.lock().iter().copied().collect()
    }

    fn write_room(&self) -> &instar_raft::status::WriteRoom {
        &self.scheduler.1.room
    }

    fn db_size_in_use_bytes(&self) -> u64 {
        self.db_size_bytes.load(Ordering::SeqCst)
    }

    async fn read_index(&self) -> Result<(), RequestError> {
        self.check_leader()?;
        // Simulates one ReadIndex round for all pending reads.
        tokio::task::yield_now().await;
        Ok(())
    }

    fn service_status(&self) -> &instar_raft::ServiceStatus {
        &self.scheduler.1.service
    }
}

impl Fake {
    pub(super) fn set_out_of_service(&self, is_out: bool) {
        let reason = || instar_raft::OutOfService::Stalled("out of service".into());
        self.scheduler.1.set_stalled(is_out.then(reason));
    }
}

impl StatusBackend for Fake {
    fn backup_age(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    fn status(&self) -> NodeStatus {
        NodeStatus {
            awaited: None,
            raft_status: self.raft_status(),
            revision: self.revision.load(Ordering::SeqCst),
            raft_index: 11,
            raft_applied_index: 10,
            db_size_bytes: 4096,
            db_size_in_use_bytes: 2048,
            state_file_bytes: 0,
            alarms: self.alarms(),
            serving: self.service_status().state(),
            error: None,
        }
    }

    fn members(&self) -> Vec<MemberRecord> {
        vec![MemberRecord {
            id: 0xa1,
            name: "a".into(),
            peer_urls: vec!["http://localhost:2380".into()],
            client_urls: vec!["http://localhost:2379".into()],
            ..MemberRecord::default()
        }]
    }
}

impl MetricsBackend for Fake {
    fn memory_limit_bytes(&self) -> Option<u64> {
        None
    }

    fn disk(&self) -> instar_metrics::DiskGauges {
        Default::default()
    }

    async fn module_usage(
        &self,
    ) -> std::collections::BTreeMap<String, proto::instar::v1::ModuleUsage> {
        std::collections::BTreeMap::new()
    }

    fn machine_status(&self) -> MachineStatus {
        MachineStatus::default()
    }

    fn machine_metrics(&self) -> Vec<MachineGauge> {
        Vec::new()
    }

    fn waiting_queries(&self) -> u64 {
        0
    }

    fn pending_proposals(&self) -> u64 {
        0
    }
}

impl IdentityBackend for Fake {
    fn scheduler(&self) -> &Scheduler {
        &self.scheduler.0
    }

    fn is_authentication_on(&self) -> Result<bool, RequestError> {
        Ok(self.users.are_on())
    }

    fn query_local(&self, request: &[u8]) -> Result<Bytes, RequestError> {
        self.users.query_local(request)
    }

    fn token_key(&self) -> Result<Option<TokenKey>, RequestError> {
        Ok(self.users.token_key())
    }

    fn clock(&self) -> instar_raft::clock::ClockReading {
        Default::default()
    }

    fn latest_index(&self) -> u64 {
        self.users.are_on().into()
    }

    fn sign_out_count(&self) -> Result<u64, RequestError> {
        Ok(0)
    }

    fn ended_tokens(&self, _: &str) -> Result<Vec<proto::instar::log::EndedToken>, RequestError> {
        Ok(Vec::new())
    }

    async fn previous_machine(&self) -> Result<Option<Standby>, RequestError> {
        Ok(None)
    }
}

impl KvBackend for Fake {
    fn admit(&self, request: &[u8]) -> Result<Admission, RequestError> {
        if self.benchmark_response.is_some() {
            // Field 3 of the inner message is a range.
            let is_range = request.get(2..5).is_some_and(|bytes| bytes.contains(&0x1a));
            let route = if is_range { Route::Read } else { Route::Write };
            return Ok(Admission { route, heavy: false });
        }
        let kind = parse(request)?;
        let route = match &kind {
            kv::request::Kind::Etcd(etcd) => match &etcd.range {
                Some(range) if range.serializable => Route::LocalRead,
                Some(_) => Route::Read,
                None if etcd.alarm.is_some_and(|alarm| alarm.action == 0) => Route::Read,
                None => Route::Write,
            },
            kv::request::Kind::RangeStreamStep(_) => Route::Read,
            _ => Route::LocalRead,
        };
        let heavy = match &kind {
            kv::request::Kind::Etcd(etcd) => {
                etcd.range.as_ref().is_some_and(|range| !range.range_end.is_empty())
            }
            kind => matches!(kind, kv::request::Kind::RangeStreamStep(_)),
        };
        Ok(Admission { route, heavy })
    }

    async fn propose(
        &self,
        request: Bytes,
        _: Option<Slot>,
    ) -> Result<WriteResponse, RequestError> {
        if self.benchmark_response.is_some() {
            tokio::task::yield_now().await;
            return Ok(WriteResponse { revision: 1, body: Bytes::new() });
        }
        self.check_leader()?;
        self.users.note(&request);
        if let kv::request::Kind::Etcd(etcd) = parse(&request)?
            && etcd.put.is_some_and(|put| put.key == KEY_THAT_WAITS)
        {
            self.wait().await;
        }
        if let kv::request::Kind::Etcd(etcd) = parse(&request)?
            && etcd.alarm.is_some()
        {
            self.raised.fetch_add(1, Ordering::SeqCst);
        }
        let revision = self.revision.fetch_add(1, Ordering::SeqCst) + 1;
        Ok(WriteResponse { revision, body: Bytes::new() })
    }

    async fn query_range(&self, request: Bytes, slot: Slot) -> Result<RangeOutcome, RequestError> {
        let (read, _waiting) = self.scheduler.0.read(slot);
        let response = self.query(request).await?;
        let unsent = read.finish(response.body.len());
        Ok(RangeOutcome::Served(response, unsent))
    }

    async fn query(&self, request: Bytes) -> Result<ReadResponse, RequestError> {
        if let Some(body) = &self.benchmark_response {
            return Ok(ReadResponse { revision: 1, body: body.clone(), next: None });
        }
        self.users.note(&request);
        match parse(&request)? {
            kv::request::Kind::Etcd(etcd) if etcd.alarm.is_some() => {
                Ok(ReadResponse { revision: 9, body: Bytes::new(), next: None })
            }
            kv::request::Kind::Etcd(etcd) => {
                let range = etcd.range.unwrap_or_default();
                // A page's bookmark is the one that it got, followed by its key.
                let given = kv::Paged::decode(request).unwrap().bookmark;
                let next = given.map(|given| [given, range.key.clone()].concat().into());
                Ok(ReadResponse { next, ..self.range(range).await })
            }
            kv::request::Kind::RangeStreamStep(step) => Ok(self.range_stream(step).await),
            kv::request::Kind::HashKv(request) => {
                let response = pb::HashKvResponse {
                    hash: 5,
                    hash_revision: request.revision,
                    ..Default::default()
                };
                Ok(ReadResponse { revision: 9, body: response.encode_to_vec().into(), next: None })
            }
            _ => {
                let response = pb::HashResponse { hash: 6, ..Default::default() };
                Ok(ReadResponse { revision: 9, body: response.encode_to_vec().into(), next: None })
            }
        }
    }

    async fn wait_for_removals(&self, cost: u64) -> Result<bool, RequestError> {
        let removed = self.deleted_bytes.swap(0, Ordering::SeqCst);
        self.db_size_bytes.fetch_sub(removed, Ordering::SeqCst);
        Ok(Some(self.db_size_in_use_bytes() + cost) < self.quota_bytes())
    }

    async fn compacted(&self, _revision: i64) -> Result<(), RequestError> {
        self.wait().await;
        Ok(())
    }
}

impl BrowseBackend for Fake {
    async fn query_many<T: Send + 'static>(
        &self,
        _: Priority,
        _: Slot,
        _: impl FnOnce(&mut Query<'_>) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        unsupported()
    }
}

impl LeaseBackend for Fake {
    /// Leases with even IDs exist, and their TTL equals their ID.
    async fn renew_lease(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.check_leader()?;
        if id == LEASE_THAT_WAITS {
            self.wait().await;
        }
        Ok((id % 2 == 0).then_some(id))
    }

    async fn lease_remaining(&self, id: i64) -> Result<Option<i64>, RequestError> {
        self.renew_lease(id).await
    }
}

impl AuthBackend for Fake {
    async fn sign_out(&self, _: proto::instar::log::SignOut) -> Result<(), RequestError> {
        Err(RequestError::NoLeader)
    }

    async fn make_token_key(&self) -> Result<(), RequestError> {
        self.users.make_token_key();
        Ok(())
    }

    fn check_auth_survives_rollback(&self) -> Result<(), RequestError> {
        Ok(())
    }
}

impl instar_node::watch::PastEvents for Fake {
    async fn page(&self, _: Bytes) -> Result<Option<Bytes>, instar_node::watch::ReadError> {
        Err(instar_node::watch::ReadError("the fake has no history".to_owned()))
    }

    async fn part<V>(
        &self,
        _: instar_node::watch::RowSpan,
        _: V,
    ) -> Result<(V, instar_node::watch::PartEnd), instar_node::watch::ReadError> {
        Err(instar_node::watch::ReadError("the fake has no history".to_owned()))
    }
}

impl WatchBackend for Fake {
    fn watches(&self) -> &Hub {
        &self.watches.0
    }

    fn previous(&self, _event: &WatchEvent) -> Option<Bytes> {
        None
    }
}

impl ClusterBackend for Fake {
    async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<Vec<MemberRecord>, RequestError> {
        match change {
            MembershipChange::Add { .. } => Ok(self.members()),
            _ => Err(ChangeRejected::MemberNotFound.into()),
        }
    }

    async fn move_leader(&self, to: u64) -> Result<(), RequestError> {
        if to == 0xa1 { Ok(()) } else { Err(RequestError::BadLeaderTransferee) }
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), RequestError> {
        self.move_leader(to).await
    }

    async fn peer_status(&self, _: u64) -> PeerStatus {
        PeerStatus::Unreachable("it is a fake".to_owned())
    }

    async fn round_trips(&self, _: u64, _: bool) -> Option<proto::instar::v1::RoundTrips> {
        None
    }

    async fn archive_base(&self) -> Result<proto::instar::v1::ArchiveBaseResponse, RequestError> {
        Ok(Default::default())
    }

    fn revision_times(&self) -> Vec<proto::instar::v1::RevisionTime> {
        Vec::new()
    }

    fn status_requests(&self) -> Option<StatusRequests> {
        None
    }
}

impl LoadBackend for Fake {
    fn applied_state(&self) -> AppliedState {
        AppliedState::default()
    }

    fn archive_status(&self) -> Option<proto::instar::v1::ArchiveStatus> {
        None
    }

    async fn read_view<T: Send + 'static>(
        &self,
        _: Slot,
        _: impl FnOnce(&View) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, RequestError> {
        unsupported()
    }

    async fn peer_load(&self, _: u64, _: LoadRequest) -> Result<LoadResponse, String> {
        Err("no peers".to_owned())
    }

    fn load_requests(&self) -> Option<LoadRequests> {
        None
    }
}

impl MaintenanceBackend for Fake {
    async fn record_backup(&self) {}

    async fn defragment(&self) -> Result<(), RequestError> {
        self.db_size_bytes.store(4096, Ordering::SeqCst);
        Ok(())
    }

    async fn snapshot(&self, _: Slot) -> Result<BackupStream, RequestError> {
        let database = Bytes::from(vec![b's'; 1_300_000]);
        let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &database);
        let (size_bytes, (queue, chunks)) = (database.len() as u64, tokio::sync::mpsc::channel(2));
        for chunk in [database, Bytes::copy_from_slice(sum.as_ref())] {
            queue.try_send(Ok(chunk)).unwrap();
        }
        Ok(BackupStream { size_bytes, chunks })
    }
}

impl AdminBackend for Fake {
    fn admin(&self) -> Result<Admin<'_>, RequestError> {
        unsupported()
    }

    fn module_telemetry(&self) -> Option<Arc<Telemetry>> {
        None
    }
}

impl ProcedureBackend for Fake {
    fn check_environment(&self) -> Result<(), RequestError> {
        Ok(())
    }

    async fn call_module(
        &self,
        _: CallModuleRequest,
        _: Option<Identity>,
        _: Slot,
    ) -> Result<CallModuleResponse, RequestError> {
        unsupported()
    }

    async fn query_module(
        &self,
        _: QueryModuleRequest,
        _: Option<Identity>,
        _: Via,
        _: Slot,
    ) -> Result<QueryModuleResponse, RequestError> {
        unsupported()
    }

    async fn evaluate(&self, _: Arc<LiveQuery>, _: Slot) -> Result<Evaluation, RequestError> {
        unsupported()
    }

    async fn would_wait(
        &self,
        _: CallModuleRequest,
        _: Option<Identity>,
        _: Slot,
    ) -> Result<Option<Wait>, RequestError> {
        unsupported()
    }

    async fn try_writes(&self, _: Vec<Bytes>, _: Slot) -> Result<Vec<String>, RequestError> {
        unsupported()
    }

    async fn preview_reactions(
        &self,
        _: proto::instar::v1::PreviewReactionsRequest,
        _: Option<Identity>,
        _: Slot,
    ) -> Result<proto::instar::v1::PreviewReactionsResponse, RequestError> {
        unsupported()
    }

    fn waiters(&self) -> &Waiters {
        &self.waiters
    }

    fn mount_of(&self, _: &[u8]) -> Option<Mount> {
        None
    }
}
