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
//! After the first failure the file is not touched again, and every operation fails with the same
//! error.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use instar_config::limits;
use redb::StorageBackend;

/// A file with an operation queue. Clones refer to the same file.
#[derive(Clone)]
pub struct WriteBehindFile(Arc<Inner>);

struct Inner {
    file: Box<dyn StorageBackend>,
    /// False if the queue can be ignored, so that reads then take no lock.
    is_holding: AtomicBool,
    queue_state: Mutex<Queue>,
    changed: Condvar,
}

/// When operations are executed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Not until `let_through`.
    HoldingBack,
    /// Immediately, by the caller.
    Direct,
    /// Later, by the background thread.
    Behind,
}

/// The pending operations, in order.
struct Queue {
    mode: Mode,
    operations: VecDeque<Operation>,
    /// The total size of the pending writes.
    bytes: usize,
    /// The file's length after the pending operations.
    length: u64,
    /// Callbacks, each with the number of operations that it still waits for.
    callbacks: VecDeque<(usize, Callback)>,
    failure: Option<(io::ErrorKind, String)>,
    is_closed: bool,
}

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Clone)]
enum Operation {
    Write(u64, Arc<[u8]>),
    SetLength(u64),
    Sync,
}

impl Operation {
    fn bytes(&self) -> usize {
        match self {
            Operation::Write(_, data) => data.len(),
            Operation::SetLength(_) | Operation::Sync => 0,
        }
    }

    fn run(&self, file: &dyn StorageBackend) -> io::Result<()> {
        match self {
            Operation::Write(offset, data) => file.write(*offset, data),
            Operation::SetLength(length) => file.set_len(*length),
            Operation::Sync => file.sync_data(),
        }
    }

    fn overlaps(&self, offset: u64, end: u64) -> bool {
        match self {
            Operation::Write(at, data) => *at < end && at + data.len() as u64 > offset,
            Operation::SetLength(length) => *length < end,
            Operation::Sync => false,
        }
    }

    /// Applies the operation to `out`, a copy of the file's bytes at `offset`.
    fn apply_to(&self, offset: u64, out: &mut [u8]) {
        let end = offset + out.len() as u64;
        match self {
            Operation::Write(at, data) => {
                let from = (*at).max(offset);
                let to = (at + data.len() as u64).min(end);
                if from < to {
                    let source = &data[(from - at) as usize..(to - at) as usize];
                    out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(source);
                }
            }
            Operation::SetLength(length) => {
                let cut = (*length).clamp(offset, end) - offset;
                out[cut as usize..].fill(0);
            }
            Operation::Sync => {}
        }
    }
}

impl WriteBehindFile {
    /// Wraps a file, and holds back all operations on it.
    pub fn holding_back(file: Box<dyn StorageBackend>) -> io::Result<Self> {
        let queue_state = Queue {
            mode: Mode::HoldingBack,
            operations: VecDeque::new(),
            bytes: 0,
            length: file.len()?,
            callbacks: VecDeque::new(),
            failure: None,
            is_closed: false,
        };
        let (is_holding, queue_state) = (AtomicBool::new(true), Mutex::new(queue_state));
        Ok(Self(Arc::new(Inner { file, is_holding, queue_state, changed: Condvar::new() })))
    }

    /// Executes the queued operations, including syncs, and switches to direct mode.
    pub fn let_through(&self) -> io::Result<()> {
        let mut queue_state = self.0.lock();
        for operation in std::mem::take(&mut queue_state.operations) {
            operation.run(&*self.0.file)?;
        }
        (queue_state.mode, queue_state.bytes) = (Mode::Direct, 0);
        self.0.is_holding.store(false, Ordering::Release);
        Ok(())
    }

    /// Switches to write-behind mode until the file is closed.
    pub fn write_behind(&self) -> io::Result<()> {
        let inner = self.0.clone();
        std::thread::Builder::new().name("state-disk".into()).spawn(move || inner.run_queue())?;
        self.0.lock().mode = Mode::Behind;
        Ok(())
    }

