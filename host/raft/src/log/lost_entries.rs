//! Notices that the cluster has lost an entry which this member knows to be committed.
//!
//! Raft rules that out, unless a member forgets what it has stored, as one on an old copy of its directory
//! does. Its vote can then elect a leader that lacks committed entries. This member may have their only copy.
//!
//! Invariant: nothing from such a leader reaches openraft, which would erase the entries, or take them for the
//! leader's. The member stops instead, so that the server can save its state before replacing it.

use tonic::Status;

use super::store::LogStore;
use crate::status::{EvictionReason, MemberStatus};
use crate::types::LogId;

/// Whether one log cannot have both entries.
fn conflict(one: LogId, other: LogId) -> bool {
    let by_leader = one.leader_id.cmp(&other.leader_id);
    by_leader.is_ne() && by_leader != one.index.cmp(&other.index)
}

/// Checks entries of the current leader's log. That leader has committed up to `leader_committed`.
///
/// # Errors
/// One of them conflicts with this member's committed entries. The member then stops.
pub fn check(
    log: &LogStore,
    status: &MemberStatus,
    of_leader: impl IntoIterator<Item = LogId>,
    leader_committed: u64,
) -> Result<(), Status> {
    // Each member writes the first entry of a cluster itself, in term 0.
    let Some(committed) = log.committed().filter(|it| it.leader_id.term > 0) else { return Ok(()) };
    if !of_leader.into_iter().any(|theirs| conflict(committed, theirs)) {
        return Ok(());
    }
    status.exit.set_evicted(EvictionReason::HasLostWrites { leader_committed });
    Err(Status::unavailable("this member has committed entries that the leader lacks"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    #[test]
    fn only_entries_that_no_log_can_share_conflict() {
        let id = |term, index| LogId { leader_id: LeaderId { term, node_id: 1 }, index };
        for fitting in [id(1, 9), id(2, 9), id(2, 10), id(2, 11), id(3, 11)] {
            assert!(!conflict(id(2, 10), fitting), "{fitting}");
        }
        for conflicting in [id(3, 9), id(3, 10), id(1, 10), id(1, 11)] {
            assert!(conflict(id(2, 10), conflicting), "{conflicting}");
        }
    }
}
