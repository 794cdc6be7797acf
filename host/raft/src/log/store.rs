//! openraft's log storage: an in-memory tail in front of the log file.
//!
//! Writes reach the disk in order, through the [`LogWriter`]. An appended entry can be read from
//! the tail immediately, but counts towards a quorum only when its flush callback completes.
//!
//! Invariants, checked before each write:
//! - The log is contiguous, and its log IDs increase. The tail holds every entry that is not on
//!   disk yet.
//! - The vote, and with it the term, never decreases. Neither do the commit index and the purge
//!   point.
//! - A truncation never removes a committed or purged entry.
//! - The log is purged only as far as the state on disk covers it. The snapshot that triggers a
//!   purge persists the state first (`state_machine`), and `purge` checks again.
//!
//! A violation stops the member: with a [`LogError`] if a faulty peer or disk could cause it, and
//! with an assertion otherwise.
//!
//! `save_vote` and `truncate_after` return only when the write is on disk. The exception is marking
//! the stored vote as committed, which is written with the next entries: a member that loses this
//! in a crash learns it again from the leader.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use futures_util::{Stream, StreamExt, stream};
use instar_env::thread::spawn_blocking;
use instar_env::{RarePath, tunable};
use instar_storage::LogReader;
use openraft::entry::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::error::LogError;
use super::sizes::LogSizes;
use super::writer::{LogTask, LogWriter};
use crate::limits;
use crate::status::MemberStatus;
use crate::types::{self, Entry, LogId, TypeConfig, Vote};

/// What the log held when it was opened.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub last_purged: Option<LogId>,
    pub last: Option<LogId>,
}

/// The handle that openraft writes and reads through. Clones serve as additional readers.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

/// Reads the log's vote without keeping the log open.
#[derive(Clone)]
pub struct VoteReader(Weak<Shared>);

impl VoteReader {
    /// Like [`LogStore::vote`]. Also `None` once the log is closed.
    pub fn vote(&self) -> Option<Vote> {
        self.0.upgrade()?.tail.lock().vote
    }
}

struct Shared {
    writer: LogWriter,
    disk: LogReader,
    tail: Mutex<Tail>,
    /// The size of the tail, which saves replication and apply from reading the file. Entries that
    /// are not yet durable stay cached even above it.
    cache_bytes: usize,
    /// The state on disk covers the log up to this index. Written by the apply thread.
    durable_applied_index: Arc<AtomicU64>,
    status: Arc<MemberStatus>,
    /// Notified of each commit in a cluster of several members.
    commits: Notify,
}

#[derive(Default)]
struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    sizes: LogSizes,
    /// Set before the vote is on disk, and therefore before any peer learns that it was granted.
    vote: Option<Vote>,
    vote_write: VoteWrite,
    committed: Option<LogId>,
    last_purged: Option<LogId>,
    last: Option<LogId>,
    /// The highest index known to be on disk. Only entries up to it may be evicted from the tail.
    flushed_index: u64,
}

/// The write status of the latest vote.
#[derive(Default, Clone, Copy)]
enum VoteWrite {
    /// The vote is for an established leader, or was stored before this start.
    #[default]
    Settled,
    /// A vote for a candidate is being written.
    InFlight,
    Stored(Instant),
    /// The vote on disk has won. That fact is written with the next entries.
    Deferred,
}

impl LogStore {
    pub fn new(
        writer: LogWriter,
        disk: LogReader,
        recovered: Recovered,
        cache_bytes: usize,
        durable_applied_index: Arc<AtomicU64>,
        status: Arc<MemberStatus>,
    ) -> Self {
        let mut sizes = LogSizes::default();
        disk.visit_sizes(|index, bytes| sizes.append(index, bytes));
        let tail = Tail {
            sizes,
            vote: recovered.vote,
            committed: recovered.committed,
            last_purged: recovered.last_purged,
            last: recovered.last,
            flushed_index: recovered.last.map_or(0, |log_id| log_id.index),
            ..Tail::default()
        };
        status.indices.set_first(recovered.last_purged.map_or(0, |purged| purged.index + 1));
        Self {
            shared: Arc::new(Shared {
                writer,
                disk,
                tail: Mutex::new(tail),
                cache_bytes,
                durable_applied_index,
                status,
                commits: Notify::new(),
            }),
        }
    }

