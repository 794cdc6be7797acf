//! A log that is outside its data directory (`--wal-dir`): the link to it, and who owns it.
//!
//! A copy of a data directory has the same link and the same name for its log. A file beside the log,
//! with the extension `owner`, therefore has the path of the `member` directory that uses it.
//!
//! Invariants:
//! - No directory writes, moves or deletes a log whose owner is another one that still links to it. A
//!   directory that has moved takes its log along.
//! - The old place of a log is authoritative until the link exists, and the owner is recorded after
//!   that. A log without an owner at the new place is a partial copy that a crash has left.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use crate::data_dir::{LOG, MEMBER, copy_file, ignore_not_found};
use crate::file::sync_directory;
use crate::{DataDirError, create_private};

const OWNER: &str = "owner";

/// Records that `member` owns the log that it links to, if it has a link.
pub(crate) fn claim(member: &Path) -> Result<(), DataDirError> {
    let Ok(log) = fs::read_link(member.join(LOG)) else { return Ok(()) };
    // A link that an operator has made may be relative.
    let log = member.join(log);
    check_owner(member, &log)?;
    record_owner(member, &log).map_err(|error| DataDirError::Io { path: log, error })
}

/// Moves the log of `member` to `place`, and leaves a link.
pub(crate) fn move_to(member: &Path, place: &Path) -> Result<(), DataDirError> {
    let link = member.join(LOG);
    if is_same_file(&link, place) {
        return Ok(());
    }
    check_owner(member, place)?;
    let moved = || {
        if owner_of(place).is_some() {
            // A copy has taken its original's path. The original's log may have later entries.
            ignore_not_found(fs::rename(place, place.with_extension("replaced")))?;
            fs::remove_file(place.with_extension(OWNER))?;
        }
        let before = fs::canonicalize(&link)?;
        // Remove a partial copy to free its space.
        copy_file(&before, place).inspect_err(|_| drop(fs::remove_file(place)))?;
        sync_directory(place)?;
        let (was_link, unfinished) = (link.is_symlink(), link.with_extension("link"));
        ignore_not_found(fs::remove_file(&unfinished))?;
        symlink(place, &unfinished)?;
        fs::rename(&unfinished, &link)?;
        sync_directory(&link)?;
        record_owner(member, place)?;
        if was_link { remove(&before) } else { Ok(()) }
    };
    moved().map_err(|error| DataDirError::Io { path: place.to_owned(), error })
}

/// Deletes the log that a directory links to, unless another one owns it.
pub(crate) fn delete(member: &Path) -> io::Result<()> {
    match fs::read_link(member.join(LOG)).map(|log| member.join(log)) {
        Ok(log) if check_owner(member, &log).is_ok() => remove(&log),
        _ => Ok(()),
    }
}

/// Whether `wal_dir` has a log that a member in `data_dir` once used.
pub fn has_earlier_log(data_dir: &Path, wal_dir: &Path) -> bool {
    let Ok(member) = fs::canonicalize(data_dir).map(|it| it.join(MEMBER)) else { return false };
    let files = fs::read_dir(wal_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut logs = files.filter(|path| path.extension().is_some_and(|it| it == "wal"));
    logs.any(|log| owner_of(&log).as_ref() == Some(&member))
}

fn check_owner(member: &Path, log: &Path) -> Result<(), DataDirError> {
    match owner_of(log) {
        Some(owner) if !is_same_file(&owner, member) && is_same_file(&owner.join(LOG), log) => {
            let owner = owner.parent().unwrap_or(&owner).to_owned();
            Err(DataDirError::LogOfAnother { log: log.to_owned(), owner })
        }
        _ => Ok(()),
    }
}

/// `None` for the log of an earlier release.
fn owner_of(log: &Path) -> Option<PathBuf> {
    let path = fs::read(log.with_extension(OWNER)).ok()?;
    Some(std::ffi::OsString::from_vec(path).into())
}

fn record_owner(member: &Path, log: &Path) -> io::Result<()> {
    let own = fs::canonicalize(member)?;
    if owner_of(log).as_ref() == Some(&own) {
        return Ok(());
    }
    let path = log.with_extension(OWNER);
    let mut file = create_private(&path)?;
    file.write_all(own.as_os_str().as_bytes())?;
    file.sync_all()?;
    sync_directory(&path)
}

fn remove(log: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_file(log))?;
    ignore_not_found(fs::remove_file(log.with_extension(OWNER)))
}

/// Different paths can name the same file. A missing one equals none.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let inode = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino())).ok();
    inode(one).is_some_and(|one| Some(one) == inode(other))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::{DataDir, Identity, delete_member};

    fn claim_log(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), DataDirError> {
        let identity = Identity { cluster_id: 1, member_id: 2, incarnation: [3; 16] };
        DataDir::open(data_dir, identity)?.claim_log(wal_dir)
    }

    #[test]
    fn copy_of_a_directory_never_touches_the_log_of_its_original() {
        let root = tempfile::tempdir().unwrap();
        let [original, linked, whole, moved, logs, other] =
            ["original", "linked", "whole", "moved", "logs", "other"]
                .map(|it| root.path().join(it));
        claim_log(&original, Some(&logs)).unwrap();
        for (flag, copy) in [("-a", &linked), ("-aL", &whole)] {
            assert!(
                Command::new("cp").arg(flag).args([&original, copy]).status().unwrap().success()
            );
        }
        for (copy, wal_dir) in [(&linked, None), (&linked, Some(&*other)), (&whole, Some(&*logs))] {
            let refused = claim_log(copy, wal_dir);
            assert!(matches!(refused, Err(DataDirError::LogOfAnother { .. })), "{refused:?}");
        }
        delete_member(&linked).unwrap();
        claim_log(&original, None).unwrap();

        // The copy takes the place of the original, whose log is kept.
        fs::rename(&original, &moved).unwrap();
        fs::rename(&whole, &original).unwrap();
        claim_log(&original, Some(&logs)).unwrap();
        assert!(logs.join("03".repeat(16) + ".replaced").exists());
        assert!(claim_log(&moved, None).is_err());
    }

    #[test]
    fn directory_that_has_moved_keeps_its_log() {
        let root = tempfile::tempdir().unwrap();
        let [first, second, logs] = ["first", "second", "logs"].map(|it| root.path().join(it));
        claim_log(&first, Some(&logs)).unwrap();
        fs::rename(&first, &second).unwrap();
        fs::create_dir(&first).unwrap();
        assert!(has_earlier_log(&first, &logs) && !has_earlier_log(root.path(), &logs));
        claim_log(&second, Some(&logs)).unwrap();
        assert!(!has_earlier_log(&first, &logs));
    }
}
