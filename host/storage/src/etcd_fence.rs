//! The *fence*: files at etcd's own paths that make etcd exit if it is started on an Instar data directory.
//!
//! Without WAL files, etcd would start an empty cluster with the same IDs. Instar therefore puts a file in
//! `member/wal` that makes etcd fail to read its log: the file's name sorts after every real WAL file and
//! matches no index, and its content is not a valid record. The directory `member/wal` also tells k3s that
//! the member is initialised.
//!
//! The start scripts of some Kubernetes operators treat a missing `member/snap/db` as a lost disk, and remove
//! the member. Instar therefore puts a placeholder at that path. The placeholder is text and never empty, so
//! that neither etcd nor a restore accepts it as a database.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::file::{if_found, names_in, sync_directory};
use crate::private::{create_private, create_private_directory};

pub const FENCE: &str = "ffffffffffffffff-ffffffffffffffff.wal";
/// etcd's default WAL directory, within `member`.
pub(crate) const WAL: &str = "wal";

/// etcd's directory for its database, within `member`.
pub(crate) const SNAP: &str = "snap";
const DATABASE: &str = "db";
const PLACEHOLDER: &[u8] =
    b"This is not a database and not a backup. Instar keeps this file for scripts \
    that look for etcd's. To make a backup, run `instarctl snapshot save`.\n";
/// Its length is a multiple of 8, as that of a frame. The first byte is not valid in protobuf.
const TEXT: &[u8; 64] = b"Owned by Instar. This file keeps etcd from starting here.      \n";

/// Durably creates the file in a WAL directory, unless it exists.
pub(crate) fn create(directory: &Path) -> io::Result<()> {
    let path = directory.join(FENCE);
    if path.exists() {
        return Ok(());
    }
    // The parent of an existing --wal-dir need not be readable.
    if !directory.exists() {
        create_private_directory(directory)?;
        sync_directory(directory)?;
    }
    let unfinished = directory.join("fence.new");
    let mut file = create_private(&unfinished)?;
    file.write_all(&[&(TEXT.len() as u64).to_le_bytes()[..], TEXT].concat())?;
    file.sync_all()?;
    fs::rename(unfinished, &path)?;
    sync_directory(&path)
}

/// Durably creates the placeholder of etcd's database in a member directory, unless it exists.
pub(crate) fn create_placeholder(member: &Path) -> io::Result<()> {
    let directory = member.join(SNAP);
    let path = directory.join(DATABASE);
    if path.exists() {
        if has_etcds_snap(member) {
            tracing::warn!(path = %path.display(), "ignoring a database of etcd; to use a backup, run `instarctl snapshot restore`");
        }
        return Ok(());
    }
    create_private_directory(&directory)?;
    sync_directory(&directory)?;
    let unfinished = path.with_extension("new");
    let mut file = create_private(&unfinished)?;
    file.write_all(PLACEHOLDER)?;
    file.sync_all()?;
    fs::rename(unfinished, &path)?;
    sync_directory(&path)
}

/// Removes the fence and the placeholder from a member directory.
pub(crate) fn remove(member: &Path) -> io::Result<()> {
    if !has_etcds_snap(member) {
        if_found(fs::remove_file(member.join(SNAP).join(DATABASE)))?;
    }
    if_found(fs::remove_file(member.join(WAL).join(FENCE))).map(drop)
}

/// Whether a file is the placeholder, or a copy of it.
pub fn is_placeholder(file: &fs::File) -> bool {
    let mut start = [0; PLACEHOLDER.len() + 1];
    file.read_at(&mut start, 0).is_ok_and(|length| start[..length] == *PLACEHOLDER)
}

/// Whether a member directory has a `snap` directory that Instar did not write.
pub(crate) fn has_etcds_snap(member: &Path) -> bool {
    let database = fs::File::open(member.join(SNAP).join(DATABASE));
    member.join(SNAP).exists() && !database.is_ok_and(|it| is_placeholder(&it))
}

pub(crate) fn is_etcds_log(name: &OsStr) -> bool {
    name.to_str().is_some_and(|it| it.contains('-') && it.ends_with(".wal") && it != FENCE)
}

pub(crate) fn has_etcds_log(directory: &Path) -> io::Result<bool> {
    Ok(names_in(directory)?.iter().any(|name| is_etcds_log(name)))
}
