//! The raft log as openraft sees it.
//!
//! Writes reach the disk in the order they are made, by way of the log thread but for small ones of a member without followers
//! (`log_thread`). What has been appended can be read at once, from the tail kept here in memory; the callback that lets it
//! count comes when it is on disk.
//!
//! Invariants:
//! - The tail is contiguous, and holds every entry that is not on disk yet.
//! - A vote and a truncation have returned only when they are on disk. That the same vote has won is written with the next
//!   entries: a member that loses this fact in a crash only waits for the leader to say it again.
//! - Nothing is purged that the state on disk does not cover: the snapshot that openraft purges for is taken from
//!   state that was made durable first (`state_machine`), and `purge` checks it again.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use instar_config::limits;
use instar_storage::LogReader;
use openraft::entry::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{LogState, OptionalSend, RaftLogReader};

use super::sizes::LogSizes;
use super::writer::{LogTask, LogWriter};
use crate::metrics::metrics;
use crate::raft::status::MemberStatus;
use crate::raft::types::{self, Entry, LogId, TypeConfig, Vote};

/// What the log held when it was opened.
#[derive(Debug, Clone, Default)]
pub struct Recovered {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub last_purged: Option<LogId>,
    pub last: Option<LogId>,
}

/// The handle that openraft writes through and reads from. Clones are further readers.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
}

struct Shared {
    thread: LogWriter,
    disk: LogReader,
    tail: Mutex<Tail>,
    /// Up to which index the state on disk covers the log; written by the apply thread.
    durable_applied_index: Arc<AtomicU64>,
    progress: Arc<MemberStatus>,
}

#[derive(Default)]
struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    sizes: LogSizes,
    /// Set before it is on disk, and so before anyone learns that it was granted.
    vote: Option<Vote>,
    vote_write: VoteWrite,
    committed: Option<LogId>,
    last_purged: Option<LogId>,
    last: Option<LogId>,
    /// The highest index that is known to be on disk. Only entries up to it may leave the tail.
    flushed_index: u64,
}

/// How far the latest vote is on its way to the disk.
#[derive(Default, Clone, Copy)]
enum VoteWrite {
    /// It is that of a leader, or was stored before this start.
    #[default]
    Settled,
    /// It is a candidate's.
    InFlight,
    Stored(Instant),
    /// The vote on disk has won, which goes with the next entries.
    Deferred,
}

impl LogStore {
    pub fn new(
        thread: LogWriter,
        disk: LogReader,
        recovered: Recovered,
        durable_applied_index: Arc<AtomicU64>,
        progress: Arc<MemberStatus>,
    ) -> Self {
        let tail = Tail {
            vote: recovered.vote,
            committed: recovered.committed,
            last_purged: recovered.last_purged,
            last: recovered.last,
            flushed_index: recovered.last.map_or(0, |log_id| log_id.index),
            ..Tail::default()
        };
        tail.tell_first_index();
        Self {
            shared: Arc::new(Shared {
                thread,
                disk,
                tail: Mutex::new(tail),
                durable_applied_index,
                progress,
            }),
        }
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.shared.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The highest vote that this member has granted or is about to grant.
    pub fn vote(&self) -> Option<Vote> {
        self.tail().vote
    }

    /// When a vote for a candidate that has not won yet reached the disk, if it `counts`; now, while any is being written.
    pub fn voted_at(&self, counts: impl FnOnce(Vote) -> bool) -> Option<Instant> {
        let tail = self.tail();
        match tail.vote_write {
            VoteWrite::InFlight => Some(Instant::now()),
            VoteWrite::Stored(at) => tail.vote.is_some_and(counts).then_some(at),
            VoteWrite::Settled | VoteWrite::Deferred => None,
        }
    }

    /// Up to which entry the state on disk covers the log.
    pub fn durable_applied_index(&self) -> u64 {
        self.shared.durable_applied_index.load(Ordering::Acquire)
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.tail().last
    }

    /// About how many bytes this process has appended after an entry.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.tail().sizes.bytes_after(index)
    }

    /// Whether so many writes wait for the disk that raft will soon have to wait as well.
    pub fn is_backlogged(&self) -> bool {
        self.shared.thread.queued() >= limits::LOG_TASKS as u64 / 2
    }

    /// Sends a task to the log thread and waits until it is on disk.
    async fn write_through(
        &self,
        make: impl FnOnce(IOFlushed<TypeConfig>) -> LogTask,
    ) -> io::Result<()> {
        let (flushed, on_disk) = TypeConfig::oneshot();
        self.shared.thread.send(make(IOFlushed::signal(flushed)))?;
        on_disk.await.map_err(|_| stopped())?
    }

