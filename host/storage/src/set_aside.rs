//! Reads what is left of a member's unusable files, and moves them out of the way, so that the member can
//! rejoin its cluster under a new ID (`--auto-join`).
//!
//! Invariant: the files are renamed, never changed. Files that were set aside on an earlier occasion are
//! deleted only if the caller knows that the cluster has their data.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::data_dir::{self, IDENTITY, LOG, MEMBER, SET_ASIDE, STATE, ignore_not_found};
use crate::file::{if_found, names_in, sync_directory};
use crate::state::rows::meta::peek_applied_state;
use crate::takeover::can_move;
use crate::{
    AppliedState, DataDir, DataDirError, Identity, Log, StorageError, files, log_link, prepared,
};

/// The name of a member's files while they are deleted.
const DELETED: &str = ".member.deleted";

/// What becomes of the files that were set aside before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Earlier {
    /// Otherwise repeated damage would fill the disk.
    Delete,
    /// They get a number.
    Keep,
}

/// The directory that receives a member's files. A link or a mount point stays, and receives them itself.
fn home(data_dir: &Path) -> Result<PathBuf, DataDirError> {
    let member = data_dir.join(MEMBER);
    Ok(if member.is_symlink() || !can_move(&member, data_dir)? {
        member
    } else {
        data_dir.to_owned()
    })
}

fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    if to.starts_with(from) {
        prepared::move_out(from, to)?;
    } else {
        fs::rename(from, to)?;
    }
    sync_directory(to)
}

/// Moves the files of `member` in a data directory, and returns their new directory.
pub fn set_aside(data_dir: &Path, earlier: Earlier) -> Result<PathBuf, DataDirError> {
    let _lock = data_dir::lock(data_dir)?;
    let home = home(data_dir)?;
    let aside = home.join(SET_ASIDE);
    let rename = || -> io::Result<()> {
        // The new member may need that space.
        log_link::delete_reserves(&data_dir.join(MEMBER))?;
        match earlier {
            Earlier::Delete => delete(&home, &aside)?,
            Earlier::Keep => {
                let mut numbered = (1_u32..).map(|it| home.join(format!("{SET_ASIDE}.{it}")));
                let free = numbered.find(|path| !path.exists()).expect("the numbers do not end");
                ignore_not_found(fs::rename(&aside, free))?;
            }
        }
        move_files(&data_dir.join(MEMBER), &aside)
    };
    rename().map_err(|error| DataDirError::Io { path: data_dir.to_owned(), error })?;
    Ok(aside)
}

/// Completes a move of single files that a crash has interrupted. Half of them would mislead the start.
pub fn finish_set_aside(data_dir: &Path) -> Result<(), DataDirError> {
    let member = data_dir.join(MEMBER);
    if !member.join(prepared::MOVING).is_symlink() {
        return Ok(());
    }
    let _lock = data_dir::lock(data_dir)?;
    prepared::finish_move_out(&member).map_err(|error| DataDirError::Io { path: member, error })
}

/// Deletes `member` in a data directory. Only for one that has never received anything.
pub fn delete_member(data_dir: &Path) -> Result<(), DataDirError> {
    let _lock = data_dir::lock(data_dir)?;
    delete(&home(data_dir)?, &data_dir.join(MEMBER))
        .map_err(|error| DataDirError::Io { path: data_dir.to_owned(), error })
}

/// Renames a member's files first, so that a crash leaves no part of them under their name.
fn delete(home: &Path, member: &Path) -> io::Result<()> {
    let doomed = home.join(DELETED);
    ignore_not_found(fs::remove_dir_all(&doomed))?;
    ignore_not_found(move_files(member, &doomed))?;
    log_link::delete(&doomed)?;
    ignore_not_found(fs::remove_dir_all(&doomed))
}

/// Whether the directory has files that were set aside.
pub fn has_set_aside(data_dir: &Path) -> Result<bool, DataDirError> {
    let names = |path: PathBuf| names_in(&path).map_err(|error| DataDirError::Io { path, error });
    let names = [names(data_dir.to_owned())?, names(data_dir.join(MEMBER))?].concat();
    Ok(names.iter().any(|name| name.to_string_lossy().starts_with(SET_ASIDE)))
}

/// Each of a member's files that can still be read.
pub struct Remains {
    pub identity: Option<Identity>,
    pub applied_state: Option<AppliedState>,
    pub log: Option<Log>,
}

impl Remains {
    /// # Errors
    /// A file cannot be read, although it may be intact.
    pub fn of_member(data_dir: &Path) -> Result<Self, DataDirError> {
        Self::read(&data_dir.join(MEMBER))
    }

    /// Without the log, which opening may repair. This changes no file.
    pub fn of_state(data: &DataDir) -> Result<Self, DataDirError> {
        let peek = |path: &Path| peek_applied_state(path, &files());
        let applied_state = if_intact(data.files().join(STATE), peek)?;
        Ok(Self { identity: Some(*data.identity()), applied_state, log: None })
    }

    /// Of the files that were set aside last.
    pub fn of_set_aside(data_dir: &Path) -> Result<Self, DataDirError> {
        let inside = data_dir.join(MEMBER).join(SET_ASIDE);
        let failed = |error| DataDirError::Io { path: inside.clone(), error };
        Self::read(&if inside.try_exists().map_err(failed)? {
            inside
        } else {
            data_dir.join(SET_ASIDE)
        })
    }

    fn read(member: &Path) -> Result<Self, DataDirError> {
        let identity = match data_dir::read_identity(member) {
            Err(error @ DataDirError::Io { .. }) => return Err(error),
            read => read.unwrap_or_default(),
        };
        let applied_state =
            if_intact(member.join(STATE), |path| peek_applied_state(path, &files()))?;
        let log = if_intact(member.join(LOG), |_| Ok(Log::open(member, &files())?.0))?;
        Ok(Self { identity, applied_state, log })
    }
}

