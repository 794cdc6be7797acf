//! The client for requests to peers.
//!
//! Each kind of traffic has its own connection, so that a heartbeat never queues behind a snapshot. Every
//! message carries the cluster ID, the history ID, and both members' IDs and data incarnations (the IDs of
//! their data directories), which the receiver checks first. A failed request is reported to openraft as
//! `Unreachable`, which makes openraft back off.

pub(crate) mod append;
mod connection;
mod fetch;
mod install;
mod large_probe;
pub(crate) mod tunnel;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_config::Url;
use instar_env::RarePath;
use instar_storage::budget::UNLIMITED_BYTES;
use parking_lot::Mutex;
use proto::etcdserverpb::StatusResponse;
use proto::instar::log::History;
use proto::instar::peer as pb;
use proto::instar::peer::move_leader_response::Outcome as MoveOutcome;
use proto::instar::peer::peer_client::PeerClient;

pub use self::connection::Network;
pub use self::fetch::FetchProgress;
use super::channel::Channel;
use super::connector::PeerConnector;
use super::error::with_timeout;
pub use super::error::{DialError, PeerError};
use super::lazy_replication::LazyPermits;
use super::link::{Callee, Link, Purpose, is_among};
use super::message_age::PeerTimestamps;
use super::peer_state::PeerState;
use super::snapshot_partials::Partials;
use super::snapshot_sender::SnapshotSender;
use super::stream_pool::StreamPool;
use crate::error::MoveLeaderError;
use crate::limits;
use crate::status::{FollowerRoom, MemberStatus};
use crate::types::{self, DecodeError, Member, Proposal, StoredMembership, Vote};

/// The identity that this member presents to its peers.
#[derive(Debug, Clone)]
pub struct LocalIdentity {
    pub cluster_id: u64,
    pub member_id: u64,
    pub data_incarnation: [u8; 16],
}

/// The connections to all peers.
pub struct Peers {
    own: LocalIdentity,
    timestamps: PeerTimestamps,
    status: Arc<MemberStatus>,
    election_timeout: Duration,
    snapshot_sender: SnapshotSender,
    partials: Arc<Partials>,
    connector: Arc<PeerConnector>,
    links: Mutex<BTreeMap<u64, Arc<Link>>>,
    heartbeats: StreamPool<pb::AppendRequest, pb::AppendResponse>,
    proposals: StreamPool<pb::ProposeRequest, pb::ProposeResponse>,
    read_indexes: StreamPool<pb::ReadIndexRequest, pb::ReadIndexResponse>,
    lazy_permits: Arc<LazyPermits>,
    states: Mutex<BTreeMap<u64, Arc<PeerState>>>,
    /// Each install of a snapshot holds a clone.
    installs: Arc<()>,
    large_probes: tokio::sync::Semaphore,
}

impl Peers {
    pub fn new(
        own: LocalIdentity,
        status: Arc<MemberStatus>,
        election_timeout: Duration,
        snapshot_directory: PathBuf,
        connector: Arc<PeerConnector>,
    ) -> Self {
        Self {
            own,
            timestamps: PeerTimestamps::new(),
            lazy_permits: Arc::new(LazyPermits::new(status.members.clone())),
            status,
            election_timeout,
            snapshot_sender: SnapshotSender::new(snapshot_directory.clone()),
            partials: Arc::new(Partials::new(snapshot_directory)),
            connector,
            links: Mutex::default(),
            heartbeats: StreamPool::default(),
            proposals: StreamPool::default(),
            read_indexes: StreamPool::default(),
            states: Mutex::default(),
            installs: Arc::default(),
            large_probes: tokio::sync::Semaphore::new(limits::LARGE_PROBES),
        }
    }

    /// A client with connections of its own, for the members of another membership.
    pub fn with_membership(&self, membership: Arc<StoredMembership>) -> Self {
        let status = Arc::new(MemberStatus::with_budget(0, self.status.budget.clone()));
        status.members.set_latest(membership);
        let directory = self.snapshot_directory().to_owned();
        let connector = self.connector.clone();
        let peers =
            Self::new(self.own.clone(), status, self.election_timeout, directory, connector);
        Self { partials: self.partials.clone(), ..peers }
    }