    /// The highest vote that this member has granted or is about to grant.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.tail.lock().vote
    }

    pub fn vote_reader(&self) -> VoteReader {
        VoteReader(Arc::downgrade(&self.shared))
    }

    /// When the vote for a candidate that has not won yet reached the disk, if `counts` accepts it.
    /// Returns the current time while any such vote is being written.
    pub fn voted_at(&self, counts: impl FnOnce(Vote) -> bool) -> Option<Instant> {
        let tail = self.shared.tail.lock();
        match tail.vote_write {
            VoteWrite::InFlight => Some(Instant::now()),
            VoteWrite::Stored(at) => tail.vote.is_some_and(counts).then_some(at),
            VoteWrite::Settled | VoteWrite::Deferred => None,
        }
    }

    /// The index up to which the state on disk covers the log.
    pub fn durable_applied_index(&self) -> u64 {
        self.shared.durable_applied_index.load(Ordering::Acquire)
    }

    /// The last entry that this member knows to be committed.
    pub fn committed(&self) -> Option<LogId> {
        let tail = self.shared.tail.lock();
        tail.committed.max(tail.last_purged)
    }

    /// Waits until there was a commit since the last call.
    pub async fn wait_commit(&self) {
        self.shared.commits.notified().await;
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.shared.tail.lock().last
    }

    /// Roughly how many bytes the log holds after `index`.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.shared.tail.lock().sizes.bytes_after(index)
    }

    /// The last entry to purge so that about `bytes` remain up to `end`. 0 if no more are there.
    pub fn index_before(&self, end: u64, bytes: u64) -> u64 {
        self.shared.tail.lock().sizes.index_before(end, bytes)
    }

    /// The number of writes that are not on disk yet.
    pub fn queued_writes(&self) -> u64 {
        self.shared.writer.queued()
    }

    /// Sends a task to the writer thread and waits until it is on disk.
    async fn write_through(
        &self,
        make: impl FnOnce(IOFlushed<TypeConfig>) -> LogTask,
    ) -> io::Result<()> {
        let (flushed, on_disk) = TypeConfig::oneshot();
        self.shared.writer.send(make(IOFlushed::signal(flushed)))?;
        on_disk.await.map_err(|_| LogError::WriterStopped)?
    }

    /// Reads a bounded chunk of `first..=last`, with at least one entry if the range has any.
    pub fn read_chunk(&self, first: u64, last: u64) -> io::Result<Vec<Entry>> {
        self.read(first, last + 1, tunable!(limits::APPEND_REQUEST_BYTES))
    }

    /// Reads the first chunk of `start..end`, which is empty only if the log ends before `start`. A
    /// gap is an error, because Raft would count the missing entries as applied.
    fn next_chunk(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start, end, tunable!(limits::APPEND_REQUEST_BYTES))?;
        let should_exist =
            start < end && self.shared.tail.lock().last.is_some_and(|last| start <= last.index);
        if entries.is_empty() && should_exist {
            return Err(LogError::Missing(start).into());
        }
        Ok(entries)
    }

    /// Reads `start..end` until `max_bytes` is exceeded, with at least one entry if the range has
    /// any.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let tail = self.shared.tail.lock();
        let tail_start = tail.first_index();
        if start >= tail_start {
            return Ok(tail.read(start, end, max_bytes));
        }
        drop(tail);
        RarePath::LogReadFromFile.reached();
        let mut entries = Vec::new();
        let mut bytes = 0;
        let rows = self
            .shared
            .disk
            .read(start..end.min(tail_start), max_bytes)
            .map_err(io::Error::other)?;
        for (index, row) in rows {
            bytes += row.len();
            let entry = types::entry_from_row(row);
            entries.push(entry.map_err(|error| LogError::Decode { index, error })?);
        }
        let next = entries.last().map_or(start, |entry: &Entry| entry.log_id.index + 1);
        if next == tail_start && bytes < max_bytes {
            entries.extend(self.shared.tail.lock().read(next, end, max_bytes - bytes));
        }
        Ok(entries)
    }
}

impl Tail {
    /// The index of the first cached entry, or of the next entry if the tail is empty.
    fn first_index(&self) -> u64 {
        match self.entries.front() {
            Some(entry) => entry.log_id.index,
            None => self.last.map_or(0, |log_id| log_id.index + 1),
        }
    }

