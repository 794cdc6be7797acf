//! The thread that writes the log file.
//!
//! It combines all tasks that queued up while the disk was busy into one frame and one fsync (group
//! commit). Deferrable entries stay queued for a while (`sync_scheduler`).
//!
//! When the queue is empty and the disk is fast, the Raft thread writes small appends itself (*inline*),
//! because waking the writer and being woken by it would add half the time of the write. A leader with
//! followers never does so, because it must replicate meanwhile. An inline write blocks the Raft thread, so
//! this member's clients, and a follower's responses to its leader, wait for the disk.
//!
//! Invariants:
//! - Only the Raft thread sends tasks or writes inline, so no task can arrive between checking the
//!   queue and writing.
//! - Tasks are written in order, and their callbacks run in that order, each after the fsync that
//!   covers it: openraft treats a callback as proof of all earlier writes. A leader's callbacks may
//!   be delayed (`flush_callbacks`).
//! - After the first error nothing more is written, all later tasks fail, and the member stops. The
//!   writer reports the failure itself, because Raft would only see it through a callback, and a
//!   purge has none.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_env::mpsc::{self, Receiver, SyncSender};
use instar_env::thread::{self, JoinHandle, Steps};
use instar_env::{Bug, RarePath, tunable};
use instar_metrics::metrics;
use instar_storage::{Log, LogBatch};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;

use super::error::LogError;
use super::flush_callbacks::FlushCallbacks;
use super::sync_scheduler::SyncScheduler;
use crate::limits;
use crate::status::MemberStatus;
use crate::types::{self, Entry, TypeConfig};

/// One write to the log.
pub enum LogTask {
    Append {
        entries: Vec<Entry>,
        /// A deferred vote, to be written in the same frame.
        vote: Option<Bytes>,
        flushed: IOFlushed<TypeConfig>,
    },
    Vote {
        row: Bytes,
        flushed: IOFlushed<TypeConfig>,
    },
    /// Drops the entries from `from` on.
    Truncate {
        from: u64,
        flushed: IOFlushed<TypeConfig>,
    },
    Purge {
        through: u64,
        row: Bytes,
    },
}

/// A handle to the writer thread, which exits when the last handle is dropped.
#[derive(Clone)]
pub struct LogWriter {
    // Declared before `tasks`, so that the thread holds the last reference and closes the file.
    writer: Arc<Mutex<Writer>>,
    scheduler: Arc<SyncScheduler>,
    tasks: SyncSender<LogTask>,
    committed: Arc<Committed>,
    flushed_index: Arc<AtomicU64>,
}

/// The commit index and its encoded log ID, held until the next write. It is not worth waking the
/// thread for.
#[derive(Default)]
struct Committed(Mutex<Option<(u64, Bytes)>>);

impl Committed {
    fn note(&self, index: u64, row: Bytes) {
        *self.0.lock() = Some((index, row));
    }

    /// Takes the record if the log reaches the commit index. A log must not mark entries that it
    /// lacks as committed.
    fn take(&self, last_index: u64) -> Option<Bytes> {
        let mut noted = self.0.lock();
        noted.take_if(|(index, _)| *index <= last_index).map(|(_, row)| row)
    }
}

impl LogWriter {
    /// Starts the thread. Join the handle to be sure that the file is closed.
    pub fn start(
        log: Log,
        scheduler: Arc<SyncScheduler>,
        flushes: Arc<FlushCallbacks>,
        status: Arc<MemberStatus>,
    ) -> io::Result<(Self, JoinHandle<()>)> {
        let (sender, receiver) = mpsc::sync_channel(limits::LOG_TASKS);
        let flushed_index = Arc::new(AtomicU64::new(0));
        let committed = Arc::new(Committed::default());
        let writer = Arc::new(Mutex::new(Writer {
            log,
            flushes,
            status,
            committed: committed.clone(),
            flushed_index: flushed_index.clone(),
            failure: None,
            last_write_duration: Duration::MAX,
        }));
        let steps = WriterLoop {
            writer: writer.clone(),
            tasks: receiver,
            scheduler: scheduler.clone(),
            held_back: None,
        };
        let handle = thread::spawn_steps("log", steps)?;
        Ok((Self { writer, scheduler, tasks: sender, committed, flushed_index }, handle))
    }

    /// Queues a task. The queue is bounded, but openraft has at most a few hundred appends in
    /// flight.
    pub fn send(&self, task: LogTask) -> io::Result<()> {
        let last_index = match &task {
            LogTask::Append { entries, .. } => entries.last().map(|entry| entry.log_id.index),
            _ => None,
        };
        self.scheduler
            .send(last_index, || self.tasks.send(task).map_err(drop))
            .map_err(|()| LogError::WriterStopped.into())
    }

