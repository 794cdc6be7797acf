//! Finds a member's newest database, and reads its position, version and members.
//!
//! A follower saves a database from the leader as `INDEX.snap.db`, and later renames it to `db`. Such
//! a file is complete, and holds only committed entries.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use super::error::MemberError;
use super::log::{ConfState, Position};
use super::members::Members;
use crate::backup::rows::member_id;

/// The minor versions of etcd 3 that can be taken over.
const MINOR_VERSIONS: std::ops::RangeInclusive<u32> = 5..=7;
/// The SHA-256 that follows the pages of a backup.
const CHECKSUM_BYTES: u64 = 32;

#[derive(Clone, Copy)]
pub enum Locking {
    /// As etcd locks the file, so that etcd cannot use it meanwhile.
    Exclusive,
    None,
}

/// An open database file. Only etcd 3.7 relies on its version and members: see `recovery`.
pub struct Database {
    pub path: PathBuf,
    pub file: File,
    /// The consistent index and its term.
    pub applied: Position,
    /// The cluster's version. `None` before its first election.
    pub version: Option<String>,
    /// Raft's configuration when etcd last applied a change.
    pub configuration: Option<ConfState>,
    pub members: Members,
    /// The size of the file's pages, used or free.
    pub bytes: u64,
}

impl Database {
    pub fn newest(directory: &Path, locking: Locking) -> Result<Self, MemberError> {
        let entries = fs::read_dir(directory).and_then(Iterator::collect);
        let entries: Vec<fs::DirEntry> = entries.map_err(MemberError::io(directory))?;
        let current = directory.join("db");
        let mut newest =
            if current.exists() { Some(Self::open(current.clone(), locking)?) } else { None };
        for entry in entries {
            let name = entry.file_name();
            let index = name.to_str().and_then(|name| name.strip_suffix(".snap.db"));
            let index = index.and_then(|index| u64::from_str_radix(index, 16).ok());
            if index > newest.as_ref().map(|newest| newest.applied.index) {
                newest = Some(Self::open(entry.path(), locking)?);
            }
        }
        newest.ok_or_else(|| MemberError::damaged(current, "it is missing"))
    }

    fn open(path: PathBuf, locking: Locking) -> Result<Self, MemberError> {
        let file = File::open(&path).map_err(MemberError::io(&path))?;
        let locked = match locking {
            Locking::Exclusive => file.try_lock(),
            Locking::None => Ok(()),
        };
        match locked {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(MemberError::InUse(path)),
            Err(TryLockError::Error(error)) => return Err(MemberError::Io { path, error }),
        }
        let pages = bolt::Database::open(file.try_clone().map_err(MemberError::io(&path))?);
        let pages = pages.map_err(|error| MemberError::damaged(&path, error))?;
        let applied = Position::default();
        let members = Members::default();
        let bytes = pages.bytes();
        let mut database =
            Self { path, file, applied, version: None, configuration: None, members, bytes };
        for bucket in ["meta", "cluster", "members", "members_removed"] {
            let path = database.path.clone();
            let damaged = |error| MemberError::damaged(&path, error);
            let Some(mut rows) = pages.rows(bucket.as_bytes()).map_err(damaged)? else { continue };
            while let Some((key, value)) = rows.next().map_err(damaged)? {
                database.read_row(bucket, key, value)?;
            }
        }
        Ok(database)
    }

    /// Whether `snapshot save` wrote the file. A member's own database consists of whole pages.
    pub fn is_backup(&self) -> Result<bool, MemberError> {
        let metadata = self.file.metadata().map_err(MemberError::io(&self.path))?;
        Ok(metadata.len().checked_sub(self.bytes) == Some(CHECKSUM_BYTES))
    }

    fn read_row(&mut self, bucket: &str, key: &[u8], value: &[u8]) -> Result<(), MemberError> {
        let invalid = || {
            let reason = format!("row \"{}\" of bucket {bucket:?} is invalid", key.escape_ascii());
            MemberError::damaged(&self.path, reason)
        };
        let number = || value.try_into().map(u64::from_be_bytes).map_err(|_| invalid());
        let text = || String::from_utf8_lossy(value).into_owned();
        match (bucket, key) {
            ("meta", b"consistent_index") => self.applied.index = number()?,
            ("meta", b"term") => self.applied.term = number()?,
            ("meta", b"storageVersion") => drop(minor_version(&text())?),
            ("meta", b"confState") => {
                self.configuration = Some(serde_json::from_slice(value).map_err(|_| invalid())?);
            }
            ("cluster", b"clusterVersion") => self.version = Some(text()),
            ("members", _) => {
                let member = serde_json::from_slice(value).map_err(|_| invalid())?;
                self.members.insert(member_id(key).map_err(|_| invalid())?, member);
            }
            ("members_removed", _) => {
                self.members.removed.insert(member_id(key).map_err(|_| invalid())?);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Parses a version such as `3.5.0`, and fails unless it can be taken over.
pub fn minor_version(version: &str) -> Result<u32, MemberError> {
    let shown = || version.escape_debug().to_string();
    match parse_minor(version) {
        Some(minor) if MINOR_VERSIONS.contains(&minor) => Ok(minor),
        Some(minor) if minor < *MINOR_VERSIONS.start() => Err(MemberError::OldVersion(shown())),
        _ => Err(MemberError::Version(shown())),
    }
}

fn parse_minor(version: &str) -> Option<u32> {
    version.strip_prefix("3.")?.split('.').next()?.parse().ok()
}
