//! The gRPC service that a member offers to its peers.
//!
//! Invariant: a message's identity is checked before anything else in it is used. openraft knows
//! nothing about clusters or data directories, and would accept a vote from any sender. Only
//! `Members`, `/version` and `crate::joining` skip the check, because a joining member has no
//! identity yet.

pub(super) mod append;
mod disk_space;
mod handler;
mod heartbeats;
mod identity;
mod inflow;
mod listener;
mod response;
mod server;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use append::AppendService;
use futures_util::{StreamExt, TryStreamExt};
pub use handler::{HandlerError, PeerHandler};
use identity::IdentityCheck;
use instar_storage::Views;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use proto::etcdserverpb::StatusResponse;
use proto::instar::peer as pb;
use proto::instar::peer::move_leader_response::Outcome as MoveOutcome;
use proto::instar::peer::peer_server::{Peer, PeerServer};
use response::{ResponseStream, invalid, stopped};
pub(crate) use server::without_peer_service;
pub use server::{PeerListener, serve_routes};
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::election::driver::Elections;
use super::error::MoveLeaderError;
use super::log::store::LogStore;
use super::log::sync_scheduler::SyncScheduler;
use super::placement::{probe, sources};
use super::read::leader_client::LeaderClient;
use super::read::leadership_check::{LeadershipCheck, ReadState};
use super::reconfigure::changer::{Attempt, MembershipChanger};
use super::reconfigure::wire as change_messages;
use super::state_machine::Raft;
use super::status::MemberStatus;
use super::transport::client::{PeerError, Peers};
use super::transport::error::SnapshotError;
use super::transport::snapshot as snapshot_stream;
use super::transport::snapshot::Received;
use super::transport::snapshot_sender::Wanted;
use super::types::{self, DecodeError, Proposal, TypeConfig, Vote};
use crate::limits;

/// The parts of a member that its peer service calls into.
pub struct ServiceInputs {
    pub elections: Arc<Elections>,
    pub log: LogStore,
    pub sync_scheduler: Arc<SyncScheduler>,
    pub membership: Arc<MembershipChanger>,
    pub proposals: mpsc::Sender<Vec<Proposal>>,
    pub request_timeout: Duration,
    pub views: Views,
    pub handler: Arc<dyn PeerHandler>,
    /// From the flag: a joining member has not published it yet.
    pub zone: String,
}

/// The implementation of the `Peer` gRPC service.
pub struct PeerService {
    raft: Raft,
    leadership_check: Arc<LeadershipCheck>,
    identity_check: IdentityCheck,
    appends: AppendService,
    elections: Arc<Elections>,
    status: Arc<MemberStatus>,
    sync_scheduler: Arc<SyncScheduler>,
    membership: Arc<MembershipChanger>,
    proposals: mpsc::Sender<Vec<Proposal>>,
    request_timeout: Duration,
    views: Views,
    peers: Arc<Peers>,
    handler: Arc<dyn PeerHandler>,
    zone: String,
    transfer_began: Notify,
}

/// Serves `service` and `more` on these listeners and tunnels until the runtime stops.
///
/// # Errors
/// A listener cannot be made non-blocking.
pub fn serve(
    service: PeerService,
    more: Routes,
    listeners: Vec<PeerListener>,
    tunnels: mpsc::Receiver<DuplexStream>,
) -> io::Result<()> {
    let status = service.status.clone();
    let server = PeerServer::new(service)
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES)
        .max_encoding_message_size(limits::PEER_MESSAGE_BYTES);
    let routes = server::with_version(more.add_service(server), status.clone());
    let failed = Box::new(move |reason| status.exit.fail(reason));
    server::serve_with_tunnels(routes, listeners, ReceiverStream::new(tunnels).boxed(), failed)
}

