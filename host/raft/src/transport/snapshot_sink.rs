//! Passes a snapshot's bytes to the connection, and spills them to a file if the peer is slow.
//!
//! While the sender holds its view, the state cannot reuse pages and grows with every write. The sink
//! therefore waits for the peer only as long as the peer keeps up with `limits::SNAPSHOT_DIRECT_RATE`, and
//! writes the rest to a file. A fast peer costs the sender no disk space, and a slow peer does not keep the
//! view alive. If the disk has no room for the file, the sink waits for the peer instead.
//!
//! Invariant: chunks are queued in the order in which they were written.

use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_env::{RarePath, thread};
use instar_storage::budget::{DiskBudget, ScratchFile, Work};
use tokio::sync::mpsc;

use crate::limits;

/// How often a full queue is checked. The channel has no blocking send with a timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Must be used on a thread that may block.
pub struct ChunkSink {
    queue: mpsc::Sender<Bytes>,
    /// Until when the next chunk waits for room in the queue.
    deadline: Instant,
    /// The part of the snapshot that has not been written to the sink.
    unwritten_bytes: u64,
    directory: PathBuf,
    budget: DiskBudget,
    spill: Option<ScratchFile>,
    /// The part of `spill` that has been queued.
    spill_sent_bytes: u64,
}

impl ChunkSink {
    /// The peer may fall behind the rate by `slack` before a file is created in `directory`.
    pub fn new(
        queue: mpsc::Sender<Bytes>,
        size_bytes: u64,
        directory: PathBuf,
        budget: DiskBudget,
        slack: Duration,
    ) -> Self {
        let deadline = Instant::now() + slack;
        Self {
            queue,
            deadline,
            unwritten_bytes: size_bytes,
            directory,
            budget,
            spill: None,
            spill_sent_bytes: 0,
        }
    }

    /// Whether the transfer has ended.
    pub fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Queues all spilled bytes, however long that takes.
    pub fn drain(&mut self) -> io::Result<()> {
        while let Some(chunk) = self.next_spilled()? {
            self.send(chunk)?;
        }
        Ok(())
    }

    fn send(&self, chunk: Bytes) -> io::Result<()> {
        thread::wait(self.queue.send(chunk)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Returns false if the queue is still full at the deadline.
    fn wait_for_room(&self) -> bool {
        while self.queue.capacity() == 0 && !self.is_closed() {
            if Instant::now() >= self.deadline {
                return false;
            }
            thread::sleep(POLL_INTERVAL);
        }
        true
    }

    fn next_spilled(&mut self) -> io::Result<Option<Bytes>> {
        let sent = self.spill_sent_bytes;
        let Some(spill) = self.spill.as_ref().filter(|it| it.length() > sent) else {
            return Ok(None);
        };
        let length = (spill.length() - sent).min(limits::SNAPSHOT_CHUNK_BYTES as u64);
        let mut chunk = vec![0; length as usize];
        spill.file().read_exact_at(&mut chunk, sent)?;
        self.spill_sent_bytes += length;
        Ok(Some(chunk.into()))
    }

    fn spill(&mut self, bytes: &[u8]) -> io::Result<()> {
        // A file that cannot take the whole rest would use up the room, and not release the view.
        self.budget.check_copy(Work::AddData, self.unwritten_bytes + self.budget.margin_bytes())?;
        let spill = match &mut self.spill {
            Some(spill) => spill,
            none => {
                RarePath::SnapshotSpilled.reached();
                none.insert(ScratchFile::create(&self.directory, &self.budget)?)
            }
        };
        spill.write_all(bytes)
    }
}

impl Write for ChunkSink {
    /// Takes at most one chunk.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(limits::SNAPSHOT_CHUNK_BYTES)];
        let seconds = bytes.len() as f64 / limits::SNAPSHOT_DIRECT_RATE as f64;
        self.deadline += Duration::from_secs_f64(seconds);
        self.unwritten_bytes = self.unwritten_bytes.saturating_sub(bytes.len() as u64);
        // Whatever the reason why spilling fails, waiting for the peer still works.
        while self.wait_for_room() || self.spill(bytes).is_err() {
            let Some(earlier) = self.next_spilled()? else {
                return self.send(Bytes::copy_from_slice(bytes)).map(|()| bytes.len());
            };
            self.send(earlier)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sink(directory: &tempfile::TempDir) -> (ChunkSink, mpsc::Receiver<Bytes>) {
        let (chunks, queue) = mpsc::channel(2);
        (
            ChunkSink::new(
                chunks,
                0,
                directory.path().to_owned(),
                DiskBudget::default(),
                Duration::ZERO,
            ),
            queue,
        )
    }

    #[test]
    fn bytes_stay_in_order_and_are_spilled_only_while_the_peer_is_behind() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut sink, mut queue) = sink(&directory);
        let mut take = || std::iter::from_fn(|| queue.try_recv().ok()).collect::<Vec<Bytes>>();
        let write = |sink: &mut ChunkSink, chunks: &[&str]| {
            chunks.iter().for_each(|chunk| sink.write_all(chunk.as_bytes()).expect("a write"));
        };
        write(&mut sink, &["a", "b"]);
        assert!(sink.spill.is_none());
        write(&mut sink, &["c", "d"]);
        assert_eq!(take(), ["a", "b"]);
        write(&mut sink, &["e", "f", "g"]);
        assert_eq!(take(), ["cd", "e"]);
        sink.drain().expect("there is room");
        assert_eq!(take(), ["fg"]);
        assert_eq!(std::fs::read_dir(directory.path()).expect("a directory").count(), 0);
    }

    #[test]
    fn sink_waits_for_the_peer_if_it_cannot_spill() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut sink, mut queue) = sink(&directory);
        directory.close().expect("the directory is removed");
        let writer = std::thread::spawn(move || {
            ["a", "b", "c", "d"].map(|it| sink.write(it.as_bytes()).ok())
        });
        while queue.len() < 2 {
            std::thread::yield_now();
        }
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| queue.blocking_recv())),
            ["a", "b", "c", "d"]
        );
        assert_eq!(writer.join().expect("no panic"), [Some(1); 4]);
    }

    #[test]
    fn closed_connection_ends_the_write_instead_of_filling_the_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut sink, queue) = sink(&directory);
        sink.write_all(&vec![0; 3 * limits::SNAPSHOT_CHUNK_BYTES]).expect("a write");
        drop(queue);
        assert_eq!(sink.write(b"a").map_err(|error| error.kind()), Err(io::ErrorKind::BrokenPipe));
    }
}
