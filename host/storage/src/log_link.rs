//! A Raft log outside its data directory (`--wal-dir`): the symbolic link to the log, and which directory
//! owns it.
//!
//! A copy of a data directory links to the same log as the original, and the two must not both use it. A file
//! next to the log, with the extension `owner`, therefore records the path of the `member` directory that
//! owns the log.
//!
//! Invariants:
//! - A directory never writes, moves or deletes a log that another directory owns and still links to. If the
//!   recorded owner no longer links to the log, as after the directory was moved, the directory becomes the
//!   owner.
//! - While a log is being moved, the file at the old path is authoritative until the link points to the new
//!   path. The owner is recorded after that, so a log without an owner at the new path is a partial copy left
//!   by a crash.
//! - Only "not found" means that a file is absent. Any other I/O error is returned to the caller.
//!
//! If a complete copy is put at the original's path, the original's log is kept as `INCARNATION.replaced`.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use crate::budget::{RESERVE, delete_reserve};
use crate::data_dir::{LOG, MEMBER, copy_file, ignore_not_found};
use crate::file::{if_found, names_in, sync_directory};
use crate::{DataDirError, create_private};

const OWNER: &str = "owner";

/// Records that `member` owns the log that it links to, if it has a link.
pub(crate) fn claim(member: &Path) -> Result<(), DataDirError> {
    let linked =
        linked_log(member).map_err(|error| DataDirError::Io { path: member.to_owned(), error });
    let Some(log) = linked? else { return Ok(()) };
    check_owner(member, &log)?;
    record_owner(member, &log).map_err(|error| DataDirError::Io { path: log, error })
}

/// Moves the log of `member` to `place`, and leaves a link.
pub(crate) fn move_to(member: &Path, place: &Path) -> Result<(), DataDirError> {
    let link = member.join(LOG);
    let failed = |error| DataDirError::Io { path: place.to_owned(), error };
    if is_same_file(&link, place).map_err(failed)? {
        return Ok(());
    }
    check_owner(member, place)?;
    let moved = || {
        if owner_of(place)?.is_some() {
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
    moved().map_err(failed)
}

/// Deletes the log that a directory links to, unless another one owns it.
pub(crate) fn delete(member: &Path) -> io::Result<()> {
    match linked_log(member)? {
        Some(log) if other_owner(member, &log)?.is_none() => remove(&log),
        _ => Ok(()),
    }
}

/// Deletes the reserve files of a directory that no member will run on.
pub(crate) fn delete_reserves(member: &Path) -> io::Result<()> {
    if let Some(log) = linked_log(member)?
        && other_owner(member, &log)?.is_none()
    {
        delete_reserve(&log.with_extension(RESERVE))?;
    }
    delete_reserve(&member.join(RESERVE))
}

/// Whether `wal_dir` has a log that a member in `data_dir` once used.
pub fn has_earlier_log(data_dir: &Path, wal_dir: &Path) -> Result<bool, DataDirError> {
    let search = || {
        let Some(root) = if_found(fs::canonicalize(data_dir))? else { return Ok(false) };
        let member = root.join(MEMBER);
        let member = if_found(fs::canonicalize(&member))?.unwrap_or(member);
        for log in names_in(wal_dir)?.iter().map(|name| wal_dir.join(name)) {
            if log.extension().is_some_and(|it| it == "wal")
                && owner_of(&log)?.as_ref() == Some(&member)
            {
                return Ok(true);
            }
        }
        Ok(false)
    };
    search().map_err(|error| DataDirError::Io { path: wal_dir.to_owned(), error })
}

fn linked_log(member: &Path) -> io::Result<Option<PathBuf>> {
    let link = member.join(LOG);
    match if_found(link.symlink_metadata())? {
        // A link that an operator has made may be relative.
        Some(found) if found.is_symlink() => Ok(Some(member.join(fs::read_link(link)?))),
        _ => Ok(None),
    }
}

fn check_owner(member: &Path, log: &Path) -> Result<(), DataDirError> {
    match other_owner(member, log) {
        Ok(None) => Ok(()),
        Ok(Some(owner)) => {
            let owner = owner.parent().unwrap_or(&owner).to_owned();
            Err(DataDirError::LogOfAnother { log: log.to_owned(), owner })
        }
        Err(error) => Err(DataDirError::UnknownOwner { path: log.with_extension(OWNER), error }),
    }
}

/// The owner of a log, if it is not `member` and still links to it.
fn other_owner(member: &Path, log: &Path) -> io::Result<Option<PathBuf>> {
    Ok(match owner_of(log)? {
        Some(owner) if !is_same_file(&owner, member)? && is_same_file(&owner.join(LOG), log)? => {
            Some(owner)
        }
        _ => None,
    })
}

/// `None` for the log of an earlier release.
fn owner_of(log: &Path) -> io::Result<Option<PathBuf>> {
    let path = if_found(fs::read(log.with_extension(OWNER)))?;
    Ok(path.map(|path| std::ffi::OsString::from_vec(path).into()))
}

fn record_owner(member: &Path, log: &Path) -> io::Result<()> {
    let own = fs::canonicalize(member)?;
    if owner_of(log)?.as_ref() == Some(&own) {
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
    delete_reserve(&log.with_extension(RESERVE))?;
    ignore_not_found(fs::remove_file(log.with_extension(OWNER)))
}

/// Different paths can name the same file. A missing one equals none.
fn is_same_file(one: &Path, other: &Path) -> io::Result<bool> {
    let inode = |path: &Path| if_found(fs::metadata(path).map(|found| (found.dev(), found.ino())));
    let one = inode(one)?;
    Ok(one.is_some() && one == inode(other)?)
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
        assert!(
            has_earlier_log(&first, &logs).unwrap()
                && !has_earlier_log(root.path(), &logs).unwrap()
        );
        claim_log(&second, Some(&logs)).unwrap();
        assert!(!has_earlier_log(&first, &logs).unwrap());
    }

    #[test]
    fn unreadable_owner_is_not_taken_for_none() {
        let root = tempfile::tempdir().unwrap();
        let [data, logs] = ["data", "logs"].map(|it| root.path().join(it));
        claim_log(&data, Some(&logs)).unwrap();
        let log = fs::read_link(data.join(MEMBER).join(LOG)).unwrap();
        // Even root cannot read this.
        fs::remove_file(log.with_extension(OWNER)).unwrap();
        fs::create_dir(log.with_extension(OWNER)).unwrap();
        assert!(has_earlier_log(&data, &logs).is_err());
        assert!(matches!(claim_log(&data, None), Err(DataDirError::UnknownOwner { .. })));
        assert!(delete_member(&data).is_err() && log.exists());
    }
}