pub fn vote_request(request: pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, DecodeError> {
    let vote = types::vote_from_pb(request.vote)?;
    Ok(VoteRequest::new(vote, types::optional_log_id_from_pb(request.last_log_id)?))
}

fn optional_vote(vote: Option<proto::instar::log::Vote>) -> Result<Option<Vote>, Status> {
    vote.map(|vote| types::vote_from_pb(Some(vote))).transpose().map_err(invalid)
}

fn vote_response(response: openraft::raft::VoteResponse<TypeConfig>) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(types::vote_to_pb(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(types::log_id_to_pb),
    }
}

/// Decodes forwarded commands. Each deadline is the command's own timeout, capped at `time_left`.
pub fn proposals_from_pb(message: pb::ProposeRequest, time_left: Duration) -> Vec<Proposal> {
    let now = Instant::now();
    let timeouts = message.timeouts_ms.into_iter().map(|ms| Duration::from_millis(ms.into()));
    // No command may be dropped: the sender matches the results by their position.
    let timeouts = timeouts.chain(std::iter::repeat(time_left));
    let proposal = |(command, timeout): (_, Duration)| Proposal {
        command: types::command_from_pb(command),
        deadline: now + timeout.min(time_left),
    };
    message.commands.into_iter().zip(timeouts).map(proposal).collect()
}

impl PeerService {
    /// Must be called on the Raft runtime.
    pub fn new(leader: &LeaderClient, inputs: ServiceInputs) -> Self {
        let raft = leader.raft().clone();
        let peers = leader.peers().clone();
        let identity_check = IdentityCheck::new(peers.clone(), inputs.request_timeout);
        let appends = AppendService::new(
            raft.clone(),
            identity_check.clone(),
            inputs.elections.clone(),
            peers.clone(),
            inputs.log,
            inputs.sync_scheduler.clone(),
        );
        Self {
            raft,
            leadership_check: leader.leadership_check().clone(),
            identity_check,
            appends,
            elections: inputs.elections,
            status: peers.status().clone(),
            sync_scheduler: inputs.sync_scheduler,
            membership: inputs.membership,
            proposals: inputs.proposals,
            request_timeout: inputs.request_timeout,
            views: inputs.views,
            peers,
            handler: inputs.handler,
            zone: inputs.zone,
            transfer_began: Notify::new(),
        }
    }

    /// Whether this member leads and is in service, so that its state is authoritative.
    fn serves_as_leader(&self) -> bool {
        self.raft.is_leader() && self.status.service.out_of_service().is_none()
    }

    /// Like `serves_as_leader`, but confirmed by a quorum.
    async fn confirm(&self, follower_id: u64, highest_vote: Option<Vote>) -> Option<ReadState> {
        if !self.serves_as_leader() {
            return None;
        }
        self.leadership_check.confirm_for(follower_id, highest_vote).await
    }

    fn admit(&self, identity: Option<&pb::Identity>) -> Result<u64, Status> {
        self.identity_check.admit(identity)
    }

    /// Runs a transfer that a leader has asked for, until a leader asks for another. This member may not
    /// notice that the earlier call's connection has broken, and that transfer would keep its file locked.
    async fn as_only_transfer<T>(
        &self,
        transfer: impl Future<Output = Result<T, SnapshotError>>,
    ) -> Result<T, Status> {
        self.transfer_began.notify_waiters();
        let result = tokio::select! {
            biased;
            () = self.transfer_began.notified() => {
                return Err(Status::cancelled("another snapshot transfer has begun"));
            }
            result = transfer => result,
        };
        result.map_err(|error| {
            if let SnapshotError::NoSpace(_) = error {
                self.status.set_lack_of_space(&error.to_string());
            }
            error.into_status()
        })
    }

    /// Installs a snapshot for the leader that has this vote.
    async fn install(
        &self,
        vote: Vote,
        received: Received,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let _installing = self.peers.begin_install();
        let vote = match self.elections.heard_leader(vote) {
            Ok(()) => {
                self.appends.check_snapshot(&received)?;
                let installed = self.raft.install_full_snapshot(vote, received.snapshot);
                installed.await.map_err(stopped)?.vote
            }
            Err(higher) => higher,
        };
        Ok(Response::new(pb::SnapshotResponse {
            vote: Some(types::vote_to_pb(&vote)),
            resume: None,
        }))
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type AppendStream = ResponseStream<pb::AppendResponse>;
    type FetchSnapshotStream = ResponseStream<pb::SnapshotRequest>;
    type ProposeStream = ResponseStream<pb::ProposeResponse>;
    type ReadIndexStream = ResponseStream<pb::ReadIndexResponse>;
    type TunnelStream = ResponseStream<pb::TunnelData>;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.appends.serve(request).await.map(Response::new)
    }

    async fn vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.identity.as_ref())?;
        let is_transfer = message.leader_transfer;
        let request = vote_request(message).map_err(invalid)?;
        let response = self.elections.vote(request, is_transfer).await.map_err(stopped)?;
        Ok(Response::new(vote_response(response)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::VoteRequest>,
    ) -> Result<Response<pb::VoteResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.identity.as_ref())?;
        let response = self
            .elections
            .pre_vote(vote_request(message).map_err(invalid)?)
            .await
            .map_err(stopped)?;
        Ok(Response::new(vote_response(response)))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotRequest>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let mut parts = request.into_inner();
        let first = parts.next().await.transpose()?.and_then(|message| message.part);
        let Some(pb::snapshot_request::Part::Header(header)) = first else {
            return Err(Status::invalid_argument(
                "the snapshot stream does not start with a header",
            ));
        };
        let from = self.admit(header.identity.as_ref())?;
        let receiving = async {
            let partials = self.peers.partials();
            let partial = partials.claim(from).await;
            snapshot_stream::receive(partials, partial, &self.status.budget, header, parts).await
        };
        let received = self.as_only_transfer(receiving).await?;
        self.peers.end_transfers(&[]).await;
        self.install(received.vote, received).await
    }

    async fn delegate_snapshot(
        &self,
        request: Request<pb::DelegateSnapshotRequest>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let pb::DelegateSnapshotRequest { header, source_ids } = request.into_inner();
        let header = header.unwrap_or_default();
        let from = self.admit(header.identity.as_ref())?;
        let vote = types::vote_from_pb(header.vote).map_err(invalid)?;
        let fetching = sources::fetch_delegated(&self.peers, &self.zone, vote, header, source_ids);
        if let Some(received) = self.as_only_transfer(fetching).await? {
            return self.install(vote, received).await;
        }
        let partial = self.peers.partials().claim(from).await;
        let (_, resume) = partial.resume_request(&self.status.budget).await.map_err(stopped)?;
        Ok(Response::new(pb::SnapshotResponse { vote: None, resume: Some(resume) }))
    }

    async fn release_snapshot(
        &self,
        request: Request<pb::ReleaseSnapshotRequest>,
    ) -> Result<Response<pb::ReleaseSnapshotResponse>, Status> {
        let from = self.admit(request.into_inner().identity.as_ref())?;
        self.peers.snapshot_sender().release(from);
        Ok(Response::new(pb::ReleaseSnapshotResponse {}))
    }

    async fn probe(
        &self,
        request: Request<pb::ProbeRequest>,
    ) -> Result<Response<pb::ProbeResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.identity.as_ref())?;
        Ok(Response::new(probe::respond(&self.peers, &self.raft, &message).await))
    }

    async fn digests(
        &self,
        request: Request<pb::DigestsRequest>,
    ) -> Result<Response<pb::DigestsResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.identity.as_ref())?;
        let digests = self.handler.digests(&message.indices);
        Ok(Response::new(pb::DigestsResponse { digests }))
    }

    async fn query(
        &self,
        request: Request<pb::QueryRequest>,
    ) -> Result<Response<pb::QueryResponse>, Status> {
        let message = request.into_inner();
        let from = self.identity_check.admit_member(message.identity.as_ref())?;
        let Some(ReadState { index, .. }) = self.confirm(from, None).await else {
            return Ok(Response::new(pb::QueryResponse::default()));
        };
        self.status.indices.wait_applied(index).await;
        let answer = self.handler.query(&message.query).map_err(stopped)?;
        Ok(Response::new(pb::QueryResponse { answered: true, answer }))
    }

    async fn local_query(
        &self,
        request: Request<pb::QueryRequest>,
    ) -> Result<Response<pb::QueryResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.identity.as_ref())?;
        let answer = self.handler.local_query(message.query, message.applied_index).await;
        let answered = answer.is_some();
        Ok(Response::new(pb::QueryResponse { answered, answer: answer.unwrap_or_default() }))
    }

    async fn fetch_snapshot(
        &self,
        request: Request<pb::FetchSnapshotRequest>,
    ) -> Result<Response<Self::FetchSnapshotStream>, Status> {
        let pb::FetchSnapshotRequest { identity, applied_index, resume } = request.into_inner();
        let from = self.admit(identity.as_ref())?;
        if let Some(reason) = self.status.service.out_of_service() {
            return Err(Status::failed_precondition(reason.to_string()));
        }
        let applied = self.status.indices.wait_applied(applied_index);
        if tokio::time::timeout(self.peers.election_timeout() * 2, applied).await.is_err() {
            return Err(Status::failed_precondition(PeerError::Behind(applied_index).to_string()));
        }
        let vote = self.raft.metrics().borrow_watched().vote;
        let wanted = Wanted { identity: self.peers.identity(from), applied_index, resume };
        let sending = self.peers.snapshot_sender().send(wanted, vote, self.views.latest());
        let (parts, report) = sending.await.map_err(stopped)?;
        let end = futures_util::stream::poll_fn(move |_| {
            report.finish_sent();
            std::task::Poll::Ready(None)
        });
        Ok(Response::new(Box::pin(parts.map(Ok).chain(end))))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let message = request.into_inner();
        self.admit(message.identity.as_ref())?;
        let from_leader = types::vote_from_pb(message.from_leader).map_err(invalid)?;
        let transfer = TransferLeaderRequest::new(
            from_leader,
            message.to_member_id,
            types::optional_log_id_from_pb(message.last_log_id).map_err(invalid)?,
        );
        if message.by_operator {
            self.status.operator_choice.record(message.to_member_id, from_leader.leader_id.term);
        }
        self.status.leader.expect_within(self.peers.election_timeout());
        // The transferee waits until its log is on disk.
        self.sync_scheduler.flush_now();
        let result = self.raft.handle_transfer_leader(transfer).await.map_err(stopped)?;
        let refusal = result.err().map(|error| error.to_string()).unwrap_or_default();
        Ok(Response::new(pb::TransferLeaderResponse { refusal }))
    }

    async fn propose(
        &self,
        request: Request<Streaming<pb::ProposeRequest>>,
    ) -> Result<Response<Self::ProposeStream>, Status> {
        let identity_check = self.identity_check.clone();
        let status = self.status.clone();
        let proposals = self.proposals.clone();
        let election_timeout = self.peers.election_timeout();
        let responses = request.into_inner().and_then(move |message| {
            let time_left = identity_check
                .admit_member(message.identity.as_ref())
                .map(|_| identity_check.time_left(message.identity.as_ref()));
            // Rejected proposals wait at the follower, which knows whether their clients are still
            // there.
            let is_leader = status.leader.is_leader()
                && status.leader.id_within(election_timeout * 2).is_some();
            let proposals = proposals.clone();
            async move {
                match time_left? {
                    Some(time_left) if is_leader => {
                        let batch = proposals_from_pb(message, time_left);
                        proposals.send(batch).await.map_err(stopped)?;
                        Ok(pb::ProposeResponse { accepted: true })
                    }
                    _ => Ok(pb::ProposeResponse { accepted: false }),
                }
            }
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn read_index(
        &self,
        request: Request<Streaming<pb::ReadIndexRequest>>,
    ) -> Result<Response<Self::ReadIndexStream>, Status> {
        let identity_check = self.identity_check.clone();
        let raft = self.raft.clone();
        let leadership_check = self.leadership_check.clone();
        let responses = request.into_inner().and_then(move |message| {
            let admitted = identity_check.admit_member(message.identity.as_ref());
            let is_leader = raft.is_leader();
            let leadership_check = leadership_check.clone();
            async move {
                let from = admitted?;
                let vote = optional_vote(message.highest_vote)?;
                let confirmed =
                    if is_leader { leadership_check.confirm_for(from, vote).await } else { None };
                let clock = leadership_check.clock();
                Ok(pb::ReadIndexResponse {
                    time_ms: clock.time_ms,
                    clock_since_term: clock.since_term,
                    confirmed: confirmed.is_some(),
                    index: confirmed.map_or(0, |confirmed| confirmed.index),
                })
            }
        });
        Ok(Response::new(Box::pin(responses)))
    }

    /// Passes the request to the lessor, once a quorum has confirmed that this member leads.
    async fn lease_times(
        &self,
        request: Request<pb::LeaseTimesRequest>,
    ) -> Result<Response<pb::LeaseTimesResponse>, Status> {
        let message = request.into_inner();
        let from = self.identity_check.admit_member(message.identity.as_ref())?;
        let vote = optional_vote(message.highest_vote)?;
        let Some(confirmed) = self.confirm(from, vote).await else {
            return Ok(Response::new(pb::LeaseTimesResponse::default()));
        };
        let times = self.handler.lease_times(message.asks, confirmed);
        let times = tokio::time::timeout(self.request_timeout, times).await;
        // An unconfirmed response makes the follower retry, with the new leader if there is one.
        Ok(Response::new(times.ok().flatten().unwrap_or_default()))
    }

    async fn publish(
        &self,
        request: Request<pb::PublishRequest>,
    ) -> Result<Response<pb::PublishResponse>, Status> {
        let message = request.into_inner();
        let from = self.admit(message.identity.as_ref())?;
        let member = message.member.ok_or_else(|| invalid(DecodeError::Missing("member")))?;
        let (id, member) = types::member_from_pb(member);
        if id != from {
            return Err(Status::permission_denied("a member can only publish its own attributes"));
        }
        let accepted = self.membership.set_attributes(id, member).await;
        Ok(Response::new(pb::PublishResponse { accepted }))
    }

    async fn change_membership(
        &self,
        request: Request<pb::ChangeMembershipRequest>,
    ) -> Result<Response<pb::ChangeMembershipResponse>, Status> {
        let message = request.into_inner();
        self.identity_check.admit_member(message.identity.as_ref())?;
        let Some(time_left) = self.identity_check.time_left(message.identity.as_ref()) else {
            return Ok(Response::new(change_messages::attempt_to_pb(Attempt::NotNow)));
        };
        let change = message.change.ok_or_else(|| invalid(DecodeError::Missing("change")))?;
        let change = change_messages::change_from_pb(change);
        let attempt = tokio::time::timeout(time_left, self.membership.change(&change));
        let attempt = attempt.await.unwrap_or(Attempt::Unknown);
        Ok(Response::new(change_messages::attempt_to_pb(attempt)))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let message = request.into_inner();
        self.identity_check.admit_member(message.identity.as_ref())?;
        let moved = match self.identity_check.time_left(message.identity.as_ref()) {
            Some(time_left) => self.membership.move_leader(message.target_id, time_left).await,
            None => Err(MoveLeaderError::TimedOut),
        };
        let outcome = match moved {
            Ok(()) => MoveOutcome::Moved,
            Err(MoveLeaderError::BadTransferee) => MoveOutcome::BadTransferee,
            Err(MoveLeaderError::TimedOut) => MoveOutcome::TimedOut,
            Err(_) => MoveOutcome::NotLeader,
        };
        Ok(Response::new(pb::MoveLeaderResponse { outcome: outcome.into() }))
    }

    async fn describe(
        &self,
        request: Request<pb::DescribeRequest>,
    ) -> Result<Response<pb::DescribeResponse>, Status> {
        self.admit(request.into_inner().identity.as_ref())?;
        Ok(Response::new(self.handler.describe()))
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        self.admit(request.into_inner().identity.as_ref())?;
        let status = self.handler.status().await;
        status.map(Response::new).ok_or_else(|| stopped("the member is stopping"))
    }

    async fn load(
        &self,
        request: Request<pb::LoadRequest>,
    ) -> Result<Response<pb::LoadResponse>, Status> {
        self.admit(request.get_ref().identity.as_ref())?;
        let load = self.handler.load(request.into_inner()).await;
        load.map(Response::new).ok_or_else(|| stopped("the member is stopping"))
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<pb::TunnelData>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let mut received = request.into_inner();
        let first = received.message().await?.unwrap_or_default();
        let from = self.identity_check.admit_member(first.identity.as_ref())?;
        let sent = self.peers.accept_tunnel(from, received).await?;
        Ok(Response::new(Box::pin(sent.map(Ok))))
    }

    async fn members(
        &self,
        request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::MembersResponse>, Status> {
        let membership = self.status.members.applied();
        let nodes = membership.stored.nodes();
        let requirements = self.handler.join_requirements();
        let mut requirements =
            requirements.map_err(|error| Status::unavailable(error.to_string()))?;
        if request.get_ref().omits_machine {
            requirements.first_machine.clear();
        }
        Ok(Response::new(pb::MembersResponse {
            cluster_id: self.peers.cluster_id(),
            leader_id: self.status.leader.id_within(self.peers.election_timeout() * 2).unwrap_or(0),
            member_id: self.peers.own_id(),
            history: self.peers.history(),
            members: nodes.map(|(id, member)| types::member_to_pb(*id, member)).collect(),
            ..requirements
        }))
    }
}
