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

/// Built by [`ConsensusBuilder`](super::ConsensusBuilder).
pub struct Consensus {
    pub(super) raft: Raft,
    pub(super) confirmer: Arc<LeadershipCheck>,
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
            confirmer: self.confirmer.clone(),
            peers: self.peers.clone(),
            progress: self.progress.clone(),
        }
    }

    /// Waits until the membership has this member's name and URLs. For one caller only.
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
        let this = self.clone();
        let asking = self.runtime.spawn(async move {
            // Of no entries: any answer will do.
            let asked = this.peers.digests(id, &[]);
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
        let this = self.clone();
        let changing = self.runtime.spawn(async move {
            let deadline = this.request_timeout;
            let made = async {
                loop {
                    match this.attempt_change(&change).await? {
                        Attempt::NotNow => tokio::time::sleep(CHANGE_RETRY_DELAY).await,
                        Attempt::Refused(refused) => return Err(ChangeError::Refused(refused)),
                        Attempt::Unknown => return Err(ProposeError::LeaderLost.into()),
                        Attempt::Changed(changed) => return Ok(changed),
                    }
                }
            };
            let made = tokio::time::timeout(deadline, made).await;
            let changed = made.map_err(|_| ChangeError::from(ProposeError::TimedOut))??;
            let settled = async {
                tokio::select! {
                    () = this.progress.wait_applied(changed.log_index) => {}
                    // A member that is removed may never come to apply it.
                    _ = this.progress.wait_expelled() => {}
                }
            };
            drop(tokio::time::timeout(this.election_timeout, settled).await);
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
                    tracing::warn!(error = %error, "cannot forward a change of the membership");
                    ProposeError::ConnectionLost.into()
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
        let this = self.clone();
        let moving = self.runtime.spawn(async move {
            // A leader that hands over serves nobody meanwhile: not to one that will not answer.
            if !this.membership.is_in_touch(to) {
                return false;
            }
            let mut metrics = this.raft.server_metrics();
            if !this.membership.transfer(to, this.request_timeout).await {
                return false;
            }
            let taken = async {
                while metrics.borrow_watched().current_leader != Some(to) {
                    if metrics.changed().await.is_err() {
                        return;
                    }
                }
            };
            tokio::time::timeout(this.request_timeout, taken).await.is_ok()
        });
        match moving.await {
            Ok(true) => Ok(()),
            _ => Err(MoveLeaderError::TimedOut),
        }
    }

    /// Hands the leadership over if this member has it: out of service, it cannot do a leader's errands. To be called
    /// again as long as it is: whoever is to take over may miss its chance, and an election can bring the leadership back.
    pub async fn hand_over(&self) {
        if self.raft.is_leader()
            && let Some(successor) = self.membership.successor()
            && let Err(error) = self.raft.trigger().transfer_leader(successor).await
        {
            tracing::warn!(error = %error, "the leadership cannot be handed over");
        }
    }

    /// Waits until this member cannot go on, or is removed from the cluster. Never returns while all is well.
    pub async fn ended(&self) -> ExitReason {
        tokio::select! {
            reason = self.progress.wait_failure() => ExitReason::Failed(reason),
            why = self.progress.wait_expelled() => match why {
                EvictionReason::Removed => ExitReason::Removed,
                EvictionReason::LostData => ExitReason::Failed(LOST_DATA.to_owned()),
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

    /// Keeps `progress` level with what openraft publishes: what changes seldom when it changes, the rest, which changes
    /// with every entry, in its own time.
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
    pub(super) async fn notice_expulsion(self: Arc<Self>) {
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
    async fn ask_for_expulsion(&self) -> Option<EvictionReason> {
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
