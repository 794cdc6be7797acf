//! Temporary files on the disk of the data directory, for the archive's objects.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits;

/// Makes file names unique within the process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// A file that checks free space before every write, so that it never takes the space reserved for
/// the server. It is unlinked, so it disappears when it is closed, even after a crash.
pub struct SpaceCheckedFile(File);

impl SpaceCheckedFile {
    pub fn create(directory: &Path) -> io::Result<Self> {
        let number = NEXT_FILE.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!("archive-{number}.tmp"));
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(&path)?;
        Ok(Self(file))
    }

    /// The file, to read from its start.
    pub fn rewound(mut self) -> io::Result<File> {
        self.0.rewind().map(|()| self.0)
    }
}

impl Write for SpaceCheckedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        check_free_space(&self.0, bytes.len() as u64)?;
        // Threads that serve small requests may be waiting for this core.
        instar_env::thread::yield_now();
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn check_free_space(file: &File, bytes: u64) -> io::Result<()> {
    let Some(free_bytes) = instar_storage::free_bytes_of(file)? else { return Ok(()) };
    if free_bytes >= bytes.saturating_add(limits::DATA_DISK_RESERVE_BYTES) {
        return Ok(());
    }
    let free_mib = free_bytes >> 20;
    let reason = format!(
        "only {free_mib} MiB are free on the disk of this member's data directory, and the \
         member needs a reserve; free some space"
    );
    Err(io::Error::new(ErrorKind::StorageFull, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_refused_without_enough_free_space() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = SpaceCheckedFile::create(directory.path()).expect("a file");
        let rejected = check_free_space(&file.0, u64::MAX).expect_err("no disk is that large");
        assert!(rejected.kind() == ErrorKind::StorageFull, "{rejected}");
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
    }
}