    /// Entries from one index on, at most up to another: as many as are worth one read, and one at least if there is any.
    pub fn portion(&self, first: u64, last: u64) -> io::Result<Vec<Entry>> {
        self.read(first, last + 1, limits::APPEND_REQUEST_BYTES)
    }

    /// The first entries of `start..end`; none if the log ends before them. Whoever is to apply them must not take a gap for
    /// that: raft counts what it was not given as applied.
    fn next_portion(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start, end, limits::APPEND_REQUEST_BYTES)?;
        let is_due = start < end && self.tail().last.is_some_and(|last| start <= last.index);
        if entries.is_empty() && is_due {
            return Err(io::Error::other(format!("entry {start} is missing from the raft log")));
        }
        Ok(entries)
    }

    /// The entries of `start..end`, until `max_bytes` are exceeded; at least one if the range has any.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let tail = self.tail();
        let tail_start = tail.first_index();
        if start >= tail_start {
            return Ok(tail.read(start, end, max_bytes));
        }
        drop(tail);
        let mut entries = Vec::new();
        let mut bytes = 0;
        let rows = self
            .shared
            .disk
            .read(start..end.min(tail_start), max_bytes)
            .map_err(io::Error::other)?;
        for (index, row) in rows {
            bytes += row.len();
            entries.push(decode(index, row)?);
        }
        let next = entries.last().map_or(start, |entry: &Entry| entry.log_id.index + 1);
        if next == tail_start && bytes < max_bytes {
            entries.extend(self.tail().read(next, end, max_bytes - bytes));
        }
        Ok(entries)
    }
}

impl Tail {
    /// The index of the first entry held, or the one that the next entry will have.
    fn first_index(&self) -> u64 {
        match self.entries.front() {
            Some(entry) => entry.log_id.index,
            None => self.last.map_or(0, |log_id| log_id.index + 1),
        }
    }

    /// None if it has let go of the first of them.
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

    fn append(&mut self, entry: Entry) {
        self.bytes += size(&entry);
        self.sizes.append(entry.log_id.index, size(&entry) as u64);
        self.last = Some(entry.log_id);
        self.entries.push_back(entry);
    }

    /// Lets go of the oldest entries that are on disk, down to the limit.
    fn shrink(&mut self) {
        while self.bytes > limits::LOG_TAIL_BYTES {
            let Some(entry) = self.entries.front() else { return };
            if entry.log_id.index > self.flushed_index {
                return;
            }
            self.bytes -= size(entry);
            self.entries.pop_front();
        }
    }

    fn truncate_after(&mut self, last: Option<LogId>) {
        let keep_through = last.map(|log_id| log_id.index);
        while self.entries.back().is_some_and(|entry| Some(entry.log_id.index) > keep_through) {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes -= size(&entry);
            }
        }
        self.last = last;
        self.sizes.truncate_after(keep_through.unwrap_or(0));
        self.flushed_index = self.flushed_index.min(keep_through.unwrap_or(0));
    }

    fn take_deferred_vote(&mut self) -> Option<Vote> {
        let VoteWrite::Deferred = self.vote_write else { return None };
        self.vote_write = VoteWrite::Settled;
        self.vote
    }

    fn tell_first_index(&self) {
        let first = self.last_purged.map_or(0, |purged| purged.index + 1);
        metrics().log_first_index.set(i64::try_from(first).unwrap_or(i64::MAX));
    }

    fn purge(&mut self, through: LogId) {
        while self.entries.front().is_some_and(|entry| entry.log_id.index <= through.index) {
            if let Some(entry) = self.entries.pop_front() {
                self.bytes -= size(&entry);
            }
        }
        self.last_purged = Some(through);
        self.sizes.purge(through.index);
        self.tell_first_index();
        if self.last.is_none_or(|last| last.index < through.index) {
            self.last = Some(through);
        }
    }
}

/// What an entry counts for in memory and on the wire: its request, and about as much as everything else takes.
fn size(entry: &Entry) -> usize {
    const REST_BYTES: usize = 96;
    match &entry.payload {
        EntryPayload::Normal(command) => REST_BYTES + command.request.len(),
        _ => REST_BYTES,
    }
}

fn decode(index: u64, row: Bytes) -> io::Result<Entry> {
    let bad = |error: types::DecodeError| {
        io::Error::new(io::ErrorKind::InvalidData, format!("entry {index} of the raft log {error}"))
    };
    types::entry_from_row(row).map_err(bad)
}

/// The first index of a range, and the one behind its last.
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

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log thread has stopped")
}

