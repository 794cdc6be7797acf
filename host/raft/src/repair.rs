//! Replaces a damaged state with a peer's. The log and the vote are kept, so Raft's guarantees
//! still hold.
//!
//! Any peer in service can be the source, because a state contains only committed entries. A
//! running member keeps voting and acknowledging entries during the repair
//! ([`fetch_replacement`]). A member that finds the damage at startup fetches the state
//! before Raft starts, because Raft needs the applied index and the membership from it
//! ([`StartRepair`]).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use instar_config::Url;
use instar_storage::{AppliedState, Log, LogBatch, LogState, State, StorageError};
use openraft::entry::EntryPayload;
use thiserror::Error;

use super::joining::survey::fetch_members;
use super::membership::recorded_members;
use super::placement::sources;
use super::state_machine::SnapshotData;
use super::status::MemberStatus;
use super::temporary_file::TemporaryFile;
use super::transport::client::{LocalIdentity, Peers};
use super::transport::connector::PeerConnector;
use super::types::{self, LogId, Membership, StoredMembership, Vote};
use crate::limits;

/// How often a member checks whether its commit index has reached the fetched snapshot.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a damaged state was not replaced.
#[derive(Debug, Error)]
pub enum RepairError {
    #[error(
        "there is no other member to fetch the state from; restore a backup (`instarctl snapshot restore`), or, if the \
         cluster does have other members, name them in --initial-cluster"
    )]
    Alone,
    #[error(
        "no other member could send its state ({0}); start a healthy member, or restore a backup if there is none"
    )]
    NoPeer(String),
    #[error("cannot replace the state: {0}; check the disk")]
    Local(#[from] io::Error),
    #[error("cannot replace the state: {0}; check the disk")]
    Storage(#[from] StorageError),
    #[error("cannot replace the state: cannot decode a raft log record: {0}; check the disk")]
    Decode(#[from] types::DecodeError),
    #[error("cannot replace the state: the membership has an invalid peer URL: {0}")]
    PeerUrl(String),
}

/// A peer's verified state, and the ID of the last entry applied to it.
struct Fetched {
    file: TemporaryFile,
    last: LogId,
}

/// Fetches a state that has applied `min_index` from one of these peers.
async fn fetch(peers: &Peers, ids: &[u64], min_index: u64) -> Result<Fetched, RepairError> {
    if ids.is_empty() {
        return Err(RepairError::Alone);
    }
    match sources::fetch(peers, ids, min_index).await {
        Ok(received) => match (received.snapshot.snapshot, received.snapshot.meta.last_log_id) {
            (SnapshotData::File(file), Some(last)) => Ok(Fetched { file, last }),
            _ => Err(RepairError::NoPeer("a peer sent no state".to_owned())),
        },
        Err(failures) => {
            let failures = failures.iter().map(|(id, error)| format!("{id:x}: {error}"));
            Err(RepairError::NoPeer(Vec::from_iter(failures).join("; ")))
        }
    }
}

/// Fetches a peer's state for a running member, and waits until Raft has committed all of it. Also
/// returns its applied index.
pub(super) async fn fetch_replacement(peers: &Peers) -> Result<(TemporaryFile, u64), RepairError> {
    let membership = peers.status().members.latest();
    let leader_id = peers.status().leader.id();
    let others = sources::of_member(peers.own_id(), membership.membership(), leader_id);
    let Fetched { file, last } = fetch(peers, &others, peers.status().indices.applied()).await?;
    // Raft does not know about this snapshot, so the state must not get ahead of Raft's commit
    // index.
    let log_catches_up = async {
        while peers.status().indices.committed() < last.index {
            tokio::time::sleep(LOG_POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(limits::REPAIR_LOG_WAIT, log_catches_up).await.is_err() {
        return Err(RepairError::NoPeer(format!("no leader has sent entry {}", last.index)));
    }
    Ok((file, last.index))
}

/// Repairs a member before Raft starts.
pub struct StartRepair {
    own: LocalIdentity,
    /// Peer URLs that may belong to other members.
    urls: Vec<Url>,
    election_timeout: Duration,
    snapshot_directory: PathBuf,
    connector: Arc<PeerConnector>,
}

impl StartRepair {
    /// Collects the peers to ask: those in the flags, plus the members in the log or, failing that,
    /// in the applied state if it is readable.
    ///
    /// # Errors
    /// `Alone`, or the log cannot be read.
    pub fn new(
        own: LocalIdentity,
        log: &Log,
        applied_state: Option<&AppliedState>,
        mut urls: Vec<Url>,
        election_timeout: Duration,
        snapshot_directory: PathBuf,
        connector: Arc<PeerConnector>,
    ) -> Result<Self, RepairError> {
        let members: Option<Vec<(u64, Vec<String>)>> = match (last_membership(log)?, applied_state)
        {
            (Some(membership), _) => {
                let nodes = membership.nodes();
                Some(nodes.map(|(id, it)| (*id, it.attributes().peer_urls.clone())).collect())
            }
            (None, Some(applied_state)) if applied_state.applied.is_some() => Some(
                recorded_members(applied_state)?
                    .into_iter()
                    .map(|it| (it.id, it.peer_urls))
                    .collect(),
            ),
            _ => None,
        };
        if let Some(mut others) = members {
            others.retain(|(id, _)| *id != own.member_id);
            if others.is_empty() {
                return Err(RepairError::Alone);
            }
            for url in others.iter().flat_map(|(_, urls)| urls) {
                urls.push(Url::parse(url).map_err(|_| RepairError::PeerUrl(url.clone()))?);
            }
        }
        if urls.is_empty() {
            return Err(RepairError::Alone);
        }
        Ok(Self { own, urls, election_timeout, snapshot_directory, connector })
    }

    /// Fetches a peer's state and installs it in `directory`. Returns its applied index.
    ///
    /// # Errors
    /// `NoPeer` can be retried.
    pub async fn attempt(
        &self,
        directory: &Path,
        (log, log_state): &mut (Log, LogState),
    ) -> Result<u64, RepairError> {
        let purged_index = log_state.purged.as_ref().map_or(0, |(index, _)| *index);
        let Fetched { file, last } = self.fetch(log, purged_index).await?;
        // Align the log first. After a crash between the two steps the state is still damaged, so
        // the repair runs again.
        align_log(log, log_state, last)?;
        *log_state = log.state();
        State::replace_with_received(directory, file.path())?;
        Ok(last.index)
    }

    /// Like `attempt`, for a member whose committed entries the cluster has lost. It takes a state that has
    /// applied `min_index`, and keeps only the vote of its log. The caller must open the log again.
    pub async fn attempt_with_new_log(
        &self,
        directory: &Path,
        (log, log_state): &(Log, LogState),
        min_index: u64,
    ) -> Result<u64, RepairError> {
        let Fetched { file, last } = self.fetch(log, min_index).await?;
        let vote = vote_for(log_state, last)?.or_else(|| log_state.vote.clone());
        let purge_through = Some((last.index, types::log_id_to_row(&last)));
        // After a crash between the two steps, the member finds the conflict or the gap in its state again.
        instar_storage::replace_log(
            directory,
            &LogBatch { purge_through, vote, ..LogBatch::default() },
        )?;
        State::replace_with_received(directory, file.path())?;
        Ok(last.index)
    }

    async fn fetch(&self, log: &Log, min_index: u64) -> Result<Fetched, RepairError> {
        let (membership, ids) = self.find_members().await?;
        let status = Arc::new(MemberStatus::with_budget(0, log.budget().clone()));
        status.members.set_latest(Arc::new(StoredMembership::new(None, membership)));
        let peers = Peers::new(
            self.own.clone(),
            status,
            self.election_timeout,
            self.snapshot_directory.clone(),
            self.connector.clone(),
        );
        fetch(&peers, &ids, min_index).await
    }

    /// The membership according to the first peer that responds, and the other members' IDs in the
    /// order in which to ask them.
    async fn find_members(&self) -> Result<(Membership, Vec<u64>), RepairError> {
        let query_peer = |url| fetch_members(url, &self.connector);
        let mut responses: FuturesUnordered<_> = self.urls.iter().map(query_peer).collect();
        let mut failure = "no peer responded".to_owned();
        while let Some(response) = responses.next().await {
            match response {
                Ok(it) if it.cluster_id == self.own.cluster_id && !it.members.is_empty() => {
                    let nodes: BTreeMap<_, _> =
                        it.members.into_iter().map(types::member_from_pb).collect();
                    // Only the attributes matter here, so every member counts as a voter.
                    let membership = Membership::from(nodes);
                    let ids =
                        sources::of_member(self.own.member_id, &membership, Some(it.leader_id));
                    return Ok((membership, ids));
                }
                Ok(_) => failure = "the peer that responded is not in this cluster".to_owned(),
                Err(error) => failure = error.to_string(),
            }
        }
        Err(RepairError::NoPeer(failure))
    }
}

fn last_membership(log: &Log) -> Result<Option<Membership>, RepairError> {
    let mut next = 0;
    let mut found = None;
    loop {
        let rows = log.reader().read(next..u64::MAX, limits::APPEND_REQUEST_BYTES)?;
        let Some((last, _)) = rows.last() else { return Ok(found) };
        next = last + 1;
        for (_, row) in rows {
            if let EntryPayload::Membership(membership) = types::entry_from_row(row)?.payload {
                found = Some(membership);
            }
        }
    }
}

/// Updates the log as Raft does for a snapshot that ends at `last`.
///
/// A log that contains this entry is unchanged. Any other log restarts after it, because its
/// entries from that index on conflict with a committed entry. The vote never decreases.
fn align_log(log: &mut Log, log_state: &LogState, last: LogId) -> Result<(), RepairError> {
    let own = match (log.reader().read(last.index..last.index + 1, 0)?.pop(), &log_state.purged) {
        (Some((_, row)), _) => Some(types::entry_from_row(row)?.log_id),
        (None, Some((_, row))) => Some(types::log_id_from_row(row)?),
        (None, None) => None,
    };
    if own == Some(last) {
        return Ok(());
    }
    Ok(log.write(&LogBatch {
        truncate_from: Some(last.index),
        purge_through: Some((last.index, types::log_id_to_row(&last))),
        vote: vote_for(log_state, last)?,
        ..LogBatch::default()
    })?)
}

/// The row of a vote for the leader of `last`, unless the log has a higher one.
fn vote_for(log_state: &LogState, last: LogId) -> Result<Option<Bytes>, RepairError> {
    let voted = log_state.vote.as_ref().map(types::vote_from_row).transpose()?;
    let is_older = voted.is_none_or(|voted| voted.leader_id < last.leader_id);
    Ok(is_older.then(|| types::vote_to_row(&Vote { leader_id: last.leader_id, committed: true })))
}

#[cfg(test)]
mod tests {
    use instar_storage::testing::disk::Disk;

    use super::*;
    use crate::types::{Entry, LeaderId};

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    /// Aligns a log that has entries 0 to 9 of term 2 and a vote in term 4. Reopens it, and returns
    /// the purged ID, the last index and the vote's term.
    fn aligned(last: LogId) -> (Option<LogId>, Option<u64>, u64) {
        let disk = Disk::default();
        let open = || Log::open(Path::new(""), &disk.opener()).unwrap();
        let row = |index| {
            let entry: Entry =
                openraft::Entry { log_id: id(2, index), payload: EntryPayload::Blank };
            (index, types::entry_to_row(&entry))
        };
        let vote =
            Some(types::vote_to_row(&Vote { leader_id: id(4, 0).leader_id, committed: false }));
        let (mut log, _) = open();
        log.write(&LogBatch { entries: (0..10).map(row).collect(), vote, ..LogBatch::default() })
            .unwrap();
        let log_state = log.state();
        align_log(&mut log, &log_state, last).unwrap();
        let (_, log_state) = open();
        assert_eq!(log_state, log.state());
        let purged = log_state.purged.map(|(_, row)| types::log_id_from_row(&row).unwrap());
        (
            purged,
            log_state.last_index,
            types::vote_from_row(&log_state.vote.unwrap()).unwrap().leader_id.term,
        )
    }

    #[test]
    fn aligned_log_keeps_its_vote_and_non_conflicting_entries() {
        assert_eq!(aligned(id(2, 5)), (None, Some(9), 4), "the log has the entry");
        assert_eq!(aligned(id(2, 20)), (Some(id(2, 20)), None, 4), "the log is shorter");
        assert_eq!(aligned(id(3, 5)), (Some(id(3, 5)), None, 4), "the log conflicts");
        assert_eq!(aligned(id(7, 20)), (Some(id(7, 20)), None, 7), "the member missed an election");
    }
}
