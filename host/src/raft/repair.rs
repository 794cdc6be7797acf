//! Replaces a damaged state with a peer's. The log and the vote stay, so the member forgets nothing that it has promised.
//!
//! Any peer that is in service will do, since a state holds only committed entries. A member that is running goes on voting
//! and acknowledging entries meanwhile (`Node::repair`). One that finds the damage while it starts fetches the state before
//! raft starts, because raft needs the applied index and the membership from it (`StartRepair`).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use instar_config::{Url, limits};
use instar_storage::{AppliedState, Log, LogBatch, LogState, State, StorageError};
use openraft::entry::EntryPayload;
use thiserror::Error;

use super::consensus::Consensus;
use super::join;
use super::membership::recorded_members;
use super::state_machine::SnapshotData;
use super::status::MemberStatus;
use super::temporary_file::TemporaryFile;
use super::transport::client::{LocalIdentity, Peers};
use super::transport::connector::PeerConnector;
use super::types::{self, LogId, Membership, StoredMembership, Vote};

/// How often a member looks whether its log has reached the snapshot that it has fetched.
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
    #[error("the state cannot be replaced: {0}; check the disk")]
    Local(#[from] io::Error),
}

impl From<StorageError> for RepairError {
    fn from(error: StorageError) -> Self {
        Self::Local(io::Error::other(error))
    }
}

impl From<types::DecodeError> for RepairError {
    fn from(error: types::DecodeError) -> Self {
        Self::Local(io::Error::other(format!("a record of the log {error}")))
    }
}

/// A peer's state, verified, and the last entry in it.
struct Fetched {
    file: TemporaryFile,
    last: LogId,
}

/// Asks these peers in turn for a state that reaches at least to an index.
async fn fetch(peers: &Peers, ids: &[u64], min_index: u64) -> Result<Fetched, RepairError> {
    let mut failures = Vec::new();
    for id in ids {
        let failure = match peers.fetch_snapshot(*id).await.map(|received| received.snapshot) {
            Ok(snapshot) => match (snapshot.snapshot, snapshot.meta.last_log_id) {
                (SnapshotData::File(file), Some(last)) if last.index >= min_index => {
                    return Ok(Fetched { file, last });
                }
                _ => format!("it has not applied entry {min_index} yet"),
            },
            Err(error) => error.to_string(),
        };
        failures.push(format!("{id:x}: {failure}"));
    }
    Err(if ids.is_empty() { RepairError::Alone } else { RepairError::NoPeer(failures.join("; ")) })
}

impl Consensus {
    /// Fetches a peer's state that can replace this member's damaged one.
    ///
    /// # Errors
    /// All but `Alone` are worth a retry.
    pub async fn fetch_replacement(&self) -> Result<TemporaryFile, RepairError> {
        let membership = self.progress.membership();
        let others = membership.nodes().map(|(id, _)| *id).filter(|id| *id != self.own_id);
        let mut others: Vec<u64> = others.collect();
        // The leader's state is the newest.
        others.sort_by_key(|id| Some(*id) != self.progress.leader_id());
        let Fetched { file, last } =
            fetch(&self.peers, &others, self.progress.applied_index()).await?;
        // Raft knows nothing of this snapshot, so the state must not get ahead of what raft takes for committed.
        let log_catches_up = async {
            while self.progress.committed_index() < last.index {
                tokio::time::sleep(LOG_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(limits::REPAIR_LOG_WAIT, log_catches_up).await.is_err() {
            return Err(RepairError::NoPeer(format!("no leader has sent entry {}", last.index)));
        }
        Ok(file)
    }
}

/// The repair of a member that has not started raft yet.
pub struct StartRepair {
    own: LocalIdentity,
    /// Peer URLs that may belong to other members.
    urls: Vec<Url>,
    election_timeout: Duration,
    snapshot_directory: PathBuf,
    connector: Arc<PeerConnector>,
}

impl StartRepair {
    /// Finds out whom to ask: the members in the log, or else those in the state's mark if that could be read, and those
    /// that the flags name.
    ///
    /// # Errors
    /// `Alone`, or the log cannot be read.
    pub fn new(
        own: LocalIdentity,
        (log, mark, mut urls): (&Log, Option<&AppliedState>, Vec<Url>),
        election_timeout: Duration,
        snapshot_directory: PathBuf,
        connector: Arc<PeerConnector>,
    ) -> Result<Self, RepairError> {
        let members: Option<Vec<(u64, Vec<String>)>> = match (last_membership(log)?, mark) {
            (Some(membership), _) => {
                let nodes = membership.nodes();
                Some(nodes.map(|(id, it)| (*id, it.attributes().peer_urls.clone())).collect())
            }
            (None, Some(mark)) if mark.applied.is_some() => {
                Some(recorded_members(mark)?.into_iter().map(|it| (it.id, it.peer_urls)).collect())
            }
            _ => None,
        };
        if let Some(mut others) = members {
            others.retain(|(id, _)| *id != own.member_id);
            if others.is_empty() {
                return Err(RepairError::Alone);
            }
            for url in others.iter().flat_map(|(_, urls)| urls) {
                urls.push(Url::parse(url).map_err(io::Error::other)?);
            }
        }
        if urls.is_empty() {
            return Err(RepairError::Alone);
        }
        Ok(Self { own, urls, election_timeout, snapshot_directory, connector })
    }

    /// Fetches a peer's state, and puts it in place in `directory`. Returns the index of its last entry.
    ///
    /// # Errors
    /// `NoPeer` is worth a retry.
    pub async fn attempt(
        &self,
        directory: &Path,
        (log, held): &mut (Log, LogState),
    ) -> Result<u64, RepairError> {
        let (membership, ids) = self.find_members().await?;
        let progress = Arc::new(MemberStatus::new(0));
        progress.set_membership(Arc::new(StoredMembership::new(None, membership)));
        let peers = Peers::new(
            self.own.clone(),
            progress,
            self.election_timeout,
            self.snapshot_directory.clone(),
            self.connector.clone(),
        );
        let purged_index = held.purged.as_ref().map_or(0, |(index, _)| *index);
        let Fetched { file, last } = fetch(&peers, &ids, purged_index).await?;
        // The log first: after a crash in between, the state is still damaged, and is repaired again.
        align_log(log, held, last)?;
        *held = log.state();
        State::replace(directory, file.path())?;
        Ok(last.index)
    }

    /// The members as the first peer that answers knows them, and the ids of the others.
    async fn find_members(&self) -> Result<(Membership, Vec<u64>), RepairError> {
        let ask = |url| tokio::time::timeout(limits::PEER_ANSWER, join::ask(url, &self.connector));
        let mut answers: FuturesUnordered<_> = self.urls.iter().map(ask).collect();
        let mut failure = "none answers".to_owned();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Ok(it)) if it.cluster_id == self.own.cluster_id && !it.members.is_empty() => {
                    let nodes: BTreeMap<_, _> =
                        it.members.into_iter().map(types::member_from_pb).collect();
                    let ids = nodes.keys().copied().filter(|id| *id != self.own.member_id);
                    let ids = ids.collect();
                    let voters = vec![nodes.keys().copied().collect()];
                    return Ok((Membership::new(voters, nodes).map_err(io::Error::other)?, ids));
                }
                Ok(Ok(_)) => failure = "the one that answers is not in this cluster".to_owned(),
                Ok(Err(reason)) => failure = reason,
                Err(_) => {}
            }
        }
        Err(RepairError::NoPeer(failure))
    }
}

