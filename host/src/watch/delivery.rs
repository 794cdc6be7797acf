//! Events of the past on their way to watchers that lag: sorted out to them first, then sent, both in as many steps as are wished.
//!
//! Anything may happen to the hub between two steps. Invariant: a watcher is told only if it stands where it stood when its events
//! were sorted out. One that does not, or has no room, is left out for good, and is caught up another time.

use std::collections::VecDeque;
use std::sync::Arc;

use super::hub::{HashMap, State, events_message};
use super::watcher::{Standing, WatcherKey};
use super::watcher_index::Interest;
use crate::apply::WatchEvent;

/// Revisions in one response; etcd's watchBatchMaxRevs.
const RESPONSE_REVISIONS: usize = 1_000;

pub struct Telling {
    /// In the order in which they get their last response.
    watchers: VecDeque<WatcherKey>,
    interest: Interest,
    /// For the headers.
    revision: i64,
    /// The first revision behind the events.
    next: i64,
    /// Of all who are not left out.
    pending: HashMap<WatcherKey, Pending>,
}

/// What one watcher is told in its next response.
#[derive(Default)]
struct Pending {
    /// The watcher's `next`.
    from: i64,
    events: Vec<Arc<WatchEvent>>,
    /// That of the last event.
    revision: i64,
    revisions: usize,
    bytes: usize,
    /// Beyond it the response ends with its revision.
    most_bytes: usize,
}

impl Telling {
    /// For events up to `next` and without it, which go back as far as any of the watchers lags. `revision` is the store's.
    pub fn new(state: &State, watchers: Vec<WatcherKey>, revision: i64, next: i64) -> Telling {
        let interest = state.interest_of(watchers.iter());
        let pending = watchers.iter().filter_map(|key| Some((*key, Pending::new(state, *key)?)));
        Telling { pending: pending.collect(), watchers: watchers.into(), interest, revision, next }
    }

    /// How many have yet to get their last response.
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Takes the next events, and sends the responses that they fill.
    pub fn sort_out(&mut self, state: &mut State, events: &[Arc<WatchEvent>]) {
        let mut concerned = Vec::new();
        for event in events {
            self.interest.visit(event.key(), &mut |key| concerned.push(key));
            for key in concerned.drain(..) {
                self.add(state, key, event);
            }
        }
    }

    /// Once all events are sorted out: sends the rest to so many watchers.
    pub fn finish(&mut self, state: &mut State, most_watchers: usize) {
        for _ in 0..most_watchers {
            let Some(key) = self.watchers.pop_front() else { break };
            self.send(state, key, self.next);
        }
    }

    fn add(&mut self, state: &mut State, key: WatcherKey, event: &Arc<WatchEvent>) {
        let Some(pending) = self.pending.get_mut(&key) else { return };
        if !pending.ends_before(event.revision) {
            return pending.push(event);
        }
        let is_sent = self.send(state, key, event.revision);
        if is_sent && let Some(mut pending) = Pending::new(state, key) {
            pending.push(event);
            self.pending.insert(key, pending);
        } else if let Some(watcher) = state.watchers.get(&key) {
            self.interest.remove(&watcher.key, watcher.end.as_ref(), key);
        }
    }

    /// Sends what is pending for a watcher. True if it has been told of all before `next` by that.
    fn send(&mut self, state: &mut State, key: WatcherKey, next: i64) -> bool {
        let Some(pending) = self.pending.remove(&key) else { return false };
        let Some(watcher) = state.watchers.get_mut(&key) else { return false };
        let Some(stream) = state.streams.get_mut(&watcher.stream) else { return false };
        if watcher.standing != Standing::Lagging || watcher.next != pending.from {
            return false;
        }
        if !stream.outbox.has_room() {
            state.set_standing(key, Standing::Stalled);
            return false;
        }
        state.lagging.remove(&(watcher.next, key));
        watcher.next = watcher.next.max(next);
        state.lagging.insert((watcher.next, key));
        stream.reached = stream.reached.max(next - 1);
        let revision = self.revision.max(state.revision);
        if let Some(message) = events_message(watcher, revision, &pending.events.into()) {
            stream.outbox.push(message);
        }
        if watcher.next > state.revision {
            state.set_standing(key, Standing::Synced);
        }
        true
    }
}

impl Pending {
    /// None if the watcher is gone.
    fn new(state: &State, key: WatcherKey) -> Option<Pending> {
        let watcher = state.watchers.get(&key)?;
        let most_bytes = state.streams.get(&watcher.stream)?.outbox.most_response_bytes();
        Some(Pending { from: watcher.next, most_bytes, ..Pending::default() })
    }

    /// A response ends between revisions only.
    fn ends_before(&self, revision: i64) -> bool {
        let is_full = self.revisions >= RESPONSE_REVISIONS || self.bytes >= self.most_bytes;
        is_full && revision != self.revision
    }

    fn push(&mut self, event: &Arc<WatchEvent>) {
        if event.revision >= self.from {
            self.revisions += usize::from(event.revision != self.revision);
            self.revision = event.revision;
            self.bytes += event.bytes();
            self.events.push(event.clone());
        }
    }
}
