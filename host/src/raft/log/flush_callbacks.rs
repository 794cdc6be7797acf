//! When raft hears that something is on this member's disk: at once, but for a leader's entries that no follower has yet.
//!
//! Those cannot be committed before a follower answers, which wakes raft anyway. So it hears of both together.
//!
//! Invariants:
//! - Callbacks are delayed, never hastened, reordered or dropped; to raft that is a slow disk. No quorum is counted here.
//! - None waits for longer than until `release` is called next, which `node` does ten times an election timeout.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use openraft::storage::IOFlushed;

use crate::raft::types::{LogId, TypeConfig};

/// Shared by whoever writes the log and the streams to followers.
#[derive(Default)]
pub struct FlushCallbacks(Mutex<Held>);

#[derive(Default)]
struct Held {
    /// Of what is on disk, in the order in which it was written.
    callbacks: Vec<IOFlushed<TypeConfig>>,
    /// The furthest that any follower has come. Of an earlier term it may be too far: then less is held.
    acknowledged_index: u64,
}

impl FlushCallbacks {
    /// Tells how a write has ended, behind all that is held.
    pub fn tell(&self, callbacks: Vec<IOFlushed<TypeConfig>>, failure: Option<&str>) {
        let mut held = self.held();
        held.release();
        for callback in callbacks {
            callback.io_completed(failure.map_or(Ok(()), |reason| Err(io::Error::other(reason))));
        }
    }

    /// Tells that entries from `first_index` on are on disk, as soon as a follower has one of them.
    pub fn tell_with_follower(&self, callbacks: Vec<IOFlushed<TypeConfig>>, first_index: u64) {
        let mut held = self.held();
        held.callbacks.extend(callbacks);
        if first_index <= held.acknowledged_index {
            held.release();
        }
    }

    /// A follower has on disk what ends at `matching`.
    pub fn acknowledged(&self, matching: Option<LogId>) {
        let mut held = self.held();
        held.acknowledged_index = held.acknowledged_index.max(matching.map_or(0, |id| id.index));
        held.release();
    }

    /// Tells of all that is held: this member may have ceased to lead, or to have followers, since it was written.
    pub fn release(&self) {
        self.held().release();
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
    use crate::raft::types::LeaderId;

    /// A callback, and a look at whether it was told of success.
    fn callback() -> (Vec<IOFlushed<TypeConfig>>, impl FnMut() -> Option<bool>) {
        let (flushed, mut told) = TypeConfig::oneshot();
        let look = move || (&mut told).now_or_never().map(|told| matches!(told, Ok(Ok(()))));
        (vec![IOFlushed::signal(flushed)], look)
    }

    fn entry(index: u64) -> Option<LogId> {
        Some(LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index })
    }

    #[test]
    fn entries_are_held_until_a_follower_answers_or_anything_else_is_told() {
        let ways: [fn(&FlushCallbacks); 3] = [
            |flushes| flushes.acknowledged(entry(7)),
            |flushes| flushes.tell(Vec::new(), Some("a later write has failed")),
            FlushCallbacks::release,
        ];
        for end_wait in ways {
            let (flushes, (callbacks, mut told)) = (FlushCallbacks::default(), callback());
            flushes.acknowledged(entry(6));
            flushes.tell_with_follower(callbacks, 7);
            assert_eq!(told(), None);
            end_wait(&flushes);
            assert_eq!(told(), Some(true));
        }
    }

    #[test]
    fn what_a_follower_had_first_is_told_at_once() {
        let (flushes, (callbacks, mut told)) = (FlushCallbacks::default(), callback());
        flushes.acknowledged(entry(7));
        flushes.acknowledged(entry(3));
        flushes.tell_with_follower(callbacks, 7);
        assert_eq!(told(), Some(true));
    }

    #[test]
    fn a_failure_is_told_as_one() {
        let (callbacks, mut told) = callback();
        FlushCallbacks::default().tell(callbacks, Some("no disk"));
        assert_eq!(told(), Some(false));
    }
}
