//! One client's watchers, and what is promised to them.

use std::collections::{BTreeSet, HashMap};

use instar_config::limits;

use super::outbox::Outbox;
use super::watcher::{Watcher, WatcherKey};

#[derive(Debug, Default)]
pub struct Stream {
    pub watchers: HashMap<i64, WatcherKey>,
    /// Keys and ends of ranges of its watchers.
    pub key_bytes: usize,
    /// The next id that is tried for a watcher that did not choose one.
    pub next_id: i64,
    /// Watchers that are not synced.
    pub behind: usize,
    pub stalled: BTreeSet<WatcherKey>,
    /// By the revisions they begin at: those who begin later than the store was at some time.
    pub future: BTreeSet<(i64, WatcherKey)>,
    /// Those who want to be notified of progress now and then.
    pub notified: BTreeSet<WatcherKey>,
    /// The highest revision that it has been told of in any way. Less than that is never promised: a client resumes
    /// behind what it was promised last.
    pub reached: i64,
    /// A request for progress that is answered once the hub has come to this revision.
    pub progress_wanted: Option<i64>,
    pub outbox: Outbox,
}

impl Stream {
    pub fn new(outbox: Outbox) -> Stream {
        Stream { outbox, ..Stream::default() }
    }

    /// Whether it may have another watcher, where all streams have `watchers` with `key_bytes`.
    pub fn may_watch(&self, another: &Watcher, watchers: usize, key_bytes: usize) -> bool {
        let others = watchers - self.watchers.len();
        let most = limits::fair_share(limits::WATCHERS, others, limits::STREAM_LEAST_WATCHERS);
        let others_bytes = key_bytes - self.key_bytes;
        let least_bytes = limits::STREAM_LEAST_KEYS_BYTES;
        let most_bytes = limits::fair_share(limits::WATCHER_KEYS_BYTES, others_bytes, least_bytes);
        self.watchers.len() < most && self.key_bytes + another.key_bytes() <= most_bytes
    }

    /// Whether every watcher has been told all up to `revision`, which must be the hub's.
    pub fn is_synced(&mut self, revision: i64) -> bool {
        while self.future.first().is_some_and(|(start, _)| *start <= revision) {
            self.future.pop_first();
        }
        !self.watchers.is_empty() && self.behind == 0 && self.future.is_empty()
    }
}
