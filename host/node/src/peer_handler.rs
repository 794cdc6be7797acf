//! Handles the peer requests that consensus cannot serve: digests, queries, lease TTLs, status and
//! load.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use instar_apply::digests::RecentDigests;
use instar_apply::slots;
use instar_raft::read::leadership_check::ReadState;
use instar_raft::{HandlerError, PeerHandler};
use instar_runtime::ActiveQuerier;
use instar_storage::host_table::{HOST_TABLE, TAKEN_OVER_ROW};
use instar_storage::{Tables, Views};
use parking_lot::Mutex;
use proto::etcdserverpb::StatusResponse;
use proto::instar::peer as pb;
use tokio::sync::{mpsc, oneshot};

use super::lease_queries::{PeerTtlBatch, TtlRequest};
use super::local_queries::LocalQueries;
use super::upgrade::Upgrade;

/// The requests of peers for this member's status. The API serves them, as it does for clients.
pub type StatusRequests = mpsc::Receiver<oneshot::Sender<StatusResponse>>;
/// Likewise, their requests for its load.
pub type LoadRequests = mpsc::Receiver<(pb::LoadRequest, oneshot::Sender<pb::LoadResponse>)>;

pub struct NodePeerHandler {
    pub digests: Arc<RecentDigests>,
    pub status: Arc<instar_raft::status::MemberStatus>,
    pub views: Views,
    /// Peers send few queries, so one instance is enough.
    pub reader: Mutex<ActiveQuerier>,
    pub local_queries: LocalQueries,
    pub ttl_batches: mpsc::Sender<PeerTtlBatch>,
    pub status_requests: mpsc::Sender<oneshot::Sender<StatusResponse>>,
    pub load_requests: mpsc::Sender<(pb::LoadRequest, oneshot::Sender<pb::LoadResponse>)>,
    /// The component that the log starts with; empty if it is unknown.
    pub first_machine: Bytes,
    pub upgrade: Arc<Upgrade>,
}

impl PeerHandler for NodePeerHandler {
    fn digests(&self, indices: &[u64]) -> Vec<pb::Digest> {
        if !crate::peer_queries::has_leaders_log(&self.status, &self.views) {
            return Vec::new();
        }
        self.digests.find(indices).iter().map(|digest| digest.to_pb()).collect()
    }

    fn query(&self, query: &[u8]) -> Result<Bytes, HandlerError> {
        let view = self.views.latest();
        let mut reader = self.reader.lock();
        Ok(reader.query(&view, query)?.body)
    }

    fn local_query(&self, query: Bytes, applied_index: u64) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(self.local_queries.query(query, applied_index))
    }

    fn lease_times(
        &self,
        requests: Vec<pb::LeaseAsk>,
        ReadState { term, index }: ReadState,
    ) -> BoxFuture<'_, Option<pb::LeaseTimesResponse>> {
        let requests =
            requests.iter().map(|it| TtlRequest { id: it.id, renew: it.renew }).collect();
        Box::pin(async move {
            let (reply, response) = oneshot::channel();
            self.ttl_batches.send(PeerTtlBatch { requests, term, index, reply }).await.ok()?;
            Some(response.await.ok()??.into_pb())
        })
    }

    fn describe(&self) -> pb::DescribeResponse {
        self.upgrade.describe()
    }

    fn status(&self) -> BoxFuture<'_, Option<StatusResponse>> {
        Box::pin(async move {
            let (reply, response) = oneshot::channel();
            self.status_requests.send(reply).await.ok()?;
            response.await.ok()
        })
    }

    fn load(&self, request: pb::LoadRequest) -> BoxFuture<'_, Option<pb::LoadResponse>> {
        Box::pin(async move {
            let (reply, response) = oneshot::channel();
            self.load_requests.send((request, reply)).await.ok()?;
            response.await.ok()
        })
    }

    fn is_authentication_on(&self) -> Result<bool, HandlerError> {
        Ok(instar_apply::is_authentication_enabled(&self.views.latest())?)
    }

    fn join_requirements(&self) -> Result<pb::MembersResponse, HandlerError> {
        let view = self.views.latest();
        let slots = slots(&*view)?;
        Ok(pb::MembersResponse {
            is_taken_over: view.get(HOST_TABLE, TAKEN_OVER_ROW, &mut |_| ())?,
            first_machine: self.first_machine.clone(),
            environment: slots.environment,
            architecture: slots.architecture,
            ..pb::MembersResponse::default()
        })
    }
}