    /// Writes a task on the calling thread and returns when it is on disk. Returns the task instead
    /// if others are queued or the last write was slow.
    pub fn write_inline(&self, task: LogTask) -> Result<(), LogTask> {
        if !self.scheduler.is_idle() {
            return Err(task);
        }
        let Some(mut writer) = self.writer.try_lock() else { return Err(task) };
        debug_assert_eq!(self.scheduler.queued(), 0, "only the Raft thread sends tasks");
        if writer.last_write_duration > limits::LOG_INLINE_WRITE_TIME {
            return Err(task);
        }
        let mut frame = Frame::default();
        match frame.add(task) {
            Some(task) => Err(task),
            None => {
                RarePath::LogWrittenInline.reached();
                writer.write(frame);
                Ok(())
            }
        }
    }

    /// The number of tasks that are not on disk yet.
    pub fn queued(&self) -> u64 {
        self.scheduler.queued()
    }

    /// Schedules the commit index to be written with the next frame, or at shutdown.
    pub fn note_committed(&self, index: u64, row: Bytes) {
        self.committed.note(index, row);
    }

    /// The highest index that this process has persisted.
    pub fn flushed_index(&self) -> u64 {
        self.flushed_index.load(Ordering::Acquire)
    }
}

struct Writer {
    log: Log,
    flushes: Arc<FlushCallbacks>,
    /// Receives the failure if a write fails.
    status: Arc<MemberStatus>,
    committed: Arc<Committed>,
    flushed_index: Arc<AtomicU64>,
    failure: Option<String>,
    /// The duration of the last write.
    last_write_duration: Duration,
}

/// A frame under construction, and the callbacks to complete once it is on disk.
#[derive(Default)]
struct Frame {
    batch: LogBatch,
    flushed: Vec<IOFlushed<TypeConfig>>,
    bytes: usize,
    last_index: Option<u64>,
}

/// The writer thread, which ends when all senders are gone.
struct WriterLoop {
    writer: Arc<Mutex<Writer>>,
    tasks: Receiver<LogTask>,
    scheduler: Arc<SyncScheduler>,
    /// The task that did not fit in the previous frame.
    held_back: Option<LogTask>,
}

impl Steps for WriterLoop {
    /// Writes one frame.
    fn step(&mut self) -> ControlFlow<()> {
        let task = self.held_back.take().inspect(|_| RarePath::LogFrameSplit.reached());
        let Some(task) = task.or_else(|| self.tasks.recv().ok()) else {
            return ControlFlow::Break(());
        };
        self.scheduler.linger(limits::LOG_DEFERRED_SYNC_DELAY);
        let mut frame = Frame::default();
        let mut count = 1;
        self.held_back = frame.add(task);
        while self.held_back.is_none()
            && frame.bytes < tunable!(limits::LOG_FRAME_BYTES)
            && let Ok(task) = self.tasks.try_recv()
        {
            self.held_back = frame.add(task);
            count += u64::from(self.held_back.is_none());
        }
        self.writer.lock().write(frame);
        self.scheduler.wrote(count);
        ControlFlow::Continue(())
    }

    fn finish(self) {
        self.writer.lock().write_committed();
    }
}

impl Writer {
    /// Writes a pending commit index in a frame of its own.
    fn write_committed(&mut self) {
        let committed = self.committed.take(self.flushed_index.load(Ordering::Acquire));
        if committed.is_some() {
            self.write(Frame {
                batch: LogBatch { committed, ..LogBatch::default() },
                ..Frame::default()
            });
        }
    }

    fn write(&mut self, mut frame: Frame) {
        let flushed_index = self.flushed_index.load(Ordering::Acquire);
        if frame.batch.committed.is_none() {
            frame.batch.committed = self.committed.take(frame.last_index.unwrap_or(flushed_index));
        }
        let began = Instant::now();
        metrics().wal_write_bytes.add(i64::try_from(frame.bytes).unwrap_or(i64::MAX));
        let timer = metrics().wal_fsync_seconds.start_timer();
        let busy = metrics().log_writes.begin(began);
        self.status.disk.log_writes().begin();
        if self.failure.is_none()
            && let Err(error) = self.log.write(&frame.batch)
        {
            tracing::error!(error = %error, "cannot write the raft log; this member stops acknowledging");
            self.failure = Some(error.to_string());
            self.status.exit.fail(error.to_string());
        }
        self.status.disk.log_writes().end();
        drop(busy);
        timer.observe_duration();
        if self.failure.is_none() {
            metrics()
                .maintenance
                .wal_write_seconds
                .observe(self.log.last_write_time().as_secs_f64());
        }
        self.last_write_duration = began.elapsed();
        if self.failure.is_none()
            && let Some(index) = frame.last_index
        {
            assert!(
                index >= flushed_index || frame.batch.truncate_from.is_some(),
                "only a truncation shortens the log on disk"
            );
            self.flushed_index.store(index, Ordering::Release);
        }
        match frame.first_index_if_append_only() {
            Some(index) if self.failure.is_none() && self.status.needs_followers() => {
                self.flushes.complete_after_ack(frame.flushed, index);
            }
            _ => self.flushes.complete(frame.flushed, self.failure.as_deref()),
        }
    }
}

impl Frame {
    /// The index of the first entry, unless the frame also has a vote or truncation that Raft waits
    /// for.
    fn first_index_if_append_only(&self) -> Option<u64> {
        let (index, _) = self.batch.entries.first()?;
        (self.batch.vote.is_none() && self.batch.truncate_from.is_none()).then_some(*index)
    }

