//! What a follower knows of its newest stream of entries. Heartbeat responses report it, so that the leader can
//! tell a slow link from a connection that is lost in either direction (`transport::delivery`).
//!
//! Invariant: only the newest stream counts. The pings and acknowledgements of an earlier leader's connection say
//! nothing about the current one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The bytes read from one connection of a peer.
#[derive(Debug, Clone, Default)]
pub struct ReadCounter(Arc<AtomicU64>);

impl ReadCounter {
    pub(super) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// The responses of one stream of entries.
#[derive(Debug, Default)]
pub(super) struct Responses {
    /// For each request that awaits its result: whether the leader wants only a rejection.
    pub unanswered: VecDeque<bool>,
    /// The last index that a response has acknowledged.
    pub acknowledged_index: u64,
}

#[derive(Debug, Default)]
pub(super) struct Inflow {
    newest: Mutex<(ReadCounter, Weak<Mutex<Responses>>)>,
}

/// See the fields of the same names in `AppendResponse`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub append_bytes: Option<u64>,
    pub acknowledged_index: u64,
}

impl Inflow {
    /// Call it when a stream of entries opens, because its first message can take long to arrive.
    pub fn set_stream(&self, connection: &ReadCounter, responses: &Arc<Mutex<Responses>>) {
        *self.newest.lock() = (connection.clone(), Arc::downgrade(responses));
    }

    pub fn report(&self) -> Report {
        let (connection, responses) = &*self.newest.lock();
        let (is_busy, acknowledged_index) = responses.upgrade().map_or((false, 0), |responses| {
            let responses = responses.lock();
            (!responses.unanswered.is_empty(), responses.acknowledged_index)
        });
        // A member with a request to answer may stop reading although the connection works.
        let append_bytes = (!is_busy).then(|| connection.0.load(Ordering::Relaxed));
        Report { append_bytes, acknowledged_index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_stream_hides_the_earlier_one() {
        let (inflow, old_connection) = (Inflow::default(), ReadCounter::default());
        let (old, new) = (Arc::default(), Arc::default());
        inflow.set_stream(&old_connection, &old);
        *old.lock() = Responses { unanswered: [false].into(), acknowledged_index: 7 };
        assert_eq!(inflow.report(), Report { append_bytes: None, acknowledged_index: 7 });
        inflow.set_stream(&ReadCounter::default(), &new);
        old_connection.add(5);
        assert_eq!(inflow.report(), Report { append_bytes: Some(0), acknowledged_index: 0 });
    }
}
