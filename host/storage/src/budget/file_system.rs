//! The system calls that measure, allocate and release disk space.
//!
//! Some file systems, such as ramfs, report no size. Their space is `None`, which callers take for enough.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use instar_env::file::{Allocation, Space};
use instar_env::simulator;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::file::{if_found, names_in};
use crate::private::FILE_MODE;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const ZEROS: [u8; 4096] = [0; 4096];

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
    Ok(Some(Space {
        total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        root_bytes: disk.f_bfree.saturating_sub(disk.f_bavail).saturating_mul(disk.f_frsize),
    }))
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
        // Blocks beyond the length are the file system's own.
        let found = self.0.metadata()?;
        Ok(found.len().min(found.blocks() * BLOCK_BYTES))
    }

    fn resize(&self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes()? {
            return self.0.set_len(bytes);
        }
        match fallocate(&self.0, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP) => {
                let mut offsets = (self.0.metadata()?.len()..bytes).step_by(ZEROS.len());
                offsets.try_for_each(|offset| self.0.write_all_at(&ZEROS, offset))
            }
            allocated => Ok(allocated?),
        }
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
