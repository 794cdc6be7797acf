//! The thread that owns the log file.
//!
//! It takes whatever has queued up while the disk was busy and makes it one frame and one fsync (group commit). Where nothing is
//! queued and the disk is quick, raft writes small things itself on a member without followers: to wake the thread, and to be woken
//! by it, takes half as long as the disk. This member's clients wait for the disk then; its leader would for any answer.
//! Entries that nobody waits for stay queued for a while (`log_pace`).
//!
//! Invariants:
//! - Raft's thread alone sends tasks and carries them out, so none can come between a look at the queue and a write.
//! - Tasks are carried out in the order in which they were sent, and their callbacks run in that order, each after the
//!   fsync that covers it: openraft takes a callback for proof of everything before it. A leader's may wait (`flushes`).
//! - After the first error nothing is written any more, every further task fails, and the member ends: raft hears of it with
//!   the next task that has a callback only, and a purge has none.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use instar_config::limits;
use instar_storage::{Log, LogBatch};
use openraft::storage::IOFlushed;

use super::flush_callbacks::FlushCallbacks;
use super::sync_scheduler::SyncScheduler;
use crate::metrics::metrics;
use crate::raft::status::MemberStatus;
use crate::raft::types::{self, Entry, TypeConfig};

/// One thing to write.
pub enum LogTask {
    Append {
        entries: Vec<Entry>,
        /// A vote that has waited for a frame to go with.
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

/// A handle to the thread; it ends when the last handle is gone.
#[derive(Clone)]
pub struct LogWriter {
    // Before `tasks`: the thread is the last one to have it, and closes the file.
    writer: Arc<Mutex<Writer>>,
    pace: Arc<SyncScheduler>,
    tasks: SyncSender<LogTask>,
    committed: Arc<Committed>,
    flushed_index: Arc<AtomicU64>,
}

/// The index that is committed and its row, until something is written that it can go with: it is not worth waking the
/// thread.
#[derive(Default)]
struct Committed(Mutex<Option<(u64, Bytes)>>);

impl Committed {
    fn note(&self, index: u64, row: Bytes) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((index, row));
    }

    /// The row, if the log is as long: a log must not say that entries are committed which it lacks.
    fn take(&self, last_index: u64) -> Option<Bytes> {
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        noted.take_if(|(index, _)| *index <= last_index).map(|(_, row)| row)
    }
}

impl LogWriter {
    /// Starts the thread. Join the handle to be sure that the file is closed.
    pub fn start(
        log: Log,
        pace: Arc<SyncScheduler>,
        flushes: Arc<FlushCallbacks>,
        progress: Arc<MemberStatus>,
    ) -> io::Result<(Self, JoinHandle<()>)> {
        let (sender, receiver) = mpsc::sync_channel(limits::LOG_TASKS);
        let flushed_index = Arc::new(AtomicU64::new(0));
        let committed = Arc::new(Committed::default());
        let writer = Arc::new(Mutex::new(Writer {
            log,
            flushes,
            progress,
            committed: committed.clone(),
            flushed_index: flushed_index.clone(),
            failure: None,
            took: Duration::MAX,
        }));
        let (writing, pacing) = (writer.clone(), pace.clone());
        let handle = std::thread::Builder::new()
            .name("log".into())
            .spawn(move || run(&writing, &receiver, &pacing))?;
        Ok((Self { writer, pace, tasks: sender, committed, flushed_index }, handle))
    }

    /// Queues a task. The queue is bounded, but openraft itself never has more than a few hundred appends under way.
    pub fn send(&self, task: LogTask) -> io::Result<()> {
        let last_index = match &task {
            LogTask::Append { entries, .. } => entries.last().map(|entry| entry.log_id.index),
            _ => None,
        };
        self.pace
            .send(last_index, || self.tasks.send(task).map_err(drop))
            .map_err(|()| io::Error::new(io::ErrorKind::BrokenPipe, "the log thread has stopped"))
    }

