//! Completes openraft's flush callbacks, delaying those that cannot lead to a commit yet.
//!
//! A leader's entries cannot be committed before a follower acknowledges them, and that wakes Raft
//! anyway. Their callbacks are therefore held until then, which saves a wake-up. All other
//! callbacks complete immediately.
//!
//! Invariants:
//! - Callbacks are only delayed, never completed early, reordered or dropped. To Raft this looks
//!   like a slow disk. No quorum is counted here.
//! - A callback is held at most until the next `release`, which a leader's `status_updater` calls
//!   ten times per election timeout.
//!
//! Without this delay, the benchmark `put-1` on three members uses 5 to 8 % more CPU per put.

use std::io;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;

use crate::types::{LogId, TypeConfig};

/// Shared by the log writer and the replication streams.
#[derive(Default)]
pub struct FlushCallbacks(Mutex<Held>);

#[derive(Default)]
struct Held {
    /// The callbacks of completed writes, in write order.
    callbacks: Vec<IOFlushed<TypeConfig>>,
    /// The highest index that any follower has acknowledged. A value from an earlier term may be
    /// too high, which only means that less is held.
    acknowledged_index: u64,
}

impl FlushCallbacks {
    /// Completes all held callbacks, then these with the result of their write.
    pub fn complete(&self, callbacks: Vec<IOFlushed<TypeConfig>>, failure: Option<&str>) {
        let mut held = self.0.lock();
        held.release();
        for callback in callbacks {
            callback.io_completed(failure.map_or(Ok(()), |reason| Err(io::Error::other(reason))));
        }
    }

    /// Completes the callbacks of entries from `first_index` on, as soon as a follower has one of
    /// them.
    pub fn complete_after_ack(&self, callbacks: Vec<IOFlushed<TypeConfig>>, first_index: u64) {
        let mut held = self.0.lock();
        held.callbacks.extend(callbacks);
        if first_index <= held.acknowledged_index {
            held.release();
        }
    }

    /// Records that a follower has persisted the log up to `matching`.
    pub fn acknowledged(&self, matching: Option<LogId>) {
        let mut held = self.0.lock();
        held.acknowledged_index = held.acknowledged_index.max(matching.map_or(0, |id| id.index));
        held.release();
    }

    /// Completes all held callbacks. This member may have lost leadership, or its followers, since
    /// the write.
    pub fn release(&self) {
        self.0.lock().release();
    }
}

impl Held {
    fn release(&mut self) {
        for callback in self.callbacks.drain(..) {
            callback.io_completed(Ok(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use openraft::type_config::TypeConfigExt;

    use super::*;
    use crate::types::LeaderId;

    /// Returns a callback, and a function that polls whether it completed successfully.
    fn callback() -> (Vec<IOFlushed<TypeConfig>>, impl FnMut() -> Option<bool>) {
        let (flushed, mut result) = TypeConfig::oneshot();
        let poll = move || (&mut result).now_or_never().map(|result| matches!(result, Ok(Ok(()))));
        (vec![IOFlushed::signal(flushed)], poll)
    }

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index })
    }

    #[test]
    fn callbacks_are_held_until_an_ack_a_later_write_or_a_release() {
        let triggers: [fn(&FlushCallbacks); 3] = [
            |flushes| flushes.acknowledged(entry(7)),
            |flushes| flushes.complete(Vec::new(), Some("a later write has failed")),
            FlushCallbacks::release,
        ];
        for end_wait in triggers {
            let (flushes, (callbacks, mut result)) = (FlushCallbacks::default(), callback());
            flushes.acknowledged(entry(6));
            flushes.complete_after_ack(callbacks, 7);
            assert_eq!(result(), None);
            end_wait(&flushes);
            assert_eq!(result(), Some(true));
        }
    }

    #[test]
    fn already_acknowledged_entries_complete_immediately() {
        let (flushes, (callbacks, mut result)) = (FlushCallbacks::default(), callback());
        flushes.acknowledged(entry(7));
        flushes.acknowledged(entry(3));
        flushes.complete_after_ack(callbacks, 7);
        assert_eq!(result(), Some(true));
    }

    #[test]
    fn failed_write_completes_with_an_error() {
        let (callbacks, mut result) = callback();
        FlushCallbacks::default().complete(callbacks, Some("no disk"));
        assert_eq!(result(), Some(false));
    }
}
