//! Counts the bytes that arrive on the connection for entries, so that the leader can tell a slow link
//! from a lost connection (`transport::delivery`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// For each request of a stream that awaits its result: whether the leader wants only a rejection.
pub(super) type Unanswered = Mutex<VecDeque<bool>>;

/// The bytes read from one connection of a peer.
#[derive(Debug, Clone, Default)]
pub struct ReadCounter(Arc<AtomicU64>);

impl ReadCounter {
    pub(super) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
pub(super) struct Inflow {
    /// Only the newest connection counts. The pings on that of an earlier leader would look like progress.
    newest_connection: Mutex<ReadCounter>,
    newest_stream: Mutex<Weak<Unanswered>>,
}

impl Inflow {
    /// Call it when a stream of entries opens.
    pub fn set_connection(&self, connection: &ReadCounter) {
        *self.newest_connection.lock() = connection.clone();
    }

    /// Returns the queue of a stream whose first message has arrived.
    pub fn begin_stream(&self) -> Arc<Unanswered> {
        let unanswered = Arc::default();
        *self.newest_stream.lock() = Arc::downgrade(&unanswered);
        unanswered
    }

    /// The bytes read so far. `None` while this member has a request to answer, because it may then stop
    /// reading although the connection works.
    pub fn bytes(&self) -> Option<u64> {
        let newest = self.newest_stream.lock().upgrade();
        let is_busy = newest.is_some_and(|unanswered| !unanswered.lock().is_empty());
        (!is_busy).then(|| self.newest_connection.lock().0.load(Ordering::Relaxed))
    }
}
