//! A redb backend that queues file operations in order. Reads see queued operations as if they were
//! complete.
//!
//! Operations are queued in two cases:
//! - While redb opens the file. redb may attempt a repair, and a file that is beyond repair must
//!   stay unchanged.
//! - In write-behind mode, until a background thread has executed them. Writers never wait for the
//!   disk, which matters because redb may also write during a read. Callers bound the queue with
//!   `wait_for_room`. A power loss leaves the file as if the power had failed slightly earlier.
//!
//! Consecutive writes, with no sync or change of length between them, form a batch. A batch is written in
//! order of file offset, with adjacent pages combined. That is safe because a disk may reorder such writes
//! too.
//!
//! After the first failure the file is not touched again, and every operation fails with the same
//! error.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

use instar_env::thread::{self, Steps};
use instar_env::{Bug, Monitor, RarePath, mpsc};
use parking_lot::MutexGuard;

use crate::file::Backend;
use crate::limits;

/// How often a caller that waits for room checks whether the limit has changed.
const LIMIT_INTERVAL: Duration = Duration::from_millis(100);
/// While the queue exceeds its limit, a batch ends after this many writes.
const FULL_QUEUE_BATCH_WRITES: usize = 256;

/// A file with an operation queue. Clones refer to the same file.
#[derive(Clone)]
pub struct WriteBehindFile(Arc<Inner>);

struct Inner {
    file: Box<dyn Backend>,
    /// False if the queue can be ignored, so that reads then take no lock.
    is_holding: AtomicBool,
    queue_state: Monitor<Queue>,
}

/// When operations are executed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Not until `let_through`.
    HoldingBack,
    /// Immediately, by the caller.
    Direct,
    /// Later, by the background thread. `wait_for_room` blocks above this many queued bytes.
    Behind(usize),
}

/// The pending operations, in order.
struct Queue {
    mode: Mode,
    operations: VecDeque<Operation>,
    /// The writes after `operations`. The background thread does not start on them until `submit`.
    open: Batch,
    /// The total size of the pending writes.
    bytes: usize,
    /// The file's length after the pending operations.
    length: u64,
    /// Its length before them.
    file_length: u64,
    /// Callbacks, each with the number of operations that it still waits for.
    callbacks: VecDeque<(usize, Callback)>,
    failure: Option<(io::ErrorKind, String)>,
    is_closed: bool,
}

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Clone)]
enum Operation {
    Write(Arc<Batch>),
    SetLength(u64),
    Sync,
}

impl Operation {
    fn run(&self, file: &dyn Backend) -> io::Result<()> {
        match self {
            Operation::Write(batch) => batch.run(file),
            Operation::SetLength(length) => file.set_len(*length),
            Operation::Sync => file.sync_data(),
        }
    }
}

/// Writes that do not overlap, by offset.
#[derive(Default)]
struct Batch(BTreeMap<u64, Arc<[u8]>>);

impl Batch {
    fn bytes(&self) -> usize {
        self.0.values().map(|data| data.len()).sum()
    }

    fn end(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(at, data)| at + data.len() as u64)
    }

    fn overlapping(&self, offset: u64, end: u64) -> impl Iterator<Item = (&u64, &Arc<[u8]>)> {
        self.0.range(..end).rev().take_while(move |(at, data)| **at + data.len() as u64 > offset)
    }

    fn run(&self, file: &dyn Backend) -> io::Result<()> {
        let mut start = 0;
        let mut joined = Vec::with_capacity(limits::FILE_WRITE_BYTES);
        let mut writes = self.0.iter().peekable();
        while let Some((&offset, data)) = writes.next() {
            let end = offset + data.len() as u64;
            let overlaps = writes.peek().is_some_and(|(next, _)| **next < end);
            assert!(!overlaps, "reordered writes overlap at byte {offset}");
            let continues = writes.peek().is_some_and(|(next, more)| {
                **next == end && joined.len() + data.len() + more.len() <= limits::FILE_WRITE_BYTES
            });
            if joined.is_empty() && !continues {
                file.write(offset, data)?;
                continue;
            }
            if joined.is_empty() {
                start = offset;
            }
            joined.extend_from_slice(data);
            if !continues {
                file.write(start, &joined)?;
                joined.clear();
            }
        }
        Ok(())
    }
}

/// The effect of a pending operation on a range that is being read.
enum Pending {
    Write(u64, Arc<[u8]>),
    Truncate(u64),
}

