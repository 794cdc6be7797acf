//! Reads the sizes of files, and the bytes that were written to their disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::error::BenchError;

/// The unit of `st_blocks` and of a block device's statistics.
const SECTOR_BYTES: u64 = 512;

/// The space that a file, or the files in a directory, occupy. Holes do not count.
pub fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_dir() {
        return Ok(metadata.blocks() * SECTOR_BYTES);
    }
    let entries = fs::read_dir(path)?.map(|entry| match allocated_bytes(&entry?.path()) {
        // A running server may remove a file at any time.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        result => result,
    });
    entries.sum()
}

pub fn free_bytes(directory: &Path) -> Result<u64, BenchError> {
    let space = rustix::fs::statvfs(directory).map_err(io::Error::from);
    let space = space.map_err(BenchError::io("read the free disk space"))?;
    Ok(space.f_bavail * space.f_frsize)
}

/// Syncs the file system of `directory`, and returns a count of the bytes written to it.
///
/// The count is the block device's, and so includes the journal and other processes. A process's
/// own `write_bytes` counts a whole folio of the page cache, up to 2 MiB, when one block in it is
/// changed. It is used only if the file system has no single device, as with btrfs or overlayfs.
pub fn bytes_written(directory: &Path, pids: &[u32]) -> Result<u64, BenchError> {
    let sync = || {
        let handle = File::open(directory)?;
        rustix::fs::syncfs(&handle)?;
        Ok(handle.metadata()?.dev())
    };
    let device = sync().map_err(BenchError::io("sync the data directory"))?;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let statistics = format!("/sys/dev/block/{major}:{minor}/stat");
    if Path::new(&statistics).exists() {
        let sectors = read_number(&statistics, |text| text.split_ascii_whitespace().nth(6))?;
        return Ok(sectors * SECTOR_BYTES);
    }
    let of_process = |pid: &u32| {
        read_number(&format!("/proc/{pid}/io"), |text| {
            text.lines().find_map(|line| line.strip_prefix("write_bytes: "))
        })
    };
    pids.iter().map(of_process).sum()
}

fn read_number(path: &str, find: impl Fn(&str) -> Option<&str>) -> Result<u64, BenchError> {
    let text = fs::read_to_string(path).map_err(BenchError::io(format!("read {path}")))?;
    let number = find(&text).and_then(|number| number.parse().ok());
    number.ok_or_else(|| BenchError::Load(format!("cannot parse {path}")))
}
