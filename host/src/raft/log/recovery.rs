//! Reads Raft's own records from the log at startup, and writes a new cluster's first entry.

use std::collections::BTreeMap;

use instar_storage::{Log, LogBatch, LogState};
use openraft::entry::EntryPayload;

use super::store::Recovered;
use crate::raft::error::StartError;
use crate::raft::types::{self, Entry, LeaderId, LogId, Member};

/// Decodes the vote and the committed, purged and last log IDs.
pub fn recover(log: &Log, state: &LogState) -> Result<Recovered, StartError> {
    let last_purged =
        state.purged.as_ref().map(|(_, row)| types::log_id_from_row(row)).transpose()?;
    let last_row = match state.last_index {
        Some(index) => log.reader().read(index..index + 1, usize::MAX)?.pop(),
        None => None,
    };
    let last = last_row.map(|(_, row)| types::entry_from_row(row)).transpose()?;
    Ok(Recovered {
        vote: state.vote.as_ref().map(types::vote_from_row).transpose()?,
        committed: state.committed.as_ref().map(types::log_id_from_row).transpose()?,
        last_purged,
        last: last.map(|entry| entry.log_id).or(last_purged),
    })
}

/// Writes a new cluster's first membership. Every member does this, with the same members.
///
/// `Raft::initialize` writes the same entry, but then campaigns without a pre-vote, so a member
/// that starts late would depose an existing leader.
pub fn begin_log(
    log: &mut Log,
    own_id: u64,
    initial_members: &BTreeMap<u64, (String, Vec<String>)>,
) -> Result<Recovered, StartError> {
    let member = |(id, (name, peer_urls)): (&u64, &(String, Vec<String>))| {
        (*id, Member::initial(name.clone(), peer_urls.clone()))
    };
    let members: BTreeMap<u64, Member> = initial_members.iter().map(member).collect();
    let log_id = LogId { leader_id: LeaderId { term: 0, node_id: own_id }, index: 0 };
    let entry = Entry { log_id, payload: EntryPayload::Membership(members.into()) };
    let batch = LogBatch { entries: vec![(0, types::entry_to_row(&entry))], ..LogBatch::default() };
    log.write(&batch)?;
    Ok(Recovered { last: Some(log_id), ..Recovered::default() })
}