    /// Returns nothing if `start` has been evicted.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> Vec<Entry> {
        let mut bytes = 0;
        let Some(skip) = start.checked_sub(self.first_index()) else { return Vec::new() };
        let skip = skip as usize;
        let count = end.saturating_sub(start) as usize;
        let within_budget = |entry: &&Entry| {
            let admitted = bytes < max_bytes;
            bytes += size(entry);
            admitted
        };
        self.entries.iter().skip(skip).take(count).take_while(within_budget).cloned().collect()
    }

    fn append(&mut self, entry: Entry) -> Result<(), LogError> {
        if let Some(last) = self.last {
            if entry.log_id.index != last.index + 1 {
                return Err(LogError::NotContiguous {
                    index: entry.log_id.index,
                    last: last.index,
                });
            }
            if entry.log_id < last {
                return Err(LogError::TermRegression { entry: entry.log_id, last });
            }
        }
        self.bytes += size(&entry);
        self.sizes.append(entry.log_id.index, size(&entry) as u64);
        self.last = Some(entry.log_id);
        self.entries.push_back(entry);
        Ok(())
    }

    /// Replaces the vote, and returns the previous one.
    fn set_vote(&mut self, vote: Vote) -> Option<Vote> {
        // Leader IDs are ordered by term first. `committed` is not compared, because openraft
        // clears it when a leader restarts.
        assert!(
            self.vote.is_none_or(|before| before.leader_id <= vote.leader_id),
            "the vote must not go back from {:?} to {vote:?}",
            self.vote
        );
        self.vote.replace(vote)
    }

    fn commit(&mut self, log_id: LogId) -> Result<(), LogError> {
        if let Some(committed) = self.committed.filter(|committed| committed.index > log_id.index) {
            return Err(LogError::CommitRegression {
                index: log_id.index,
                committed: committed.index,
            });
        }
        self.committed = Some(log_id);
        Ok(())
    }

    /// Evicts the oldest flushed entries until the tail is within its size limit.
    fn shrink(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            let Some(entry) = self.entries.front() else { return };
            if entry.log_id.index > self.flushed_index {
                return;
            }
            self.bytes -= size(entry);
            self.entries.pop_front();
        }
    }

    fn assert_invariants(&self) {
        let Some(back) = self.entries.back() else {
            assert_eq!(self.bytes, 0, "an empty tail has no size");
            return;
        };
        assert_eq!(Some(back.log_id), self.last, "the tail ends where the log does");
        let span = back.log_id.index + 1 - self.first_index();
        assert_eq!(span, self.entries.len() as u64, "the tail is contiguous");
        let purged_index = self.last_purged.map(|purged| purged.index);
        assert!(purged_index < Some(self.first_index()), "the tail has no purged entry");
    }

    fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), LogError> {
        let keep_through = last.map(|log_id| log_id.index);
        // Purged entries are committed too, even if the stored commit index lags.
        let committed = self.committed.iter().chain(&self.last_purged).map(|id| id.index).max();
        if let Some(committed) = committed.filter(|committed| Some(*committed) > keep_through) {
            let from = keep_through.map_or(0, |index| index + 1);
            return Err(LogError::TruncatesCommitted { from, committed });
        }
        while self.entries.back().is_some_and(|entry| Some(entry.log_id.index) > keep_through) {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= size(&entry);
            }
        }
        self.last = last;
        self.sizes.truncate_after(keep_through.unwrap_or(0));
        self.flushed_index = self.flushed_index.min(keep_through.unwrap_or(0));
        self.assert_invariants();
        Ok(())
    }

    fn take_deferred_vote(&mut self) -> Option<Vote> {
        let VoteWrite::Deferred = self.vote_write else { return None };
        self.vote_write = VoteWrite::Settled;
        self.vote
    }

    fn purge(&mut self, through: LogId) {
        assert!(
            self.last_purged.is_none_or(|purged| purged.index <= through.index),
            "the purge point must not go back from {:?} to {through:?}",
            self.last_purged
        );
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= through.index) {
            if let Some(entry) = self.entries.pop_front() {
                self.bytes -= size(&entry);
            }
        }
        self.last_purged = Some(through);
        self.sizes.purge(through.index);
        if self.last.is_none_or(|last| last.index < through.index) {
            self.last = Some(through);
        }
        self.assert_invariants();
    }
}