impl Pending {
    /// Applies it to `out`, a copy of the file's bytes at `offset`.
    fn apply_to(&self, offset: u64, out: &mut [u8]) {
        let end = offset + out.len() as u64;
        match self {
            Pending::Write(at, data) => {
                let (from, to) = ((*at).max(offset), (at + data.len() as u64).min(end));
                let source = &data[(from - at) as usize..(to - at) as usize];
                out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(source);
            }
            Pending::Truncate(length) => out[length.saturating_sub(offset) as usize..].fill(0),
        }
    }
}

impl WriteBehindFile {
    /// Wraps a file, and holds back all operations on it.
    pub fn holding_back(file: Box<dyn Backend>) -> io::Result<Self> {
        let length = file.len()?;
        let queue_state = Queue {
            mode: Mode::HoldingBack,
            operations: VecDeque::new(),
            open: Batch::default(),
            bytes: 0,
            length,
            file_length: length,
            callbacks: VecDeque::new(),
            failure: None,
            is_closed: false,
        };
        let is_holding = AtomicBool::new(true);
        let queue_state = Monitor::new(queue_state);
        Ok(Self(Arc::new(Inner { file, is_holding, queue_state })))
    }

    /// Executes the queued operations, including syncs, and switches to direct mode.
    pub fn let_through(&self) -> io::Result<()> {
        let mut queue_state = self.0.queue_state.lock();
        self.0.submit(&mut queue_state);
        for operation in std::mem::take(&mut queue_state.operations) {
            operation.run(&*self.0.file)?;
        }
        queue_state.mode = Mode::Direct;
        queue_state.bytes = 0;
        self.0.is_holding.store(false, Ordering::Release);
        Ok(())
    }

    /// Switches to write-behind mode until the file is closed, with a limit for `wait_for_room`.
    pub fn write_behind(&self, queue_bytes: usize) -> io::Result<()> {
        thread::spawn_steps("state-disk", StateWriter(self.0.clone()))?;
        self.0.queue_state.lock().mode = Mode::Behind(queue_bytes);
        Ok(())
    }

    /// Changes that limit.
    pub fn set_queue_bytes(&self, queue_bytes: usize) {
        if let Mode::Behind(most) = &mut self.0.queue_state.lock().mode {
            *most = queue_bytes;
        }
    }

    /// Calls `callback` once all operations so far have completed or failed. Callbacks run in order
    /// and under the queue's lock, so they must be quick and must not use the file.
    pub fn when_done(&self, callback: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut queue_state = self.0.queue_state.lock();
        self.0.submit(&mut queue_state);
        match queue_state.operations.len() {
            0 => callback(queue_state.check()),
            left => queue_state.callbacks.push_back((left, Box::new(callback))),
        }
    }

    /// Blocks until all operations so far have completed or failed.
    pub fn wait_until_done(&self) -> io::Result<()> {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.when_done(move |done| sender.send(done).unwrap_or_default());
        receiver.recv().map_err(io::Error::other)?
    }

    /// Blocks while the queue exceeds its limit. Fails if an earlier operation failed.
    pub fn wait_for_room(&self) -> io::Result<()> {
        self.wait_for_room_with(|| 0)
    }

    /// Like `wait_for_room`, with an addition to the limit that may change meanwhile.
    pub fn wait_for_room_with(&self, extra_bytes: impl Fn() -> usize) -> io::Result<()> {
        let is_full = |queue_state: &mut Queue| {
            let bytes = queue_state.bytes.saturating_sub(extra_bytes());
            let is_full = matches!(queue_state.mode, Mode::Behind(most) if bytes > most);
            if is_full {
                RarePath::StateQueueFull.reached();
                self.0.submit(queue_state);
            }
            is_full
        };
        let mut queue_state = self.0.queue_state.lock();
        while is_full(&mut queue_state) {
            queue_state =
                self.0.queue_state.wait_timeout_while(queue_state, LIMIT_INTERVAL, is_full);
        }
        queue_state.check()
    }

    /// Reads a range as it will be after the queued operations. `read_file` must fill its argument
    /// with the file's present bytes from `offset` on.
    pub fn read_with(
        &self,
        offset: u64,
        out: &mut [u8],
        read_file: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(queue_state) = self.0.queue_state()? else { return read_file(out) };
        let (there, ahead) = queue_state.pending_in(offset, offset + out.len() as u64)?;
        drop(queue_state);
        if let Some(Pending::Write(at, data)) = ahead.last()
            && (*at, data.len()) == (offset, out.len())
        {
            out.copy_from_slice(data);
            return Ok(());
        }
        let (on_disk, beyond) = out.split_at_mut((there - offset) as usize);
        // Some backends reject even an empty read beyond their end.
        if !on_disk.is_empty() {
            read_file(on_disk)?;
        }
        beyond.fill(0);
        ahead.iter().for_each(|operation| operation.apply_to(offset, out));
        Ok(())
    }

