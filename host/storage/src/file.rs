//! The way to the disk.

use std::fmt::Debug;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use redb::StorageBackend;
use redb::backends::{FileBackend, InMemoryBackend};
use rustix::fs::{Advice, OFlags};

use crate::private::FILE_MODE;

/// Opens a file, new or there already, as what redb reads and writes. Tests put their own in its place.
pub type FileOpener = Arc<dyn Fn(&Path) -> io::Result<Box<dyn StorageBackend>> + Send + Sync>;

/// The real files.
pub fn files() -> FileOpener {
    Arc::new(|path| {
        let backend = FileBackend::new(open(path)?).map_err(io::Error::other)?;
        Ok(Box::new(backend) as Box<dyn StorageBackend>)
    })
}

/// Opens a file so that reading it does not note when that was. With most mounts the first read after a write would, and
/// then it waits until the disk is done with a sync.
fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    let without_time = OFlags::NOATIME.bits() as i32;
    match options.clone().custom_flags(without_time).open(path) {
        // It is for the file's owner only.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => options.open(path),
        opened => opened,
    }
}

/// Has the kernel forget what it keeps of a file that could not be brought to disk. It may take that for written: whoever
/// opens the file again would read what is not there, and sync it without an error.
pub(super) fn forget_cached(path: &Path) {
    let forgotten = File::open(path)
        .and_then(|file| Ok(rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?));
    if let Err(error) = forgotten {
        tracing::warn!(error = %error, path = %path.display(), "the kernel may keep what is not on disk");
    }
}

/// The real files, but nothing is brought to disk: for a file that nobody needs before it is whole, and that whoever fills
/// it syncs then: redb itself would wait for the disk each time that the file doubles. And for the log, where a test says
/// `--unsafe-no-fsync`.
pub fn unsynced_files() -> FileOpener {
    let files = files();
    Arc::new(move |path| Ok(Box::new(Unsynced(files(path)?)) as Box<dyn StorageBackend>))
}

/// No files, but memory that is gone with the state: for one that is needed for one call. It is new each time it is opened.
pub fn in_memory() -> FileOpener {
    Arc::new(|_| Ok(Box::new(InMemoryBackend::new()) as Box<dyn StorageBackend>))
}

#[derive(Debug)]
struct Unsynced(Box<dyn StorageBackend>);

impl StorageBackend for Unsynced {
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
