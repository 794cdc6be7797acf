//! The applied membership, and the rules for changing it.
//!
//! A member's intended role (voter or learner) is an attribute, and clients see that attribute. Its
//! role in Raft can lag: a newly added voter is a Raft learner until it has caught up
//! (`reconfigure::changer`), so that it cannot cost the cluster its quorum.
//!
//! Nothing here waits or proposes. The checks and their messages match etcd.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use instar_config::Placement;
use instar_storage::AppliedState;
use prost::Message;
use proto::instar::log::History;
use thiserror::Error;

use super::types::{
    self, DecodeError, LogId, Member, MemberAttributes, Membership, StoredMembership,
};
use crate::limits;

/// The share of the leader's log that a learner needs for promotion: etcd's
/// `readyPercentThreshold`.
const READY_PERCENT: u64 = 90;

/// The last applied membership, all members removed so far, and the history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppliedMembership {
    pub stored: StoredMembership,
    /// These IDs are never reused.
    pub removed: BTreeSet<u64>,
    pub history: Option<History>,
    /// The first entry of each of the latest leaders. They show a member that gets this state whether its
    /// committed entries belong to it (`log::lost_entries`).
    pub first_entries: Vec<LogId>,
}

impl AppliedMembership {
    /// Decodes the `membership` field of an [`AppliedState`].
    pub fn decode(row: &Bytes) -> Result<Self, DecodeError> {
        let message = proto::instar::log::StoredMembership::decode(row.clone())?;
        let removed = message.removed_member_ids.iter().copied().collect();
        let history = message.history;
        let first_entries = message.first_entries.iter().map(|id| types::log_id_from_pb(*id));
        let first_entries = first_entries.collect::<Result<_, _>>()?;
        let stored = types::stored_membership_from_pb(message)?;
        Ok(Self { stored, removed, history, first_entries })
    }

    pub fn encode(&self) -> Bytes {
        let mut message = types::stored_membership_to_pb(&self.stored);
        message.removed_member_ids = self.removed.iter().copied().collect();
        message.history = self.history;
        message.first_entries = self.first_entries.iter().map(types::log_id_to_pb).collect();
        message.encode_to_vec().into()
    }

    pub fn note_first_entry(&mut self, log_id: LogId) {
        self.first_entries.push(log_id);
        self.first_entries.drain(..self.first_entries.len().saturating_sub(limits::KNOWN_LEADERS));
    }

    /// Switches to the next membership, and records the members missing from it as removed.
    pub fn advance(&mut self, next: StoredMembership) {
        let gone = |id: &&u64| next.get_node(id).is_none();
        self.removed.extend(self.stored.nodes().map(|(id, _)| id).filter(gone));
        self.stored = next;
    }

    /// This member's history ID, as of the applied index. `None` until it has applied its own addition,
    /// because a new member that replays the log passes through earlier histories first.
    pub fn history_of(&self, member_id: u64) -> Option<History> {
        self.stored.get_node(&member_id)?;
        self.history
    }

    pub fn records(&self) -> Vec<MemberRecord> {
        records(self.stored.membership())
    }

    /// The members that have never published a data directory of Instar.
    pub fn without_data(&self) -> Vec<MemberRecord> {
        let members =
            self.stored.nodes().filter(|(_, it)| it.attributes().data_incarnation.is_empty());
        members.map(|(id, member)| MemberRecord::new(*id, member)).collect()
    }
}

/// A member as clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberRecord {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
    /// Whether it is a learner that serves the whole API.
    pub is_replica: bool,
    pub placement: Placement,
}

impl MemberRecord {
    pub(super) fn new(id: u64, member: &Member) -> Self {
        let MemberAttributes {
            name,
            peer_urls,
            client_urls,
            is_learner,
            is_replica,
            placement,
            ..
        } = member.attributes().clone();
        Self { id, name, peer_urls, client_urls, is_learner, is_replica, placement }
    }

    /// Whether the member has ever published its name.
    fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// The members, ordered by ID.
pub fn records(membership: &Membership) -> Vec<MemberRecord> {
    membership.nodes().map(|(id, member)| MemberRecord::new(*id, member)).collect()
}

/// The members recorded in an applied state.
///
/// # Errors
/// The stored membership cannot be decoded.
pub fn recorded_members(applied_state: &AppliedState) -> io::Result<Vec<MemberRecord>> {
    let membership = AppliedMembership::decode(&applied_state.membership)?;
    Ok(membership.records())
}

/// The IDs of the removed members recorded in an applied state.
///
/// # Errors
/// As [`recorded_members`].
pub fn removed_members(applied_state: &AppliedState) -> io::Result<BTreeSet<u64>> {
    let membership = AppliedMembership::decode(&applied_state.membership)?;
    Ok(membership.removed)
}

/// The history recorded in an applied state, once it has an ID.
///
/// # Errors
/// As [`recorded_members`].
pub fn recorded_history(applied_state: &AppliedState) -> io::Result<Option<History>> {
    let membership = AppliedMembership::decode(&applied_state.membership)?;
    Ok(membership.history.filter(|history| history.id != 0))
}

/// A membership change that a client requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    Add { id: u64, peer_urls: Vec<String>, is_learner: bool },
    AddReplica { id: u64, peer_urls: Vec<String> },
    Promote { id: u64 },
    Remove { id: u64 },
    Update { id: u64, peer_urls: Vec<String> },
}

/// Why a membership change was rejected. etcd's reasons have its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ChangeRejected {
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    #[error("etcdserver: can only promote a learner member")]
    NotALearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("instar: a cluster can have {} replicas; remove one first", limits::REPLICAS)]
    TooManyReplicas,
}