    /// Whether the queue has less than half of its room left.
    pub fn is_half_full(&self) -> bool {
        let mut queue_state = self.0.queue_state.lock();
        let is_half_full =
            matches!(queue_state.mode, Mode::Behind(most) if queue_state.bytes > most / 2);
        if is_half_full {
            self.0.submit(&mut queue_state);
        }
        is_half_full
    }

    /// Whether the background thread has work.
    pub fn is_busy(&self) -> bool {
        self.0.is_holding.load(Ordering::Acquire)
            && !self.0.queue_state.lock().operations.is_empty()
    }
}

impl Inner {
    /// Locks the queue for a read. Returns `None` if the file can be read directly.
    fn queue_state(&self) -> io::Result<Option<MutexGuard<'_, Queue>>> {
        if !self.is_holding.load(Ordering::Acquire) {
            return Ok(None);
        }
        let queue_state = self.queue_state.lock();
        queue_state.check()?;
        let is_holding = queue_state.mode == Mode::HoldingBack || !queue_state.is_empty();
        Ok(is_holding.then_some(queue_state))
    }

    /// Locks the queue for a write. Returns `None` if the operation must be executed directly.
    fn queue(&self) -> io::Result<Option<MutexGuard<'_, Queue>>> {
        let mut queue_state = self.queue_state.lock();
        match queue_state.mode {
            Mode::HoldingBack => {}
            Mode::Direct => return Ok(None),
            Mode::Behind(_) => {
                queue_state.check()?;
                if queue_state.is_empty() {
                    queue_state.length = self.file.len()?;
                    queue_state.file_length = queue_state.length;
                }
            }
        }
        Ok(Some(queue_state))
    }

    /// Queues an operation other than a write.
    fn push(&self, queue_state: &mut Queue, operation: Operation) {
        self.submit(queue_state);
        queue_state.operations.push_back(operation);
        self.is_holding.store(true, Ordering::Release);
        self.queue_state.notify();
    }

    fn push_write(&self, queue_state: &mut Queue, offset: u64, data: Arc<[u8]>) {
        let end = offset + data.len() as u64;
        // With a full cache, redb evicts a dirty page for each page that it reads, so it writes the same
        // pages many times.
        if let Some(earlier) = queue_state.open.0.get_mut(&offset)
            && earlier.len() == data.len()
        {
            *earlier = data;
            return;
        }
        if queue_state.open.overlapping(offset, end).next().is_some() {
            self.submit(queue_state);
        }
        queue_state.length = queue_state.length.max(end);
        queue_state.bytes += data.len();
        queue_state.open.0.insert(offset, data);
        self.is_holding.store(true, Ordering::Release);
        // redb's commit writes all pages of its transaction again, and no caller can wait for room meanwhile.
        if matches!(queue_state.mode, Mode::Behind(most) if queue_state.bytes > most)
            && queue_state.open.0.len() >= FULL_QUEUE_BATCH_WRITES
        {
            self.submit(queue_state);
        }
    }

    /// Hands the open batch to the background thread.
    fn submit(&self, queue_state: &mut Queue) {
        if !queue_state.open.0.is_empty() {
            let batch = std::mem::take(&mut queue_state.open);
            queue_state.operations.push_back(Operation::Write(Arc::new(batch)));
            self.queue_state.notify();
        }
    }
}

/// The background thread.
struct StateWriter(Arc<Inner>);

impl Steps for StateWriter {
    /// Executes one operation. It stays in the queue, visible to reads, until it completes.
    fn step(&mut self) -> ControlFlow<()> {
        let inner = &*self.0;
        let is_idle = |queue: &mut Queue| !queue.is_closed && queue.operations.is_empty();
        let queue_state = inner.queue_state.wait_while(inner.queue_state.lock(), is_idle);
        let Some(operation) = queue_state.operations.front().cloned() else {
            return ControlFlow::Break(());
        };
        assert!(queue_state.failure.is_none(), "the state file would be written after a failure");
        drop(queue_state);
        let done = match operation {
            Operation::Sync if Bug::CheckpointWithoutFsync.is_planted() => Ok(()),
            _ => operation.run(&*inner.file),
        };
        let bytes = if let Operation::Write(batch) = &operation { batch.bytes() } else { 0 };
        let mut queue_state = inner.queue_state.lock();
        queue_state.finish(done, bytes);
        let is_holding = queue_state.failure.is_some() || !queue_state.is_empty();
        inner.is_holding.store(is_holding, Ordering::Release);
        inner.queue_state.notify();
        // Freeing a batch takes long enough to delay readers.
        drop(queue_state);
        drop(operation);
        ControlFlow::Continue(())
    }
}