/// An entry's approximate size in memory and on the wire: its request plus a fixed overhead.
fn size(entry: &Entry) -> usize {
    const OVERHEAD_BYTES: usize = 96;
    match &entry.payload {
        EntryPayload::Normal(command) => OVERHEAD_BYTES + command.request.len(),
        _ => OVERHEAD_BYTES,
    }
}

/// Converts a range to its inclusive start and exclusive end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// Reads in bounded chunks, because the entries to replay after a restart may not fit in
    /// memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let chunks =
            stream::unfold((self.clone(), bounds(&range)), |(store, (start, end))| async move {
                let chunk = match store.next_chunk(start, end) {
                    Ok(entries) if entries.is_empty() => return None,
                    Ok(entries) => entries,
                    Err(error) => return Some((vec![Err(error)], (store, (end, end)))),
                };
                let next = chunk.last().map_or(end, |entry| entry.log_id.index + 1);
                Some((chunk.into_iter().map(Ok).collect(), (store, (next, end))))
            });
        Box::pin(chunks.flat_map(stream::iter))
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    /// Only replication calls this. openraft purges nothing that a stream is reading.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let max_bytes = tunable!(limits::APPEND_REQUEST_BYTES);
        // A lagging peer must not make this runtime wait for the disk. Only committed entries are
        // read elsewhere, because others may be truncated meanwhile.
        let file_end = {
            let tail = self.shared.tail.lock();
            end.min(tail.first_index()).min(tail.committed.map_or(0, |last| last.index + 1))
        };
        if start < file_end {
            let store = self.clone();
            return spawn_blocking(move || store.read(start, file_end, max_bytes)).await?;
        }
        self.read(start, end, max_bytes)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.tail.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.shared.tail.lock();
        Ok(LogState { last_purged_log_id: tail.last_purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        {
            let mut tail = self.shared.tail.lock();
            let before = tail.set_vote(*vote);
            // This saves two of an election's five sequential fsyncs.
            if vote.committed && before.is_some_and(|before| before.leader_id == vote.leader_id) {
                tail.vote_write = VoteWrite::Deferred;
                return Ok(());
            }
            tail.vote_write = if vote.committed { VoteWrite::Settled } else { VoteWrite::InFlight };
        }
        let row = types::vote_to_row(vote);
        self.write_through(|flushed| LogTask::Vote { row, flushed }).await?;
        if !vote.committed {
            self.shared.tail.lock().vote_write = VoteWrite::Stored(Instant::now());
        }
        Ok(())
    }

    /// Not worth its own fsync: the commit index is written with the next frame.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        self.shared.tail.lock().commit(committed)?;
        self.shared.writer.note_committed(committed.index, types::log_id_to_row(&committed));
        if !self.shared.status.members.is_alone() {
            self.shared.commits.notify_one();
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.tail.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let vote = {
            let mut tail = self.shared.tail.lock();
            for entry in &entries {
                tail.append(entry.clone())?;
            }
            tail.flushed_index = tail.flushed_index.max(self.shared.writer.flushed_index());
            tail.shrink(self.shared.cache_bytes);
            tail.assert_invariants();
            tail.take_deferred_vote().as_ref().map(types::vote_to_row)
        };
        let is_small = entries.len() <= limits::LOG_INLINE_ENTRIES;
        let task = LogTask::Append { entries, vote, flushed: callback };
        let status = &self.shared.status;
        // A leader with followers must not block here: it has to replicate and send heartbeats
        // meanwhile.
        let has_followers = status.leader.is_leader() && !status.members.is_alone();
        // A write to a full disk may wait, and reads must go on.
        if !is_small || has_followers || status.budget.room_bytes() == 0 {
            return self.shared.writer.send(task);
        }
        self.shared.writer.write_inline(task).or_else(|task| self.shared.writer.send(task))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        if last_log_id < self.last_log_id() {
            RarePath::LogTruncated.reached();
        }
        self.shared.tail.lock().truncate_after(last_log_id)?;
        let from = last_log_id.map_or(0, |log_id| log_id.index() + 1);
        self.write_through(|flushed| LogTask::Truncate { from, flushed }).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let durable = self.durable_applied_index();
        if log_id.index > durable {
            return Err(LogError::PurgesUnpersisted { through: log_id.index, durable }.into());
        }
        self.shared.status.indices.set_first(log_id.index + 1);
        self.shared.tail.lock().purge(log_id);
        let row = types::log_id_to_row(&log_id);
        self.shared.writer.send(LogTask::Purge { through: log_id.index, row })
    }
}

