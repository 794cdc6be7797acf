//! Reads what is left of a member's unusable files, and moves them out of the way, so that it can
//! join under a new ID.
//!
//! Invariant: the files are renamed, never changed. Those that were set aside before are deleted only
//! if the caller knows that the cluster has their data.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::data_dir::{
    self, IDENTITY, LOG, MEMBER, SET_ASIDE, STATE, UNFINISHED, ignore_not_found,
};
use crate::file::sync_directory;
use crate::state::database::peek_applied_state;
use crate::{AppliedState, DataDirError, Identity, Log, StorageError, files, log_link};

/// What becomes of the files that were set aside before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Earlier {
    /// Otherwise repeated damage would fill the disk.
    Delete,
    /// They get a number.
    Keep,
}

/// Renames `member` in a data directory, and returns its new path.
pub fn set_aside(data_dir: &Path, earlier: Earlier) -> Result<PathBuf, DataDirError> {
    let _lock = data_dir::lock(data_dir)?;
    let aside = data_dir.join(SET_ASIDE);
    let rename = || -> io::Result<()> {
        match earlier {
            Earlier::Delete => delete(data_dir, &aside)?,
            Earlier::Keep => {
                let mut numbered = (1_u32..).map(|it| data_dir.join(format!("{SET_ASIDE}.{it}")));
                let free = numbered.find(|path| !path.exists()).expect("the numbers do not end");
                ignore_not_found(fs::rename(&aside, free))?;
            }
        }
        fs::rename(data_dir.join(MEMBER), &aside)?;
        sync_directory(&aside)
    };
    rename().map_err(|error| DataDirError::Io { path: data_dir.to_owned(), error })?;
    Ok(aside)
}

/// Deletes `member` in a data directory. Only for one that has never received anything.
pub fn delete_member(data_dir: &Path) -> Result<(), DataDirError> {
    let _lock = data_dir::lock(data_dir)?;
    delete(data_dir, &data_dir.join(MEMBER))
        .map_err(|error| DataDirError::Io { path: data_dir.to_owned(), error })
}

/// Renames a member's files first, so that a crash leaves no part of them under their name.
fn delete(data_dir: &Path, member: &Path) -> io::Result<()> {
    let doomed = data_dir.join(UNFINISHED);
    ignore_not_found(fs::remove_dir_all(&doomed))?;
    ignore_not_found(fs::rename(member, &doomed))?;
    sync_directory(&doomed)?;
    log_link::delete(&doomed)?;
    ignore_not_found(fs::remove_dir_all(&doomed))
}

/// Whether the directory has files that were set aside.
pub fn has_set_aside(data_dir: &Path) -> bool {
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE))
}

/// Each of a member's files that can still be read.
pub struct Remains {
    pub identity: Option<Identity>,
    pub applied_state: Option<AppliedState>,
    pub log: Option<Log>,
}

impl Remains {
    pub fn of_member(data_dir: &Path) -> Self {
        Self::read(&data_dir.join(MEMBER))
    }

    /// Of the files that were set aside last.
    pub fn of_set_aside(data_dir: &Path) -> Self {
        Self::read(&data_dir.join(SET_ASIDE))
    }

    fn read(member: &Path) -> Self {
        // Opening a missing or empty log would create one.
        let has_log = fs::metadata(member.join(LOG)).is_ok_and(|log| log.len() > 0);
        let log = if has_log { Log::open(member, &files()).ok() } else { None };
        Self {
            identity: data_dir::read_identity(member).ok().flatten(),
            applied_state: peek_applied_state(&member.join(STATE), &files()).ok(),
            log: log.map(|(log, _)| log),
        }
    }
}

/// Changes when a volume is mounted, or when a member's files are added, deleted or written.
#[derive(Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The inode, the length and the modification time of each.
    files: [Option<(u64, u64, i64, i64)>; 3],
    /// A link to a log on another disk may be dangling.
    has_log_entry: bool,
    has_set_aside: bool,
}

impl Fingerprint {
    pub fn of(data_dir: &Path) -> Self {
        let member = data_dir.join(MEMBER);
        let of_file = |name| {
            let file = fs::metadata(member.join(name)).ok()?;
            Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
        };
        Self {
            files: [IDENTITY, LOG, STATE].map(of_file),
            has_log_entry: member.join(LOG).symlink_metadata().is_ok(),
            has_set_aside: has_set_aside(data_dir),
        }
    }
}

/// Whether the directory has Instar's log or state, but no identity.
pub fn has_lost_identity(data_dir: &Path) -> bool {
    let has = |name| data_dir.join(MEMBER).join(name).exists();
    !has(IDENTITY) && (has(LOG) || has(STATE))
}

