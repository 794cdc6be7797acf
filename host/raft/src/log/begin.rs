//! Creates the Raft log for a state that was not built by this Raft, but taken over from etcd.

use instar_storage::{Log, LogBatch, StorageError, files};
use proto::instar::peer::AcceptedState;

use crate::types::{self, LeaderId, LogId, Vote};

/// Starts a log after etcd's last entry, in a term above etcd's. Like a restored log, it starts with
/// a purged entry, so a member that joins later is sent a snapshot.
pub fn begin_log(directory: &std::path::Path, state: &AcceptedState) -> Result<(), StorageError> {
    let leader = |term| LeaderId { term, node_id: 0 };
    let last = LogId { leader_id: leader(state.last_term), index: state.last_index };
    let row = types::log_id_to_row(&last);
    let vote = Vote { leader_id: leader(state.term), committed: false };
    Log::open(directory, &files())?.0.write(&LogBatch {
        purge_through: Some((last.index, row.clone())),
        committed: Some(row),
        vote: Some(types::vote_to_row(&vote)),
        ..LogBatch::default()
    })
}
