//! Temporary files on the disk of the data directory, for backups and the archive's objects.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use instar_config::limits;

/// Makes file names unique within the process.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// A file that checks free space before every write, so that it never takes the space reserved for
/// the server. It is unlinked, so it disappears when it is closed, even after a crash.
pub struct SpaceCheckedFile(File);

impl SpaceCheckedFile {
    /// Fails if there is no room for `expected_bytes`.
    pub fn create(directory: &Path, expected_bytes: u64) -> io::Result<Self> {
        let number = NEXT_FILE.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!("client-{number}.tmp"));
        let file =
            File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        fs::remove_file(&path)?;
        check_free_space(&file, expected_bytes)?;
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

impl Seek for SpaceCheckedFile {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

fn check_free_space(file: &File, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free_bytes >= bytes.saturating_add(limits::CLIENT_SNAPSHOT_RESERVE_BYTES) {
        return Ok(());
    }
    let free_mib = free_bytes >> 20;
    let reason = format!(
        "only {free_mib} MiB are free on the disk of this member's data directory, and the \
         member needs a reserve; free some space, or save the snapshot from another member"
    );
    Err(io::Error::new(ErrorKind::StorageFull, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_refused_without_enough_free_space() {
        let directory = tempfile::tempdir().expect("a directory");
        let rejected = SpaceCheckedFile::create(directory.path(), u64::MAX).err();
        let rejected = rejected.expect("no disk is that large");
        assert!(rejected.kind() == ErrorKind::StorageFull, "{rejected}");
        assert!(rejected.to_string().contains("from another member"), "{rejected}");
        assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 0);
    }
}
