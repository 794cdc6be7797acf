//! A running Raft member, as the rest of the server sees it.
//!
//! Its tasks live on the Raft runtime. Methods that talk to peers run there, whichever thread
//! calls them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb::StatusResponse;
use proto::instar::peer::{LoadRequest, LoadResponse};
use proto::instar::v1::{RoundTrips, ServingState};
use tokio::sync::{Notify, mpsc, oneshot};

use super::config::RaftOptions;
use super::error::{ExitReason, MoveLeaderError, ProposeError};
use super::membership::{MemberRecord, MembershipChange};
use super::placement::probe;
use super::read::leader_client::LeaderClient;
use super::reconfigure::changer::{Attempt, ChangeError, MembershipChanger};
use super::reconfigure::wire::{attempt_from_pb, change_to_pb};
use super::repair::{self, RepairError};
use super::state_machine::Raft;
use super::status::{EvictionReason, MemberStatus};
use super::temporary_file::TemporaryFile;
use super::transport::client::{PeerError, Peers};
use crate::limits;

/// The delay before retrying a membership change that could not be proposed.
const CHANGE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Built by [`ConsensusBuilder`](super::ConsensusBuilder).
pub struct Consensus {
    raft: Raft,
    leader: LeaderClient,
    runtime: tokio::runtime::Handle,
    own_id: u64,
    status: Arc<MemberStatus>,
    peers: Arc<Peers>,
    membership: Arc<MembershipChanger>,
    /// Asks the proposer to report when it holds no proposal.
    drains: mpsc::Sender<oneshot::Sender<()>>,
    /// Notified once the membership has this member's name and URLs.
    published: Arc<Notify>,
    election_timeout: Duration,
    request_timeout: Duration,
    /// With `--auto-join` no operator checks the membership, and a rolling restart goes on as soon as
    /// this member is ready. Two voters of three would not survive that.
    is_ready_only_with_vote: bool,
}

impl Consensus {
    /// Must be called on the Raft runtime.
    pub(super) fn new(
        leader: LeaderClient,
        membership: Arc<MembershipChanger>,
        drains: mpsc::Sender<oneshot::Sender<()>>,
        published: Arc<Notify>,
        options: &RaftOptions,
    ) -> Self {
        let peers = leader.peers().clone();
        Self {
            raft: leader.raft().clone(),
            leader,
            runtime: tokio::runtime::Handle::current(),
            own_id: peers.own_id(),
            status: peers.status().clone(),
            election_timeout: peers.election_timeout(),
            peers,
            membership,
            drains,
            published,
            request_timeout: options.request_timeout,
            is_ready_only_with_vote: options.auto_join.is_some(),
        }
    }

    /// A client for requests that only the leader can serve.
    pub fn leader_client(&self) -> LeaderClient {
        self.leader.clone()
    }

    /// Fetches a peer's state to replace this member's damaged one.
    ///
    /// # Errors
    /// Every error except `Alone` can be retried.
    pub async fn fetch_replacement(&self) -> Result<(TemporaryFile, u64), RepairError> {
        repair::fetch_replacement(&self.peers).await
    }

    pub fn member_id(&self) -> u64 {
        self.own_id
    }

    pub fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// Waits until the membership has this member's name and URLs. Supports one caller only.
    pub async fn wait_published(&self) {
        self.published.notified().await;
    }

    /// Waits until this member has its vote, if its readiness depends on that.
    pub async fn wait_vote(&self) {
        loop {
            let applied_index = self.status.indices.applied();
            if !self.lacks_vote() {
                return;
            }
            self.status.indices.wait_applied(applied_index + 1).await;
        }
    }

    fn lacks_vote(&self) -> bool {
        self.is_ready_only_with_vote && self.status.members.awaits_vote(self.own_id)
    }

