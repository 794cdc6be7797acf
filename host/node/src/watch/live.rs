//! Delivers the results of live queries. The API evaluates a query, and the hub queues each result
//! for the watcher like an event.
//!
//! Invariants:
//! - A progress notification is sent only while its watchers have their current results.
//! - A result is never older than a progress notification that its stream has already sent.

use std::sync::Arc;

use instar_apply::WatchEvent;
use tokio::sync::oneshot;

use super::hub::{Hub, State, WatchStream};
use super::outbox::WatchMessage;
use super::watcher::{Live, LiveState, SyncState, WatcherKey};

/// The stream has reported progress beyond the result's revision. The query must run again.
#[derive(Debug)]
pub struct OutdatedResult;

impl Hub {
    /// Sends [`WatchMessage::Mounted`] for each watcher that was created before the mount of its key.
    pub fn announce_mounts(&self, is_mounted: impl Fn(&[u8]) -> bool) {
        let State { watchers, streams, .. } = &mut *self.lock();
        for (number, watcher) in watchers {
            if watcher.may_become_live()
                && is_mounted(&watcher.key)
                && let Some(stream) = streams.get_mut(&watcher.stream)
            {
                let key = watcher.key.clone();
                stream.outbox.push(WatchMessage::Mounted { watcher: *number, key });
            }
        }
    }
}

impl WatchStream<'_> {
    /// Makes a watcher a live query. The returned channel closes when the watcher is removed. Returns
    /// `None` if the watcher no longer exists, or is live already.
    pub fn make_live(
        &self,
        watcher: WatcherKey,
        state: Arc<dyn LiveState>,
    ) -> Option<oneshot::Receiver<()>> {
        let (key, mut hub) = (watcher, self.hub.lock());
        if !hub.watchers.get(&key)?.may_become_live() {
            return None;
        }
        // It no longer needs the events that it has missed.
        hub.set_sync_state(key, SyncState::Synced);
        let State { watchers, streams, .. } = &mut *hub;
        let watcher = watchers.get_mut(&key)?;
        // A live query ignores its start revision, so progress must not wait for that revision.
        let stream = streams.get_mut(&self.number)?;
        stream.future.remove(&(watcher.start_revision, key));
        stream.live.insert(key);
        (watcher.start_revision, watcher.next) = (0, 0);
        let (_exists, removed) = oneshot::channel();
        watcher.live = Some(Box::new(Live { state, _exists }));
        Some(removed)
    }

    /// Responds to a progress request that has waited for live queries, if they have their results now.
    /// Returns whether the request still waits.
    pub fn retry_progress(&self) -> bool {
        self.hub.receive_unmatched();
        let mut state = self.hub.lock();
        state.respond_to_progress_request(self.number);
        state.streams.get(&self.number).is_some_and(|it| it.progress_wanted.is_some())
    }

    /// Queues a result, unless the watcher no longer exists. The caller has waited for room.
    pub fn send_result(
        &self,
        key: WatcherKey,
        result: Arc<WatchEvent>,
    ) -> Result<(), OutdatedResult> {
        let State { watchers, streams, .. } = &mut *self.hub.lock();
        let (Some(watcher), Some(stream)) = (watchers.get_mut(&key), streams.get_mut(&self.number))
        else {
            return Ok(());
        };
        let revision = result.revision;
        if revision < stream.outbox.progress() {
            return Err(OutdatedResult);
        }
        // The query may have read a state that the hub has not reached, and progress must not be
        // reported below the result.
        stream.reached = stream.reached.max(revision);
        watcher.start_revision = watcher.start_revision.max(revision);
        watcher.quiet = false;
        let (id, events) = (watcher.id, Arc::from([result]));
        let message = WatchMessage::Events {
            id,
            watcher: key,
            revision,
            events,
            prev_kv: false,
            fragment: false,
        };
        stream.outbox.send(message);
        Ok(())
    }

    /// Cancels a live query's watcher, if it still exists.
    pub fn end(&self, watcher: WatcherKey, reason: String) {
        let id = self.hub.lock().watchers.get(&watcher).map(|it| it.id);
        if let Some(id) = id {
            self.cancel_because(id, reason);
        }
    }
}
