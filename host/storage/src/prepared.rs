//! A `member` directory that exists before the first start. An installer may have created it with
//! empty subdirectories, and it may be a link to another disk or a mount point.
//!
//! Such a directory cannot be replaced by an atomic rename, as `data_dir` normally does. A new member's files
//! are therefore built in `member/member.new`, and moved into `member` one by one. Files that are set aside
//! are also moved one by one.
//!
//! Invariant: the identity file moves last. While it is still in `member.new`, the member has not used any
//! other file, so an interrupted move can be undone.
//!
//! If `member` is a link or a mount point, the set-aside directories are inside it too. While files move into a
//! set-aside directory, the link `.moving` names that directory, so that the next start can complete an interrupted
//! move.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::{fs, io};

use crate::data_dir::{
    FIRST_MACHINE, IDENTITY, LOG, RESTORED, SET_ASIDE, STATE, UNFINISHED, ignore_not_found,
};
use crate::etcd_fence::{self, SNAP, WAL};
use crate::file::{names_in, rename_durably, sync_directory};
use crate::private::create_private_directory;

/// A link to where the files are being moved out.
pub(crate) const MOVING: &str = ".moving";
/// What a new member can have, in the order in which it is moved in.
const FILES: [&str; 5] = [FIRST_MACHINE, LOG, STATE, RESTORED, IDENTITY];

/// Whether a directory entry is unrelated to the current member's data: `lost+found`, a marker such as
/// `.keep`, or a directory of unfinished or set-aside files.
fn is_no_data(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with('.')
        || name.starts_with(SET_ASIDE)
        || [UNFINISHED, "lost+found"].contains(&&*name)
}

/// Whether a crash has interrupted `move_in`.
pub(crate) fn is_interrupted(member: &Path) -> io::Result<bool> {
    member.join(UNFINISHED).join(IDENTITY).try_exists()
}

/// An entry that keeps a new member from using a directory. Empty subdirectories do not.
pub(crate) fn first_data(member: &Path) -> io::Result<Option<OsString>> {
    for name in names_in(member)? {
        if is_no_data(&name) || FILES.iter().any(|it| name == *it) && is_interrupted(member)? {
            continue;
        }
        let path = member.join(&name);
        if !path.is_dir() || !names_in(&path)?.iter().all(|it| is_no_data(it)) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Deletes what an interrupted `move_in` has moved.
pub(crate) fn undo_move_in(member: &Path) -> io::Result<()> {
    if is_interrupted(member)? {
        for name in FILES {
            ignore_not_found(fs::remove_file(member.join(name)))?;
        }
        sync_directory(&member.join(LOG))?;
    }
    Ok(())
}

pub(crate) fn move_in(member: &Path) -> io::Result<()> {
    let built = member.join(UNFINISHED);
    for name in FILES {
        ignore_not_found(rename_durably(&built.join(name), &member.join(name)))?;
    }
    etcd_fence::create(&member.join(WAL))?;
    etcd_fence::create_placeholder(member)?;
    fs::remove_dir_all(built)
}

/// Leaves `member` without data. `to` is a directory in it.
pub(crate) fn move_out(member: &Path, to: &Path) -> io::Result<()> {
    create_private_directory(to)?;
    std::os::unix::fs::symlink(to.file_name().unwrap_or_default(), member.join(MOVING))?;
    sync_directory(to)?;
    finish_move_out(member)
}

pub(crate) fn finish_move_out(member: &Path) -> io::Result<()> {
    let to = member.join(fs::read_link(member.join(MOVING))?);
    etcd_fence::remove(member)?;
    let mut names = names_in(member)?;
    names.sort_by_key(|name| name == IDENTITY);
    for name in names.iter().filter(|name| !is_no_data(name)) {
        // These may be mount points too.
        if (name == WAL || name == SNAP) && first_data(&member.join(name))?.is_none() {
            continue;
        }
        rename_durably(&member.join(name), &to.join(name))?;
    }
    fs::remove_file(member.join(MOVING))?;
    sync_directory(&to)
}
