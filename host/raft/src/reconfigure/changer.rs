//! Executes membership changes on the leader, one at a time, and transfers leadership.
//!
//! A change adds or removes at most one voter, so openraft makes it in one log entry, without joint
//! consensus. That is safe because openraft first commits an entry of the leader's term. The leader also
//! finishes incomplete changes: it promotes new voters that have caught up, and ends a joint configuration,
//! which only a leader of an older release can have begun.
//!
//! A new voter is a Raft learner until it has caught up and published the ID of its data directory (its data
//! incarnation), so that adding it costs neither availability nor safety.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use instar_config::logging;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant, Precondition, RaftMetrics, ServerState};
use proto::instar::v1::ServingState;
use thiserror::Error;
use tokio::sync::Mutex;

use crate::error::{MoveLeaderError, ProposeError};
use crate::limits;
use crate::membership::{
    ChangePolicy, ChangeRejected, ClusterView, MemberRecord, MembershipChange, records,
};
use crate::state_machine::Raft;
use crate::status::MemberStatus;
use crate::transport::client::Peers;
use crate::types::{Member, MemberAttributes, StoredMembership, TypeConfig, priority};

/// How often the leader tries to finish an incomplete change.
const RESUME_INTERVAL: Duration = Duration::from_millis(50);

/// A completed change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// All members after the change.
    pub members: Vec<MemberRecord>,
    pub log_index: u64,
}

/// Why a change failed, or has an unknown outcome.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ChangeError {
    #[error(transparent)]
    Rejected(#[from] ChangeRejected),
    #[error(transparent)]
    Request(#[from] ProposeError),
}

/// The outcome of one attempt at a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    Changed(Changed),
    Rejected(ChangeRejected),
    /// Nothing was proposed: this member is not the leader, or another change is in progress.
    NotNow,
    /// The change may or may not have been made.
    Unknown,
}

/// All membership changes go through this type.
pub struct MembershipChanger {
    own_id: u64,
    raft: Raft,
    peers: Arc<Peers>,
    status: Arc<MemberStatus>,
    policy: ChangePolicy,
    /// A member that has not responded for this long counts as down.
    contact_timeout: Duration,
    change_lock: Mutex<()>,
}

pub(crate) type Changes = ChangeMembers<u64, Member>;
type Metrics = RaftMetrics<TypeConfig>;

impl MembershipChanger {
    pub fn new(raft: Raft, peers: Arc<Peers>, policy: ChangePolicy) -> Self {
        Self {
            own_id: peers.own_id(),
            raft,
            status: peers.status().clone(),
            policy,
            contact_timeout: peers.election_timeout(),
            peers,
            change_lock: Mutex::default(),
        }
    }

    /// Attempts a change. The caller must set a timeout, because this waits for a quorum.
    pub async fn change(&self, change: &MembershipChange) -> Attempt {
        let _guard = self.change_lock.lock().await;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(settled) = self.settled(&metrics) else { return Attempt::NotNow };
        if let Err(rejected) = self.check(change, &settled, &metrics) {
            return Attempt::Rejected(rejected);
        }
        if *change == (MembershipChange::Remove { id: self.own_id })
            && self.transfer_before_removal().await
        {
            return Attempt::NotNow;
        }
        let Some(changes) = to_openraft_changes(change, &settled) else {
            return Attempt::Rejected(ChangeRejected::MemberNotFound);
        };
        let attempt = self.propose(changes, &settled).await;
        if let Attempt::Changed(changed) = &attempt {
            tracing::info!(change = ?change, index = changed.log_index, "changed the membership");
            if let MembershipChange::Promote { id } = change {
                instar_metrics::metrics().operations.learners_promoted.inc();
                self.promote_to_voter(*id).await;
            }
        }
        attempt
    }

    /// Makes the changes that `plan` derives from the current membership. `None` changes nothing.
    pub(crate) async fn change_with(
        &self,
        plan: impl FnOnce(&StoredMembership) -> Option<Changes>,
    ) -> Attempt {
        let _guard = self.change_lock.lock().await;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(settled) = self.settled(&metrics) else { return Attempt::NotNow };
        match plan(&settled) {
            Some(changes) => self.propose(changes, &settled).await,
            None => Attempt::NotNow,
        }
    }

    /// Stores the attributes that a member publishes. Its peer URLs and role are kept, so a member
    /// cannot move or promote itself this way.
    ///
    /// Returns false if this member is not the leader or the change failed. The publisher then
    /// retries.
    pub async fn set_attributes(&self, id: u64, published: Member) -> bool {
        let _guard = self.change_lock.lock().await;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(settled) = self.settled(&metrics) else { return false };
        let Some(known) = settled.get_node(&id) else { return false };
        let member = Member::new(MemberAttributes {
            peer_urls: known.attributes().peer_urls.clone(),
            is_learner: known.attributes().is_learner,
            is_replica: known.attributes().is_replica,
            ..published.attributes().clone()
        });
        if *known == member {
            return true;
        }
        let changes = ChangeMembers::SetNodes(BTreeMap::from([(id, member)]));
        matches!(self.propose(changes, &settled).await, Attempt::Changed(_))
    }