    pub fn state(&self, member_id: u64) -> Arc<PeerState> {
        let mut states = self.states.lock();
        let new = || Arc::new(PeerState::new(self.own.member_id, member_id));
        states.entry(member_id).or_insert_with(new).clone()
    }

    /// Marks that a leader waits for this member to install a snapshot, until the result is dropped.
    pub fn begin_install(&self) -> Arc<()> {
        self.installs.clone()
    }

    pub fn is_installing(&self) -> bool {
        Arc::strong_count(&self.installs) > 1
    }

    pub fn status(&self) -> &Arc<MemberStatus> {
        &self.status
    }

    pub fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// The leader, unless this member has lost contact with it.
    pub fn live_leader(&self) -> Option<u64> {
        self.status.leader.id_within(self.election_timeout * 3)
    }

    pub(crate) fn connector(&self) -> &Arc<PeerConnector> {
        &self.connector
    }

    pub fn round_trip_timeout(&self) -> Duration {
        self.connector.round_trip_timeout()
    }

    /// The timeout for a request that a nearby peer answers within `base`.
    pub fn timeout_for(&self, peer_id: u64, base: Duration) -> Duration {
        base + self.link(peer_id).round_trip() * 2
    }

    /// The disk space that a follower has reported for new writes. Unlimited if it has reported none.
    pub fn room_bytes(&self, member_id: u64) -> u64 {
        self.state(member_id).room.get(&self.status.budget).unwrap_or(UNLIMITED_BYTES)
    }

    /// The room of each other voter that responds. Also returns how many voters are a quorum.
    pub fn follower_rooms(&self) -> (Vec<FollowerRoom>, usize) {
        let membership = self.status.members.latest();
        let is_follower = |id: &u64| *id != self.own_id() && self.state(*id).is_reachable();
        let followers = membership.voter_ids().filter(is_follower);
        let rooms = followers.map(|id| FollowerRoom {
            takes_entries: !self.state(id).needs_snapshot(),
            bytes: self.room_bytes(id),
            id,
        });
        (rooms.collect(), membership.voter_ids().count() / 2 + 1)
    }

    /// The directory for snapshots that are being sent or received.
    pub fn snapshot_directory(&self) -> &Path {
        self.partials.directory()
    }

    pub(crate) fn snapshot_sender(&self) -> &SnapshotSender {
        &self.snapshot_sender
    }

    pub(crate) fn partials(&self) -> &Arc<Partials> {
        &self.partials
    }

    pub fn timestamps(&self) -> &PeerTimestamps {
        &self.timestamps
    }

    pub fn cluster_id(&self) -> u64 {
        self.own.cluster_id
    }

    pub fn data_incarnation(&self) -> &[u8] {
        &self.own.data_incarnation
    }

    pub fn history(&self) -> Option<History> {
        self.status.members.applied().history_of(self.own.member_id)
    }

    pub fn own_id(&self) -> u64 {
        self.own.member_id
    }

    /// Forwards proposals to the leader. Returns false if it did not accept them.
    pub async fn propose(&self, leader_id: u64, batch: &[Proposal]) -> Result<bool, PeerError> {
        let leader = self.member(leader_id)?;
        let channel = tokio::select! {
            biased;
            channel = self.channel(leader_id, &leader, Purpose::Forward) => channel?,
            () = self.status.leader.wait_for(|id| id != Some(leader_id)) => return Ok(false),
        };
        let now = Instant::now();
        let timeout_ms = |proposal: &Proposal| {
            let left = proposal.deadline.saturating_duration_since(now);
            u32::try_from(left.as_millis()).unwrap_or(u32::MAX)
        };
        let command = |proposal: &Proposal| types::command_to_pb(&proposal.command);
        let request = pb::ProposeRequest {
            identity: Some(self.identity(leader_id)),
            commands: batch.iter().map(command).collect(),
            timeouts_ms: batch.iter().map(timeout_ms).collect(),
        };
        let mut client = channel.clone().peer_client();
        let open = |requests| async move { Ok(client.propose(requests).await?.into_inner()) };
        let mut response = pin!(self.proposals.call(leader_id, request, open));
        let overdue = self.timeout_for(leader_id, self.election_timeout * 2);
        if let Ok(response) = tokio::time::timeout(overdue, &mut response).await {
            return Ok(response?.accepted);
        }
        // The connection may be dead, so later requests use a new one. It is not closed, because it may only
        // be slow and still deliver its proposals.
        if self.link(leader_id).disconnect_from(Purpose::Forward, &channel) {
            RarePath::ProposalsRedialled.reached();
            self.proposals.forget(leader_id);
        }
        Ok(response.await?.accepted)
    }

