//! Delivers past events to lagging watchers. Events are first routed to their watchers and then
//! sent, both in any number of steps.
//!
//! The hub may change between steps. Invariant: a watcher gets its events only if its position has
//! not changed since they were routed. If it has, or if its stream is full, the watcher is dropped
//! from this delivery and caught up later.

use std::collections::VecDeque;
use std::sync::Arc;

use instar_apply::WatchEvent;

use super::hub::{HashMap, PastEvents, State, events_message};
use super::outbox::WatchMessage;
use super::page_cache::PageError;
use super::stored::{RowSpan, SpanFinder, StoredEvents};
use super::watcher::{SyncState, Watcher, WatcherKey};
use super::watcher_index::WatcherIndex;

/// Maximum revisions per response: etcd's `watchBatchMaxRevs`.
const RESPONSE_REVISIONS: usize = 1_000;

pub struct Delivery {
    /// The watchers that still wait for their final response, in the order in which they get it.
    watchers: VecDeque<WatcherKey>,
    index: WatcherIndex,
    /// The store's revision, for response headers.
    revision: i64,
    /// The first revision after the events.
    next: i64,
    /// The next response of each watcher that is still in the delivery.
    pending: HashMap<WatcherKey, Pending>,
    /// For a delivery of one large revision: the range of stored rows to send to each watcher that has events
    /// in that revision.
    spans: HashMap<WatcherKey, RowSpan>,
}

/// A watcher's next response.
#[derive(Default)]
struct Pending {
    /// The first revision that this response may include: the watcher's `next` when the response was begun.
    from: i64,
    events: Vec<Arc<WatchEvent>>,
    /// The revision of the last event.
    revision: i64,
    revisions: usize,
    bytes: usize,
    /// Once this size is reached, the response ends after the current revision.
    max_bytes: usize,
}

impl Delivery {
    /// Prepares to deliver events before `next`. They must start no later than any watcher's
    /// position. `revision` is the store's revision.
    pub fn new(state: &State, watchers: Vec<WatcherKey>, revision: i64, next: i64) -> Delivery {
        let index = state.index_of(watchers.iter());
        let pending = watchers.iter().filter_map(|key| Some((*key, Pending::new(state, *key)?)));
        let (pending, spans) = (pending.collect(), HashMap::default());
        Delivery { pending, spans, watchers: watchers.into(), index, revision, next }
    }

    /// The number of watchers still waiting for their final response.
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Routes the next events to their watchers, and sends the responses that become full.
    pub fn route(&mut self, state: &mut State, events: &[Arc<WatchEvent>]) {
        let mut matching = Vec::new();
        for event in events {
            self.index.visit(event.key(), &mut |key| matching.push(key));
            for key in matching.drain(..) {
                self.add(state, key, event);
            }
        }
    }

    /// Routes the only revision of the delivery, which is large. If that was compacted meanwhile, the watchers
    /// leave the delivery.
    pub async fn route_large(&mut self, past: &impl PastEvents) -> Result<(), PageError> {
        if !self.pending.is_empty() {
            match SpanFinder::find(std::mem::take(&mut self.index), self.next - 1, past).await? {
                Some(spans) => self.spans = spans,
                None => self.pending.clear(),
            }
        }
        Ok(())
    }

    /// Sends the final response to up to `max_watchers` watchers. Call it after all events are
    /// routed.
    pub fn finish(&mut self, state: &mut State, max_watchers: usize) {
        for _ in 0..max_watchers {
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
            self.index.remove(&watcher.key, watcher.end.as_ref(), key);
        }
    }

    /// Sends a watcher's pending events. Returns whether the watcher now has everything before
    /// `next`.
    fn send(&mut self, state: &mut State, key: WatcherKey, next: i64) -> bool {
        let Some(pending) = self.pending.remove(&key) else { return false };
        let Some(watcher) = state.watchers.get_mut(&key) else { return false };
        let Some(stream) = state.streams.get_mut(&watcher.stream) else { return false };
        if watcher.sync_state != SyncState::Lagging || watcher.next != pending.from {
            return false;
        }
        if !stream.outbox.has_room() {
            state.set_sync_state(key, SyncState::Stalled);
            return false;
        }
        assert!(
            pending.events.iter().all(|event| event.revision >= watcher.next),
            "a watcher must not receive a revision twice"
        );
        state.lagging.remove(&(watcher.next, key));
        watcher.advance_to(watcher.next.max(next));
        state.lagging.insert((watcher.next, key));
        stream.reached = stream.reached.max(next - 1);
        let revision = self.revision.max(state.revision);
        if let Some(message) = events_message(key, watcher, revision, &pending.events.into()) {
            stream.outbox.push(message);
        }
        if let Some(span) = self.spans.remove(&key).filter(|_| watcher.live.is_none()) {
            let events = Box::new(StoredEvents::new(watcher, next - 1, span));
            let Watcher { id, prev_kv, fragment, .. } = *watcher;
            watcher.quiet = false;
            stream.outbox.push(WatchMessage::Stored { id, revision, events, prev_kv, fragment });
        }
        if watcher.next > state.revision {
            state.set_sync_state(key, SyncState::Synced);
        }
        true
    }
}

impl Pending {
    /// `None` if the watcher no longer exists.
    fn new(state: &State, key: WatcherKey) -> Option<Pending> {
        let watcher = state.watchers.get(&key)?;
        let max_bytes = state.streams.get(&watcher.stream)?.outbox.max_response_bytes();
        Some(Pending { from: watcher.next, max_bytes, ..Pending::default() })
    }

    /// A response ends only at a revision boundary.
    fn ends_before(&self, revision: i64) -> bool {
        let is_full = self.revisions >= RESPONSE_REVISIONS || self.bytes >= self.max_bytes;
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