impl DataDirError {
    /// Whether a file is missing or damaged, as opposed to unreadable or from a later release.
    pub fn is_lost_data(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }
}

impl StorageError {
    /// Like [`DataDirError::is_lost_data`].
    pub fn is_lost_data(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Damaged { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::takeover::TakeoverDir;
    use crate::{DataDir, Identity};

    fn open(path: &Path, member_id: u64) -> Result<DataDir, DataDirError> {
        DataDir::open(path, Identity { cluster_id: 1, member_id, incarnation: rand::random() })
    }

    #[test]
    fn only_the_last_files_are_kept_with_their_log() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let logs = root.path().join("logs");
        for member_id in [1, 2] {
            let opened = open(&data, member_id).unwrap();
            assert!(opened.is_new());
            opened.claim_log(Some(&logs)).unwrap();
            assert!(matches!(set_aside(&data, Earlier::Delete), Err(DataDirError::InUse(_))));
            drop(opened);
            let identity = fs::read(data.join("member/identity")).unwrap();
            let aside = set_aside(&data, Earlier::Delete).unwrap();
            assert_eq!(fs::read(aside.join(IDENTITY)).unwrap(), identity);
            assert!(has_set_aside(&data) && aside.join(LOG).exists());
            assert_eq!(fs::read_dir(&logs).unwrap().count(), 2, "one log, and its owner");
        }
    }

    #[test]
    fn earlier_files_that_are_kept_get_a_number() {
        let root = tempfile::tempdir().unwrap();
        for member_id in [1, 2, 3] {
            drop(open(root.path(), member_id).unwrap());
            set_aside(root.path(), Earlier::Keep).unwrap();
        }
        let id = |name| Remains::read(&root.path().join(name)).identity.unwrap().member_id;
        assert_eq!(["member.set-aside.1", "member.set-aside.2", SET_ASIDE].map(id), [1, 2, 3]);
        fs::remove_dir_all(root.path().join(SET_ASIDE)).unwrap();
        assert!(has_set_aside(root.path()));
    }

    #[test]
    fn reading_the_remains_creates_and_changes_no_file() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path(), 1).unwrap());
        fs::remove_file(root.path().join(MEMBER).join(LOG)).unwrap();
        let before = Fingerprint::of(root.path());
        let remains = Remains::of_member(root.path());
        assert!(remains.identity.is_some() && remains.log.is_none());
        assert_eq!(remains.applied_state, Some(AppliedState::default()));
        assert!(Remains::of_set_aside(root.path()).applied_state.is_none());
        assert_eq!(Fingerprint::of(root.path()), before);
    }

    #[test]
    fn log_on_a_disk_that_is_not_mounted_is_not_lost_data() {
        let root = tempfile::tempdir().unwrap();
        let (data, logs) = (root.path().join("data"), root.path().join("logs"));
        open(&data, 1).unwrap().claim_log(Some(&logs)).unwrap();
        fs::remove_dir_all(&logs).unwrap();
        let error = open(&data, 1).unwrap_err();
        assert!(matches!(error, DataDirError::LogElsewhereMissing(_)) && !error.is_lost_data());
    }

    #[test]
    fn files_of_a_later_release_are_not_lost_data() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path(), 1).unwrap());
        let member = root.path().join(MEMBER);
        // Both headers have the version at byte 8, and a checksum of all bytes before it.
        let raise_version = |name: &str, checksum_at: usize| {
            let mut bytes = fs::read(member.join(name)).unwrap();
            bytes[8] += 1;
            let checksum = xxhash_rust::xxh3::xxh3_64(&bytes[..checksum_at]);
            bytes[checksum_at..checksum_at + 8].copy_from_slice(&checksum.to_le_bytes());
            fs::write(member.join(name), bytes).unwrap();
        };
        raise_version(LOG, 24);
        let error = crate::Log::open(&member, &crate::files()).err().unwrap();
        assert!(matches!(error, StorageError::Unsupported { .. }) && !error.is_lost_data());
        raise_version(IDENTITY, 44);
        let error = open(root.path(), 1).unwrap_err();
        assert!(matches!(error, DataDirError::Unsupported(_)) && !error.is_lost_data());
    }

    #[test]
    fn placeholder_does_not_make_a_directory_etcds() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path(), 1).unwrap());
        let member = root.path().join(MEMBER);
        assert!(fs::metadata(member.join("snap/db")).unwrap().len() > 0);
        assert!(!has_lost_identity(root.path()));
        for lost in [IDENTITY, LOG] {
            fs::remove_file(member.join(lost)).unwrap();
            assert!(has_lost_identity(root.path()) && !TakeoverDir::is_needed(root.path()));
        }
    }
}
