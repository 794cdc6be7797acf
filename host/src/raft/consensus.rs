//! A running Raft member, as the rest of the server sees it.
//!
//! Its tasks live on the Raft runtime. Methods that talk to peers run there, whichever thread
//! calls them.

use std::sync::Arc;
use std::time::Duration;

use instar_config::{limits, logging};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::{Notify, mpsc, oneshot};

use super::clock::ReplicatedClock;
use super::election::driver::Elections;
use super::error::{ExitReason, MoveLeaderError, ProposeError};
use super::log::flush_callbacks::FlushCallbacks;
use super::membership::{MemberRecord, MembershipChange};
use super::read::leader_client::LeaderClient;
use super::read::leadership_check::LeadershipCheck;
use super::reconfigure::changer::{Attempt, ChangeError, MembershipChanger, is_leaving};
use super::state_machine::Raft;
use super::status::{EvictionReason, MemberStatus};
use super::transport::client::Peers;
use super::types::{Member, StoredMembership};

/// How often a member retries publishing its name and URLs.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
/// The retry interval once only attributes that an older leader does not know are missing.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying a membership change that could not be proposed.
const CHANGE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How often a member that is about to be removed asks its peers whether it has been.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

const LOST_DATA: &str = "it has lost its data since it joined, including its votes and acknowledged entries; remove it \
 from the cluster and add it as a new member. If it was restored from a backup, another member \
 still has the old data: restore all members, with a new --initial-cluster-token";

/// Built by [`ConsensusBuilder`](super::ConsensusBuilder).
pub struct Consensus {
    pub(super) raft: Raft,
    pub(super) leadership_check: Arc<LeadershipCheck>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) own_id: u64,
    pub(super) progress: Arc<MemberStatus>,
    pub(super) clock: Arc<ReplicatedClock>,
    pub(super) peers: Arc<Peers>,
    pub(super) membership: Arc<MembershipChanger>,
    /// Asks the proposer to report when it holds no proposal.
    pub(super) drains: mpsc::Sender<oneshot::Sender<()>>,
    /// Notified once the membership has this member's name and URLs.
    pub(super) published: Notify,
    pub(super) election_timeout: Duration,
    pub(super) request_timeout: Duration,
}

impl Consensus {
    pub fn member_id(&self) -> u64 {
        self.own_id
    }

    pub fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    pub fn peers(&self) -> &Arc<Peers> {
        &self.peers
    }

    /// A client for requests that only the leader can answer.
    pub fn leader_client(&self) -> LeaderClient {
        LeaderClient {
            raft: self.raft.clone(),
            leadership_check: self.leadership_check.clone(),
            peers: self.peers.clone(),
            progress: self.progress.clone(),
        }
    }

    /// Waits until the membership has this member's name and URLs. Supports one caller only.
    pub async fn wait_published(&self) {
        self.published.notified().await;
    }

    #[cfg(test)]
    pub(crate) fn membership_changer(&self) -> &MembershipChanger {
        &self.membership
    }

    #[cfg(test)]
    pub(crate) fn openraft(&self) -> &Raft {
        &self.raft
    }

    /// This member's estimate of the replicated time.
    pub fn time_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// The current leader. `None` if this member has lost contact with it, or cannot follow it
    /// because its own disk is stalled.
    pub fn leader_id(&self) -> Option<u64> {
        let can_follow = self.progress.is_leader() || self.progress.disk.stall().is_none();
        self.progress.leader_id_within(self.election_timeout * 3).filter(|_| can_follow)
    }

    /// Whether this member is a non-voting learner.
    pub fn is_learner(&self) -> bool {
        self.progress.is_learner()
    }

    /// The members as of the last entry applied on this member.
    pub fn members(&self) -> Vec<MemberRecord> {
        self.progress.applied_membership().records()
    }