    /// What this member waits for before it can be ready, as a message for the operator.
    pub fn awaited(&self) -> Option<String> {
        match self.status.awaited.load().as_deref() {
            Some(awaited) if self.leader_id().is_none() => Some(awaited.to_string()),
            _ if self.lacks_vote() => {
                Some("this member is catching up, and has no vote yet".to_owned())
            }
            _ => None,
        }
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn membership_changer(&self) -> &MembershipChanger {
        &self.membership
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn openraft(&self) -> &Raft {
        &self.raft
    }

    /// This member's estimate of the replicated time.
    pub fn time_ms(&self) -> u64 {
        self.status.clock.now_ms()
    }

    pub fn clock(&self) -> crate::clock::ClockReading {
        self.status.clock.read()
    }

    /// The current leader. `None` if this member has lost contact with it, or cannot follow it.
    pub fn leader_id(&self) -> Option<u64> {
        if self.status.service.serving().cannot_follow().is_some() {
            return None;
        }
        self.peers.live_leader()
    }

    /// Whether this member is a non-voting learner.
    pub fn is_learner(&self) -> bool {
        self.status.members.is_learner()
    }

    /// The members as of the last entry applied on this member.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.status.members.applied().records()
    }

    /// Whether a member responds to a probe. Always true for this member.
    pub async fn is_responding(self: &Arc<Self>, id: u64) -> bool {
        if id == self.own_id {
            return true;
        }
        let peers = self.peers.clone();
        let ping = async move { peers.digests(id, &[]).await };
        self.ask_peer(id, limits::PEER_PROBE_TIMEOUT, ping).await.is_ok()
    }

    /// Asks a peer for its status, with a short timeout.
    pub async fn peer_status(&self, id: u64) -> Result<(StatusResponse, ServingState), PeerError> {
        let peers = self.peers.clone();
        let request = async move {
            let (status, probe) = tokio::try_join!(peers.status_of(id), peers.quick_probe(id))?;
            Ok((status, probe.serving()))
        };
        self.ask_peer(id, limits::PEER_STATUS_TIMEOUT, request).await
    }

    /// The state of a member, which may be this one. `Unknown` if it does not report one in time.
    pub async fn serving_state(&self, id: u64) -> ServingState {
        if id == self.own_id {
            return self.status.service.state();
        }
        let peers = self.peers.clone();
        let probe = async move { peers.quick_probe(id).await };
        let probe = self.ask_peer(id, limits::PEER_PROBE_TIMEOUT, probe).await;
        probe.unwrap_or_default().serving()
    }

    /// Asks a peer for its load, with a timeout.
    pub async fn peer_load(
        &self,
        id: u64,
        request: LoadRequest,
    ) -> Result<LoadResponse, PeerError> {
        let peers = self.peers.clone();
        self.ask_peer(
            id,
            limits::PEER_LOAD_TIMEOUT,
            async move { peers.load_of(id, request).await },
        )
        .await
    }

    /// Makes a member, which may be this one, measure its round trips. `None` if it does not.
    pub async fn round_trips(&self, id: u64, with_large_probe: bool) -> Option<RoundTrips> {
        let (peers, raft) = (self.peers.clone(), self.raft.clone());
        let probe = async move { probe::for_client(&peers, &raft, id, with_large_probe).await };
        // The task is cancelled only at shutdown.
        self.runtime.spawn(probe).await.ok()?
    }

    /// Runs a request on Raft's runtime, which has the connections.
    async fn ask_peer<T: Send + 'static>(
        &self,
        id: u64,
        limit: Duration,
        request: impl Future<Output = Result<T, PeerError>> + Send + 'static,
    ) -> Result<T, PeerError> {
        let limit = self.peers.timeout_for(id, limit);
        let request = async move { tokio::time::timeout(limit, request).await.ok() };
        // The task is cancelled only at shutdown.
        let response = self.runtime.spawn(request).await.unwrap_or_default();
        response.unwrap_or(Err(PeerError::TimedOut(limit)))
    }

    /// Changes the membership, forwarding to the leader if necessary, and waits until the change is
    /// applied on this member. The change continues if the caller is cancelled.
    pub async fn change_membership(
        self: &Arc<Self>,
        change: MembershipChange,
    ) -> Result<Vec<MemberRecord>, ChangeError> {
        let this = self.clone();
        let changing = self.runtime.spawn(async move {
            let deadline = this.request_timeout;
            let attempts = async {
                loop {
                    match this.attempt_change(&change).await? {
                        Attempt::NotNow => tokio::time::sleep(CHANGE_RETRY_DELAY).await,
                        Attempt::Rejected(rejected) => return Err(ChangeError::Rejected(rejected)),
                        Attempt::Unknown => return Err(ProposeError::LeaderLost.into()),
                        Attempt::Changed(changed) => return Ok(changed),
                    }
                }
            };
            let attempts = tokio::time::timeout(deadline, attempts).await;
            let changed = attempts.map_err(|_| ChangeError::from(ProposeError::TimedOut))??;
            let applied = async {
                tokio::select! {
                    () = this.status.indices.wait_applied(changed.log_index) => {}
                    // A removed member may never apply its own removal.
                    _ = this.status.exit.wait_evicted() => {}
                }
            };
            drop(tokio::time::timeout(this.election_timeout, applied).await);
            Ok(changed.members)
        });
        changing.await.map_err(|_| ProposeError::Stopped)?
    }

