//! Passes a backup from the thread that writes it to the connection that sends it.
//!
//! The thread holds its view until the client has all but the last chunks. Meanwhile the state file
//! cannot reuse pages, as in etcd. A client that stops reading is disconnected, which ends the thread.

use std::io::{self, ErrorKind, Write};

use bytes::Bytes;
use instar_env::thread;
use tokio::sync::mpsc;

use super::{Backup, SnapshotError};
use crate::limits;

/// A backup that is being written. Dropping it ends that.
pub struct BackupStream {
    /// Without the checksum, which is the last chunk.
    pub size_bytes: u64,
    pub chunks: mpsc::Receiver<Result<Bytes, SnapshotError>>,
}

impl Backup {
    /// Starts a thread that writes the backup, and drops `held` when it ends.
    pub fn stream(self, held: impl Send + 'static) -> io::Result<BackupStream> {
        let (queue, chunks) = mpsc::channel(limits::BACKUP_QUEUED_WRITES);
        let size_bytes = self.size_bytes();
        thread::spawn("backup", move || {
            if let Err(error) = self.write(Queue(&queue)) {
                // Sending fails if the error is that the client has left.
                drop(thread::wait(queue.send(Err(error))));
            }
            drop(held);
        })?;
        Ok(BackupStream { size_bytes, chunks })
    }
}

struct Queue<'a>(&'a mpsc::Sender<Result<Bytes, SnapshotError>>);

impl Write for Queue<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(limits::BACKUP_WRITE_BYTES)];
        match thread::wait(self.0.send(Ok(Bytes::copy_from_slice(chunk)))) {
            Ok(()) => Ok(chunk.len()),
            Err(_) => Err(ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