    /// Carries a task out here and now, and returns when it is on disk. Gives it back if others are queued, or the disk took long
    /// the last time.
    pub fn carry_out(&self, task: LogTask) -> Result<(), LogTask> {
        if !self.pace.is_idle() {
            return Err(task);
        }
        let Ok(mut writer) = self.writer.try_lock() else { return Err(task) };
        if writer.took > limits::LOG_QUICK_WRITE {
            return Err(task);
        }
        let mut frame = Frame::default();
        match frame.add(task) {
            Some(task) => Err(task),
            None => {
                writer.write(frame);
                Ok(())
            }
        }
    }

    /// How many tasks are not on disk yet.
    pub fn queued(&self) -> u64 {
        self.pace.queued()
    }

    /// Has the row of the committed index written with whatever is written next, or at the end.
    pub fn note_committed(&self, index: u64, row: Bytes) {
        self.committed.note(index, row);
    }

    /// The highest index that this run has brought to disk.
    pub fn flushed_index(&self) -> u64 {
        self.flushed_index.load(Ordering::Acquire)
    }
}

struct Writer {
    log: Log,
    flushes: Arc<FlushCallbacks>,
    /// Told when the disk has failed.
    progress: Arc<MemberStatus>,
    committed: Arc<Committed>,
    flushed_index: Arc<AtomicU64>,
    failure: Option<String>,
    /// How long the last write was.
    took: Duration,
}

/// A frame in the making, and who wants to know when it is on disk.
#[derive(Default)]
struct Frame {
    batch: LogBatch,
    flushed: Vec<IOFlushed<TypeConfig>>,
    bytes: usize,
    last_index: Option<u64>,
}

/// The thread: until nobody can send it anything any more.
fn run(writer: &Mutex<Writer>, tasks: &Receiver<LogTask>, pace: &SyncScheduler) {
    let writer = || writer.lock().unwrap_or_else(PoisonError::into_inner);
    let mut held_back = None;
    loop {
        let mut frame = Frame::default();
        let Some(task) = held_back.take().or_else(|| tasks.recv().ok()) else { break };
        pace.linger(limits::LOG_UNHURRIED_TIME);
        let mut count = 1;
        held_back = frame.add(task);
        while held_back.is_none() && frame.bytes < limits::LOG_FRAME_BYTES {
            match tasks.try_recv() {
                Ok(task) => held_back = frame.add(task),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => break,
            }
            count += u64::from(held_back.is_none());
        }
        writer().write(frame);
        pace.wrote(count);
    }
    writer().write_committed();
}

impl Writer {
    /// Writes the committed index alone, if it is not written.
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
        self.progress.disk.log_writes.begin();
        if self.failure.is_none()
            && let Err(error) = self.log.write(&frame.batch)
        {
            tracing::error!(error = %error, "cannot write the raft log; this member stops acknowledging");
            self.failure = Some(error.to_string());
            self.progress.fail(error.to_string());
        }
        self.progress.disk.log_writes.end();
        timer.observe_duration();
        if self.failure.is_none() {
            metrics()
                .maintenance
                .wal_write_seconds
                .observe(self.log.last_write_time().as_secs_f64());
        }
        self.took = began.elapsed();
        if self.failure.is_none()
            && let Some(index) = frame.last_index
        {
            self.flushed_index.store(index, Ordering::Release);
        }
        match frame.first_of_entries_alone() {
            Some(index) if self.failure.is_none() && self.progress.needs_followers() => {
                self.flushes.tell_with_follower(frame.flushed, index);
            }
            _ => self.flushes.tell(frame.flushed, self.failure.as_deref()),
        }
    }
}

impl Frame {
    /// The index of its first entry, unless raft waits for something else that it has.
    fn first_of_entries_alone(&self) -> Option<u64> {
        let (index, _) = self.batch.entries.first()?;
        (self.batch.vote.is_none() && self.batch.truncate_from.is_none()).then_some(*index)
    }