/// `None` if the file is missing, or its content is unusable.
fn if_intact<T>(
    path: PathBuf,
    read: impl FnOnce(&Path) -> Result<T, StorageError>,
) -> Result<Option<T>, DataDirError> {
    let failed = |error| DataDirError::Io { path: path.clone(), error };
    // Opening a missing or empty log would create one.
    if if_found(fs::metadata(&path)).map_err(failed)?.is_none_or(|file| file.len() == 0) {
        return Ok(None);
    }
    match read(&path) {
        Err(error @ StorageError::Io { .. }) => Err(failed(io::Error::other(error))),
        read => Ok(read.ok()),
    }
}

/// Changes when a volume is mounted, or when a member's files are added, deleted or written.
#[derive(Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The inode, the length and the modification time of each.
    files: [Option<(u64, u64, i64, i64)>; 3],
    /// A link to a log on another disk may be dangling.
    has_log_entry: bool,
    has_set_aside: Option<bool>,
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
            has_set_aside: has_set_aside(data_dir).ok(),
        }
    }
}

/// Whether the directory has Instar's log or state, but no identity.
pub fn has_lost_identity(data_dir: &Path) -> Result<bool, DataDirError> {
    let member = data_dir.join(MEMBER);
    let has = |name| member.join(name).try_exists();
    let check =
        || Ok(!has(IDENTITY)? && (has(LOG)? || has(STATE)?) && !prepared::is_interrupted(&member)?);
    check().map_err(|error| DataDirError::Io { path: data_dir.to_owned(), error })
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
            assert!(has_set_aside(&data).unwrap() && aside.join(LOG).exists());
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
        let id = |name| Remains::read(&root.path().join(name)).unwrap().identity.unwrap().member_id;
        assert_eq!(["member.set-aside.1", "member.set-aside.2", SET_ASIDE].map(id), [1, 2, 3]);
        fs::remove_dir_all(root.path().join(SET_ASIDE)).unwrap();
        assert!(has_set_aside(root.path()).unwrap());
    }

    #[test]
    fn reading_the_remains_creates_and_changes_no_file() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path(), 1).unwrap());
        fs::remove_file(root.path().join(MEMBER).join(LOG)).unwrap();
        let before = Fingerprint::of(root.path());
        let remains = Remains::of_member(root.path()).unwrap();
        assert!(remains.identity.is_some() && remains.log.is_none());
        assert_eq!(remains.applied_state, Some(AppliedState::default()));
        assert!(Remains::of_set_aside(root.path()).unwrap().applied_state.is_none());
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
        assert!(!has_lost_identity(root.path()).unwrap());
        for lost in [IDENTITY, LOG] {
            fs::remove_file(member.join(lost)).unwrap();
            assert!(
                has_lost_identity(root.path()).unwrap()
                    && !TakeoverDir::is_needed(root.path(), None)
            );
        }
    }

    #[test]
    fn linked_member_stays_on_its_disk_through_crashes_and_replacements() {
        let root = tempfile::tempdir().unwrap();
        let [data, disk] = ["data", "disk"].map(|it| root.path().join(it));
        fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(&disk, data.join(MEMBER)).unwrap();
        assert!(matches!(open(&data, 1), Err(DataDirError::Dangling(_))));
        for prepared in ["wal/lost+found", "snap", "member.new"] {
            fs::create_dir_all(disk.join(prepared)).unwrap();
        }
        // A first start has crashed while it moved its files in.
        for file in ["member.new/identity", LOG, "state.restored"] {
            fs::write(disk.join(file), "unused").unwrap();
        }
        assert!(!has_lost_identity(&data).unwrap() && !TakeoverDir::is_needed(&data, None));
        for member_id in [1, 2] {
            assert!(open(&data, member_id).unwrap().is_new() && !open(&data, 0).unwrap().is_new());
            assert!(disk.join(LOG).exists());
            set_aside(&data, Earlier::Delete).unwrap();
            let remains = Remains::of_set_aside(&data).unwrap();
            assert_eq!(remains.identity.unwrap().member_id, member_id);
        }
        drop(open(&data, 3).unwrap());
        delete_member(&data).unwrap();
        assert!(has_set_aside(&data).unwrap() && open(&data, 4).unwrap().is_new());
    }

    #[test]
    fn unreadable_file_is_not_lost_data() {
        for name in [IDENTITY, LOG, STATE] {
            let root = tempfile::tempdir().unwrap();
            drop(open(root.path(), 1).unwrap());
            let path = root.path().join(MEMBER).join(name);
            fs::remove_file(&path).unwrap();
            std::os::unix::fs::symlink(name, path).unwrap();
            assert!(Remains::of_member(root.path()).is_err(), "{name}");
        }
    }

    #[test]
    fn interrupted_move_is_completed() {
        let root = tempfile::tempdir().unwrap();
        drop(open(root.path(), 1).unwrap());
        let member = root.path().join(MEMBER);
        fs::create_dir(member.join(SET_ASIDE)).unwrap();
        std::os::unix::fs::symlink(SET_ASIDE, member.join(prepared::MOVING)).unwrap();
        fs::rename(member.join(STATE), member.join(SET_ASIDE).join(STATE)).unwrap();
        finish_set_aside(root.path()).unwrap();
        let remains = Remains::of_set_aside(root.path()).unwrap();
        assert!(remains.identity.is_some() && remains.applied_state.is_some());
        assert!(open(root.path(), 2).unwrap().is_new());
    }
}