    /// Adds the task, or returns it if it needs a new frame. Within a frame, a truncation takes
    /// effect first and a purge last.
    fn add(&mut self, task: LogTask) -> Option<LogTask> {
        match task {
            LogTask::Append { .. } if self.batch.purge_through.is_some() => return Some(task),
            LogTask::Append { entries, vote, flushed } => {
                self.batch.vote = vote.or(self.batch.vote.take());
                for entry in &entries {
                    let previous = self.batch.entries.last().map(|(index, _)| *index);
                    assert!(
                        previous.is_none_or(|previous| previous + 1 == entry.log_id.index),
                        "entries are written in order"
                    );
                    let row = types::entry_to_row(entry);
                    self.bytes += row.len();
                    self.last_index = Some(entry.log_id.index);
                    self.batch.entries.push((entry.log_id.index, row));
                }
                self.flushed.push(flushed);
            }
            LogTask::Vote { row, flushed } => {
                self.batch.vote = Some(row);
                self.flushed.push(flushed);
            }
            LogTask::Truncate { flushed, .. } if Bug::TruncationNotWritten.is_planted() => {
                self.flushed.push(flushed);
            }
            LogTask::Truncate { from, flushed } => {
                if !self.batch.entries.is_empty() || self.batch.purge_through.is_some() {
                    return Some(LogTask::Truncate { from, flushed });
                }
                self.batch.truncate_from =
                    Some(self.batch.truncate_from.map_or(from, |earlier| earlier.min(from)));
                self.last_index = Some(from.saturating_sub(1));
                self.flushed.push(flushed);
            }
            LogTask::Purge { through, row } => {
                self.batch.purge_through = Some((through, row));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use instar_storage::files;
    use instar_storage::testing::disk::{Disk, Faults};
    use openraft::entry::EntryPayload;
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::types::{LeaderId, LogId};

    fn status() -> Arc<MemberStatus> {
        Arc::new(MemberStatus::new(0))
    }

    fn append(index: u64) -> LogTask {
        let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
        let entries = vec![Entry { log_id, payload: EntryPayload::Blank }];
        let (flushed, _) = TypeConfig::oneshot();
        LogTask::Append { vote: None, entries, flushed: IOFlushed::signal(flushed) }
    }

    /// After a snapshot install the log is purged far beyond its end. If the next entries shared
    /// that frame they would be written before the purge, leave a gap, and stop the member.
    #[test]
    fn entries_after_a_purge_go_into_the_next_frame() {
        let mut frame = Frame::default();
        assert!(frame.add(append(2_077)).is_none());
        let purge = LogTask::Purge { through: 2_331, row: Bytes::new() };
        assert!(frame.add(purge).is_none());
        let held_back = frame.add(append(2_332)).expect("it goes into the next frame");
        assert_eq!(frame.batch.entries.len(), 1);
        assert!(Frame::default().add(held_back).is_none());
    }

    /// An inline write must not overtake queued tasks.
    #[tokio::test]
    async fn inline_write_requires_an_empty_queue_and_a_fast_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let (log, _) = Log::open(directory.path(), &files()).expect("a log");
        let (thread, handle) =
            LogWriter::start(log, Arc::default(), Arc::default(), status()).expect("a thread");
        assert!(thread.write_inline(append(1)).is_err(), "the disk's speed is not known yet");
        let (flushed, on_disk) = TypeConfig::oneshot();
        let vote = LogTask::Vote { row: Bytes::new(), flushed: IOFlushed::signal(flushed) };
        thread.send(vote).expect("a thread");
        on_disk.await.expect("a response").expect("a write");
        while !thread.scheduler.is_idle() {
            std::thread::yield_now();
        }
        thread.writer.lock().last_write_duration = Duration::ZERO;
        assert!(thread.write_inline(append(1)).is_ok());
        assert_eq!(thread.flushed_index(), 1);
        thread.scheduler.send(None, || ());
        assert!(thread.write_inline(append(2)).is_err(), "a task is queued");
        drop(thread);
        handle.join().expect("no panic");
    }
    /// A purge has no callback, so an idle member would not notice the failure until its next
    /// append.
    #[tokio::test]
    async fn failed_purge_stops_the_member() {
        let disk = Disk::default();
        let (log, _) = Log::open(Path::new(""), &disk.opener()).expect("a log");
        disk.set_faults(Faults { operations_left: Some(0), ..Faults::default() });
        let status = status();
        let (thread, handle) =
            LogWriter::start(log, Arc::default(), Arc::default(), status.clone())
                .expect("a thread");
        let purge = LogTask::Purge { through: 1, row: Bytes::new() };
        thread.send(purge).expect("a thread");
        let failure =
            tokio::time::timeout(Duration::from_secs(20), status.exit.wait_failure()).await;
        assert!(failure.is_ok_and(|reason| reason.contains("log.wal")));
        drop(thread);
        handle.join().expect("no panic");
    }
}