    /// Takes the task in, or gives it back when it must not share a frame with what is there already: within one
    /// frame a truncation comes first, and a purge last.
    fn add(&mut self, task: LogTask) -> Option<LogTask> {
        match task {
            LogTask::Append { .. } if self.batch.purge_through.is_some() => return Some(task),
            LogTask::Append { entries, vote, flushed } => {
                self.batch.vote = vote.or(self.batch.vote.take());
                for entry in &entries {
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

    use openraft::entry::EntryPayload;
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::raft::types::{LeaderId, LogId};
    use instar_storage::files;
    use instar_storage::testing::disk::{Disk, Faults};

    fn progress() -> Arc<MemberStatus> {
        Arc::new(MemberStatus::new(0))
    }

    fn append(index: u64) -> LogTask {
        let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
        let entries = vec![Entry { log_id, payload: EntryPayload::Blank }];
        let (flushed, _) = TypeConfig::oneshot();
        LogTask::Append { vote: None, entries, flushed: IOFlushed::signal(flushed) }
    }

    /// `machine_kills::at_every_step`, seed 2829291040149770522: a member that was behind had installed a snapshot, and
    /// its log was to be purged far beyond its end. The next entries shared a frame with that, came first in it, and so
    /// "entry 2332 follows where entry 2078 should be": the member stopped for good.
    #[test]
    fn entries_behind_a_snapshot_wait_until_the_log_is_purged() {
        let mut frame = Frame::default();
        assert!(frame.add(append(2_077)).is_none());
        let purge = LogTask::Purge { through: 2_331, row: Bytes::new() };
        assert!(frame.add(purge).is_none());
        let held_back = frame.add(append(2_332)).expect("it goes into the next frame");
        assert_eq!(frame.batch.entries.len(), 1);
        assert!(Frame::default().add(held_back).is_none());
    }

    /// What is written at once must not overtake what is queued.
    #[tokio::test]
    async fn a_task_is_carried_out_at_once_where_nothing_waits_and_the_disk_is_quick() {
        let directory = tempfile::tempdir().expect("a directory");
        let (log, _) = Log::open(directory.path(), &files()).expect("a log");
        let (thread, handle) =
            LogWriter::start(log, Arc::default(), Arc::default(), progress()).expect("a thread");
        assert!(thread.carry_out(append(1)).is_err(), "nobody knows yet how quick the disk is");
        let (flushed, on_disk) = TypeConfig::oneshot();
        let vote = LogTask::Vote { row: Bytes::new(), flushed: IOFlushed::signal(flushed) };
        thread.send(vote).expect("a thread");
        on_disk.await.expect("an answer").expect("a write");
        while !thread.pace.is_idle() {
            std::thread::yield_now();
        }
        thread.writer.lock().expect("no panic").took = Duration::ZERO;
        assert!(thread.carry_out(append(1)).is_ok());
        assert_eq!(thread.flushed_index(), 1);
        thread.pace.send(None, || ());
        assert!(thread.carry_out(append(2)).is_err(), "something is queued");
        drop(thread);
        handle.join().expect("no panic");
    }
    /// That was only logged: where nobody wrote, the member went on, and ended over the next entry.
    #[tokio::test]
    async fn a_member_ends_where_its_log_cannot_be_purged() {
        let disk = Disk::default();
        let (log, _) = Log::open(Path::new(""), &disk.backends()).expect("a log");
        disk.set_faults(Faults { operations_left: Some(0), ..Faults::default() });
        let progress = progress();
        let (thread, handle) =
            LogWriter::start(log, Arc::default(), Arc::default(), progress.clone())
                .expect("a thread");
        let purge = LogTask::Purge { through: 1, row: Bytes::new() };
        thread.send(purge).expect("a thread");
        let failure = tokio::time::timeout(Duration::from_secs(20), progress.wait_failure()).await;
        assert!(failure.is_ok_and(|reason| reason.contains("log.wal")));
        drop(thread);
        handle.join().expect("no panic");
    }
}
