//! Ends the watchers that have lost their permission.

use std::collections::BTreeSet;

use bytes::Bytes;
use instar_apply::End;
use proto::instar::kv::KeyRange;

use super::hub::{ALL_WATCHERS, WatchStream};
use super::outbox::WatchMessage;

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

    /// Cancels watchers, and drops their queued events. The progress notifications that would have covered
    /// those events are dropped too, so that a client which resumes later misses none.
    pub fn withdraw(&self, ids: &BTreeSet<i64>, reason: &str) {
        if ids.is_empty() {
            return;
        }
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            stream.outbox.retain(|message| match message {
                WatchMessage::Progress { id: ALL_WATCHERS, .. } => false,
                WatchMessage::Events { id, .. } | WatchMessage::Progress { id, .. } => {
                    !ids.contains(id)
                }
                _ => true,
            });
        }
        ids.iter().for_each(|id| self.cancel_because(*id, reason.to_owned()));
    }
}