impl Queue {
    fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.open.0.is_empty()
    }

    fn check(&self) -> io::Result<()> {
        match &self.failure {
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
            None => Ok(()),
        }
    }

    /// Records the result of the first operation, and runs the callbacks that are due.
    fn finish(&mut self, done: io::Result<()>, bytes: usize) {
        if let Err(error) = done {
            tracing::error!(error = %error, "failed to write the state to disk");
            self.failure = Some((error.kind(), error.to_string()));
            self.operations.clear();
            self.open = Batch::default();
            self.bytes = 0;
            std::mem::take(&mut self.callbacks)
                .into_iter()
                .for_each(|(_, callback)| callback(self.check()));
            return;
        }
        self.file_length = match self.operations.pop_front() {
            Some(Operation::Write(batch)) => self.file_length.max(batch.end()),
            Some(Operation::SetLength(length)) => length,
            Some(Operation::Sync) | None => self.file_length,
        };
        self.bytes -= bytes;
        self.callbacks.iter_mut().for_each(|(left, _)| *left -= 1);
        let due = self.callbacks.iter().take_while(|(left, _)| *left == 0).count();
        self.callbacks.drain(..due).for_each(|(_, callback)| callback(Ok(())));
        if self.is_empty() {
            assert!(self.callbacks.is_empty(), "a callback waits for an empty queue");
            assert_eq!(self.bytes, 0, "an empty queue counts pending bytes");
            assert_eq!(self.file_length, self.length, "an empty queue has a pending length");
        }
    }

    /// Returns the offset up to which a range can be read from the file, and what the pending
    /// operations do to the range, in order.
    fn pending_in(&self, offset: u64, end: u64) -> io::Result<(u64, Vec<Pending>)> {
        if end > self.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let writes = |batch| {
            let writes = Batch::overlapping(batch, offset, end);
            writes.map(|(at, data)| Pending::Write(*at, data.clone()))
        };
        let mut there = self.file_length;
        let mut pending = Vec::new();
        for operation in &self.operations {
            match operation {
                Operation::Write(batch) => pending.extend(writes(batch)),
                // The background thread may truncate the file at any time.
                Operation::SetLength(length) if *length < end => {
                    there = there.min(*length);
                    pending.push(Pending::Truncate(*length));
                }
                Operation::SetLength(_) | Operation::Sync => {}
            }
        }
        pending.extend(writes(&self.open));
        Ok((there.clamp(offset, end), pending))
    }
}

impl Backend for WriteBehindFile {
    fn len(&self) -> io::Result<u64> {
        match self.0.queue_state()? {
            Some(queue_state) => Ok(queue_state.length),
            None => self.0.file.len(),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.read_with(offset, out, |out| self.0.file.read(offset, out))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        match self.0.queue()? {
            Some(mut queue_state) => {
                queue_state.length = len;
                self.0.push(&mut queue_state, Operation::SetLength(len));
            }
            None => self.0.file.set_len(len)?,
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.0.queue()? {
            Some(mut queue_state) => self.0.push(&mut queue_state, Operation::Sync),
            None => self.0.file.sync_data()?,
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        match self.0.queue()? {
            Some(mut queue_state) => self.0.push_write(&mut queue_state, offset, data.into()),
            None => self.0.file.write(offset, data)?,
        }
        Ok(())
    }

    /// In write-behind mode, drains the queue and stops the background thread.
    fn close(&self) -> io::Result<()> {
        let mut queue_state = self.0.queue_state.lock();
        self.0.submit(&mut queue_state);
        queue_state.is_closed = true;
        self.0.queue_state.notify();
        if let Mode::Behind(_) = queue_state.mode {
            let is_busy = |queue_state: &mut Queue| !queue_state.operations.is_empty();
            queue_state = self.0.queue_state.wait_while(queue_state, is_busy);
        }
        drop(queue_state);
        self.0.file.close()
    }
}

impl fmt::Debug for WriteBehindFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.file.fmt(f)
    }
}

#[cfg(test)]
mod tests;