fn last_membership(log: &Log) -> Result<Option<Membership>, RepairError> {
    let (mut next, mut found) = (0, None);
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

/// Does to the log what raft does when a leader sends a snapshot that ends with `last`. A log that has this entry stays as it
/// is. Any other goes on after it: what it holds from there on conflicts with a committed entry. The vote only ever rises.
fn align_log(log: &mut Log, held: &LogState, last: LogId) -> Result<(), RepairError> {
    let own = match (log.reader().read(last.index..last.index + 1, 0)?.pop(), &held.purged) {
        (Some((_, row)), _) => Some(types::entry_from_row(row)?.log_id),
        (None, Some((_, row))) => Some(types::log_id_from_row(row)?),
        (None, None) => None,
    };
    if own == Some(last) {
        return Ok(());
    }
    let voted = held.vote.as_ref().map(types::vote_from_row).transpose()?;
    let is_older = voted.is_none_or(|voted| voted.leader_id < last.leader_id);
    let vote = Vote { leader_id: last.leader_id, committed: true };
    Ok(log.write(&LogBatch {
        truncate_from: Some(last.index),
        purge_through: Some((last.index, types::log_id_to_row(&last))),
        vote: is_older.then(|| types::vote_to_row(&vote)),
        ..LogBatch::default()
    })?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{Entry, LeaderId};
    use instar_storage::testing::disk::Disk;

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: LeaderId { term, node_id: 1 }, index }
    }

    /// Aligns a log with entries 0 to 9 of term 2, and a vote in term 4. Returns the purged id, the last index and the term of
    /// the vote, as they are when the log is opened again.
    fn aligned(last: LogId) -> (Option<LogId>, Option<u64>, u64) {
        let disk = Disk::default();
        let open = || Log::open(Path::new(""), &disk.backends()).unwrap();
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
        let held = log.state();
        align_log(&mut log, &held, last).unwrap();
        let (_, held) = open();
        assert_eq!(held, log.state());
        let purged = held.purged.map(|(_, row)| types::log_id_from_row(&row).unwrap());
        (purged, held.last_index, types::vote_from_row(&held.vote.unwrap()).unwrap().leader_id.term)
    }

    #[test]
    fn the_log_keeps_its_vote_and_all_that_does_not_conflict_with_the_snapshot() {
        assert_eq!(aligned(id(2, 5)), (None, Some(9), 4), "it has the entry");
        assert_eq!(aligned(id(2, 20)), (Some(id(2, 20)), None, 4), "it is behind");
        assert_eq!(aligned(id(3, 5)), (Some(id(3, 5)), None, 4), "it conflicts");
        assert_eq!(aligned(id(7, 20)), (Some(id(7, 20)), None, 7), "it has missed an election");
    }
}