    async fn attempt_change(&self, change: &MembershipChange) -> Result<Attempt, ChangeError> {
        match self.status.leader.id() {
            _ if self.raft.is_leader() => Ok(self.membership.change(change).await),
            Some(leader_id) if leader_id != self.own_id => {
                match self.peers.change_membership(leader_id, change_to_pb(change)).await {
                    Ok(response) => Ok(attempt_from_pb(response)),
                    Err(error) if error.was_never_sent() => Ok(Attempt::NotNow),
                    Err(error) => {
                        tracing::warn!(%error, "cannot forward a membership change to the leader");
                        Err(ProposeError::ConnectionLost.into())
                    }
                }
            }
            _ => Ok(Attempt::NotNow),
        }
    }

    /// Transfers leadership to member `to`, and waits until it leads. Only the leader can. The
    /// transfer continues if the caller is cancelled.
    pub async fn move_leader(&self, to: u64) -> Result<(), MoveLeaderError> {
        let membership = self.membership.clone();
        let timeout = self.request_timeout;
        let moving = self.runtime.spawn(async move { membership.move_leader(to, timeout).await });
        moving.await.unwrap_or(Err(MoveLeaderError::TimedOut))
    }

    /// Like [`Self::move_leader`], but a follower forwards the request to the leader.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), MoveLeaderError> {
        let leader_id = self.leader_id().ok_or(MoveLeaderError::NoLeader)?;
        if leader_id == self.own_id {
            return self.move_leader(to).await;
        }
        let peers = self.peers.clone();
        let limit = self.request_timeout;
        let request =
            async move { tokio::time::timeout(limit, peers.move_leader(leader_id, to)).await };
        match self.runtime.spawn(request).await {
            // The leader has changed since.
            Ok(Ok(Err(MoveLeaderError::NotLeader))) => Err(MoveLeaderError::NoLeader),
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(MoveLeaderError::TimedOut),
        }
    }

    /// Starts a leadership transfer if this member leads, without waiting for it.
    ///
    /// An out-of-service member cannot run leader tasks, and must call this repeatedly: the
    /// transfer may fail, or a later election may return leadership to it.
    pub async fn start_leadership_transfer(&self) {
        if self.raft.is_leader()
            && let Some(successor) = self.membership.successor()
            && let Err(error) = self.raft.trigger().transfer_leader(successor).await
        {
            tracing::warn!(error = %error, "cannot transfer leadership");
        }
    }

    /// Waits until this member fails or is removed from the cluster.
    pub async fn wait_exit(&self) -> ExitReason {
        tokio::select! {
            reason = self.status.exit.wait_failure() => ExitReason::Failed(reason),
            reason = self.status.exit.wait_evicted() => match reason {
                EvictionReason::Removed => ExitReason::Removed,
                EvictionReason::RemovedByForce => ExitReason::RemovedByForce,
                EvictionReason::LostData => ExitReason::Disowned,
                EvictionReason::LostEntry(index) => ExitReason::LostEntry(index),
                EvictionReason::HasLostWrites { leader_committed } => {
                    ExitReason::HasLostWrites { leader_committed }
                }
                EvictionReason::NeverJoined => ExitReason::NeverJoined,
            },
        }
    }

    /// Transfers leadership if this member leads, then stops Raft.
    pub async fn stop(&self) {
        let began = Instant::now();
        if self.raft.is_leader()
            && let Some(successor) = self.successor_at_stop().await
        {
            let timeout = self.peers.timeout_for(successor, limits::STOP_TRANSFER);
            let timeout = timeout.saturating_sub(began.elapsed());
            if self.membership.transfer(successor, timeout).await {
                self.drain_proposals(successor).await
            } else {
                tracing::warn!("leadership transfer timed out; an election will follow")
            }
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(error = %error, "raft did not shut down cleanly");
        }
    }

    /// The voter of the highest priority may have stopped just before this member, so it is asked.
    async fn successor_at_stop(&self) -> Option<u64> {
        let preferred = self.membership.preferred_successor()?;
        let fallback = self.membership.successor()?;
        let serves = tokio::time::timeout(limits::STOP_PROBE, self.peers.is_serving(preferred));
        Some(if preferred == fallback || serves.await == Ok(true) { preferred } else { fallback })
    }

    /// Waits until held proposals reach the new leader. Followers may have forwarded them here
    /// during the transfer, and will not retry them.
    async fn drain_proposals(&self, successor: u64) {
        let (request, drained) = oneshot::channel();
        let draining = async { self.drains.send(request).await.is_ok() && drained.await.is_ok() };
        if tokio::time::timeout(self.peers.timeout_for(successor, limits::STOP_PROPOSALS), draining)
            .await
            != Ok(true)
        {
            tracing::warn!("stopping with proposals in flight; their clients may time out");
        }
    }
}
