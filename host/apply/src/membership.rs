//! Updates the membership and the cluster's history ID from applied entries.
//!
//! Both are part of the applied state, not of the tables, and so not of the digest.

use instar_raft::history;
use instar_raft::membership::AppliedMembership;
use instar_raft::status::{EvictionReason, MemberStatus};
use instar_raft::types::{self, Entry, StoredMembership};
use instar_runtime::Outcome;
use instar_storage::AppliedState;

use super::change_log::log_membership;
use super::entries::command_of;

/// The membership and history after a batch that follows `applied`, or `None` if it changes neither.
pub(super) fn after(
    status: &MemberStatus,
    applied: &AppliedState,
    entries: &[Entry],
    outcomes: &[Outcome],
) -> Option<AppliedMembership> {
    let mut changed = None;
    let before = || (*status.members.applied()).clone();
    let mut leader = applied.applied.map(|last| (last.term, last.leader_id));
    for entry in entries {
        let own = (entry.log_id.leader_id.term, entry.log_id.leader_id.node_id);
        if leader.replace(own) != Some(own) {
            changed.get_or_insert_with(before).note_first_entry(entry.log_id);
        }
        if let Some(membership) = types::membership(entry) {
            let next = StoredMembership::new(Some(entry.log_id), membership.clone());
            changed.get_or_insert_with(before).advance(next);
        } else if let Some(begin) = command_of(entry).and_then(history::as_begin) {
            assert_eq!(outcomes.len(), 1, "a host command is applied alone");
            if outcomes[0].response.is_ok() {
                let membership = changed.get_or_insert_with(before);
                // A store that has never been written to is at revision 1.
                membership.history =
                    Some(history::begun(membership.history, begin, applied.revision.max(1)));
            }
        }
    }
    changed
}

/// Logs what has changed, and makes it visible to the rest of the member.
pub(super) fn publish(status: &MemberStatus, own_id: u64, membership: AppliedMembership) {
    let before = status.members.applied();
    log_membership(own_id, &before.records(), &membership.records());
    if let Some(begun) = &membership.history
        && before.history != Some(*begun)
    {
        tracing::info!("the cluster has {}", history::describe(begun));
    }
    let is_removed = membership.removed.contains(&own_id);
    status.members.set_applied(membership);
    if is_removed {
        status.exit.set_evicted(EvictionReason::Removed);
    }
}
