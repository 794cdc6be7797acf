//! What redb reads and writes: a file whose operations can be kept back, in their order, while whoever reads it sees them
//! done.
//!
//! They are kept back
//! - while redb opens the file: it repairs it where that is needed, and a file that turns out to be beyond repair must
//!   stay as it was;
//! - afterwards, if that is asked for, until a thread has done them: who writes never waits for the disk, and redb may
//!   write while somebody reads. How much waits is bounded by who asks `wait_for_room` before he writes. A power cut leaves
//!   the file as if it had come a little earlier.
//!
//! After the first failure nothing more is done to the file, and every operation fails with the same error.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use instar_config::limits;
use redb::StorageBackend;

/// redb takes a backend by its type; this is the one type it gets. Clones are the same file.
#[derive(Clone)]
pub struct OrderedFile(Arc<Inner>);

struct Inner {
    file: Box<dyn StorageBackend>,
    /// Whether `held` has anything to say; so that reading costs no lock where it has not.
    is_holding: AtomicBool,
    held: Mutex<Held>,
    changed: Condvar,
}

/// Who does what is done to the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Nobody yet.
    HoldingBack,
    /// Whoever asks for it.
    Direct,
    /// A thread, behind them.
    Behind,
}

/// What is to be done to the file, in order.
struct Held {
    mode: Mode,
    operations: VecDeque<Operation>,
    /// Of what the operations write.
    bytes: usize,
    /// The file's, when they are done.
    length: u64,
    /// Whom to tell when so many operations more are done.
    notices: VecDeque<(usize, Notice)>,
    failure: Option<(io::ErrorKind, String)>,
    is_closed: bool,
}

type Notice = Box<dyn FnOnce(io::Result<()>) + Send>;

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

    fn concerns(&self, offset: u64, end: u64) -> bool {
        match self {
            Operation::Write(at, data) => *at < end && at + data.len() as u64 > offset,
            Operation::SetLength(length) => *length < end,
            Operation::Sync => false,
        }
    }

    /// Does to bytes of the file, from an offset on, what it does to the file.
    fn show(&self, offset: u64, out: &mut [u8]) {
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

impl OrderedFile {
    /// Keeps back everything that is done to a file.
    pub fn holding_back(file: Box<dyn StorageBackend>) -> io::Result<Self> {
        let held = Held {
            mode: Mode::HoldingBack,
            operations: VecDeque::new(),
            bytes: 0,
            length: file.len()?,
            notices: VecDeque::new(),
            failure: None,
            is_closed: false,
        };
        let (is_holding, held) = (AtomicBool::new(true), Mutex::new(held));
        Ok(Self(Arc::new(Inner { file, is_holding, held, changed: Condvar::new() })))
    }

    /// Does to the file what was kept back, syncs included, and keeps nothing back from now on.
    pub fn let_through(&self) -> io::Result<()> {
        let mut held = self.0.lock();
        for operation in std::mem::take(&mut held.operations) {
            operation.run(&*self.0.file)?;
        }
        (held.mode, held.bytes) = (Mode::Direct, 0);
        self.0.is_holding.store(false, Ordering::Release);
        Ok(())
    }

    /// Has a thread do everything from now on, until the file is closed.
    pub fn write_behind(&self) -> io::Result<()> {
        let inner = self.0.clone();
        std::thread::Builder::new().name("state-disk".into()).spawn(move || inner.work_off())?;
        self.0.lock().mode = Mode::Behind;
        Ok(())
    }

    /// Calls when all that has been done so far is done to the file, or has failed, in the order in which it was asked.
    /// Others have to wait meanwhile, and what is called must leave the file alone.
    pub fn when_done(&self, notice: impl FnOnce(io::Result<()>) + Send + 'static) {
        let mut held = self.0.lock();
        match held.operations.len() {
            0 => notice(held.check()),
            left => held.notices.push_back((left, Box::new(notice))),
        }
    }

    /// Waits while more is left to the thread than may be. Fails if something has failed.
    pub fn wait_for_room(&self) -> io::Result<()> {
        let is_full =
            |held: &mut Held| held.mode == Mode::Behind && held.bytes > limits::STATE_WAITING_BYTES;
        let held = self.0.changed.wait_while(self.0.lock(), is_full);
        held.unwrap_or_else(PoisonError::into_inner).check()
    }

    /// Whether something waits for the disk.
    pub fn is_busy(&self) -> bool {
        self.0.is_holding.load(Ordering::Acquire) && !self.0.lock().operations.is_empty()
    }
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is kept back, for those who look at the file; none if there is nothing.
    fn held(&self) -> io::Result<Option<MutexGuard<'_, Held>>> {
        if !self.is_holding.load(Ordering::Acquire) {
            return Ok(None);
        }
        let held = self.lock();
        held.check()?;
        let is_holding = held.mode == Mode::HoldingBack || !held.operations.is_empty();
        Ok(is_holding.then_some(held))
    }

    /// Where an operation is to be put; none if it is to be done at once.
    fn queue(&self) -> io::Result<Option<MutexGuard<'_, Held>>> {
        let mut held = self.lock();
        match held.mode {
            Mode::HoldingBack => {}
            Mode::Direct => return Ok(None),
            Mode::Behind => {
                held.check()?;
                if held.operations.is_empty() {
                    held.length = self.file.len()?;
                }
            }
        }
        Ok(Some(held))
    }

    fn push(&self, mut held: MutexGuard<'_, Held>, operation: Operation) {
        match &operation {
            Operation::Write(offset, data) => {
                held.length = held.length.max(offset + data.len() as u64);
            }
            Operation::SetLength(length) => held.length = *length,
            Operation::Sync => {}
        }
        held.bytes += operation.bytes();
        held.operations.push_back(operation);
        self.is_holding.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// Does what is kept back, one after the other. It is seen as kept back until it is done.
    fn work_off(&self) {
        let mut held = self.lock();
        loop {
            let rests = |held: &mut Held| !held.is_closed && held.operations.is_empty();
            held = self.changed.wait_while(held, rests).unwrap_or_else(PoisonError::into_inner);
            let Some(operation) = held.operations.front().cloned() else { return };
            drop(held);
            let done = operation.run(&*self.file);
            held = self.lock();
            held.finish(done);
            let is_holding = held.failure.is_some() || !held.operations.is_empty();
            self.is_holding.store(is_holding, Ordering::Release);
            self.changed.notify_all();
        }
    }
}