/// The operator's restrictions on membership changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangePolicy {
    /// Reject changes that would endanger the quorum.
    pub strict: bool,
    pub max_learners: u32,
}

/// The leader's view of the cluster, against which a change is checked.
pub struct ClusterView<'a> {
    pub own_id: u64,
    pub members: &'a [MemberRecord],
    pub removed: &'a BTreeSet<u64>,
    /// The other members that have responded recently, and store entries.
    pub active: BTreeSet<u64>,
    /// The last index of the leader's log.
    pub last_index: u64,
    /// The matched index of the member that the change concerns. 0 if it stores no entries.
    pub matched_index: u64,
}

impl ClusterView<'_> {
    /// Checks a change in the same order as etcd: first the quorum (`mayAddMember` and similar),
    /// then the change itself (`ValidateConfigurationChange`).
    pub fn check(
        &self,
        change: &MembershipChange,
        policy: &ChangePolicy,
    ) -> Result<(), ChangeRejected> {
        match change {
            MembershipChange::Add { id, peer_urls, is_learner } => {
                if policy.strict {
                    self.may_add(*is_learner)?;
                }
                self.check_is_new(*id, peer_urls)?;
                let learners = self.members.iter().filter(|it| it.is_learner && !it.is_replica);
                if *is_learner && learners.count() >= policy.max_learners as usize {
                    return Err(ChangeRejected::TooManyLearners);
                }
            }
            // A replica is not meant to vote, so the health of the voters does not matter.
            MembershipChange::AddReplica { id, peer_urls } => {
                self.check_is_new(*id, peer_urls)?;
                if self.members.iter().filter(|it| it.is_replica).count() >= limits::REPLICAS {
                    return Err(ChangeRejected::TooManyReplicas);
                }
            }
            MembershipChange::Promote { id } => {
                self.may_promote(*id, policy.strict)?;
            }
            MembershipChange::Remove { id } => {
                if policy.strict {
                    self.may_remove(*id)?;
                }
                self.existing(*id)?;
                if !self.voters().any(|voter| voter.id != *id) {
                    // A cluster without voters could not commit anything, including this change.
                    return Err(ChangeRejected::NotEnoughStarted);
                }
            }
            MembershipChange::Update { id, peer_urls } => {
                self.existing(*id)?;
                self.check_urls_unused(*id, peer_urls)?;
            }
        }
        Ok(())
    }

    fn member(&self, id: u64) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    fn check_is_new(&self, id: u64, peer_urls: &[String]) -> Result<(), ChangeRejected> {
        if self.removed.contains(&id) {
            return Err(ChangeRejected::MemberNotFound);
        }
        if self.member(id).is_some() {
            return Err(ChangeRejected::MemberExists);
        }
        self.check_urls_unused(id, peer_urls)
    }

    fn existing(&self, id: u64) -> Result<&MemberRecord, ChangeRejected> {
        self.member(id).ok_or(ChangeRejected::MemberNotFound)
    }

    fn check_urls_unused(&self, id: u64, urls: &[String]) -> Result<(), ChangeRejected> {
        let mut others = self.members.iter().filter(|member| member.id != id);
        if others.any(|member| member.peer_urls.iter().any(|url| urls.contains(url))) {
            return Err(ChangeRejected::PeerUrlExists);
        }
        Ok(())
    }

    /// The voters as etcd counts them: all members added as voters, whether started or not.
    fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    fn active_voters(&self) -> usize {
        self.voters()
            .filter(|voter| voter.id == self.own_id || self.active.contains(&voter.id))
            .count()
    }

    /// Fails unless the started voters would be a quorum of `count`.
    fn enough_started(started: usize, count: usize) -> Result<(), ChangeRejected> {
        if started < quorum(count) { Err(ChangeRejected::NotEnoughStarted) } else { Ok(()) }
    }

    fn may_add(&self, is_learner: bool) -> Result<(), ChangeRejected> {
        let voters = self.voters().count();
        let started = self.voters().filter(|voter| voter.is_started()).count();
        let may_grow = voters == 1 && started == 1;
        if !is_learner && !may_grow {
            Self::enough_started(started, voters + 1)?;
        }
        if voters > 1 && self.active_voters() < quorum(voters + 1) {
            return Err(ChangeRejected::Unhealthy);
        }
        Ok(())
    }

    fn may_promote(&self, id: u64, strict: bool) -> Result<(), ChangeRejected> {
        let member = self.existing(id)?;
        if self.matched_index * 100 < self.last_index * READY_PERCENT && id != self.own_id {
            return Err(ChangeRejected::LearnerNotReady);
        }
        if strict {
            let started = self.voters().filter(|voter| voter.is_started()).count();
            Self::enough_started(started + 1, self.voters().count() + 1)?;
        }
        if member.is_learner { Ok(()) } else { Err(ChangeRejected::NotALearner) }
    }

    fn may_remove(&self, id: u64) -> Result<(), ChangeRejected> {
        if self.member(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let rest = || self.voters().filter(|voter| voter.id != id);
        Self::enough_started(rest().filter(|voter| voter.is_started()).count(), rest().count())?;
        // A member that is down is not part of the working quorum.
        if id != self.own_id && !self.active.contains(&id) {
            return Ok(());
        }
        if self.active_voters() < 2 + self.voters().count().saturating_sub(1) / 2 {
            return Err(ChangeRejected::Unhealthy);
        }
        Ok(())
    }
}

fn quorum(count: usize) -> usize {
    count / 2 + 1
}

#[cfg(test)]
mod tests;