    /// Whether a member responds to a probe. Always true for this member.
    pub async fn is_answering(self: &Arc<Self>, id: u64) -> bool {
        if id == self.own_id {
            return true;
        }
        let this = self.clone();
        let probe = self.runtime.spawn(async move {
            // An empty digest request serves as a ping.
            let response = this.peers.digests(id, &[]);
            matches!(tokio::time::timeout(limits::PEER_ANSWER, response).await, Ok(Ok(_)))
        });
        probe.await.unwrap_or(false)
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
                        Attempt::Refused(refused) => return Err(ChangeError::Refused(refused)),
                        Attempt::Unknown => return Err(ProposeError::LeaderLost.into()),
                        Attempt::Changed(changed) => return Ok(changed),
                    }
                }
            };
            let attempts = tokio::time::timeout(deadline, attempts).await;
            let changed = attempts.map_err(|_| ChangeError::from(ProposeError::TimedOut))??;
            let applied = async {
                tokio::select! {
                    () = this.progress.wait_applied(changed.log_index) => {}
                    // A removed member may never apply its own removal.
                    _ = this.progress.wait_evicted() => {}
                }
            };
            drop(tokio::time::timeout(this.election_timeout, applied).await);
            Ok(changed.members)
        });
        changing.await.map_err(|_| ProposeError::Stopped)?
    }

    async fn attempt_change(&self, change: &MembershipChange) -> Result<Attempt, ChangeError> {
        match self.progress.leader_id() {
            _ if self.raft.is_leader() => Ok(self.membership.change(change).await),
            Some(leader_id) if leader_id != self.own_id => {
                let attempt = self.peers.change_membership(leader_id, change).await;
                attempt.map_err(|error| {
                    tracing::warn!(error = %error, "cannot forward a membership change to the leader");
                    ProposeError::ConnectionLost.into()
                })
            }
            _ => Ok(Attempt::NotNow),
        }
    }

    /// Transfers leadership to member `to`, and waits until it leads.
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
        let this = self.clone();
        let moving = self.runtime.spawn(async move {
            // A leader serves no requests during a transfer, so fail early if the target is
            // unreachable.
            if !this.membership.is_active(to) {
                return false;
            }
            let mut metrics = this.raft.server_metrics();
            if !this.membership.transfer(to, this.request_timeout).await {
                return false;
            }
            let elected = async {
                while metrics.borrow_watched().current_leader != Some(to) {
                    if metrics.changed().await.is_err() {
                        return;
                    }
                }
            };
            tokio::time::timeout(this.request_timeout, elected).await.is_ok()
        });
        match moving.await {
            Ok(true) => Ok(()),
            _ => Err(MoveLeaderError::TimedOut),
        }
    }

    /// Starts a leadership transfer if this member leads, without waiting for it.
    ///
    /// An out-of-service member cannot run leader tasks, and must call this repeatedly: the
    /// transfer may fail, or a later election may return leadership to it.
    pub async fn hand_over(&self) {
        if self.raft.is_leader()
            && let Some(successor) = self.membership.successor()
            && let Err(error) = self.raft.trigger().transfer_leader(successor).await
        {
            tracing::warn!(error = %error, "cannot transfer leadership");
        }
    }

    /// Waits until this member fails or is removed from the cluster.
    pub async fn ended(&self) -> ExitReason {
        tokio::select! {
            reason = self.progress.wait_failure() => ExitReason::Failed(reason),
            reason = self.progress.wait_evicted() => match reason {
                EvictionReason::Removed => ExitReason::Removed,
                EvictionReason::LostData => ExitReason::Failed(LOST_DATA.to_owned()),
            },
        }
    }

    /// Transfers leadership if this member leads, then stops Raft.
    pub async fn stop(&self) {
        if self.raft.is_leader()
            && let Some(successor) = self.membership.successor()
        {
            match self.membership.transfer(successor, limits::STOP_TRANSFER).await {
                true => self.drain_proposals().await,
                false => {
                    tracing::warn!("leadership transfer timed out; an election will follow")
                }
            }
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(error = %error, "raft did not shut down cleanly");
        }
    }

    /// Waits until held proposals reach the new leader. Followers may have forwarded them here
    /// during the transfer, and will not retry them.
    async fn drain_proposals(&self) {
        let (request, drained) = oneshot::channel();
        let draining = async { self.drains.send(request).await.is_ok() && drained.await.is_ok() };
        if tokio::time::timeout(limits::STOP_PROPOSALS, draining).await != Ok(true) {
            tracing::warn!("stopping with proposals in flight; their clients may time out");
        }
    }

    /// Copies openraft's metrics into [`MemberStatus`]. Leader, term and membership are copied when
    /// they change. The commit index changes with every entry, so it is sampled.
    pub(super) async fn follow_metrics(
        self: Arc<Self>,
        flushes: Arc<FlushCallbacks>,
        elections: Arc<Elections>,
    ) {
        let mut changes = self.raft.server_metrics();
        let mut ticks = tokio::time::interval(self.election_timeout / 10);
        let metrics = self.raft.metrics();
        let mut last = None;
        loop {
            let current = {
                let current = changes.borrow_and_update();
                self.update_membership(&current.membership_config);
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
                tracing::info!(term, leader, leads, "leader or term changed");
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
                // The server metrics close without a reason. The full metrics have it, unless Raft
                // panicked.
                changed = changes.changed() => if changed.is_err() {
                    let running = metrics.borrow_watched().running_state.clone();
                    let reason = running.err().map(|fatal| fatal.to_string());
                    return self.progress.fail(reason.unwrap_or("raft has stopped".to_owned()));
                },
                _ = ticks.tick() => {}
            }
        }
    }

    fn update_membership(self: &Arc<Self>, membership: &Arc<StoredMembership>) {
        let is_new = membership.log_id() != self.progress.membership().log_id();
        if is_new {
            self.peers.retain(membership);
        }
        self.progress.set_membership(membership.clone());
        if is_new && is_leaving(membership, self.own_id) {
            tokio::spawn(self.clone().poll_for_removal());
        }
        let own = membership.get_node(&self.own_id);
        self.progress.set_learner(own.is_some_and(|own| own.attributes().is_learner));
    }

    /// While no leader is heard from, asks the peers whether this member was evicted.
    pub(super) async fn detect_eviction(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(self.election_timeout);
        loop {
            ticks.tick().await;
            if self.progress.leader_id_within(self.election_timeout * 2).is_some() {
                continue;
            }
            if let Some(reason) = self.check_eviction().await {
                return self.progress.set_expelled(reason);
            }
        }
    }

    /// Polls the peers for this member's removal. A voter never receives the entry that removes it,
    /// only the joint configuration before it. Polling stops when `detect_eviction` takes over.
    async fn poll_for_removal(self: Arc<Self>) {
        let probe = async {
            loop {
                if let Some(reason) = self.check_eviction().await {
                    return reason;
                }
                tokio::time::sleep(REMOVAL_POLL_INTERVAL).await;
            }
        };
        if let Ok(reason) = tokio::time::timeout(self.election_timeout * 2, probe).await {
            self.progress.set_expelled(reason);
        }
    }

    /// Asks each peer whether this member was evicted. `None` if no peer says so.
    async fn check_eviction(&self) -> Option<EvictionReason> {
        let membership = self.progress.membership();
        let others = membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.own_id);
        for id in others {
            // An empty digest request: only a rejection is of interest.
            let response = tokio::time::timeout(self.election_timeout, self.peers.digests(id, &[]));
            if let Ok(Err(error)) = response.await
                && let Some(reason) = error.eviction()
            {
                return Some(reason);
            }
        }
        None
    }

    /// Retries until the membership has this member's attributes. An older leader drops attributes
    /// that it does not know; a later leader will store them, and readiness does not wait for that.
    pub(super) async fn publish(self: Arc<Self>, own: Member) {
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
                pause = REPUBLISH_INTERVAL;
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
            // Time out, because the leader may change, and this member is not ready until one
            // responds.
            drop(tokio::time::timeout(self.request_timeout, publishing).await);
            tokio::time::sleep(pause).await;
        }
    }
}