    /// Calls `callback` once all operations so far have completed or failed. Callbacks run in order
    /// and under the queue's lock, so they must be quick and must not use the file.
    pub fn when_done(&self, callback: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut queue_state = self.0.lock();
        match queue_state.operations.len() {
            0 => callback(queue_state.check()),
            left => queue_state.callbacks.push_back((left, Box::new(callback))),
        }
    }

    /// Blocks while the queue exceeds its limit. Fails if an earlier operation failed.
    pub fn wait_for_room(&self) -> io::Result<()> {
        let is_full = |queue_state: &mut Queue| {
            queue_state.mode == Mode::Behind && queue_state.bytes > limits::STATE_WRITE_BEHIND_BYTES
        };
        let queue_state = self.0.changed.wait_while(self.0.lock(), is_full);
        queue_state.unwrap_or_else(PoisonError::into_inner).check()
    }

    /// Whether operations are pending.
    pub fn is_busy(&self) -> bool {
        self.0.is_holding.load(Ordering::Acquire) && !self.0.lock().operations.is_empty()
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the queue for a read. Returns `None` if the file can be read directly.
    fn queue_state(&self) -> io::Result<Option<MutexGuard<'_, Queue>>> {
        if !self.is_holding.load(Ordering::Acquire) {
            return Ok(None);
        }
        let queue_state = self.lock();
        queue_state.check()?;
        let is_holding =
            queue_state.mode == Mode::HoldingBack || !queue_state.operations.is_empty();
        Ok(is_holding.then_some(queue_state))
    }

    /// Locks the queue for a write. Returns `None` if the operation must be executed directly.
    fn queue(&self) -> io::Result<Option<MutexGuard<'_, Queue>>> {
        let mut queue_state = self.lock();
        match queue_state.mode {
            Mode::HoldingBack => {}
            Mode::Direct => return Ok(None),
            Mode::Behind => {
                queue_state.check()?;
                if queue_state.operations.is_empty() {
                    queue_state.length = self.file.len()?;
                }
            }
        }
        Ok(Some(queue_state))
    }

    fn push(&self, mut queue_state: MutexGuard<'_, Queue>, operation: Operation) {
        match &operation {
            Operation::Write(offset, data) => {
                queue_state.length = queue_state.length.max(offset + data.len() as u64);
            }
            Operation::SetLength(length) => queue_state.length = *length,
            Operation::Sync => {}
        }
        queue_state.bytes += operation.bytes();
        queue_state.operations.push_back(operation);
        self.is_holding.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// The background thread. An operation stays in the queue, visible to reads, until it
    /// completes.
    fn run_queue(&self) {
        let mut queue_state = self.lock();
        loop {
            let is_idle = |queue_state: &mut Queue| {
                !queue_state.is_closed && queue_state.operations.is_empty()
            };
            queue_state = self
                .changed
                .wait_while(queue_state, is_idle)
                .unwrap_or_else(PoisonError::into_inner);
            let Some(operation) = queue_state.operations.front().cloned() else { return };
            drop(queue_state);
            let done = operation.run(&*self.file);
            queue_state = self.lock();
            queue_state.finish(done);
            let is_holding = queue_state.failure.is_some() || !queue_state.operations.is_empty();
            self.is_holding.store(is_holding, Ordering::Release);
            self.changed.notify_all();
        }
    }
}

impl Queue {
    fn check(&self) -> io::Result<()> {
        match &self.failure {
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
            None => Ok(()),
        }
    }

