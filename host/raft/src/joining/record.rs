//! What a member's files say about its cluster, as far as they can be read.

use instar_storage::{Identity, Remains, StorageError};
use proto::instar::log::{History, Member};

use crate::error::StartError;
use crate::log::force_new_cluster::last_membership;
use crate::membership::AppliedMembership;
use crate::types;

#[derive(Debug, Clone, Default)]
pub struct Record {
    pub identity: Option<Identity>,
    pub history: Option<History>,
    /// The revision of the state. The log may hold later writes.
    pub revision: u64,
    /// The latest membership in the log or in the state.
    pub members: Vec<Member>,
    pub voters: Vec<u64>,
    /// Whether it has applied its own removal.
    pub is_removed: bool,
    /// Whether the files certainly have nothing from a cluster.
    pub is_blank: bool,
}

impl Record {
    /// # Errors
    /// The log cannot be read, although it may be intact.
    pub fn read(remains: &Remains) -> Result<Self, StorageError> {
        let Remains { identity, applied_state, log } = remains;
        let decoded = applied_state.as_ref().map(|it| AppliedMembership::decode(&it.membership));
        let applied = decoded.and_then(Result::ok).unwrap_or_default();
        let own_id = identity.map(|identity| identity.member_id);
        let is_removed = own_id.is_some_and(|id| applied.removed.contains(&id));
        let last_applied = applied_state.as_ref().and_then(|state| state.applied);
        let unapplied = last_applied.map_or(0, |applied| applied.index + 1)..u64::MAX;
        let in_log = log.as_ref().map(|log| last_membership(log, unapplied, applied.clone()));
        let latest = match in_log {
            Some(Ok(latest)) => latest,
            Some(Err(StartError::Log(error))) if !error.is_lost_data() => return Err(error),
            Some(Err(_)) | None => applied,
        };
        let members = types::membership_to_pb(latest.stored.membership()).members;
        // A member publishes its data directory before the cluster serves any client.
        let is_blank = applied_state.is_some()
            && last_applied.is_none()
            && members.iter().all(|member| member.data_incarnation.is_empty());
        Ok(Self {
            identity: *identity,
            history: own_id.map_or(latest.history, |id| latest.history_of(id)),
            revision: applied_state.as_ref().map_or(0, |state| state.revision),
            voters: latest.stored.membership().voter_ids().collect(),
            members,
            is_removed,
            is_blank,
        })
    }

    /// This member's own entry in the membership.
    pub fn own(&self) -> Option<&Member> {
        let id = self.identity?.member_id;
        self.members.iter().find(|member| member.id == id)
    }
}
