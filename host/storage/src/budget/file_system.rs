//! The system calls that measure, allocate and release disk space.
//!
//! Some file systems, such as ramfs, report no size. Their space is `None`, which callers treat as unlimited.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use instar_env::file::{Allocation, Space};
use instar_env::simulator;
use rustix::fs::{FallocateFlags, fallocate, statfs, statvfs};

use crate::file::{BTRFS, if_found, names_in};
use crate::private::FILE_MODE;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
pub(super) const PAGE_BYTES: u64 = 4096;
/// The type of ext4 in `statfs`, and also of ext2 and ext3.
const EXT4: u32 = 0xef53;
/// ext4 keeps 2 % of its blocks, and at most this many, even from root.
const EXT4_INTERNAL_BLOCKS: u64 = 4096;
/// The inode number that Linux gives its initial user namespace.
const INITIAL_USER_NAMESPACE: u64 = 0xefff_fffd;

/// The free space of the file system that has `path`, for a program that is not a running member.
pub fn free_bytes(path: &Path) -> io::Result<Option<u64>> {
    Ok(space(path)?.map(|space| space.free_bytes))
}

pub(super) fn space(path: &Path) -> io::Result<Option<Space>> {
    if let Some(simulator) = simulator::current() {
        return Ok(simulator.disk_space());
    }
    let disk = statvfs(path)?;
    if disk.f_blocks == 0 {
        return Ok(None);
    }
    let (mut free, mut for_root) = (disk.f_bavail, 0);
    // `f_bfree` includes the blocks that ext4 reserves for root. On other file systems, not even root can use
    // more than `f_bavail`.
    if disk.f_bfree > disk.f_bavail && statfs(path)?.f_type as u32 == EXT4 {
        if may_use_roots_blocks()? {
            let internal = EXT4_INTERNAL_BLOCKS.min(disk.f_blocks / 40);
            free = free.max(disk.f_bfree.saturating_sub(internal));
        } else {
            for_root = disk.f_bfree - disk.f_bavail;
        }
    }
    let [total_bytes, free_bytes, root_bytes] =
        [disk.f_blocks, free, for_root].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    Ok(Some(Space { total_bytes, free_bytes, root_bytes }))
}

/// The root of a rootless container is an ordinary user to the file system.
fn may_use_roots_blocks() -> io::Result<bool> {
    if !rustix::process::geteuid().is_root() {
        return Ok(false);
    }
    // The file is missing if the kernel has no user namespaces.
    let namespace = if_found(fs::metadata("/proc/self/ns/user"))?;
    Ok(namespace.is_none_or(|it| it.ino() == INITIAL_USER_NAMESPACE))
}

/// Whether punching a hole may lose its space. Btrfs frees an extent only once no part of it is in use.
pub(super) fn loses_holes(path: &Path) -> io::Result<bool> {
    Ok(simulator::current().is_none() && statfs(path)?.f_type as u32 == BTRFS)
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Opens or creates a file.
pub(super) fn allocation(path: &Path) -> io::Result<Box<dyn Allocation>> {
    if let Some(simulator) = simulator::current() {
        return simulator.allocation(path);
    }
    let file =
        File::options().write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
    Ok(Box::new(RealFile(file)))
}

/// The space that a data file occupies. 0 if it is missing.
pub(super) fn file_bytes(path: &Path) -> io::Result<u64> {
    match if_found(fs::metadata(path))? {
        Some(_) if simulator::current().is_some() => allocation(path)?.bytes(),
        found => Ok(found.as_ref().map_or(0, content_bytes)),
    }
}

/// The space that a file's content occupies. Blocks beyond the file's length are file system metadata.
fn content_bytes(file: &fs::Metadata) -> u64 {
    file.len().min(file.blocks() * BLOCK_BYTES)
}

/// The space that a file or a directory occupies, without following links. 0 if it is missing.
pub(crate) fn occupied_bytes(path: &Path) -> io::Result<u64> {
    let Some(found) = if_found(fs::symlink_metadata(path))? else { return Ok(0) };
    if found.is_dir() {
        names_in(path)?.iter().map(|name| occupied_bytes(&path.join(name))).sum()
    } else {
        Ok(found.blocks() * BLOCK_BYTES)
    }
}

#[derive(Debug)]
struct RealFile(File);

impl Allocation for RealFile {
    fn bytes(&self) -> io::Result<u64> {
        Ok(content_bytes(&self.0.metadata()?))
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        Ok(fallocate(&self.0, FallocateFlags::empty(), range.start, range.end - range.start)?)
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.0, hole, range.start, range.end - range.start)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_without_a_size_is_not_full() {
        assert_eq!(free_bytes(Path::new("/proc")).expect("a file system"), None);
        assert!(free_bytes(&std::env::temp_dir()).expect("a file system").is_some());
    }
}