impl Held {
    fn check(&self) -> io::Result<()> {
        match &self.failure {
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
            None => Ok(()),
        }
    }

    /// Notes what became of the first operation, and tells who waits for it.
    fn finish(&mut self, done: io::Result<()>) {
        if let Err(error) = done {
            tracing::error!(error = %error, "the state cannot be brought to disk");
            self.failure = Some((error.kind(), error.to_string()));
            (self.operations, self.bytes) = Default::default();
            std::mem::take(&mut self.notices)
                .into_iter()
                .for_each(|(_, notice)| notice(self.check()));
            return;
        }
        let bytes = self.operations.pop_front().map_or(0, |operation| operation.bytes());
        self.bytes -= bytes;
        self.notices.iter_mut().for_each(|(left, _)| *left -= 1);
        let due = self.notices.iter().take_while(|(left, _)| *left == 0).count();
        self.notices.drain(..due).for_each(|(_, notice)| notice(Ok(())));
    }

    /// What the file holds of a stretch, up to where, and what is still to be done to that.
    fn stretch(
        &self,
        file: &dyn StorageBackend,
        offset: u64,
        end: u64,
    ) -> io::Result<(u64, Vec<Operation>)> {
        if end > self.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // It may be cut at any moment, and grow again.
        let cuts = self.operations.iter().filter_map(|operation| match operation {
            Operation::SetLength(length) => Some(*length),
            _ => None,
        });
        let there = cuts.fold(file.len()?, u64::min).clamp(offset, end);
        let ahead = self.operations.iter().filter(|operation| operation.concerns(offset, end));
        Ok((there, ahead.cloned().collect()))
    }
}

