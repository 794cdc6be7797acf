//! Keeps snapshot files from filling the disk. A member that cannot write its log or its state
//! exits, whereas a transfer can be retried.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::error::SnapshotError;
use crate::limits;

/// Counts what a transfer writes to a disk, and stops it when less than
/// `limits::SNAPSHOT_RESERVE_BYTES` are free.
pub struct Space {
    /// Any file on that disk.
    file: File,
    taken_bytes: u64,
}

impl Space {
    const CHECK_BYTES: u64 = limits::SNAPSHOT_RESERVE_BYTES / 4;

    /// Fails unless there is room for the state of a snapshot, which is somewhat larger.
    pub fn to_install(directory: &Path, size_bytes: u64) -> Result<Self, SnapshotError> {
        let space = Self { file: File::open(directory)?, taken_bytes: 0 };
        space.check_free(size_bytes.saturating_add(size_bytes / 4))?;
        Ok(space)
    }

    pub fn take(&mut self, bytes: usize) -> Result<(), SnapshotError> {
        let end = self.taken_bytes + bytes as u64;
        if end / Self::CHECK_BYTES != self.taken_bytes / Self::CHECK_BYTES {
            self.check_free(limits::SNAPSHOT_RESERVE_BYTES)?;
        }
        self.taken_bytes = end;
        Ok(())
    }

    fn check_free(&self, needed_bytes: u64) -> Result<(), SnapshotError> {
        let free_bytes = instar_storage::free_bytes_of(&self.file)?.unwrap_or(u64::MAX);
        if free_bytes >= needed_bytes {
            return Ok(());
        }
        let needed_mib = needed_bytes.div_ceil(1 << 20);
        let free_mib = free_bytes >> 20;
        Err(SnapshotError::NoSpace { needed_mib, free_mib })
    }
}

/// A new file that grows only while there is [`Space`].
pub struct SpaceCheckedFile(Space);

impl SpaceCheckedFile {
    pub fn new(file: File) -> Self {
        Self(Space { file, taken_bytes: 0 })
    }

    pub fn length(&self) -> u64 {
        self.0.taken_bytes
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let offset = self.length();
        self.0.take(bytes.len())?;
        Ok(self.0.file.write_all_at(bytes, offset)?)
    }

    pub fn read_at(&self, offset: u64, bytes: &mut [u8]) -> std::io::Result<()> {
        self.0.file.read_exact_at(bytes, offset)
    }
}
