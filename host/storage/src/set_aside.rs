//! Moves a member's unusable files out of the way, so that it can join under a new ID.
//!
//! Invariant: the files are renamed, never changed. Only the ones that were set aside before are
//! deleted, so that repeated damage cannot fill the disk.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::data_dir::{self, IDENTITY, LOG, MEMBER, SET_ASIDE, STATE, ignore_not_found};
use crate::file::sync_directory;
use crate::{DataDirError, StorageError};

/// Renames `member` in a data directory, and returns its new path.
pub fn set_aside(data_dir: &Path) -> Result<PathBuf, DataDirError> {
    let _lock = data_dir::lock(data_dir)?;
    let aside = data_dir.join(SET_ASIDE);
    let rename = || -> io::Result<()> {
        // With --wal-dir the log is elsewhere.
        if let Ok(log) = fs::read_link(aside.join(LOG)) {
            ignore_not_found(fs::remove_file(log))?;
        }
        ignore_not_found(fs::remove_dir_all(&aside))?;
        fs::rename(data_dir.join(MEMBER), &aside)?;
        sync_directory(&aside)
    };
    rename().map_err(|error| DataDirError::Io { path: data_dir.to_owned(), error })?;
    Ok(aside)
}

/// Whether the directory has files that were set aside.
pub fn has_set_aside(data_dir: &Path) -> bool {
    data_dir.join(SET_ASIDE).exists()
}

/// Whether the directory has Instar's log or state, but no identity.
pub fn has_lost_identity(data_dir: &Path) -> bool {
    let has = |name| data_dir.join(MEMBER).join(name).exists();
    !has(IDENTITY) && (has(LOG) || has(STATE))
}

impl DataDirError {
    /// Whether a file is missing or damaged, as opposed to unreadable or from a later release.
    pub fn is_lost_data(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::LogElsewhereMissing(_))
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
            opened.move_log(&logs).unwrap();
            assert!(matches!(set_aside(&data), Err(DataDirError::InUse(_))));
            drop(opened);
            let identity = fs::read(data.join("member/identity")).unwrap();
            let aside = set_aside(&data).unwrap();
            assert_eq!(fs::read(aside.join(IDENTITY)).unwrap(), identity);
            assert!(has_set_aside(&data) && aside.join(LOG).exists());
            assert_eq!(fs::read_dir(&logs).unwrap().count(), 1);
        }
    }

    #[test]
    fn log_that_is_missing_from_its_own_disk_is_lost_data() {
        let root = tempfile::tempdir().unwrap();
        let (data, logs) = (root.path().join("data"), root.path().join("logs"));
        open(&data, 1).unwrap().move_log(&logs).unwrap();
        fs::remove_dir_all(&logs).unwrap();
        assert!(open(&data, 1).is_err_and(|error| error.is_lost_data()));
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
