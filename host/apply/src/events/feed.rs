//! The event feed: delivers the events of each applied batch to the watch hubs, once, after the
//! batch's view is published.
//!
//! There is one subscriber per client runtime, and one runtime per CPU. A subscriber is woken only
//! for keys that it watches. Other batches wait in its queue until it is woken anyway or the queue
//! grows large. Without watchers, a batch costs one atomic write. Publishing never waits for a
//! subscriber: a full queue ends with a gap (a batch without events), and the subscriber reads the
//! missed events from storage.
//!
//! Invariants:
//! - A revision that is read from the feed is in the latest view.
//! - A subscriber that was active before a batch was published either receives the batch or has a
//!   gap in its queue. Nothing is queued after a gap, and taking it returns a revision that covers
//!   all batches published meanwhile.
//! - A woken subscriber drains its queue before it waits again.
//! - The events of a batch are in revision order, and only a snapshot install lowers the revision.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use instar_env::tunable;
use instar_runtime::Outcome;
use instar_storage::{Overlay, TableId, Tables};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::event::WatchEvent;
use super::prefix_filter::PrefixFilter;
use crate::limits;

/// The table whose rows are watch events. Events of other tables are for observers.
pub const KEYS: &str = "key";
/// The revision of an empty store, as in etcd.
const FIRST_REVISION: u64 = 1;

/// The events of one applied batch.
#[derive(Debug)]
pub struct EventBatch {
    /// The revision before the batch.
    pub before: i64,
    /// The revision after the batch.
    pub revision: i64,
    /// In revision order. `None` marks a gap: these events, and all that are published until the
    /// gap is taken, must be read from storage.
    pub events: Option<Vec<Arc<WatchEvent>>>,
    pub bytes: usize,
}

#[derive(Debug, Default)]
struct Subscriber {
    is_active: AtomicBool,
    filter: Arc<PrefixFilter>,
    queue: Mutex<Queue>,
    /// Notified when the subscriber should drain its queue.
    woken: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// Only the last batch can be a gap.
    batches: VecDeque<Arc<EventBatch>>,
    bytes: usize,
    /// Wake the subscriber for the next batch, whatever it contains.
    is_awaited: bool,
}

impl Queue {
    /// Appends a batch, or a gap if the queue is full. Returns false if the queue already ends with
    /// a gap.
    fn push(&mut self, batch: &Arc<EventBatch>, max_bytes: usize) -> bool {
        if self.has_gap() {
            return false;
        }
        let is_full = self.batches.len() + 1 >= tunable!(limits::WATCH_FEED_BATCHES)
            || !self.batches.is_empty() && self.bytes + batch.bytes > max_bytes;
        let batch = if is_full {
            Arc::new(EventBatch { events: None, bytes: 0, ..**batch })
        } else {
            batch.clone()
        };
        self.bytes += batch.bytes;
        self.batches.push_back(batch);
        true
    }

    /// Whether the queue ends with a gap.
    fn has_gap(&self) -> bool {
        self.batches.back().is_some_and(|last| last.events.is_none())
    }

    /// Whether to wake the subscriber even if no event matches its watchers.
    fn is_due(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
            || self.has_gap()
            || self.batches.len() >= limits::WATCH_QUIET_BATCHES
            || self.bytes >= limits::WATCH_QUIET_BYTES
    }
}

impl Subscriber {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    fn deliver(&self, batch: &Arc<EventBatch>, max_bytes: usize) {
        if !self.is_active.load(Ordering::SeqCst) {
            return;
        }
        let mut events = batch.events.iter().flatten();
        let is_match = events.any(|event| self.filter.may_match(event.key()));
        let mut queue = self.lock();
        let should_wake = queue.push(batch, max_bytes) && (queue.is_due() || is_match);
        drop(queue);
        if should_wake {
            self.woken.notify_one();
        }
    }
}

#[derive(Debug)]
pub struct EventFeed {
    revision: AtomicU64,
    subscribers: Vec<Subscriber>,
    /// The size of the events in one subscriber's queue. The queues share the events' memory.
    max_queue_bytes: AtomicUsize,
}

