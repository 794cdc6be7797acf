//! etcd's Raft log, rebuilt from its WAL records.
//!
//! The WAL is append-only, so a truncation is implicit: an entry replaces any earlier entry with the same
//! index, and all entries after that one.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::error::MemberError;
use super::request::changes_v2_store;
use super::wal::{self, Record};

pub const NORMAL: i32 = 0;
pub const CONF_CHANGE: i32 = 1;

/// The place of an entry in the log. Later ones compare greater, as in a Raft election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// `etcdserverpb.Metadata`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Metadata {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
}

/// `raftpb.HardState`, without the vote.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// `walpb.Snapshot`: the position of a `.snap` file.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

/// `raftpb.ConfState`, which the database has as JSON. etcd uses no joint configurations.
#[derive(Clone, PartialEq, Message, Deserialize)]
#[serde(default)]
pub struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
}

impl ConfState {
    /// Each member's ID, and whether it is a learner.
    pub fn roles(&self) -> BTreeMap<u64, bool> {
        let voters = self.voters.iter().map(|id| (*id, false));
        voters.chain(self.learners.iter().map(|id| (*id, true))).collect()
    }
}

#[derive(Default)]
pub struct Log {
    pub metadata: Metadata,
    pub hard_state: HardState,
    /// Consecutive entries. Normal ones whose whole effect is in the database lack their data.
    entries: Vec<Entry>,
    snapshots: Vec<Snapshot>,
}

impl Log {
    /// Reads the log that belongs to a database which has applied everything up to `applied`.
    pub fn read(directory: &Path, applied: Position) -> Result<Self, MemberError> {
        let mut log = Self::default();
        wal::read(directory, |record| log.add(record, applied.index))?;
        if log.metadata.member_id == 0 {
            return Err(MemberError::damaged(directory, "no record names the member"));
        }
        log.continue_from(applied).map_err(|reason| MemberError::damaged(directory, reason))?;
        Ok(log)
    }

    fn add(&mut self, record: Record, applied_index: u64) -> Result<(), String> {
        fn decode<M: Message + Default>(data: Bytes) -> Result<M, String> {
            M::decode(data).map_err(|error| error.to_string())
        }
        match record.kind {
            wal::METADATA => {
                let metadata = decode(record.data)?;
                if ![Metadata::default(), metadata].contains(&self.metadata) {
                    return Err("the files belong to different members".to_owned());
                }
                self.metadata = metadata;
            }
            wal::HARD_STATE => self.hard_state = decode(record.data)?,
            wal::ENTRY => {
                let mut entry: Entry = decode(record.data)?;
                if entry.index <= applied_index
                    && entry.kind == NORMAL
                    && !changes_v2_store(&entry.data)
                {
                    entry.data = Bytes::new();
                }
                self.truncate_from(entry.index);
                // A gap follows a snapshot from the leader.
                if self.entries.last().is_some_and(|last| last.index + 1 != entry.index) {
                    self.entries.clear();
                }
                self.entries.push(entry);
            }
            wal::SNAPSHOT => {
                let snapshot: Snapshot = decode(record.data)?;
                if self.entry(snapshot.index).is_some_and(|entry| entry.term != snapshot.term) {
                    self.truncate_from(snapshot.index);
                }
                self.snapshots.push(snapshot);
            }
            kind => return Err(format!("a record has the unknown type {kind}")),
        }
        Ok(())
    }

    /// Drops a log that conflicts with the database, and checks that no committed entry is missing.
    fn continue_from(&mut self, applied: Position) -> Result<(), String> {
        let commit = self.hard_state.commit;
        // etcd applies committed entries while it writes them, so after a crash the WAL may still
        // hold those that they replace.
        let conflicts = self.entry(applied.index).is_some_and(|entry| entry.term != applied.term);
        if conflicts && applied.index > commit {
            self.truncate_from(commit + 1);
        }
        let after = self.after(applied.index);
        let is_consecutive = after.first().is_none_or(|first| first.index - 1 == applied.index);
        if !is_consecutive || commit > self.last(applied).index {
            let index = applied.index;
            return Err(format!("the entries after {index}, where the database ends, are missing"));
        }
        Ok(())
    }

    /// The later of the log's end and the database's position.
    pub fn last(&self, applied: Position) -> Position {
        let last = self.entries.last().filter(|last| last.index >= applied.index);
        last.map_or(applied, |last| Position { term: last.term, index: last.index })
    }

    pub fn after(&self, index: u64) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.index <= index)..]
    }

    /// The snapshots at or before `index`, the newest first.
    pub fn snapshots_until(&self, index: u64) -> Vec<Snapshot> {
        let mut snapshots = self.snapshots.clone();
        snapshots.retain(|snapshot| snapshot.index <= index);
        snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.index));
        snapshots
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        let at = self.entries.binary_search_by_key(&index, |entry| entry.index).ok()?;
        self.entries.get(at)
    }

    fn truncate_from(&mut self, index: u64) {
        self.entries.truncate(self.entries.partition_point(|entry| entry.index < index));
    }
}