    /// Asks the leader for the read index. `None` if it could not confirm its leadership.
    pub async fn read_index(
        &self,
        leader_id: u64,
        highest_vote: Option<Vote>,
    ) -> Result<Option<u64>, PeerError> {
        let request = pb::ReadIndexRequest {
            identity: Some(self.identity(leader_id)),
            highest_vote: highest_vote.as_ref().map(types::vote_to_pb),
        };
        let mut client = self.client(leader_id, Purpose::Request).await?;
        let open = |requests| async move { Ok(client.read_index(requests).await?.into_inner()) };
        let response = self.read_indexes.call(leader_id, request, open).await?;
        self.status.clock.observe_peer(response.time_ms, response.clock_since_term);
        Ok(response.confirmed.then_some(response.index))
    }

    /// Asks the leader to renew leases or report their TTLs. `None` if it could not confirm its
    /// leadership.
    pub async fn lease_times(
        &self,
        leader_id: u64,
        highest_vote: Option<Vote>,
        asks: Vec<pb::LeaseAsk>,
    ) -> Result<Option<pb::LeaseTimesResponse>, PeerError> {
        let count = asks.len();
        let request = pb::LeaseTimesRequest {
            identity: Some(self.identity(leader_id)),
            highest_vote: highest_vote.as_ref().map(types::vote_to_pb),
            asks,
        };
        let response = self
            .client(leader_id, Purpose::Request)
            .await?
            .lease_times(request)
            .await?
            .into_inner();
        if response.confirmed && response.times.len() != count {
            return Err(DecodeError::Missing("lease TTLs").into());
        }
        Ok(response.confirmed.then_some(response))
    }

    /// Asks the leader to write this member's attributes into the membership.
    pub async fn publish(&self, leader_id: u64, member: &Member) -> Result<bool, PeerError> {
        let request = pb::PublishRequest {
            identity: Some(self.identity(leader_id)),
            member: Some(types::member_to_pb(self.own.member_id, member)),
        };
        let response = self.client(leader_id, Purpose::Request).await?.publish(request).await?;
        Ok(response.into_inner().accepted)
    }

    /// Asks a peer for its state digests at these indices. It returns those that it still has.
    pub async fn digests(
        &self,
        peer_id: u64,
        indices: &[u64],
    ) -> Result<Vec<pb::Digest>, PeerError> {
        let mut client = self.client(peer_id, Purpose::Request).await?;
        let request = pb::DigestsRequest {
            identity: Some(self.identity(peer_id)),
            indices: indices.to_vec(),
        };
        let sent = Instant::now();
        let response = client.digests(request).await?;
        self.link(peer_id).set_round_trip(sent.elapsed());
        Ok(response.into_inner().digests)
    }

    /// Succeeds if a peer responds in time and accepts this member.
    pub async fn ping(&self, peer_id: u64, limit: Duration) -> Result<(), PeerError> {
        with_timeout(limit, self.digests(peer_id, &[])).await.map(drop)
    }

    /// Asks a peer what its binary supports. Until the next response, this member rejects a peer whose
    /// release is too old.
    pub async fn describe(&self, peer_id: u64) -> Result<pb::DescribeResponse, PeerError> {
        let client = self.client(peer_id, Purpose::Request).await?;
        let described = describe(client, self.identity(peer_id)).await?;
        self.state(peer_id).note_release(&described.version);
        Ok(described)
    }

