//! openraft's network traits: heartbeats, votes and leadership transfers. Entries are sent by
//! `append`, and snapshots by `install`.

use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt};
use instar_env::RarePath;
use instar_metrics::{member_label, metrics};
use instar_storage::Views;
use instar_storage::budget::COPIES_PER_WRITE;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use prost::Message;
use proto::instar::peer as pb;
use proto::instar::peer::peer_client::PeerClient;
use proto::instar::v1::ServingState;

use super::append::{append_request, append_result};
use super::tunnel::TunnelEnds;
use super::{PeerError, Peers, Purpose};
use crate::log::flush_callbacks::FlushCallbacks;
use crate::state_machine::{Snapshot, SnapshotData};
use crate::status::{EvictionReason, FollowerRoom};
use crate::transport::channel::Channel;
use crate::transport::delivery::{Delivery, Sample};
use crate::transport::error::with_timeout;
use crate::transport::peer_state::PeerState;
use crate::types::{self, Member, TypeConfig, Vote};

/// Returns the size of the log's entries after an index.
pub type BytesAfter = Arc<dyn Fn(u64) -> u64 + Send + Sync>;

/// Creates openraft's connections.
pub struct Network {
    peers: Arc<Peers>,
    flushes: Arc<FlushCallbacks>,
    bytes_after: BytesAfter,
    tunnel_ends: TunnelEnds,
    views: Views,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Member) -> Connection {
        // What an earlier term has sent may no longer be in the log.
        *self.peers.state(target).delivery() = Delivery::default();
        self.connection(target, node, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Connection {
        self.connection(target, node, Purpose::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> Connection {
        self.connection(target, node, Purpose::Snapshot)
    }
}

impl Network {
    pub fn new(
        peers: Arc<Peers>,
        flushes: Arc<FlushCallbacks>,
        bytes_after: BytesAfter,
        tunnel_ends: TunnelEnds,
        views: Views,
    ) -> Self {
        Self { peers, flushes, bytes_after, tunnel_ends, views }
    }

    fn connection(&self, target: u64, node: &Member, purpose: Purpose) -> Connection {
        let peers = self.peers.clone();
        let flushes = self.flushes.clone();
        Connection {
            state: peers.state(target),
            peers,
            flushes,
            target,
            node: node.clone(),
            purpose,
            bytes_after: self.bytes_after.clone(),
            tunnel_ends: self.tunnel_ends.clone(),
            views: self.views.clone(),
        }
    }
}

/// One connection of openraft to one peer.
pub struct Connection {
    pub(super) peers: Arc<Peers>,
    pub(super) state: Arc<PeerState>,
    pub(super) flushes: Arc<FlushCallbacks>,
    pub(super) target: u64,
    pub(super) views: Views,
    node: Member,
    purpose: Purpose,
    bytes_after: BytesAfter,
    tunnel_ends: TunnelEnds,
}

impl Connection {
    /// A client for the member's current URL. openraft only knows the URL from when it created the
    /// connection.
    pub(super) async fn client(&self, purpose: Purpose) -> Result<PeerClient<Channel>, PeerError> {
        let membership = self.peers.status().members.latest();
        let member = membership.get_node(&self.target).unwrap_or(&self.node);
        Ok(self.peers.channel(self.target, member, purpose).await?.peer_client())
    }

    fn vote_request(&self, request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
        pb::VoteRequest {
            identity: Some(self.peers.identity(self.target)),
            vote: Some(types::vote_to_pb(&request.vote)),
            last_log_id: request.last_log_id.as_ref().map(types::log_id_to_pb),
            leader_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    fn vote_response(
        &self,
        response: Result<tonic::Response<pb::VoteResponse>, PeerError>,
    ) -> Result<VoteResponse<TypeConfig>, PeerError> {
        // A removed member first learns of it here, because it never receives the entry that
        // removes it.
        if let Some(reason) = response.as_ref().err().and_then(PeerError::eviction) {
            self.peers.status().exit.set_evicted(reason);
        }
        self.state.note_response(response.as_ref().err());
        let response = response?.into_inner();
        Ok(VoteResponse {
            vote: types::vote_from_pb(response.vote)?,
            vote_granted: response.granted,
            last_log_id: types::optional_log_id_from_pb(response.last_log_id)?,
        })
    }

    /// Sends one heartbeat and waits for the response.
    async fn heartbeat(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, PeerError> {
        let label = member_label(self.target);
        let to = [label.as_str()];
        let election_timeout = self.peers.election_timeout();
        let sent = Instant::now();
        // openraft sends no further heartbeat until this one has a response, but the follower must
        // keep hearing from its leader however long the round trip is. So send copies. A copy is
        // newer than the original, so its response proves at least as much.
        let first_response = async {
            let mut copies = FuturesUnordered::new();
            loop {
                copies.push(self.send_heartbeat(request));
                let response = tokio::time::timeout(election_timeout / 4, copies.next()).await;
                if let Ok(Some(response)) = response {
                    return response;
                }
            }
        };
        let response = with_timeout(election_timeout * 2, first_response).await;
        // Followers do not call each other, so only the leader learns that a peer was restarted with
        // `--force-new-cluster`.
        if let Some(reason @ EvictionReason::RemovedByForce) =
            response.as_ref().err().and_then(PeerError::eviction)
        {
            self.peers.status().exit.set_evicted(reason);
        }
        self.state.note_response(response.as_ref().err());
        let response = response.inspect_err(|_| {
            metrics().peers.sent_failures.with_label_values(&to).inc();
            self.state.delivery().reset();
        })?;
        let acknowledged = request.prev_log_id.map_or(0, |it| it.index);
        self.state.note_log_busy(response.log_busy);
        self.state.note_serving(response.serving());
        self.peers.status().clock.observe_peer(response.time_ms, response.clock_since_term);
        self.note_room(response.room_bytes, acknowledged);
        self.check_delivery(&response, sent, acknowledged);
        if response.needs_tunnel {
            self.peers.offer_tunnel(self.target, &self.tunnel_ends);
        }
        let seconds = metrics().peers.round_trip_seconds.with_label_values(&to);
        seconds.observe(sent.elapsed().as_secs_f64());
        Ok(append_result(response)?)
    }

    fn note_room(&self, room_bytes: Option<u64>, acknowledged: u64) {
        let status = self.peers.status();
        // The follower must still store the entries that it lacks. Those that this member has not applied
        // yet are subtracted when it applies them.
        let unapplied = (self.bytes_after)(status.indices.applied());
        let lacking = (self.bytes_after)(acknowledged).saturating_sub(unapplied);
        let room_bytes = room_bytes.map(|it| it.saturating_sub(COPIES_PER_WRITE * lacking));
        self.state.room.set(room_bytes, &status.budget);
        self.state.set_needs_snapshot(acknowledged + 1 < status.indices.first());
        let (followers, quorum) = self.peers.follower_rooms();
        status.room.set_reported(FollowerRoom::of_quorum(followers, quorum));
    }

    /// Redials the connection for entries if it makes no progress.
    fn check_delivery(&self, response: &pb::AppendResponse, sent_at: Instant, acknowledged: u64) {
        // Until a follower's first acknowledgement, a new leader does not know whether it needs a snapshot.
        let gets_snapshot = self.state.needs_snapshot() && acknowledged > 0
            || self.state.snapshot().is_some_and(|it| it.is_in_flight);
        if gets_snapshot || response.serving() == ServingState::DiskFull {
            return self.state.delivery().reset();
        }
        let sample = Sample {
            sent_at,
            round_trip: sent_at.elapsed(),
            acknowledged,
            follower_acknowledged: response.acknowledged_index,
            read_bytes: response.append_bytes,
        };
        if self.state.delivery().observe(sample, self.peers.election_timeout()) {
            RarePath::EntriesRedialled.reached();
            let peer = format!("{:x}", self.target);
            tracing::warn!(peer, "the peer answers heartbeats, but gets no entries; reconnecting");
            self.state.reset_appends();
        }
    }

    async fn send_heartbeat(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<pb::AppendResponse, PeerError> {
        let mut client = self.client(Purpose::Heartbeat).await?;
        let mut message = append_request(request, self.peers.identity(self.target));
        message.heartbeat = true;
        let status = self.peers.status();
        message.room_bytes = Some(status.room.bytes());
        message.set_serving(status.service.state());
        status.clock.observe_term(request.vote.leader_id.term);
        let clock = status.clock.read();
        (message.time_ms, message.clock_since_term) = (clock.time_ms, clock.since_term);
        message.misses_entries =
            self.state.is_stuck() && request.leader_commit > request.prev_log_id;
        let traffic = metrics().peers.traffic(self.target);
        traffic.sent_bytes.inc_by(message.encoded_len() as u64);
        let open = |requests| async move { Ok(client.append(requests).await?.into_inner()) };
        let response = self.peers.heartbeats.call(self.target, message, open).await?;
        traffic.received_bytes.inc_by(response.encoded_len() as u64);
        Ok(response)
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.heartbeat(&request).await?)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>,
            RPCError<TypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let results: BoxStream<'s, _> = self.append_stream(input).await?;
            Ok(results)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = self.vote_request(&request);
        // This begins the dial, so that the first entry of the new term need not wait for it.
        drop(self.client(Purpose::Append).now_or_never());
        let vote = async { Ok(self.client(Purpose::Heartbeat).await?.vote(message).await?) };
        Ok(self.vote_response(with_timeout(option.soft_ttl(), vote).await)?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = self.vote_request(&request);
        let vote = async { Ok(self.client(Purpose::Heartbeat).await?.pre_vote(message).await?) };
        Ok(self.vote_response(with_timeout(option.soft_ttl(), vote).await)?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // The view would keep old pages of the state in use.
        drop(snapshot.snapshot);
        tokio::select! {
            result = self.install_snapshot(vote, &snapshot.meta) => Ok(result?),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let to = *request.to_node_id();
        let term = request.from_leader().leader_id.term;
        let message = pb::TransferLeaderRequest {
            by_operator: self.peers.status().operator_choice.is_requested(to, term),
            identity: Some(self.peers.identity(self.target)),
            from_leader: Some(types::vote_to_pb(request.from_leader())),
            to_member_id: to,
            last_log_id: request.last_log_id().map(types::log_id_to_pb),
        };
        let transfer =
            async { Ok(self.client(Purpose::Heartbeat).await?.transfer_leader(message).await?) };
        let response = with_timeout(option.soft_ttl(), transfer).await?.into_inner();
        if response.refusal.is_empty() {
            return Ok(Ok(()));
        }
        Err(PeerError::from(tonic::Status::failed_precondition(response.refusal)).into())
    }
}