impl EventFeed {
    pub fn new(revision: u64, subscribers: usize) -> EventFeed {
        EventFeed {
            revision: AtomicU64::new(revision.max(FIRST_REVISION)),
            subscribers: (0..subscribers).map(|_| Subscriber::default()).collect(),
            max_queue_bytes: AtomicUsize::new(limits::WATCH_FEED_BYTES),
        }
    }

    /// Lowers the size of the subscribers' queues.
    pub fn limit_queues(&self, bytes: usize) {
        self.max_queue_bytes.fetch_min(bytes, Ordering::Relaxed);
    }

    /// The revision of the latest view.
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::SeqCst) as i64
    }

    /// The filter that decides which events wake a subscriber. Batches that were published before a
    /// prefix was added were not matched against it: if the revision changed meanwhile, the caller
    /// must use [`EventFeed::hurry`].
    pub fn filter(&self, number: usize) -> Arc<PrefixFilter> {
        self.subscribers.get(number).map(|it| it.filter.clone()).unwrap_or_default()
    }

    /// Subscribes or unsubscribes. After subscribing, the subscriber receives every batch after the
    /// revision that it reads next.
    pub fn set_active(&self, number: usize, is_active: bool) {
        if let Some(subscriber) = self.subscribers.get(number) {
            subscriber.is_active.store(is_active, Ordering::SeqCst);
            if !is_active {
                *subscriber.lock() = Queue::default();
            }
        }
    }

    /// Resolves when the subscriber should drain its queue. Never resolves for an unknown
    /// subscriber.
    pub async fn woken(&self, number: usize) {
        match self.subscribers.get(number) {
            Some(subscriber) => subscriber.woken.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Wakes a subscriber for its queued batches, and for the next batch, which may be in flight.
    pub fn hurry(&self, number: usize) {
        let Some(subscriber) = self.subscribers.get(number) else { return };
        let mut queue = subscriber.lock();
        queue.is_awaited = true;
        if !queue.batches.is_empty() {
            subscriber.woken.notify_one();
        }
    }

    /// Returns the subscriber's next batch and the revision that it covers. Later revisions arrive
    /// in later batches.
    pub fn take(&self, number: usize) -> Option<(Arc<EventBatch>, i64)> {
        let mut queue = self.subscribers.get(number)?.lock();
        let batch = queue.batches.pop_front()?;
        assert!(
            batch.events.is_some() || queue.batches.is_empty(),
            "nothing is queued after a gap"
        );
        queue.bytes -= batch.bytes;
        drop(queue);
        let revision = match batch.events {
            Some(_) => batch.revision,
            // Read after unlocking: `publish` sets the revision before it looks at the queue.
            None => self.revision(),
        };
        Some((batch, revision))
    }

    fn is_watched(&self) -> bool {
        self.subscribers.iter().any(|subscriber| subscriber.is_active.load(Ordering::SeqCst))
    }

    /// Builds the events of outcomes whose writes are in `overlay`, to be published after their
    /// view. Returns `None` if there are no watchers, or if watchers must read from storage.
    pub(crate) fn collect(
        &self,
        overlay: &Overlay,
        keys: Option<TableId>,
        outcomes: &[Outcome],
    ) -> Option<Vec<Arc<WatchEvent>>> {
        if !self.is_watched() {
            return None;
        }
        // Without a key table, the watchers' storage read reports the error.
        let keys = keys?;
        let mut events = Vec::new();
        let mut before = Bytes::new();
        let mut deleted_bytes = 0;
        for row_key in outcomes.iter().flat_map(|outcome| outcome.events.keys_in(keys)) {
            // Watchers get each row once and in order. If the machine lists rows otherwise, fall
            // back to storage.
            if row_key <= before {
                return None;
            }
            let mut event = None;
            let found = overlay.get(keys, &row_key, &mut |value| {
                event = WatchEvent::from_row(&row_key, value);
            });
            // On a malformed row too, fall back to storage, which reports the error.
            found.ok()?;
            let event = event?;
            // Requests bound the size of the puts, but not that of the deletions.
            if event.is_delete {
                deleted_bytes += limits::WATCH_EVENT_OVERHEAD_BYTES + event.bytes();
                if deleted_bytes > limits::WATCH_FEED_DELETED_BYTES {
                    return None;
                }
            }
            events.push(Arc::new(event));
            before = row_key;
        }
        Some(events)
    }

    /// Publishes a batch whose view is already the latest.
    pub fn publish(&self, revision: u64, events: Option<Vec<Arc<WatchEvent>>>) {
        let revision = revision.max(FIRST_REVISION);
        let before = self.revision.swap(revision, Ordering::SeqCst);
        // A snapshot install, which has no events, may replace a diverged state that was ahead.
        assert!(
            events.is_none() || before <= revision,
            "the published revision went back from {before} to {revision}"
        );
        if before == revision || !self.is_watched() {
            return;
        }
        // `collect` orders by row key, which starts with the revision as an unsigned number.
        assert!(
            events.iter().flatten().is_sorted_by_key(|event| event.revision as u64),
            "events are not in revision order"
        );
        let bytes = events.iter().flatten().map(|event| event.bytes()).sum();
        let (before, revision) = (before as i64, revision as i64);
        let batch = Arc::new(EventBatch { before, revision, events, bytes });
        for subscriber in &self.subscribers {
            subscriber.deliver(&batch, self.max_queue_bytes.load(Ordering::Relaxed));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use instar_runtime::RowRef;
    use instar_storage::{State, TableKind, TableSpec, files};
    use prost::Message;
    use proto::mvccpb::KeyValue;

    use super::*;

    const KEY: TableId = 1;
    const LEASE: TableId = 2;

    #[test]
    fn inactive_subscriber_receives_no_batches() {
        let feed = EventFeed::new(0, 2);
        feed.publish(2, None);
        feed.set_active(1, true);
        assert_eq!(feed.revision(), 2);
        feed.publish(2, Some(Vec::new()));
        feed.publish(4, Some(Vec::new()));
        assert!(feed.take(0).is_none());
        let (batch, revision) = feed.take(1).unwrap();
        assert_eq!((batch.before, revision, batch.events.is_some()), (2, 4, true));
        assert!(feed.take(1).is_none());
    }

    /// Regression test: any watcher made every put wake every client runtime, on all members.
    #[test]
    fn subscriber_is_woken_only_for_watched_keys() {
        let feed = EventFeed::new(1, 1);
        feed.set_active(0, true);
        feed.filter(0).add(b"mine/");
        let mut revision = 1;
        let mut put = |key: &str| {
            revision += 1;
            let mut row_key = u64::to_be_bytes(revision).to_vec();
            row_key.extend_from_slice(b"_00000000");
            let row = KeyValue { key: key.to_owned().into(), ..Default::default() };
            let event = WatchEvent::from_row(&row_key, &row.encode_to_vec()).unwrap();
            feed.publish(revision, Some(vec![Arc::new(event)]));
        };
        let is_woken = || feed.woken(0).now_or_never().is_some();
        put("yours");
        assert!(!is_woken());
        put("mine/1");
        assert!(is_woken() && !is_woken());
        assert_eq!(std::iter::from_fn(|| feed.take(0)).count(), 2, "earlier batches are kept");
        feed.hurry(0);
        assert!(!is_woken(), "there is nothing yet");
        put("yours");
        assert!(is_woken());
        feed.hurry(0);
        assert!(is_woken());
        put("yours");
        assert!(is_woken(), "the next batch may have been in flight");
        (3..limits::WATCH_QUIET_BATCHES).for_each(|_| put("yours"));
        assert!(!is_woken());
        put("yours");
        assert!(is_woken(), "a long queue wakes the subscriber");
    }

    /// Regression test: above the byte limit each batch added another gap, so the queue of a
    /// blocked client runtime grew without bound.
    #[test]
    fn full_queue_ends_with_a_gap() {
        let feed = EventFeed::new(1, 1);
        feed.set_active(0, true);
        let last = limits::WATCH_FEED_BATCHES as u64 + 100;
        (2..=last).for_each(|revision| feed.publish(revision, Some(Vec::new())));
        for at in 2..=limits::WATCH_FEED_BATCHES as i64 {
            let (batch, revision) = feed.take(0).unwrap();
            assert_eq!((batch.revision, revision, batch.events.is_some()), (at, at, true));
        }
        feed.publish(last + 1, Some(Vec::new()));
        let (end, revision) = feed.take(0).unwrap();
        assert!(end.events.is_none());
        assert_eq!(revision, last as i64 + 1);
        assert!(feed.take(0).is_none(), "nothing is queued after a gap");
        feed.publish(last + 2, Some(Vec::new()));
        assert_eq!(feed.take(0).unwrap().0.before, last as i64 + 1);
    }

    #[test]
    fn queue_ends_with_a_gap_at_its_lowered_size() {
        let feed = EventFeed::new(1, 1);
        feed.set_active(0, true);
        feed.limit_queues(2_500);
        let row = KeyValue { value: vec![0; 1_000].into(), ..Default::default() }.encode_to_vec();
        let event = Arc::new(WatchEvent::from_row(&[0; 17], &row).unwrap());
        (2..9).for_each(|revision| feed.publish(revision, Some(vec![event.clone()])));
        let queued = std::iter::from_fn(|| feed.take(0)).map(|(batch, _)| batch.events.is_some());
        assert_eq!(Vec::from_iter(queued), [true, true, false]);
    }

    /// An expired lease deletes its keys, at one revision each, and is itself an event of another
    /// table.
    #[test]
    fn only_key_rows_become_events() {
        let spec = |id, name: &str| TableSpec { id, name: name.into(), kind: TableKind::Durable };
        let tables = [spec(KEY, KEYS), spec(LEASE, "lease")];
        let directory = tempfile::tempdir().unwrap();
        let state = State::open(directory.path(), &files(), &tables).unwrap();
        let view = state.view();
        let keys = view.table_named(KEYS);
        assert_eq!(keys, Some(KEY));

        let mut overlay = Overlay::new(view);
        let mut events = instar_runtime::Events::default();
        // A lease row is not a watch event, even if it parses as one.
        for (table, revision, key) in [(LEASE, 7, "lease"), (KEY, 8, "a"), (KEY, 9, "b")] {
            let mut row_key = i64::to_be_bytes(revision).to_vec();
            row_key.extend_from_slice(b"_00000000");
            let row = KeyValue { key: key.into(), mod_revision: revision, ..Default::default() };
            overlay.put(table, &row_key, &row.encode_to_vec()).unwrap();
            events.push(RowRef { table, key: row_key.into() });
        }
        // A revoked lease has no row.
        events.push(RowRef { table: LEASE, key: Bytes::from_static(b"\0\0\0\0\0\0\0\x05") });
        let response = Ok(Bytes::new());
        let outcomes = [Outcome {
            response,
            revision: 9,
            events,
            task_pending: false,
            fault: None,
            view: None,
            module_fuel: 0,
            digest: 0,
        }];

        let feed = EventFeed::new(7, 1);
        assert!(feed.collect(&overlay, keys, &outcomes).is_none());
        feed.set_active(0, true);
        let events = feed.collect(&overlay, keys, &outcomes).unwrap();
        let delivered: Vec<_> = events.iter().map(|event| (event.revision, event.key())).collect();
        assert_eq!(delivered, [(8, &b"a"[..]), (9, b"b")]);

        feed.publish(9, Some(events));
        let (batch, _) = feed.take(0).unwrap();
        assert_eq!((batch.before, batch.revision), (7, 9));
        assert_eq!(batch.events.as_ref().map(Vec::len), Some(2));
    }
}
