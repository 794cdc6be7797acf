//! Counts the bytes that arrive on connections for entries, so that the leader can tell a slow link
//! from a lost connection (`transport::delivery`).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

/// For each request of a stream that awaits its result: whether the leader wants only a rejection.
pub(super) type Unanswered = Mutex<VecDeque<bool>>;

/// Part of each connection from a peer. It counts nothing until the connection carries entries.
#[derive(Debug, Clone, Default)]
pub struct ReadCounter(Arc<OnceLock<Arc<AtomicU64>>>);

impl ReadCounter {
    pub(super) fn add(&self, bytes: usize) {
        if let Some(total) = self.0.get() {
            total.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Inflow {
    bytes: Arc<AtomicU64>,
    newest_stream: Mutex<Weak<Unanswered>>,
}

impl Inflow {
    pub fn add_connection(&self, connection: &ReadCounter) {
        connection.0.get_or_init(|| self.bytes.clone());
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
        (!is_busy).then(|| self.bytes.load(Ordering::Relaxed))
    }
}
