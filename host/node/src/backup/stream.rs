//! Passes a backup from the thread that writes it to the connection that sends it.
//!
//! The thread holds its view until the client has received all but the last chunks. While a view is
//! held, the state file cannot reuse freed pages, so the backup is aborted if the disk runs short
//! of space. A client that stops reading is disconnected, which ends the thread.

use std::io::{self, ErrorKind, Write};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use instar_env::thread;
use instar_storage::View;
use tokio::sync::{Notify, mpsc};

use super::{Backup, SnapshotError};
use crate::limits;

/// How often a backup that waits for its client checks the disk.
const DISK_INTERVAL: Duration = Duration::from_millis(50);

/// A backup that is being written. Dropping it ends that.
pub struct BackupStream {
    /// The size of the backup without its checksum, which is sent as the last chunk.
    pub size_bytes: u64,
    pub chunks: mpsc::Receiver<Result<Bytes, SnapshotError>>,
}

impl Backup {
    /// Starts a thread that writes the backup, and drops `held` when it ends. Call it on a runtime.
    pub fn stream(self, held: impl Send + 'static) -> io::Result<BackupStream> {
        let (queue, chunks) = mpsc::channel(limits::BACKUP_QUEUED_WRITES);
        let size_bytes = self.size_bytes();
        let sink =
            Queue { chunks: queue.clone(), view: self.view.clone(), check_due: Arc::default() };
        tokio::spawn(notify_regularly(Arc::downgrade(&sink.check_due)));
        thread::spawn("backup", move || {
            if let Err(error) = self.write(sink) {
                // The client may not read the error for a long time.
                if !queue.is_closed() {
                    tracing::warn!(%error, "ended a backup");
                }
                // Sending fails if the error is that the client has left.
                drop(thread::wait(queue.send(Err(error))));
            }
            drop(held);
        })?;
        Ok(BackupStream { size_bytes, chunks })
    }
}

async fn notify_regularly(target: Weak<Notify>) {
    while let Some(target) = target.upgrade() {
        target.notify_one();
        tokio::time::sleep(DISK_INTERVAL).await;
    }
}

struct Queue {
    chunks: mpsc::Sender<Result<Bytes, SnapshotError>>,
    view: Arc<View>,
    /// Wakes the thread while it waits for the client.
    check_due: Arc<Notify>,
}

impl Write for Queue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(limits::BACKUP_WRITE_BYTES)];
        loop {
            if let Err(error) = self.view.check_pinned() {
                let reason = format!(
                    "overwritten data stays on disk while the backup is read, and {error}; \
                     download the backup faster, or from a member with more free space"
                );
                return Err(io::Error::new(ErrorKind::StorageFull, reason));
            }
            let (room, check_due) = (pin!(self.chunks.reserve()), pin!(self.check_due.notified()));
            if let Either::Left((room, _)) = thread::wait(select(room, check_due)) {
                room.map_err(|_| ErrorKind::BrokenPipe)?.send(Ok(Bytes::copy_from_slice(chunk)));
                return Ok(chunk.len());
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
