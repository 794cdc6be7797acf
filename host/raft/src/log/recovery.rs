//! Reads Raft's own records from the log at startup, and writes a new cluster's first entry.

use std::collections::BTreeMap;

use instar_storage::{Log, LogBatch, LogState};
use openraft::entry::EntryPayload;

use super::store::Recovered;
use crate::error::StartError;
use crate::types::{self, Entry, LeaderId, LogId, Member};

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

/// Purges the log if it ends before the state's applied index, but with an entry from a later leader than the
/// state's last entry.
///
/// A crash between installing a snapshot and purging the log can leave that. Such an entry was never
/// committed. openraft would take it for the newer one, and fail at the gap before the next entry.
pub fn purge_superseded(
    log: &mut Log,
    recovered: Recovered,
    applied: Option<LogId>,
) -> Result<Recovered, StartError> {
    let supersedes = |applied: &LogId| {
        recovered.last.is_some_and(|last| last.index < applied.index && last > *applied)
    };
    let Some(applied) = applied.filter(supersedes) else { return Ok(recovered) };
    let purge_through = Some((applied.index, types::log_id_to_row(&applied)));
    log.write(&LogBatch { purge_through, ..LogBatch::default() })?;
    Ok(Recovered { last_purged: Some(applied), last: Some(applied), ..recovered })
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use instar_storage::testing::disk::Disk;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    /// The purged and the last log ID of a log with entries 0 to 9 of term 5, after a start.
    fn started_with(applied: LogId) -> (Option<LogId>, Option<LogId>) {
        let disk = Disk::default();
        let open = || Log::open(Path::new(""), &disk.opener()).unwrap();
        let blank = |index| Entry { log_id: id(5, index), payload: EntryPayload::Blank };
        let entries = (0..10).map(|index| (index, types::entry_to_row(&blank(index)))).collect();
        open().0.write(&LogBatch { entries, ..LogBatch::default() }).unwrap();
        let (mut log, state) = open();
        let recovered = recover(&log, &state).unwrap();
        let started = purge_superseded(&mut log, recovered, Some(applied)).unwrap();
        let (log, state) = open();
        let stored = recover(&log, &state).unwrap();
        assert_eq!((started.last_purged, started.last), (stored.last_purged, stored.last));
        (started.last_purged, started.last)
    }

    #[test]
    fn log_that_a_snapshot_of_an_earlier_term_has_superseded_is_purged() {
        assert_eq!(started_with(id(4, 20)), (Some(id(4, 20)), Some(id(4, 20))));
        assert_eq!(started_with(id(5, 7)), (None, Some(id(5, 9))), "the log has the entry");
        assert_eq!(started_with(id(6, 20)), (None, Some(id(5, 9))), "openraft purges this one");
    }
}