    /// Records the result of the first operation, and runs the callbacks that are due.
    fn finish(&mut self, done: io::Result<()>) {
        if let Err(error) = done {
            tracing::error!(error = %error, "failed to write the state to disk");
            self.failure = Some((error.kind(), error.to_string()));
            (self.operations, self.bytes) = Default::default();
            std::mem::take(&mut self.callbacks)
                .into_iter()
                .for_each(|(_, callback)| callback(self.check()));
            return;
        }
        let bytes = self.operations.pop_front().map_or(0, |operation| operation.bytes());
        self.bytes -= bytes;
        self.callbacks.iter_mut().for_each(|(left, _)| *left -= 1);
        let due = self.callbacks.iter().take_while(|(left, _)| *left == 0).count();
        self.callbacks.drain(..due).for_each(|(_, callback)| callback(Ok(())));
    }

    /// Returns the offset up to which a range can be read from the file, and the pending operations
    /// that overlap the range.
    fn pending_in(
        &self,
        file: &dyn StorageBackend,
        offset: u64,
        end: u64,
    ) -> io::Result<(u64, Vec<Operation>)> {
        if end > self.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The background thread may truncate and extend the file at any time.
        let cuts = self.operations.iter().filter_map(|operation| match operation {
            Operation::SetLength(length) => Some(*length),
            _ => None,
        });
        let there = cuts.fold(file.len()?, u64::min).clamp(offset, end);
        let ahead = self.operations.iter().filter(|operation| operation.overlaps(offset, end));
        Ok((there, ahead.cloned().collect()))
    }
}

