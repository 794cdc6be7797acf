//! The state of one watch stream: its watchers and its progress.

use std::collections::{BTreeSet, HashMap};

use proto::instar::v1::TopRow;

use super::outbox::Outbox;
use super::watcher::{Watcher, WatcherKey};
use crate::limits;

#[derive(Debug, Default)]
pub struct Stream {
    pub watchers: HashMap<i64, WatcherKey>,
    /// The total size of the keys and range ends of the stream's watchers.
    pub key_bytes: usize,
    /// The next ID to try for a watcher that did not choose one.
    pub next_id: i64,
    /// The number of watchers that are not synced.
    pub behind: usize,
    pub stalled: BTreeSet<WatcherKey>,
    /// Watchers that were created with a future start revision, ordered by that revision.
    pub future: BTreeSet<(i64, WatcherKey)>,
    /// Watchers that requested periodic progress notifications.
    pub notified: BTreeSet<WatcherKey>,
    /// Watchers of live queries.
    pub live: BTreeSet<WatcherKey>,
    /// The highest revision that the client has seen in any message. Progress is never reported
    /// below it, because a client resumes after the last reported revision.
    pub reached: i64,
    /// A pending progress request, which gets its response once the hub reaches this revision.
    pub progress_wanted: Option<i64>,
    pub outbox: Outbox,
    /// The client and the method to which the load statistics attribute the stream's watchers.
    pub owner: Box<TopRow>,
}

impl Stream {
    pub fn new(outbox: Outbox) -> Stream {
        Stream { outbox, ..Stream::default() }
    }

    /// Whether the stream may add `another`, given the hub's totals of `watchers` and `key_bytes`.
    pub fn may_watch(&self, another: &Watcher, watchers: usize, key_bytes: usize) -> bool {
        let others = watchers - self.watchers.len();
        let max_watchers =
            limits::fair_share(limits::WATCHERS, others, limits::STREAM_MIN_WATCHERS);
        let others_bytes = key_bytes - self.key_bytes;
        let least_bytes = limits::STREAM_MIN_KEYS_BYTES;
        let max_bytes = limits::fair_share(limits::WATCHER_KEYS_BYTES, others_bytes, least_bytes);
        self.watchers.len() < max_watchers && self.key_bytes + another.key_bytes() <= max_bytes
    }

    /// Whether every watcher has received all events up to `revision`, which must be the hub's
    /// revision.
    pub fn is_synced(&mut self, revision: i64) -> bool {
        while self.future.first().is_some_and(|(start, _)| *start <= revision) {
            self.future.pop_first();
        }
        !self.watchers.is_empty() && self.behind == 0 && self.future.is_empty()
    }
}