    /// Finishes incomplete changes until Raft stops. Runs on the Raft runtime.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.raft.server_metrics();
        loop {
            // A follower's server metrics would wake this task for each append.
            self.status.leader.wait_for(|id| id == Some(self.own_id)).await;
            let has_work = {
                let current = changes.borrow_and_update();
                current.state == ServerState::Leader && is_incomplete(&current.membership_config)
            };
            if !has_work {
                if changes.changed().await.is_err() {
                    return;
                }
                continue;
            }
            if let Ok(_guard) = self.change_lock.try_lock() {
                self.resume_change().await;
            }
            tokio::time::sleep(RESUME_INTERVAL).await;
        }
    }

    async fn resume_change(&self) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.clone();
        if membership.membership().get_joint_config().len() > 1 {
            if is_committed(&metrics) {
                tracing::info!("finishing a membership change that another leader began");
                let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
                self.propose(no_change, &membership).await;
            }
            return;
        }
        let ready = |(id, member): (&u64, &Member)| {
            let is_known = !member.attributes().data_incarnation.is_empty();
            let waits = is_pending_voter(&membership, *id, member);
            (waits && is_known && self.keeps_up(&metrics, *id)).then_some(*id)
        };
        if let Some(id) = membership.nodes().find_map(ready) {
            self.promote_to_voter(id).await;
        }
    }

    /// Promotes a pending voter if it has caught up. Otherwise `run` retries later.
    async fn promote_to_voter(&self, id: u64) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let Some(settled) = self.settled(&metrics) else { return };
        let votes = settled.voter_ids().any(|voter| voter == id);
        if votes || settled.get_node(&id).is_none() || !self.keeps_up(&metrics, id) {
            return;
        }
        let changes = ChangeMembers::AddVoterIds(BTreeSet::from([id]));
        if let Attempt::Changed(_) = self.propose(changes, &settled).await {
            tracing::info!(member = format!("{id:x}"), "member caught up and is now a voter");
        }
    }

    /// The membership, if this member leads and no change is in progress.
    fn settled(&self, metrics: &Metrics) -> Option<Arc<StoredMembership>> {
        let membership = metrics.membership_config.clone();
        let is_uniform = membership.membership().get_joint_config().len() == 1;
        let applied = self.status.indices.applied();
        let is_applied = membership.log_id().is_some_and(|log_id| log_id.index <= applied);
        // A new leader rejects changes until a quorum has responded.
        let is_accepted =
            metrics.last_quorum_acked.is_some() || membership.voter_ids().count() == 1;
        let leads = self.raft.is_leader() && is_accepted;
        let settled = leads && is_uniform && is_applied && is_committed(metrics);
        settled.then_some(membership)
    }

    fn check(
        &self,
        change: &MembershipChange,
        membership: &StoredMembership,
        metrics: &Metrics,
    ) -> Result<(), ChangeRejected> {
        let applied = self.status.members.applied();
        let view = ClusterView {
            own_id: self.own_id,
            members: &records(membership.membership()),
            removed: &applied.removed,
            active: self.active(metrics),
            last_index: metrics.last_log_index.unwrap_or(0),
            matched_index: match change {
                MembershipChange::Promote { id } if self.serving(*id).stores_entries() => {
                    matched_index(metrics, *id)
                }
                _ => 0,
            },
        };
        view.check(change, &self.policy).inspect_err(|rejected| {
            tracing::warn!(change = ?change, reason = %rejected, "rejected a membership change");
        })
    }

    fn serving(&self, id: u64) -> ServingState {
        self.peers.state(id).serving()
    }

    fn keeps_up(&self, metrics: &Metrics, id: u64) -> bool {
        has_caught_up(metrics, id) && self.serving(id).stores_entries()
    }

    /// The members that help to commit: they respond, and store entries.
    fn active(&self, metrics: &Metrics) -> BTreeSet<u64> {
        let mut active = self.responding(metrics);
        active.retain(|id| *id == self.own_id || self.serving(*id).stores_entries());
        active
    }

    fn responding(&self, metrics: &Metrics) -> BTreeSet<u64> {
        let Some(heard) = &metrics.heartbeat else { return BTreeSet::new() };
        let is_recent = |instant: &openraft::type_config::alias::InstantOf<TypeConfig>| {
            instant.elapsed() <= self.contact_timeout
        };
        let heard = heard.iter().filter(|(_, at)| at.is_some_and(|at| is_recent(&at)));
        heard.map(|(id, _)| *id).collect()
    }

    /// Transfers leadership to a caught-up member before the leader removes itself. Returns false
    /// if none took over.
    async fn transfer_before_removal(&self) -> bool {
        let Some(successor) = self.preferred_successor() else { return false };
        self.is_able(successor)
            && self.transfer(successor, limits::round_trip_timeout(self.contact_timeout)).await
    }

    /// Transfers leadership to a voter on this member's own initiative (`placement::handover`). Returns
    /// `None` if no transfer was attempted, and otherwise whether another member now leads.
    pub async fn hand_over(&self, to: u64, timeout: Duration) -> Option<bool> {
        let _guard = self.change_lock.try_lock().ok()?;
        let metrics = self.raft.metrics().borrow_watched().clone();
        let is_voter = self.settled(&metrics)?.voter_ids().any(|voter| voter == to);
        if is_voter && self.is_able(to) { Some(self.transfer(to, timeout).await) } else { None }
    }

    fn is_able(&self, id: u64) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        self.responding(&metrics).contains(&id)
            && self.serving(id).is_healthy()
            && has_caught_up(&metrics, id)
    }

    /// For a planned transfer: the able voter of the highest priority, or else the `successor`.
    pub fn preferred_successor(&self) -> Option<u64> {
        let membership = self.status.members.latest();
        let fallback = self.successor()?;
        let others = membership.voter_ids().filter(|id| *id != self.own_id && self.is_able(*id));
        others.max_by_key(|id| (priority(&membership, *id), *id == fallback)).or(Some(fallback))
    }

    /// The best transferee: the voter with the longest log, preferring those that are healthy, and then
    /// those that store entries. `None` unless this member leads.
    pub fn successor(&self) -> Option<u64> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        metrics.replication.as_ref()?;
        let active = self.active(&metrics);
        let others = metrics.membership_config.voter_ids().filter(|id| *id != self.own_id);
        others.max_by_key(|id| {
            (active.contains(id), self.serving(*id).is_healthy(), matched_index(&metrics, *id))
        })
    }

    /// Transfers leadership to member `to` on an operator's request, and waits until it leads.
    pub async fn move_leader(&self, to: u64, timeout: Duration) -> Result<(), MoveLeaderError> {
        if !self.raft.is_leader() {
            return Err(MoveLeaderError::NotLeader);
        }
        let membership = self.status.members.latest();
        let is_voter = membership.voter_ids().any(|voter| voter == to);
        let leads = membership.get_node(&to).is_some_and(|member| !member.attributes().is_learner);
        if !is_voter || !leads {
            return Err(MoveLeaderError::BadTransferee);
        }
        // A leader serves no requests during a transfer, so fail early if the target cannot lead.
        if to != self.own_id {
            self.check_transferee(to).await?;
        }
        self.status.operator_choice.record(to, self.status.leader.term());
        if to == self.own_id {
            return Ok(());
        }
        let mut metrics = self.raft.server_metrics();
        if !self.transfer(to, timeout).await {
            return Err(MoveLeaderError::TimedOut);
        }
        let elected = async {
            while metrics.borrow_watched().current_leader != Some(to) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::time::timeout(timeout, elected).await.map_err(|_| MoveLeaderError::TimedOut)
    }

    async fn check_transferee(&self, id: u64) -> Result<(), MoveLeaderError> {
        if !self.is_responding(id) {
            return Err(MoveLeaderError::TimedOut);
        }
        // The member may have recovered since its last heartbeat response.
        let peer = self.peers.state(id);
        drop(tokio::time::timeout(self.contact_timeout / 2, peer.wait_healthy()).await);
        let state = peer.serving();
        if !state.is_healthy() {
            let (member, state) = (format!("{id:x}"), state.label());
            tracing::warn!(
                member,
                state,
                "refused to transfer leadership: the member does not serve"
            );
            return Err(MoveLeaderError::BadTransferee);
        }
        Ok(())
    }

    /// Transfers leadership. Returns false if no other member leads within `timeout`.
    pub async fn transfer(&self, to: u64, timeout: Duration) -> bool {
        tracing::info!(to = format!("{to:x}"), "transferring leadership");
        // A response with the higher vote can end this term before the vote request arrives.
        self.status.leader.expect_within(self.contact_timeout);
        if self.raft.trigger().transfer_leader(to).await.is_err() {
            return false;
        }
        // openraft's metrics would name the new leader only once its vote is on this member's disk.
        let replaced = self.status.leader.wait_for(|id| id.is_some_and(|id| id != self.own_id));
        tokio::time::timeout(timeout, replaced).await.is_ok()
    }

    /// Whether the other voters could elect a leader and commit without this member. A voter counts even if
    /// this member's entries do not reach it, because another leader's entries might.
    pub fn others_are_a_quorum(&self) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let mut others = self.responding(&metrics);
        others.retain(|id| {
            let state = self.serving(*id);
            *id != self.own_id && (state.stores_entries() || state == ServingState::NoEntries)
        });
        is_quorum(&metrics, &others)
    }

    /// Whether this leader and the voters that store its entries are a quorum.
    pub fn can_commit(&self) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let mut active = self.active(&metrics);
        active.insert(self.own_id);
        is_quorum(&metrics, &active)
    }

    /// Whether a member has responded recently.
    pub fn is_responding(&self, id: u64) -> bool {
        let metrics = self.raft.metrics().borrow_watched().clone();
        self.responding(&metrics).contains(&id)
    }

    /// Proposes the changes, provided that the membership is still the one that they were checked
    /// against.
    async fn propose(&self, changes: Changes, on: &StoredMembership) -> Attempt {
        debug_assert!(self.change_lock.try_lock().is_err(), "changes are made one at a time");
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *on.log_id() };
        match self.raft.change_membership_if(changes, false, [unchanged]).await {
            Ok(written) => {
                let membership = written.membership.as_ref();
                let members = membership.map(records).unwrap_or_default();
                Attempt::Changed(Changed { members, log_index: written.log_id.index })
            }
            Err(error) => {
                logging::debug!(error = %error, "membership change failed");
                match error {
                    RaftError::APIError(
                        ClientWriteError::ChangeMembershipError(_)
                        | ClientWriteError::ForwardToLeader(_),
                    ) => Attempt::NotNow,
                    // Another leader may commit the entry.
                    _ => Attempt::Unknown,
                }
            }
        }
    }
}

