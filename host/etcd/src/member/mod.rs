//! The data directory of a stopped etcd member: its database, and the log entries after it.
//!
//! Invariants:
//! - The database and the entries together hold everything that the member has acknowledged.
//!   Entries past the commit index count, because other members may know them to be committed.
//! - The membership is the one that etcd would start with, which may differ from the database's (`recovery`).
//! - Every entry is decoded when the directory is read, so that an unsupported entry stops a take-over early.

mod database;
mod error;
mod log;
mod members;
mod recovery;
mod request;
mod snap;
mod tail;
#[cfg(test)]
mod tests;
mod wal;

use std::path::Path;

use guest_kv::tables::LEASE;
use proto::instar::log::membership::Voters;

use self::database::{Database, Locking, minor_version};
pub use self::error::MemberError;
pub use self::log::Position;
use self::log::{CONF_CHANGE, Entry, Log, NORMAL};
use self::members::ConfChange;
pub use self::members::Members;
use self::recovery::{Recovered, recover};
use self::request::Effect;
pub use self::request::{Replayed, Write};
pub use self::tail::Tail;
pub use self::wal::check_unused;
use crate::backup::rows::without_checkpoint;
use crate::backup::{Backup, BackupError, RowSink};

/// How often a running member's files are read. etcd's writes can look like damage for a moment.
const UNLOCKED_READS: usize = 3;

/// The flags that decide how etcd would apply the membership changes in its log.
#[derive(Clone, Copy, Debug)]
pub struct Flags {
    pub max_learners: u32,
    pub force_new_cluster: bool,
}

pub struct EtcdMember {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The highest term that the member has seen.
    pub term: u64,
    pub last: Position,
    pub commit_index: u64,
    /// The voters at the commit index, and after each later change.
    pub configs: Vec<Voters>,
    /// The index from which the last of `configs` is known to hold.
    pub config_index: u64,
    /// The members after the last entry.
    pub members: Members,
    /// The entries after the database that the state machine has to apply.
    pub writes: Vec<Write>,
    /// Whether the v2 API was used to write keys. They are not taken over.
    pub has_v2_keys: bool,
    /// The minor version that all members had. `None` before the cluster's first election.
    minor_version: Option<u32>,
    database: Database,
}

impl EtcdMember {
    /// Reads etcd's `snap` and WAL directories. Most of the database is read only by `rows`.
    pub fn read(snap: &Path, wal: &Path, flags: Flags) -> Result<Self, MemberError> {
        let database = Database::newest(snap, Locking::Exclusive)?;
        check_unused(wal)?;
        Self::read_with(database, snap, wal, flags)
    }

    /// Like `read`, while etcd may be running. The database is in the directory `database`, which must
    /// hold a snapshot if the caller needs `rows`.
    pub fn read_unlocked(
        database: &Path,
        snap: &Path,
        wal: &Path,
        flags: Flags,
    ) -> Result<Self, MemberError> {
        let read = || Self::read_with(Database::newest(database, Locking::None)?, snap, wal, flags);
        for _ in 1..UNLOCKED_READS {
            if let Ok(member) = read() {
                return Ok(member);
            }
        }
        read()
    }

    /// Follows the writes after the database.
    pub fn tail(&self, wal: &Path) -> Result<Tail, MemberError> {
        Tail::open(wal, self.database.applied.index, self.minor_version.unwrap_or(5))
    }

    fn read_with(
        database: Database,
        snap: &Path,
        wal: &Path,
        flags: Flags,
    ) -> Result<Self, MemberError> {
        let applied = database.applied;
        // The database of a rehearsal is always a backup, and is not in `snap`.
        let is_in_snap = database.path.parent() == Some(snap);
        let log = match Log::read(wal, applied) {
            Err(MemberError::NoWal(_)) if is_in_snap && database.is_backup()? => {
                return Err(MemberError::Backup(database.path));
            }
            log => log?,
        };
        let Recovered { members, minor_version, has_v2_keys } =
            recover(snap, &database, &log, flags.max_learners)?;
        let commit_index = log.hard_state.commit.max(applied.index);
        let last = log.last(applied);
        let mut member = Self {
            cluster_id: log.metadata.cluster_id,
            member_id: log.metadata.member_id,
            term: log.hard_state.term.max(last.term),
            last,
            commit_index,
            configs: vec![members.voters()],
            config_index: commit_index,
            members,
            writes: Vec::new(),
            has_v2_keys,
            minor_version,
            database,
        };
        member.check_not_removed()?;
        for entry in log.after(applied.index) {
            member.add(entry, flags.max_learners)?;
        }
        if flags.force_new_cluster {
            member.members.keep_only(member.member_id);
            member.configs = vec![member.members.voters()];
        }
        Ok(member)
    }

    fn add(&mut self, entry: &Entry, max_learners: u32) -> Result<(), MemberError> {
        let index = entry.index;
        let refused = |reason| MemberError::entry(index, reason);
        match entry.kind {
            NORMAL => match request::effect(&entry.data).map_err(refused)? {
                Effect::None => {}
                Effect::Write(request) => {
                    let minor_version = self.minor_version.unwrap_or(5);
                    self.writes.push(Write { index, request: *request, minor_version });
                }
                Effect::WriteV2Key => return Err(refused(request::V2_KEY.to_owned())),
                Effect::Publish { member_id, name, client_urls } => {
                    self.members.publish(member_id, name, client_urls);
                }
                Effect::SetVersion(version) => {
                    self.minor_version = Some(minor_version(&version)?);
                }
            },
            CONF_CHANGE => {
                self.members.change(&ConfChange::of(entry)?, max_learners).map_err(refused)?;
                if index <= self.commit_index {
                    self.check_not_removed()?;
                    self.configs.clear();
                }
                self.configs.push(self.members.voters());
                self.config_index = self.config_index.max(index);
            }
            kind => return Err(refused(format!("it has the unknown type {kind}"))),
        }
        Ok(())
    }

    fn check_not_removed(&self) -> Result<(), MemberError> {
        if self.members.removed.contains(&self.member_id) {
            Err(MemberError::Removed)
        } else {
            Ok(())
        }
    }

    /// The peer URLs of the other members, with those that only the database's rows have.
    pub fn peer_urls(&self) -> Vec<String> {
        let all = self.members.present.values().chain(self.database.members.present.values());
        all.filter(|it| it.id != self.member_id).flat_map(|it| it.peer_urls.clone()).collect()
    }

    pub fn database_bytes(&self) -> u64 {
        self.database.bytes
    }

    /// Validates the whole database, and emits the state machine's rows in order. Returns the
    /// revision.
    pub fn rows(&self, sink: RowSink<'_>) -> Result<u64, MemberError> {
        let Database { file, path, .. } = &self.database;
        let file = file.try_clone().map_err(MemberError::io(path))?;
        let restored = Backup::open(file).and_then(|backup| {
            backup.restore(0, &mut |table, key, value| match table {
                LEASE => sink(table, key, &without_checkpoint(value)?),
                _ => sink(table, key, value),
            })
        });
        match restored {
            Ok(restored) => Ok(restored.revision),
            Err(BackupError::Sink(error)) => Err(MemberError::Sink(error)),
            Err(error) => Err(MemberError::damaged(path, error)),
        }
    }
}