impl RaftLogReader<TypeConfig> for LogStore {
    /// In bounded portions: what a restarted member has to apply again need not fit into memory.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let portions =
            stream::unfold((self.clone(), bounds(&range)), |(store, (start, end))| async move {
                let portion = match store.next_portion(start, end) {
                    Ok(entries) if entries.is_empty() => return None,
                    Ok(entries) => entries,
                    Err(error) => return Some((vec![Err(error)], (store, (end, end)))),
                };
                let next = portion.last().map_or(end, |entry| entry.log_id.index + 1);
                Some((portion.into_iter().map(Ok).collect(), (store, (next, end))))
            });
        Box::pin(portions.flat_map(stream::iter))
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, limits::APPEND_REQUEST_BYTES)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.tail().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.tail();
        Ok(LogState { last_purged_log_id: tail.last_purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        {
            let mut tail = self.tail();
            let before = tail.vote.replace(*vote);
            // This saves an election two of its five fsyncs in a row.
            if vote.committed && before.is_some_and(|before| before.leader_id == vote.leader_id) {
                tail.vote_write = VoteWrite::Deferred;
                return Ok(());
            }
            tail.vote_write = if vote.committed { VoteWrite::Settled } else { VoteWrite::InFlight };
        }
        let row = types::vote_to_row(vote);
        self.write_through(|flushed| LogTask::Vote { row, flushed }).await?;
        if !vote.committed {
            self.tail().vote_write = VoteWrite::Stored(Instant::now());
        }
        Ok(())
    }

    /// Not worth an fsync of its own: it goes to disk with what is written next.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        self.tail().committed = Some(committed);
        self.shared.thread.note_committed(committed.index, types::log_id_to_row(&committed));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let vote = {
            let mut tail = self.tail();
            for entry in &entries {
                tail.append(entry.clone());
            }
            tail.flushed_index = tail.flushed_index.max(self.shared.thread.flushed_index());
            tail.shrink();
            tail.take_deferred_vote().as_ref().map(types::vote_to_row)
        };
        let is_small = entries.len() <= limits::LOG_QUICK_ENTRIES;
        let task = LogTask::Append { entries, vote, flushed: callback };
        let progress = &self.shared.progress;
        // Followers are sent the entries meanwhile, and are to hear that their leader lives.
        if !is_small || progress.is_leader() && !progress.is_alone() {
            return self.shared.thread.send(task);
        }
        self.shared.thread.carry_out(task).or_else(|task| self.shared.thread.send(task))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        self.tail().truncate_after(last_log_id);
        let from = last_log_id.map_or(0, |log_id| log_id.index() + 1);
        self.write_through(|flushed| LogTask::Truncate { from, flushed }).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let durable = self.durable_applied_index();
        if log_id.index > durable {
            return Err(io::Error::other(format!(
                "refusing to purge the raft log through {}: the state on disk ends at {durable}",
                log_id.index
            )));
        }
        self.tail().purge(log_id);
        let row = types::log_id_to_row(&log_id);
        self.shared.thread.send(LogTask::Purge { through: log_id.index, row })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use instar_storage::{Log, files};

    /// The apply thread reads the log while raft appends to it. What the tail let go of meanwhile was passed over in silence:
    /// a member that made up for entries that it could not run would have lacked some.
    #[test]
    fn a_tail_gives_nothing_in_place_of_what_it_let_go_of() {
        let leader_id = types::LeaderId { term: 1, node_id: 1 };
        let mut tail = Tail::default();
        for index in 5..8 {
            let log_id = LogId { leader_id, index };
            tail.append(openraft::Entry { log_id, payload: EntryPayload::Blank });
        }
        let read = |start| {
            let entries = tail.read(start, 8, usize::MAX).into_iter();
            entries.map(|entry| entry.log_id.index).collect::<Vec<_>>()
        };
        assert_eq!(read(6), [6, 7]);
        assert_eq!(read(4), Vec::<u64>::new());
    }

    /// Raft was told of the end of the entries where one was missing, and counted all of them as applied.
    #[tokio::test]
    async fn a_missing_entry_is_an_error_and_not_the_end() {
        let directory = tempfile::tempdir().expect("a directory");
        let (log, _) = Log::open(directory.path(), &files()).expect("the log opens");
        let disk = log.reader();
        let progress = Arc::new(MemberStatus::new(0));
        let (thread, _) = LogWriter::start(log, Arc::default(), Arc::default(), progress.clone())
            .expect("a thread");
        let leader_id = types::LeaderId { term: 1, node_id: 1 };
        let last = Some(LogId { leader_id, index: 7 });
        let recovered = Recovered { last, ..Recovered::default() };
        let mut store = LogStore::new(thread, disk, recovered, Arc::default(), progress);
        let missing: Vec<_> = store.entries_stream(5..8).await.collect().await;
        assert!(matches!(&missing[..], [Err(_)]), "{missing:?}");
        let behind: Vec<_> = store.entries_stream(8..9).await.collect().await;
        assert!(behind.is_empty(), "{behind:?}");
    }
}
