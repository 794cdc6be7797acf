//! File backends for the log and the state, and shared file operations.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use instar_env::file::SimulatedFile;
use instar_env::simulator;
use redb::StorageBackend;
use redb::backends::InMemoryBackend;
use rustix::fs::{Advice, OFlags};

use crate::StorageError;
use crate::private::FILE_MODE;

pub(crate) const STATE_FILE: &str = "state.redb";
/// The type of Btrfs in `statfs`.
pub(crate) const BTRFS: u32 = 0x9123_683e;

/// A file of the log or the state. Several layers wrap one, to budget, queue and verify its I/O.
#[expect(clippy::len_without_is_empty, reason = "the methods are those of redb's backends")]
pub trait Backend: Debug + Send + Sync + 'static {
    fn len(&self) -> io::Result<u64>;
    /// Fills all of `out`.
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync_data(&self) -> io::Result<()>;
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Called when redb has made its last write.
    fn close(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Opens or creates a file. Tests substitute a simulated disk.
pub type FileOpener = Arc<dyn Fn(&Path) -> io::Result<Box<dyn Backend>> + Send + Sync>;

/// Opens the files of the environment.
pub fn files() -> FileOpener {
    Arc::new(|path| {
        if let Some(simulator) = simulator::current() {
            return Ok(Box::new(Simulated(simulator.open(path)?)));
        }
        Ok(Box::new(OnDisk(open(path)?)) as Box<dyn Backend>)
    })
}

/// Opens a file with `O_NOATIME`. On most mounts the first read after a write would otherwise
/// update the access time, which blocks while an fsync is in progress.
fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    let no_atime = OFlags::NOATIME.bits() as i32;
    match options.clone().custom_flags(no_atime).open(path) {
        // Only the file's owner may use `O_NOATIME`.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => options.open(path),
        opened => opened,
    }
}

/// Drops a file from the page cache after a failed fsync. The kernel may have marked the pages
/// clean, so the next process would read data that is not on disk, and sync it without an error.
pub(super) fn forget_cached(path: &Path) {
    let dropped = File::open(path)
        .and_then(|file| Ok(rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?));
    if let Err(error) = dropped {
        tracing::warn!(error = %error, path = %path.display(), "failed to drop unsynced data from the page cache");
    }
}

/// Opens real files, but ignores syncs. This is for a file that the caller syncs once it is
/// complete (redb would sync whenever the file doubles), and for the log under `--unsafe-no-fsync`.
pub fn unsynced_files() -> FileOpener {
    let files = files();
    Arc::new(move |path| Ok(Box::new(Unsynced(files(path)?)) as Box<dyn Backend>))
}

/// Opens in-memory files, for a temporary state. Each open returns a new, empty file.
pub fn in_memory() -> FileOpener {
    Arc::new(|_| Ok(Box::new(InMemory::default()) as Box<dyn Backend>))
}

#[derive(Debug)]
struct OnDisk(File);

impl Backend for OnDisk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_exact_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }
}

#[derive(Debug, Default)]
struct InMemory(InMemoryBackend);

impl Backend for InMemory {
    fn len(&self) -> io::Result<u64> {
        self.0.len().map_err(io::Error::other)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out).map_err(io::Error::other)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len).map_err(io::Error::other)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data).map_err(io::Error::other)
    }
}

#[derive(Debug)]
struct Unsynced(Box<dyn Backend>);

impl Backend for Unsynced {
    fn len(&self) -> Result<u64, io::Error> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        self.0.write(offset, data)
    }

    fn close(&self) -> Result<(), io::Error> {
        self.0.close()
    }
}

#[derive(Debug)]
struct Simulated(Box<dyn SimulatedFile>);

impl Backend for Simulated {
    fn len(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_length(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write(offset, data)
    }
}

/// Removes a file, unless it is already missing.
pub(crate) fn remove_if_exists(path: &Path) -> Result<(), StorageError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::path(path, error))
        }
        _ => Ok(()),
    }
}

/// Makes a rename durable: `path` is the new name.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    // The parent of a bare name is empty.
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Renames, and syncs both directories.
pub(crate) fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    sync_directory(to)?;
    sync_directory(from)
}

/// `None` only if the file does not exist. Any other error is returned, because the file may exist.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The entries of a directory, or none if it does not exist.
pub(crate) fn names_in(directory: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    let entries = if_found(std::fs::read_dir(directory))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.file_name())).collect()
}