#[cfg(test)]
mod tests {
    use instar_storage::{Log, files};

    use super::*;

    /// The apply thread reads the log while Raft appends to it. Silently skipping evicted entries
    /// would make a member that replays after a stall miss some.
    #[test]
    fn tail_returns_nothing_for_evicted_entries() {
        let leader_id = types::LeaderId { term: 1, node_id: 1 };
        let mut tail = Tail::default();
        for index in 5..8 {
            let log_id = LogId { leader_id, index };
            tail.append(openraft::Entry { log_id, payload: EntryPayload::Blank }).unwrap();
        }
        let read = |start| {
            let entries = tail.read(start, 8, usize::MAX).into_iter();
            entries.map(|entry| entry.log_id.index).collect::<Vec<_>>()
        };
        assert_eq!(read(6), [6, 7]);
        assert_eq!(read(4), Vec::<u64>::new());
    }

    /// If a gap ended the stream, Raft would count all requested entries as applied.
    #[tokio::test]
    async fn missing_entry_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let (log, _) = Log::open(directory.path(), &files()).expect("the log opens");
        let disk = log.reader();
        let status = Arc::new(MemberStatus::new(0));
        let (writer, _) = LogWriter::start(log, Arc::default(), Arc::default(), status.clone())
            .expect("a thread");
        let leader_id = types::LeaderId { term: 1, node_id: 1 };
        let last = Some(LogId { leader_id, index: 7 });
        let recovered = Recovered { last, ..Recovered::default() };
        let mut store = LogStore::new(writer, disk, recovered, 0, Arc::default(), status);
        let missing: Vec<_> = store.entries_stream(5..8).await.collect().await;
        assert!(matches!(&missing[..], [Err(_)]), "{missing:?}");
        let past_end: Vec<_> = store.entries_stream(8..9).await.collect().await;
        assert!(past_end.is_empty(), "{past_end:?}");
    }

    fn blank(term: u64, index: u64) -> Entry {
        let leader_id = types::LeaderId { term, node_id: 1 };
        Entry { log_id: LogId { leader_id, index }, payload: EntryPayload::Blank }
    }

    /// Entries 0 to 9 of term 2, committed up to 5 and purged up to 2.
    fn filled_tail() -> Tail {
        let mut tail = Tail::default();
        (0..10).try_for_each(|index| tail.append(blank(2, index))).unwrap();
        tail.commit(blank(2, 5).log_id).unwrap();
        tail.purge(blank(2, 2).log_id);
        tail
    }

    #[test]
    fn writes_that_would_damage_the_log_are_rejected() {
        let mut tail = filled_tail();
        let id = |index| blank(2, index).log_id;
        assert!(matches!(tail.append(blank(1, 10)), Err(LogError::TermRegression { .. })));
        assert!(matches!(tail.append(blank(3, 2)), Err(LogError::NotContiguous { .. })));
        assert!(matches!(tail.commit(id(4)), Err(LogError::CommitRegression { .. })));
        for last in [None, Some(id(4))] {
            assert!(matches!(tail.truncate_after(last), Err(LogError::TruncatesCommitted { .. })));
        }
        assert_eq!((tail.last, tail.committed), (Some(id(9)), Some(id(5))));
        tail.truncate_after(Some(id(5))).unwrap();
        tail.append(blank(3, 6)).unwrap();
    }

    #[test]
    #[should_panic(expected = "the vote must not go back")]
    fn lower_vote_panics() {
        let mut tail = Tail::default();
        tail.set_vote(Vote::new(3, 1));
        tail.set_vote(Vote::new(2, 9));
    }

    #[test]
    #[should_panic(expected = "the purge point must not go back")]
    fn lower_purge_point_panics() {
        filled_tail().purge(blank(2, 1).log_id);
    }
}
