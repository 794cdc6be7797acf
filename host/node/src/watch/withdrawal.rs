//! Ends watchers that must not get, or cannot get, the events that are queued for them.

use std::collections::BTreeSet;

use bytes::Bytes;
use instar_apply::End;
use proto::instar::kv::KeyRange;

use super::hub::{ALL_WATCHERS, WatchStream};
use super::outbox::WatchMessage;
use super::watcher::SyncState;

impl WatchStream<'_> {
    /// The ID and the keys of each watcher.
    pub fn watched(&self) -> Vec<(i64, KeyRange)> {
        let state = self.hub.lock();
        let keys = state.streams.get(&self.number).into_iter().flat_map(|it| it.watchers.values());
        let watchers = keys.filter_map(|key| state.watchers.get(key));
        let watched = watchers.map(|watcher| {
            let range_end = match &watcher.end {
                None => Bytes::new(),
                Some(End::Never) => Bytes::from_static(&[0]),
                Some(End::Before(end)) => end.clone(),
            };
            (watcher.id, KeyRange { key: watcher.key.clone(), range_end })
        });
        watched.collect()
    }

    pub fn has_watcher(&self, id: i64) -> bool {
        self.hub.lock().streams.get(&self.number).is_some_and(|it| it.watchers.contains_key(&id))
    }

    /// Cancels watchers, and drops their queued events.
    pub fn withdraw(&self, ids: &BTreeSet<i64>, reason: &str) {
        if !ids.is_empty() {
            self.drop_queued(ids);
            ids.iter().for_each(|id| self.cancel_because(*id, reason.to_owned()));
        }
    }

    /// Ends a watcher as compacted, so that its client reads the keys again. Drops its queued events.
    pub fn end_as_compacted(&self, id: i64, compact_revision: i64, reason: &'static str) {
        self.drop_queued(&BTreeSet::from([id]));
        let mut state = self.hub.lock();
        let key =
            state.streams.get(&self.number).and_then(|stream| stream.watchers.get(&id).copied());
        // A watcher that is compacted already has its message queued.
        if let Some(key) = key.filter(|key| state.watchers[key].sync_state != SyncState::Compacted)
        {
            state.set_sync_state(key, SyncState::Compacted);
            state.push(self.number, WatchMessage::Compacted { id, compact_revision, reason });
        }
    }

    /// The progress notifications that would have covered the events are dropped too, so that a client which
    /// resumes later misses none.
    fn drop_queued(&self, ids: &BTreeSet<i64>) {
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            stream.outbox.retain(|message| match message {
                WatchMessage::Progress { id: ALL_WATCHERS, .. } => false,
                WatchMessage::Events { id, .. }
                | WatchMessage::Stored { id, .. }
                | WatchMessage::Progress { id, .. } => !ids.contains(id),
                _ => true,
            });
        }
    }
}
