//! `--force-new-cluster`: makes this member the only one, for when the others are permanently lost.
//!
//! A single-member configuration is appended, and the whole log is marked committed, since no other member
//! can contradict it. Unlike in etcd, no uncommitted entry is dropped: the last entries may have been
//! committed and acknowledged to clients without this member knowing. The other members count as removed from
//! then on.
//!
//! The cluster begins a new history (`history`), so that the other members cannot mix with this one if they
//! return, and so that it reuses none of their revisions and terms.

use std::collections::BTreeMap;

use instar_storage::{Log, LogBatch};
use openraft::entry::EntryPayload;

use super::store::Recovered;
use crate::error::StartError;
use crate::history;
use crate::limits;
use crate::membership::AppliedMembership;
use crate::types::{
    self, Command, Entry, LeaderId, LogId, Member, MemberAttributes, Membership, StoredMembership,
    Vote,
};

/// Appends the new membership and returns the resulting log state. An empty log is left unchanged.
pub fn force_new_cluster(
    log: &mut Log,
    mut recovered: Recovered,
    own_id: u64,
    applied: Option<LogId>,
    membership: AppliedMembership,
) -> Result<Recovered, StartError> {
    let Some(last) = recovered.last.max(applied) else { return Ok(recovered) };
    if recovered.last < applied {
        // A majority can commit without this member's disk, so its state may be ahead of its log.
        // The state covers the gap.
        let purge_through = Some((last.index, types::log_id_to_row(&last)));
        let batch = LogBatch { purge_through, ..LogBatch::default() };
        log.write(&batch)?;
        recovered.last_purged = applied;
    }
    let next = applied.map_or(0, |log_id| log_id.index + 1);
    let membership = last_membership(log, next..last.index + 1, membership)?;
    let known = membership.stored.get_node(&own_id).cloned().unwrap_or_default();
    let known = known.attributes().clone();
    let own = Member::new(MemberAttributes { is_learner: false, is_replica: false, ..known });
    let alone = Membership::from(BTreeMap::from([(own_id, own)]));

    let voted_term = recovered.vote.map_or(0, |vote| vote.leader_id.term);
    let term = history::term_after(voted_term.max(last.leader_id.term));
    let leader_id = LeaderId { term, node_id: own_id };
    let log_id = LogId { leader_id, index: last.index + 2 };
    let begin = Command::of_host(history::begin_command(true, Some(history::skip_now())));
    let entries = [
        Entry {
            log_id: LogId { leader_id, index: last.index + 1 },
            payload: EntryPayload::Membership(alone),
        },
        Entry { log_id, payload: EntryPayload::Normal(begin) },
    ];
    let vote = Vote { leader_id, committed: true };
    let batch = LogBatch {
        entries: entries.iter().map(|it| (it.log_id.index, types::entry_to_row(it))).collect(),
        vote: Some(types::vote_to_row(&vote)),
        committed: Some(types::log_id_to_row(&log_id)),
        ..LogBatch::default()
    };
    log.write(&batch)?;
    tracing::warn!(
        member = format!("{own_id:x}"),
        index = log_id.index,
        "forced a new single-member cluster; remove --force-new-cluster before the next start"
    );
    Ok(Recovered {
        vote: Some(vote),
        committed: Some(log_id),
        last: Some(log_id),
        last_purged: recovered.last_purged,
    })
}

/// The membership after the unapplied entries in `range`.
pub fn last_membership(
    log: &Log,
    range: std::ops::Range<u64>,
    mut membership: AppliedMembership,
) -> Result<AppliedMembership, StartError> {
    let mut next = range.start;
    while next < range.end {
        let rows = log.reader().read(next..range.end, limits::APPEND_REQUEST_BYTES)?;
        let Some((last, _)) = rows.last() else { break };
        next = last + 1;
        for (_, row) in rows {
            let entry = types::entry_from_row(row)?;
            if let Some(begin) = types::command(&entry).and_then(history::as_begin) {
                // The log does not have the revision.
                membership.history = Some(history::begun(membership.history, begin, 0));
            }
            if let EntryPayload::Membership(changed) = entry.payload {
                membership.advance(StoredMembership::new(Some(entry.log_id), changed));
            }
        }
    }
    Ok(membership)
}