    /// Fails unless a peer responds at its current URLs. A tunnel, or a connection to a former URL,
    /// would hide a wrong URL until the next restart.
    pub async fn check_urls(&self, peer_id: u64) -> Result<(), PeerError> {
        let (member, link) = (self.member(peer_id)?, self.link(peer_id));
        let is_direct = |channel: Channel| is_among(channel.url(), &member.attributes().peer_urls);
        if link.channel(Purpose::Request).is_some_and(is_direct)
            || is_direct(link.dial(Purpose::Request, self.callee(peer_id, &member)).await?)
        {
            return Ok(());
        }
        Err(PeerError::AtFormerUrl)
    }

    /// Asks a peer for its status.
    pub async fn status_of(&self, peer_id: u64) -> Result<StatusResponse, PeerError> {
        self.check_urls(peer_id).await?;
        let request = pb::StatusRequest { identity: Some(self.identity(peer_id)) };
        Ok(self.client(peer_id, Purpose::Request).await?.status(request).await?.into_inner())
    }

    /// Asks a peer for its load.
    pub async fn load_of(
        &self,
        peer_id: u64,
        request: pb::LoadRequest,
    ) -> Result<pb::LoadResponse, PeerError> {
        let request = pb::LoadRequest { identity: Some(self.identity(peer_id)), ..request };
        Ok(self.client(peer_id, Purpose::Request).await?.load(request).await?.into_inner())
    }

    /// Asks a peer to measure its round trips.
    pub async fn probe(
        &self,
        peer_id: u64,
        with_large_probe: bool,
    ) -> Result<pb::ProbeResponse, PeerError> {
        let identity = Some(self.identity(peer_id));
        let request = pb::ProbeRequest { identity, with_large_probe, ..Default::default() };
        Ok(self.client(peer_id, Purpose::Request).await?.probe(request).await?.into_inner())
    }

    /// Asks a peer for its serving state.
    pub async fn quick_probe(&self, peer_id: u64) -> Result<pb::ProbeResponse, PeerError> {
        let identity = Some(self.identity(peer_id));
        let request = pb::ProbeRequest { identity, is_quick: true, ..Default::default() };
        Ok(self.client(peer_id, Purpose::Request).await?.probe(request).await?.into_inner())
    }

    /// Whether a peer responds, and reports no fault of its own.
    pub async fn is_serving(&self, peer_id: u64) -> bool {
        self.quick_probe(peer_id).await.is_ok_and(|probe| probe.is_serving)
    }

    /// Runs a query on the leader's state machine. `None` if it could not confirm its leadership.
    pub async fn query(&self, leader_id: u64, query: Bytes) -> Result<Option<Bytes>, PeerError> {
        let request =
            pb::QueryRequest { identity: Some(self.identity(leader_id)), query, applied_index: 0 };
        let response =
            self.client(leader_id, Purpose::Request).await?.query(request).await?.into_inner();
        Ok(response.answered.then_some(response.answer))
    }

    /// Runs a query on a peer's local state (`LocalQueries`). `None` if it has no result.
    pub async fn local_query(
        &self,
        peer_id: u64,
        query: Bytes,
        applied_index: u64,
    ) -> Result<Option<Bytes>, PeerError> {
        let request =
            pb::QueryRequest { identity: Some(self.identity(peer_id)), query, applied_index };
        let response =
            self.client(peer_id, Purpose::Request).await?.local_query(request).await?.into_inner();
        Ok(response.answered.then_some(response.answer))
    }

    /// Asks the leader to change the membership.
    pub async fn change_membership(
        &self,
        leader_id: u64,
        change: pb::change_membership_request::Change,
    ) -> Result<pb::ChangeMembershipResponse, PeerError> {
        let request = pb::ChangeMembershipRequest {
            identity: Some(self.identity(leader_id)),
            change: Some(change),
        };
        let response =
            self.client(leader_id, Purpose::Request).await?.change_membership(request).await?;
        Ok(response.into_inner())
    }

