//! The file that a restored member begins with, while it is written.
//!
//! Whoever hands rows in checks them, which takes as long as writing them does: so a thread writes, a portion behind him.
//! Another one gives the disk its work meanwhile. The kernel would begin when all is there, and whoever restores would watch
//! it. No row waits for the disk, for until the directory gets its name nothing has to be there.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use instar_config::limits;
use xxhash_rust::xxh3::Xxh3;

use super::builder::RESTORED;
use crate::StorageError;
use crate::chunk::Portion;
use crate::private::FILE_MODE;

fn failed(error: io::Error) -> StorageError {
    StorageError::io(RESTORED, error)
}

/// The thread that writes rows.
pub struct RowWriter {
    filled: SyncSender<Portion>,
    /// What was written comes back, to be filled again.
    emptied: Receiver<Portion>,
    thread: JoinHandle<Result<RestoredFile, StorageError>>,
}

impl RowWriter {
    /// Writes to a new file, whose first `head_bytes` are left out.
    pub fn start(path: &Path, head_bytes: u64) -> Result<Self, StorageError> {
        let mut file = RestoredFile::create(path, head_bytes)?;
        let (filled, portions) = sync_channel::<Portion>(1);
        let (written, emptied) = sync_channel(2);
        // There is always one to be filled while the other one is written.
        let _ = written.send(Portion::default());
        let write = move || {
            for mut portion in portions {
                file.append_rows(&portion)?;
                portion.clear();
                // Nobody fills it again after the last one.
                let _ = written.send(portion);
            }
            Ok(file)
        };
        let thread = thread::Builder::new().name("rows".to_owned()).spawn(write).map_err(failed)?;
        Ok(Self { filled, emptied, thread })
    }

    /// Takes rows, and gives an empty portion for those that follow; none if writing has failed, which `finish` tells of.
    pub fn write(&self, portion: Portion) -> Option<Portion> {
        self.filled.send(portion).ok()?;
        self.emptied.recv().ok()
    }

    /// Waits until all rows are written.
    pub fn finish(self) -> Result<RestoredFile, StorageError> {
        drop(self.filled);
        let ended = || failed(io::Error::other("the thread that writes rows has ended"));
        self.thread.join().unwrap_or_else(|_| Err(ended()))
    }
}

/// The file, and the sum of its rows.
pub struct RestoredFile {
    file: File,
    /// Where the next bytes go.
    end: u64,
    sum: Xxh3,
    write_back: WriteBack,
}

impl RestoredFile {
    fn create(path: &Path, head_bytes: u64) -> Result<Self, StorageError> {
        let file =
            File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(path);
        let file = file.map_err(failed)?;
        let write_back = WriteBack::start(file.try_clone().map_err(failed)?)?;
        Ok(Self { file, end: head_bytes, sum: Xxh3::new(), write_back })
    }

    fn append_rows(&mut self, portion: &Portion) -> Result<(), StorageError> {
        self.sum.update(portion.bytes());
        self.append(portion.bytes())?;
        self.write_back.go_on();
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        for piece in bytes.chunks(limits::FILE_WRITE_BYTES) {
            self.file.write_all_at(piece, self.end).map_err(failed)?;
            self.end += piece.len() as u64;
        }
        Ok(())
    }

    /// Brings the file to disk with what stands before and behind its rows, which `around` makes of their sum.
    pub fn finish(
        mut self,
        around: impl FnOnce(Xxh3) -> (Vec<u8>, Vec<u8>),
    ) -> Result<(), StorageError> {
        let (head, end) = around(std::mem::take(&mut self.sum));
        self.append(&end)?;
        self.file.write_all_at(&head, 0).map_err(failed)?;
        self.write_back.finish()
    }
}

/// The thread that has the disk work on what the file has already.
struct WriteBack {
    more: SyncSender<()>,
    thread: JoinHandle<io::Result<File>>,
}

impl WriteBack {
    fn start(file: File) -> Result<Self, StorageError> {
        let (more, portions) = sync_channel(1);
        let sync = move || {
            for () in portions {
                // An error is told once: whoever synced again would hear that all is well.
                file.sync_data()?;
            }
            Ok(file)
        };
        let thread = thread::Builder::new().name("disk".to_owned()).spawn(sync).map_err(failed)?;
        Ok(Self { more, thread })
    }

    /// If the disk is still busy with earlier portions, it is told of the next.
    fn go_on(&self) {
        let _ = self.more.try_send(());
    }

    /// Waits until everything is on disk. To be called when all has been written.
    fn finish(self) -> Result<(), StorageError> {
        drop(self.more);
        let ended = self.thread.join();
        let ended =
            ended.map_err(|_| failed(io::Error::other("the thread that syncs has ended")))?;
        ended.and_then(|file| file.sync_all()).map_err(failed)
    }
}