/// Whether the configuration is joint, or a pending voter has not been promoted yet.
fn is_incomplete(membership: &StoredMembership) -> bool {
    membership.membership().get_joint_config().len() > 1
        || membership.nodes().any(|(id, member)| is_pending_voter(membership, *id, member))
}

fn is_pending_voter(membership: &StoredMembership, id: u64, member: &Member) -> bool {
    !member.attributes().is_learner && !membership.voter_ids().any(|voter| voter == id)
}

fn is_quorum(metrics: &Metrics, ids: &BTreeSet<u64>) -> bool {
    let configurations = metrics.membership_config.membership().get_joint_config();
    configurations.iter().all(|voters| voters.intersection(ids).count() > voters.len() / 2)
}

fn is_committed(metrics: &Metrics) -> bool {
    metrics.committed_membership_config.log_id() == metrics.membership_config.log_id()
}

fn matched_index(metrics: &Metrics, id: u64) -> u64 {
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&id)).copied().flatten();
    matched.map_or(0, |log_id| log_id.index)
}

fn has_caught_up(metrics: &Metrics, id: u64) -> bool {
    let last = metrics.last_log_index.unwrap_or(0);
    matched_index(metrics, id) + limits::VOTER_LAG_ENTRIES >= last && matched_index(metrics, id) > 0
}