    /// Asks the leader to transfer leadership to member `target_id`.
    pub async fn move_leader(&self, leader_id: u64, target_id: u64) -> Result<(), MoveLeaderError> {
        let failed = |error: PeerError| MoveLeaderError::NotForwarded(error.to_string());
        let request = pb::MoveLeaderRequest { identity: Some(self.identity(leader_id)), target_id };
        let mut client = self.client(leader_id, Purpose::Request).await.map_err(failed)?;
        match client.move_leader(request).await.map(|response| response.into_inner().outcome()) {
            Ok(MoveOutcome::Moved) => Ok(()),
            Ok(MoveOutcome::TimedOut) => Err(MoveLeaderError::TimedOut),
            Ok(MoveOutcome::NotLeader) => Err(MoveLeaderError::NotLeader),
            Ok(MoveOutcome::BadTransferee) => Err(MoveLeaderError::BadTransferee),
            Err(status) => Err(failed(status.into())),
        }
    }

    /// Drops the connections to removed members.
    pub fn retain(&self, membership: &StoredMembership) {
        let is_member = |id: u64| membership.get_node(&id).is_some();
        self.links.lock().retain(|id, _| is_member(*id));
        self.heartbeats.retain(is_member);
        self.proposals.retain(is_member);
        self.read_indexes.retain(is_member);
        self.states.lock().retain(|id, _| is_member(*id));
    }

    pub fn identity(&self, to_member_id: u64) -> pb::Identity {
        let membership = self.status.members.latest();
        let receiver = membership.get_node(&to_member_id).map(Member::attributes);
        pb::Identity {
            history: self.history(),
            expected_incarnation: receiver
                .map(|it| it.data_incarnation.clone())
                .unwrap_or_default(),
            cluster_id: self.own.cluster_id,
            from_member_id: self.own.member_id,
            to_member_id,
            data_incarnation: bytes::Bytes::copy_from_slice(&self.own.data_incarnation),
            clock_ms: self.timestamps.clock_ms(),
            heard_clock_ms: self.timestamps.heard_ms(to_member_id),
        }
    }

    /// Opens the connections to a leader before a client needs them. Returns whether that has failed,
    /// so that the leader should open a tunnel.
    pub(crate) fn follow(&self, leader_id: u64) -> bool {
        let Ok(leader) = self.member(leader_id) else { return false };
        self.link(leader_id).follow(|| self.callee(leader_id, &leader))
    }

    fn member(&self, member_id: u64) -> Result<Member, PeerError> {
        let membership = self.status.members.latest();
        membership.get_node(&member_id).cloned().ok_or(PeerError::Unknown(member_id))
    }

    fn callee(&self, member_id: u64, member: &Member) -> Callee {
        (Url::parse_valid(&member.attributes().peer_urls), self.identity(member_id))
    }

    fn link(&self, member_id: u64) -> Arc<Link> {
        let mut links = self.links.lock();
        let new = || Arc::new(Link::new(self.connector.clone()));
        links.entry(member_id).or_insert_with(new).clone()
    }

    async fn client(
        &self,
        member_id: u64,
        purpose: Purpose,
    ) -> Result<PeerClient<Channel>, PeerError> {
        Ok(self.channel(member_id, &self.member(member_id)?, purpose).await?.peer_client())
    }

    async fn channel(
        &self,
        member_id: u64,
        member: &Member,
        purpose: Purpose,
    ) -> Result<Channel, DialError> {
        // Requests go on, so that this member learns when the peer is upgraded.
        if purpose != Purpose::Request {
            self.state(member_id).check_release()?;
        }
        let link = self.link(member_id);
        link.check_move(&member.attributes().peer_urls, || self.callee(member_id, member));
        match link.channel(purpose) {
            Some(channel) => Ok(channel),
            None => link.dial(purpose, self.callee(member_id, member)).await,
        }
    }
}

/// The first release lacks the request, and so reports nothing. A member that is still taking over from etcd
/// lacks all requests between peers, which says nothing about its release.
pub(crate) async fn describe(
    mut client: PeerClient<Channel>,
    identity: pb::Identity,
) -> Result<pb::DescribeResponse, PeerError> {
    let identity = Some(identity);
    match client.describe(pb::DescribeRequest { identity: identity.clone() }).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            client.digests(pb::DigestsRequest { identity, indices: Vec::new() }).await?;
            Ok(Default::default())
        }
        Err(status) => Err(status.into()),
    }
}
