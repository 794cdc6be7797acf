//! Writes the restored rows to `state.restored`.
//!
//! Validating rows takes about as long as writing them, so a thread compresses and writes one chunk while the
//! caller fills the next. A second thread syncs continuously; otherwise the kernel would start
//! writeback only at the end. No row waits for an fsync, because nothing has to be durable until
//! the directory is renamed.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use xxhash_rust::xxh3::Xxh3;

use crate::StorageError;
use crate::data_dir::RESTORED;
use crate::limits;
use crate::private::FILE_MODE;
use crate::state::rows::blocks::is_large;
use crate::state::rows::chunk::Chunk;
use crate::state::rows::value::Value;
use crate::state::snapshot::Version;

fn failed(error: io::Error) -> StorageError {
    StorageError::io(RESTORED, error)
}

/// The thread that writes rows.
pub struct RowWriter {
    filled: SyncSender<Chunk>,
    /// Written chunks are returned for reuse.
    emptied: Receiver<Chunk>,
    thread: JoinHandle<Result<RestoredFile, StorageError>>,
}

impl RowWriter {
    /// Creates the file, and reserves `head_bytes` for the header.
    pub fn start(path: &Path, version: Version, head_bytes: u64) -> Result<Self, StorageError> {
        let mut file = RestoredFile::create(path, head_bytes)?;
        let (filled, chunks) = sync_channel::<Chunk>(1);
        let (written, emptied) = sync_channel(2);
        // Double buffering: one chunk is filled while the other is written.
        let _ = written.send(Chunk::default());
        let write = move || {
            let mut compressed = Chunk::default();
            for mut chunk in chunks {
                file.digest.update(chunk.bytes());
                let has_large = chunk.rows().any(|(.., it)| is_large(it.bytes));
                if version == Version::Stored && has_large {
                    compress(&chunk, &mut compressed);
                    file.append_rows(&compressed)?;
                } else {
                    file.append_rows(&chunk)?;
                }
                chunk.clear();
                // The last chunk is not reused.
                let _ = written.send(chunk);
            }
            Ok(file)
        };
        let thread = thread::Builder::new().name("rows".to_owned()).spawn(write).map_err(failed)?;
        Ok(Self { filled, emptied, thread })
    }

    /// Queues a chunk, and returns an empty one. Returns `None` after a write error, which `finish`
    /// reports.
    pub fn write(&self, chunk: Chunk) -> Option<Chunk> {
        self.filled.send(chunk).ok()?;
        self.emptied.recv().ok()
    }

    /// Waits until all rows are written.
    pub fn finish(self) -> Result<RestoredFile, StorageError> {
        drop(self.filled);
        let ended = || failed(io::Error::other("the row writer thread panicked"));
        self.thread.join().unwrap_or_else(|_| Err(ended()))
    }
}

fn compress(plain: &Chunk, compressed: &mut Chunk) {
    compressed.clear();
    let mut buffer = Vec::new();
    for (table, key, value) in plain.rows() {
        let value =
            if is_large(value.bytes) { Value::compress(value.bytes, &mut buffer) } else { value };
        compressed.push_stored(table, key, value);
    }
}

/// The file, and the running hashes of its rows.
pub struct RestoredFile {
    file: File,
    /// Where the next bytes go.
    end: u64,
    /// Of the rows as they are in the file.
    sum: Xxh3,
    /// Of the plain rows, so that it does not depend on the compressor.
    digest: Xxh3,
    write_back: WriteBack,
}

impl RestoredFile {
    fn create(path: &Path, head_bytes: u64) -> Result<Self, StorageError> {
        let file =
            File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(path);
        let file = file.map_err(failed)?;
        let write_back = WriteBack::start(file.try_clone().map_err(failed)?)?;
        Ok(Self { file, end: head_bytes, sum: Xxh3::new(), digest: Xxh3::new(), write_back })
    }

    /// The state digest of the rows.
    pub fn digest(&self) -> u128 {
        self.digest.digest128()
    }

    fn append_rows(&mut self, chunk: &Chunk) -> Result<(), StorageError> {
        self.sum.update(chunk.bytes());
        self.append(chunk.bytes())?;
        self.write_back.request_sync();
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        for part in bytes.chunks(limits::FILE_WRITE_BYTES) {
            self.file.write_all_at(part, self.end).map_err(failed)?;
            self.end += part.len() as u64;
        }
        Ok(())
    }

    /// Writes the header and trailer, which `framing` builds from the rows' hash, and syncs the
    /// file.
    pub fn finish(
        mut self,
        framing: impl FnOnce(Xxh3) -> (Vec<u8>, Vec<u8>),
    ) -> Result<(), StorageError> {
        let (head, end) = framing(std::mem::take(&mut self.sum));
        self.append(&end)?;
        self.file.write_all_at(&head, 0).map_err(failed)?;
        self.write_back.finish()
    }
}

/// A thread that syncs the data written so far.
struct WriteBack {
    more: SyncSender<()>,
    thread: JoinHandle<io::Result<File>>,
}

impl WriteBack {
    fn start(file: File) -> Result<Self, StorageError> {
        let (more, chunks) = sync_channel(1);
        let sync = move || {
            for () in chunks {
                // Stop at the first error: the kernel reports it once, and the next fsync would
                // succeed.
                file.sync_data()?;
            }
            Ok(file)
        };
        let thread = thread::Builder::new().name("disk".to_owned()).spawn(sync).map_err(failed)?;
        Ok(Self { more, thread })
    }

    /// Requests a sync, unless one is already queued.
    fn request_sync(&self) {
        let _ = self.more.try_send(());
    }

    /// Waits until the file is durable. Call it after the last write.
    fn finish(self) -> Result<(), StorageError> {
        drop(self.more);
        let ended = self.thread.join();
        let ended = ended.map_err(|_| failed(io::Error::other("the sync thread panicked")))?;
        ended.and_then(|file| file.sync_all()).map_err(failed)
    }
}
