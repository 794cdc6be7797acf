//! The queue over a disk whose syncs the test releases.

use std::sync::mpsc::{Receiver, Sender, channel};

use parking_lot::Mutex;

use super::*;

const QUEUE_BYTES: usize = 100;

/// An in-memory file whose syncs block until they are released, and fail if the sender is
/// dropped.
#[derive(Debug)]
struct SlowDisk {
    bytes: Arc<Mutex<Vec<u8>>>,
    release: Mutex<Receiver<()>>,
}

impl Backend for SlowDisk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.bytes.lock().len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let from = offset as usize;
        out.copy_from_slice(&self.bytes.lock()[from..from + out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.bytes.lock().resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let release = self.release.lock().recv();
        release.map_err(|_| io::Error::other("power lost"))
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let from = offset as usize;
        self.bytes.lock()[from..from + data.len()].copy_from_slice(data);
        Ok(())
    }
}

fn slow() -> (WriteBehindFile, Arc<Mutex<Vec<u8>>>, Sender<()>) {
    let (releaser, release) = channel();
    let bytes = Arc::new(Mutex::new(b"old old".to_vec()));
    let disk = SlowDisk { bytes: bytes.clone(), release: Mutex::new(release) };
    let file = WriteBehindFile::holding_back(Box::new(disk)).unwrap();
    file.let_through().unwrap();
    file.write_behind(QUEUE_BYTES).unwrap();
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
    assert_eq!(*bytes.lock(), b"new old");
    file.sync_data().unwrap();
    file.when_done(notify(1));
    file.write(4, b"new").unwrap();
    file.set_len(5).unwrap();
    file.set_len(9).unwrap();
    file.sync_data().unwrap();
    file.when_done(notify(2));
    assert_eq!(content(&file), b"new n\0\0\0\0");
    assert_eq!(*bytes.lock(), b"new old");
    assert!(file.is_busy() && receiver.try_recv().is_err());
    releaser.send(()).unwrap();
    assert_eq!(receiver.recv(), Ok(1));
    releaser.send(()).unwrap();
    assert_eq!(receiver.recv(), Ok(2));
    assert_eq!(content(&file), b"new n\0\0\0\0");
    assert_eq!(*bytes.lock(), b"new n\0\0\0\0");
    file.when_done(notify(3));
    assert_eq!(receiver.recv(), Ok(3));
    file.close().unwrap();
}

/// redb also writes pages when a read evicts them from its cache. Blocking there would stall
/// every client on the reader's runtime.
#[test]
fn only_wait_for_room_blocks_on_a_full_queue() {
    let (file, _, releaser) = slow();
    file.set_len(1 + QUEUE_BYTES as u64).unwrap();
    file.sync_data().unwrap();
    file.write(0, &[1; 1 + QUEUE_BYTES]).unwrap();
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
fn adjacent_and_overlapping_writes_keep_their_order() {
    let (file, bytes, _releaser) = slow();
    for (offset, data) in [(4, "EF"), (0, "AB"), (2, "CD"), (1, "xy"), (6, "G"), (2, "z")] {
        file.write(offset, data.as_bytes()).unwrap();
    }
    assert_eq!(content(&file), b"AxzDEFG");
    file.wait_until_done().unwrap();
    assert_eq!(*bytes.lock(), b"AxzDEFG");
    file.close().unwrap();
}

#[test]
fn page_that_is_written_again_takes_no_more_room() {
    let (file, bytes, _releaser) = slow();
    for _ in 0..QUEUE_BYTES {
        file.write(0, b"earlier").unwrap();
    }
    file.write(0, b"the end").unwrap();
    assert!(!file.is_busy() && !file.is_half_full());
    assert_eq!(content(&file), b"the end");
    file.close().unwrap();
    assert_eq!(*bytes.lock(), b"the end");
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
    assert_eq!(*bytes.lock(), b"old old");
    file.close().unwrap();
}

/// In a state in memory, such a read was reported as damage.
#[test]
fn queued_write_beyond_the_end_of_the_file_can_be_read() {
    let backend = crate::in_memory()(std::path::Path::new("")).unwrap();
    let (file, mut read) = (WriteBehindFile::holding_back(backend).unwrap(), [0; 3]);
    file.set_len(100).unwrap();
    file.write(50, b"new").unwrap();
    file.read(50, &mut read).unwrap();
    assert_eq!(&read, b"new");
}

#[test]
fn full_queue_is_written_although_nobody_waits_for_room() {
    let (file, bytes, _releaser) = slow();
    file.set_len(FULL_QUEUE_BATCH_WRITES as u64).unwrap();
    file.wait_until_done().unwrap();
    for offset in 0..FULL_QUEUE_BATCH_WRITES {
        file.write(offset as u64, b"n").unwrap();
    }
    let queue = &file.0.queue_state;
    assert!(queue.lock().open.0.is_empty());
    drop(queue.wait_while(queue.lock(), |queue| !queue.is_empty()));
    assert_eq!(*bytes.lock(), [b'n'; FULL_QUEUE_BATCH_WRITES]);
}