impl StorageBackend for WriteBehindFile {
    fn len(&self) -> io::Result<u64> {
        match self.0.queue_state()? {
            Some(queue_state) => Ok(queue_state.length),
            None => self.0.file.len(),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match self.0.queue_state()? {
            Some(queue_state) => {
                let (there, ahead) =
                    queue_state.pending_in(&*self.0.file, offset, offset + out.len() as u64)?;
                drop(queue_state);
                let (on_disk, beyond) = out.split_at_mut((there - offset) as usize);
                self.0.file.read(offset, on_disk)?;
                beyond.fill(0);
                ahead.iter().for_each(|operation| operation.apply_to(offset, out));
                Ok(())
            }
            None => self.0.file.read(offset, out),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        match self.0.queue()? {
            Some(queue_state) => self.0.push(queue_state, Operation::SetLength(len)),
            None => self.0.file.set_len(len)?,
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.0.queue()? {
            Some(queue_state) => self.0.push(queue_state, Operation::Sync),
            None => self.0.file.sync_data()?,
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        match self.0.queue()? {
            Some(queue_state) => self.0.push(queue_state, Operation::Write(offset, data.into())),
            None => self.0.file.write(offset, data)?,
        }
        Ok(())
    }

    /// In write-behind mode, drains the queue and stops the background thread.
    fn close(&self) -> io::Result<()> {
        let mut queue_state = self.0.lock();
        queue_state.is_closed = true;
        self.0.changed.notify_all();
        if queue_state.mode == Mode::Behind {
            let is_busy = |queue_state: &mut Queue| !queue_state.operations.is_empty();
            queue_state = self
                .0
                .changed
                .wait_while(queue_state, is_busy)
                .unwrap_or_else(PoisonError::into_inner);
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
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// An in-memory file whose syncs block until they are released, and fail if the sender is
    /// dropped.
    #[derive(Debug)]
    struct SlowDisk {
        bytes: Arc<Mutex<Vec<u8>>>,
        release: Mutex<Receiver<()>>,
    }

    impl StorageBackend for SlowDisk {
        fn len(&self) -> io::Result<u64> {
            Ok(self.bytes.lock().unwrap().len() as u64)
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
            let from = offset as usize;
            out.copy_from_slice(&self.bytes.lock().unwrap()[from..from + out.len()]);
            Ok(())
        }

        fn set_len(&self, len: u64) -> io::Result<()> {
            self.bytes.lock().unwrap().resize(len as usize, 0);
            Ok(())
        }

        fn sync_data(&self) -> io::Result<()> {
            let release = self.release.lock().unwrap().recv();
            release.map_err(|_| io::Error::other("power lost"))
        }

        fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            let from = offset as usize;
            self.bytes.lock().unwrap()[from..from + data.len()].copy_from_slice(data);
            Ok(())
        }
    }

    fn slow() -> (WriteBehindFile, Arc<Mutex<Vec<u8>>>, Sender<()>) {
        let (releaser, release) = channel();
        let bytes = Arc::new(Mutex::new(b"old old".to_vec()));
        let disk = SlowDisk { bytes: bytes.clone(), release: Mutex::new(release) };
        let file = WriteBehindFile::holding_back(Box::new(disk)).unwrap();
        file.let_through().unwrap();
        file.write_behind().unwrap();
        (file, bytes, releaser)
    }

    fn content(file: &WriteBehindFile) -> Vec<u8> {
        let mut found = vec![0; file.len().unwrap() as usize];
        file.read(0, &mut found).unwrap();
        found
    }

    #[test]
    fn writes_after_a_sync_are_readable_at_once_and_executed_in_order() {
        let (file, bytes, releaser) = slow();
        file.write(0, b"new").unwrap();
        let (sender, receiver) = channel();
        let notify = |number: u8| {
            let sender = sender.clone();
            move |done: io::Result<()>| sender.send(done.map(|()| number).unwrap()).unwrap()
        };
        file.when_done(notify(0));
        assert_eq!(receiver.recv(), Ok(0), "no sync blocks the write");
        assert_eq!(*bytes.lock().unwrap(), b"new old");
        file.sync_data().unwrap();
        file.when_done(notify(1));
        file.write(4, b"new").unwrap();
        file.set_len(5).unwrap();
        file.set_len(9).unwrap();
        file.sync_data().unwrap();
        file.when_done(notify(2));
        assert_eq!(content(&file), b"new n\0\0\0\0");
        assert_eq!(*bytes.lock().unwrap(), b"new old");
        assert!(file.is_busy() && receiver.try_recv().is_err());
        releaser.send(()).unwrap();
        assert_eq!(receiver.recv(), Ok(1));
        releaser.send(()).unwrap();
        assert_eq!(receiver.recv(), Ok(2));
        assert_eq!(content(&file), b"new n\0\0\0\0");
        assert_eq!(*bytes.lock().unwrap(), b"new n\0\0\0\0");
        file.when_done(notify(3));
        assert_eq!(receiver.recv(), Ok(3));
        file.close().unwrap();
    }

    /// redb also writes pages when a read evicts them from its cache. Blocking there would stall
    /// every client on the reader's runtime.
    #[test]
    fn only_wait_for_room_blocks_on_a_full_queue() {
        let (file, _, releaser) = slow();
        file.set_len(1 + limits::STATE_WRITE_BEHIND_BYTES as u64).unwrap();
        file.sync_data().unwrap();
        file.write(0, &vec![1; 1 + limits::STATE_WRITE_BEHIND_BYTES]).unwrap();
        file.write(0, b"new").unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| file.wait_for_room());
            assert!(file.is_busy() && !waiting.is_finished());
            releaser.send(()).unwrap();
            waiting.join().unwrap().unwrap();
        });
        file.close().unwrap();
    }

    #[test]
    fn failure_stops_all_later_operations() {
        let (file, bytes, releaser) = slow();
        file.sync_data().unwrap();
        file.write(0, b"new").unwrap();
        let (sender, receiver) = channel();
        let notify = || {
            let sender = sender.clone();
            move |done| sender.send(done).unwrap()
        };
        file.when_done(notify());
        drop(releaser);
        let first = receiver.recv().unwrap();
        file.when_done(notify());
        let later = receiver.recv().unwrap();
        let writes = [file.write(0, b"new"), file.sync_data(), file.set_len(1)];
        for failed in [first, later, file.wait_for_room()].into_iter().chain(writes) {
            assert_eq!(failed.unwrap_err().to_string(), "power lost");
        }
        assert_eq!(*bytes.lock().unwrap(), b"old old");
        file.close().unwrap();
    }
}
