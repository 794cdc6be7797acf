//! Keeps snapshot files from filling the disk. A member that cannot write its log or its state
//! exits, whereas a transfer can be retried.

use std::fs::File;
use std::os::unix::fs::FileExt;

use instar_config::limits;

use super::error::SnapshotError;

/// Fails unless there is room to receive and install a snapshot. The new state is somewhat larger
/// than the snapshot, whose space it takes over as it grows.
pub fn check_room_to_install(file: &File, size_bytes: u64) -> Result<(), SnapshotError> {
    check_free(file, size_bytes.saturating_add(size_bytes / 4))
}

fn check_free(file: &File, needed_bytes: u64) -> Result<(), SnapshotError> {
    let free_bytes = instar_storage::free_bytes_of(file)?.unwrap_or(u64::MAX);
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let needed_mib = needed_bytes.div_ceil(1 << 20);
    let free_mib = free_bytes >> 20;
    Err(SnapshotError::NoSpace { needed_mib, free_mib })
}

/// A new file that stops growing when less than `limits::SNAPSHOT_RESERVE_BYTES` are free.
pub struct SpaceCheckedFile {
    file: File,
    length: u64,
}

impl SpaceCheckedFile {
    const CHECK_BYTES: u64 = limits::SNAPSHOT_RESERVE_BYTES / 4;

    pub fn new(file: File) -> Self {
        Self { file, length: 0 }
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let end = self.length + bytes.len() as u64;
        if end / Self::CHECK_BYTES != self.length / Self::CHECK_BYTES {
            check_free(&self.file, limits::SNAPSHOT_RESERVE_BYTES)?;
        }
        self.file.write_all_at(bytes, self.length)?;
        self.length = end;
        Ok(())
    }

    pub fn read_at(&self, offset: u64, bytes: &mut [u8]) -> std::io::Result<()> {
        self.file.read_exact_at(bytes, offset)
    }
}