impl StorageBackend for OrderedFile {
    fn len(&self) -> io::Result<u64> {
        match self.0.held()? {
            Some(held) => Ok(held.length),
            None => self.0.file.len(),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        match self.0.held()? {
            Some(held) => {
                let (there, ahead) =
                    held.stretch(&*self.0.file, offset, offset + out.len() as u64)?;
                drop(held);
                let (on_disk, beyond) = out.split_at_mut((there - offset) as usize);
                self.0.file.read(offset, on_disk)?;
                beyond.fill(0);
                ahead.iter().for_each(|operation| operation.show(offset, out));
                Ok(())
            }
            None => self.0.file.read(offset, out),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        match self.0.queue()? {
            Some(held) => self.0.push(held, Operation::SetLength(len)),
            None => self.0.file.set_len(len)?,
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.0.queue()? {
            Some(held) => self.0.push(held, Operation::Sync),
            None => self.0.file.sync_data()?,
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        match self.0.queue()? {
            Some(held) => self.0.push(held, Operation::Write(offset, data.into())),
            None => self.0.file.write(offset, data)?,
        }
        Ok(())
    }

    /// Waits for the disk, if that is left to a thread, and ends the thread.
    fn close(&self) -> io::Result<()> {
        let mut held = self.0.lock();
        held.is_closed = true;
        self.0.changed.notify_all();
        if held.mode == Mode::Behind {
            let is_busy = |held: &mut Held| !held.operations.is_empty();
            held = self.0.changed.wait_while(held, is_busy).unwrap_or_else(PoisonError::into_inner);
        }
        drop(held);
        self.0.file.close()
    }
}

impl fmt::Debug for OrderedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.file.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// Bytes, whose syncs wait until they are let go on, or fail if nobody can let them.
    #[derive(Debug)]
    struct SlowDisk {
        bytes: Arc<Mutex<Vec<u8>>>,
        goes_on: Mutex<Receiver<()>>,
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
            let goes_on = self.goes_on.lock().unwrap().recv();
            goes_on.map_err(|_| io::Error::other("the power is gone"))
        }

        fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
            let from = offset as usize;
            self.bytes.lock().unwrap()[from..from + data.len()].copy_from_slice(data);
            Ok(())
        }
    }

    fn slow() -> (OrderedFile, Arc<Mutex<Vec<u8>>>, Sender<()>) {
        let (go_on, goes_on) = channel();
        let bytes = Arc::new(Mutex::new(b"old old".to_vec()));
        let disk = SlowDisk { bytes: bytes.clone(), goes_on: Mutex::new(goes_on) };
        let file = OrderedFile::holding_back(Box::new(disk)).unwrap();
        file.let_through().unwrap();
        file.write_behind().unwrap();
        (file, bytes, go_on)
    }

    fn content(file: &OrderedFile) -> Vec<u8> {
        let mut found = vec![0; file.len().unwrap() as usize];
        file.read(0, &mut found).unwrap();
        found
    }

    #[test]
    fn what_comes_behind_a_sync_is_seen_at_once_and_done_after_it() {
        let (file, bytes, go_on) = slow();
        file.write(0, b"new").unwrap();
        let (told, is_told) = channel();
        let tell = |number: u8| {
            let told = told.clone();
            move |done: io::Result<()>| told.send(done.map(|()| number).unwrap()).unwrap()
        };
        file.when_done(tell(0));
        assert_eq!(is_told.recv(), Ok(0), "nothing is in its way");
        assert_eq!(*bytes.lock().unwrap(), b"new old");
        file.sync_data().unwrap();
        file.when_done(tell(1));
        file.write(4, b"new").unwrap();
        file.set_len(5).unwrap();
        file.set_len(9).unwrap();
        file.sync_data().unwrap();
        file.when_done(tell(2));
        assert_eq!(content(&file), b"new n\0\0\0\0");
        assert_eq!(*bytes.lock().unwrap(), b"new old");
        assert!(file.is_busy() && is_told.try_recv().is_err());
        go_on.send(()).unwrap();
        assert_eq!(is_told.recv(), Ok(1));
        go_on.send(()).unwrap();
        assert_eq!(is_told.recv(), Ok(2));
        assert_eq!(content(&file), b"new n\0\0\0\0");
        assert_eq!(*bytes.lock().unwrap(), b"new n\0\0\0\0");
        file.when_done(tell(3));
        assert_eq!(is_told.recv(), Ok(3));
        file.close().unwrap();
    }

    /// redb writes pages out also when a reader needs room for others. That waited for the disk once the queue was full, and
    /// with it all clients of that reader's runtime.
    #[test]
    fn who_writes_does_not_wait_but_who_asks_for_room() {
        let (file, _, go_on) = slow();
        file.set_len(1 + limits::STATE_WAITING_BYTES as u64).unwrap();
        file.sync_data().unwrap();
        file.write(0, &vec![1; 1 + limits::STATE_WAITING_BYTES]).unwrap();
        file.write(0, b"new").unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| file.wait_for_room());
            assert!(file.is_busy() && !waiting.is_finished());
            go_on.send(()).unwrap();
            waiting.join().unwrap().unwrap();
        });
        file.close().unwrap();
    }

    #[test]
    fn after_a_failure_nothing_more_is_done() {
        let (file, bytes, go_on) = slow();
        file.sync_data().unwrap();
        file.write(0, b"new").unwrap();
        let (told, is_told) = channel();
        let tell = || {
            let told = told.clone();
            move |done| told.send(done).unwrap()
        };
        file.when_done(tell());
        drop(go_on);
        let first = is_told.recv().unwrap();
        file.when_done(tell());
        let later = is_told.recv().unwrap();
        let writes = [file.write(0, b"new"), file.sync_data(), file.set_len(1)];
        for failed in [first, later, file.wait_for_room()].into_iter().chain(writes) {
            assert_eq!(failed.unwrap_err().to_string(), "the power is gone");
        }
        assert_eq!(*bytes.lock().unwrap(), b"old old");
        file.close().unwrap();
    }
}
