//! Why etcd's data directory cannot be taken over.

use std::io;
use std::path::PathBuf;

/// The remedy for files that this member cannot use. The other members do not need them.
const REPLACE: &str = "keep etcd running on the other members, replace this member with a new etcd \
    member (`member remove`, `member add`), and try again; if there are no other members, restore \
    a backup";

#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("cannot read {path}: {error}; check its permissions and the disk")]
    Io { path: PathBuf, error: io::Error },
    #[error("{0} is in use; stop etcd first")]
    InUse(PathBuf),
    /// Until its first `.snap` file, a member with a `--wal-dir` looks like a copy of its database.
    #[error(
        "{0} has no WAL files of etcd; if etcd ran with --wal-dir, pass the same directory; if you \
         have only a copy of the database, restore it with `instarctl snapshot restore --skip-hash-check`"
    )]
    NoWal(PathBuf),
    #[error(
        "{0} is a backup, and there is no WAL; restore it into an empty data directory with \
         `instarctl snapshot restore`"
    )]
    Backup(PathBuf),
    #[error("{path} is damaged ({reason}); {REPLACE}")]
    Damaged { path: PathBuf, reason: String },
    #[error(
        "the data belongs to etcd {0}, and Instar takes over 3.5, 3.6 and 3.7; move the cluster to \
         one of those versions first, or install a newer Instar"
    )]
    Version(String),
    #[error(
        "the data belongs to etcd {0}, and Instar takes over 3.5, 3.6 and 3.7; keep running etcd, \
         and either upgrade it to 3.5 or move its data with `instarctl migrate`"
    )]
    OldVersion(String),
    #[error(
        "etcd's Raft configuration has member {0:x}, and its files have no peer URL for it; start \
         etcd again, and move the data with `instarctl migrate` or a backup instead"
    )]
    UnknownMember(u64),
    #[error("the member has been permanently removed from the cluster; delete its data directory")]
    Removed,
    #[error(
        "entry {index} of etcd's log cannot be replayed, because {reason}; start etcd on this \
         member, wait until it serves requests, stop it with SIGTERM, and try again"
    )]
    Entry { index: u64, reason: String },
    #[error(
        "etcd's WAL no longer has entry {0}; try again while etcd has fewer writes, or raise its --max-wals"
    )]
    Purged(u64),
    #[error("cannot write the converted rows: {0}; check the disk")]
    Sink(crate::backup::BoxError),
}

impl MemberError {
    pub(super) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Io { path: path.into(), error }
    }

    pub(super) fn damaged(path: impl Into<PathBuf>, reason: impl ToString) -> Self {
        Self::Damaged { path: path.into(), reason: reason.to_string() }
    }

    pub fn entry(index: u64, reason: impl ToString) -> Self {
        Self::Entry { index, reason: reason.to_string() }
    }
}