/// Translates a change for openraft. `None` if the member does not exist.
fn to_openraft_changes(
    change: &MembershipChange,
    membership: &StoredMembership,
) -> Option<Changes> {
    let with = |id: &u64, edit: &dyn Fn(&mut MemberAttributes)| {
        let mut attributes = membership.get_node(id)?.attributes().clone();
        edit(&mut attributes);
        Some(ChangeMembers::SetNodes(BTreeMap::from([(*id, Member::new(attributes))])))
    };
    let add = |id: &u64, peer_urls: &[String], is_learner, is_replica| {
        let peer_urls = peer_urls.to_vec();
        let attributes =
            MemberAttributes { peer_urls, is_learner, is_replica, ..MemberAttributes::default() };
        Some(ChangeMembers::AddNodes(BTreeMap::from([(*id, Member::new(attributes))])))
    };
    match change {
        MembershipChange::Add { id, peer_urls, is_learner } => {
            add(id, peer_urls, *is_learner, false)
        }
        MembershipChange::AddReplica { id, peer_urls } => add(id, peer_urls, true, true),
        MembershipChange::Promote { id } => {
            with(id, &|member| (member.is_learner, member.is_replica) = (false, false))
        }
        MembershipChange::Update { id, peer_urls } => {
            with(id, &|member| member.peer_urls.clone_from(peer_urls))
        }
        MembershipChange::Remove { id } => {
            let only = BTreeSet::from([*id]);
            let votes = membership.voter_ids().any(|voter| voter == *id);
            Some(if votes {
                ChangeMembers::RemoveVoters(only)
            } else {
                ChangeMembers::RemoveNodes(only)
            })
        }
    }
}
