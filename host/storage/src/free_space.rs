//! The free space of file systems. Some, such as ramfs, report no size. Their free space is `None`,
//! which callers take for enough.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{StatVfs, fstatvfs, statvfs};

use crate::data_dir::LOG;

/// The free space in a directory, or on the log's file system if that has less.
pub fn free_bytes(directory: &Path) -> io::Result<Option<u64>> {
    let of_directory = free(&statvfs(directory)?);
    // The log may not exist yet.
    let of_log = statvfs(directory.join(LOG)).ok().and_then(|disk| free(&disk));
    Ok(of_directory.into_iter().chain(of_log).min())
}

pub fn free_bytes_of(file: &File) -> io::Result<Option<u64>> {
    Ok(free(&fstatvfs(file)?))
}

fn free(disk: &StatVfs) -> Option<u64> {
    (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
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
