//! What the apply thread tells those who watch: the events of each applied batch, once, after its view is published.
//!
//! There is one subscriber a client runtime, of which there is one a processor. It is woken for what it watches; the rest waits
//! in its queue until something else wakes it, or until it is much. While nobody watches, a batch costs one atomic store. Nothing
//! here has to wait for long: a queue that is full ends with a batch without events, whose subscriber reads from the storage what
//! it was not sent.
//!
//! Invariants:
//! - Whoever reads a `revision` here finds it in the latest view.
//! - Every subscriber that was active before a batch was published is sent it, or has yet to take one without events. There
//!   is nothing behind that one, and who takes it is told a revision that covers all that came meanwhile.
//! - A subscriber that has been woken takes all that is there before it rests.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use instar_config::limits;
use instar_storage::{Overlay, TableId, Tables};
use tokio::sync::Notify;

use super::event::WatchEvent;
use super::prefix_filter::PrefixFilter;
use crate::runtime::Outcome;

/// The table whose rows are events; what else the machine names is for others.
pub(crate) const KEYS: &str = "key";
/// The revision of a store that was never written to, as etcd counts.
const FIRST_REVISION: u64 = 1;

/// The events of what was applied at once.
#[derive(Debug)]
pub struct EventBatch {
    /// The revision before it.
    pub before: i64,
    /// The revision after it.
    pub revision: i64,
    /// In the order of their revisions. None if they have to be read from the storage, with all that comes until this is taken.
    pub events: Option<Vec<Arc<WatchEvent>>>,
    pub bytes: usize,
}

#[derive(Debug, Default)]
struct Subscriber {
    is_active: AtomicBool,
    attention: Arc<PrefixFilter>,
    queue: Mutex<Queue>,
    /// Told when the queue is to be taken.
    woken: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// Only the last one may be without events.
    batches: VecDeque<Arc<EventBatch>>,
    bytes: usize,
    /// The next batch is waited for, whatever is in it.
    is_awaited: bool,
}

impl Queue {
    /// Adds a batch, or in the last place that there is one without events. False if there is such a one.
    fn push(&mut self, batch: &Arc<EventBatch>) -> bool {
        if self.is_behind() {
            return false;
        }
        let is_full = self.batches.len() + 1 >= limits::WATCH_FEED_BATCHES
            || !self.batches.is_empty() && self.bytes + batch.bytes > limits::WATCH_FEED_BYTES;
        let batch = match is_full {
            true => Arc::new(EventBatch { events: None, bytes: 0, ..**batch }),
            false => batch.clone(),
        };
        self.bytes += batch.bytes;
        self.batches.push_back(batch);
        true
    }

    /// Whether there is a batch without events, behind which nothing comes.
    fn is_behind(&self) -> bool {
        self.batches.back().is_some_and(|last| last.events.is_none())
    }

    /// Whether it is time to take what is there, be it of no concern.
    fn is_due(&mut self) -> bool {
        std::mem::take(&mut self.is_awaited)
            || self.is_behind()
            || self.batches.len() >= limits::WATCH_QUIET_BATCHES
            || self.bytes >= limits::WATCH_QUIET_BYTES
    }
}

impl Subscriber {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tell(&self, batch: &Arc<EventBatch>) {
        if !self.is_active.load(Ordering::SeqCst) {
            return;
        }
        let mut events = batch.events.iter().flatten();
        let is_of_concern = events.any(|event| self.attention.concerns(event.key()));
        let mut queue = self.lock();
        let is_told = queue.push(batch) && (queue.is_due() || is_of_concern);
        drop(queue);
        if is_told {
            self.woken.notify_one();
        }
    }
}

#[derive(Debug)]
pub struct EventFeed {
    revision: AtomicU64,
    subscribers: Vec<Subscriber>,
}

impl EventFeed {
    pub fn new(revision: u64, subscribers: usize) -> EventFeed {
        EventFeed {
            revision: AtomicU64::new(revision.max(FIRST_REVISION)),
            subscribers: (0..subscribers).map(|_| Subscriber::default()).collect(),
        }
    }

    /// Of the latest view.
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::SeqCst) as i64
    }

    /// Where a subscriber says what it is to be woken for. What was published before was not compared with it: if the revision
    /// has changed by then, [`EventFeed::hurry`].
    pub fn attention(&self, number: usize) -> Arc<PrefixFilter> {
        self.subscribers.get(number).map(|it| it.attention.clone()).unwrap_or_default()
    }

    /// Says whether a subscriber wants batches. After `true`, the revision that is read next is the one from which on
    /// it is sent all.
    pub fn set_active(&self, number: usize, is_active: bool) {
        if let Some(subscriber) = self.subscribers.get(number) {
            subscriber.is_active.store(is_active, Ordering::SeqCst);
            if !is_active {
                *subscriber.lock() = Queue::default();
            }
        }
    }

    /// Returns when a subscriber is to take what is there. For ever if there is no such subscriber.
    pub async fn woken(&self, number: usize) {
        match self.subscribers.get(number) {
            Some(subscriber) => subscriber.woken.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Wakes a subscriber for what is in its queue, and for the next batch: that may be on its way there.
    pub fn hurry(&self, number: usize) {
        let Some(subscriber) = self.subscribers.get(number) else { return };
        let mut queue = subscriber.lock();
        queue.is_awaited = true;
        if !queue.batches.is_empty() {
            subscriber.woken.notify_one();
        }
    }

    /// The next batch of a subscriber, and the revision up to which it knows what there is then: of what comes later it is
    /// sent another batch.
    pub fn take(&self, number: usize) -> Option<(Arc<EventBatch>, i64)> {
        let mut queue = self.subscribers.get(number)?.lock();
        let batch = queue.batches.pop_front()?;
        queue.bytes -= batch.bytes;
        drop(queue);
        let revision = match batch.events {
            Some(_) => batch.revision,
            // Read last: who publishes sets it before looking at the queue.
            None => self.revision(),
        };
        Some((batch, revision))
    }

    fn is_watched(&self) -> bool {
        self.subscribers.iter().any(|subscriber| subscriber.is_active.load(Ordering::SeqCst))
    }

    /// The events of outcomes whose writes are in `overlay`; to be published once their view is. None: nobody asks.
    pub(crate) fn collect(
        &self,
        overlay: &Overlay,
        keys: Option<TableId>,
        outcomes: &[Outcome],
    ) -> Option<Vec<Arc<WatchEvent>>> {
        if !self.is_watched() {
            return None;
        }
        // Without such a table, it is the storage that can say why.
        let keys = keys?;
        let mut events = Vec::new();
        let mut before: &[u8] = &[];
        let rows = outcomes.iter().flat_map(|outcome| &outcome.events);
        for row in rows.filter(|row| row.table == keys) {
            // Watchers are told of each row once, and in order. Where a machine names them otherwise, the storage does it.
            if row.key[..] <= *before {
                return None;
            }
            before = &row.key;
            let mut event = None;
            let found = overlay.get(row.table, &row.key, &mut |value| {
                event = WatchEvent::from_row(&row.key, value);
            });
            // What is not as it should be is left to the storage, which can say why.
            found.ok()?;
            events.push(Arc::new(event?));
        }
        Some(events)
    }

    /// Tells of a batch; its view is the latest.
    pub fn publish(&self, revision: u64, events: Option<Vec<Arc<WatchEvent>>>) {
        let revision = revision.max(FIRST_REVISION);
        let before = self.revision.swap(revision, Ordering::SeqCst);
        if before == revision || !self.is_watched() {
            return;
        }
        let bytes = events.iter().flatten().map(|event| event.bytes()).sum();
        let (before, revision) = (before as i64, revision as i64);
        let batch = Arc::new(EventBatch { before, revision, events, bytes });
        for subscriber in &self.subscribers {
            subscriber.tell(&batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;
    use prost::Message;
    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::runtime::RowRef;
    use instar_storage::{State, TableKind, TableSpec, files};

    const KEY: TableId = 1;
    const LEASE: TableId = 2;

    #[test]
    fn who_does_not_watch_is_sent_nothing_and_can_tell() {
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

    /// Each client runtime was woken for each put while anybody watched anything, on all members.
    #[test]
    fn a_subscriber_is_woken_for_what_it_watches() {
        let feed = EventFeed::new(1, 1);
        feed.set_active(0, true);
        feed.attention(0).add(b"mine/");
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
        assert_eq!(std::iter::from_fn(|| feed.take(0)).count(), 2, "what came before is there");
        feed.hurry(0);
        assert!(!is_woken(), "there is nothing yet");
        put("yours");
        assert!(is_woken());
        feed.hurry(0);
        assert!(is_woken());
        put("yours");
        assert!(is_woken(), "it may have been on its way");
        (3..limits::WATCH_QUIET_BATCHES).for_each(|_| put("yours"));
        assert!(!is_woken());
        put("yours");
        assert!(is_woken(), "it is much");
    }

    /// Beyond the limit on bytes each batch left another one without events, and these had no limit: the queue of a client runtime
    /// that stood still grew for as long as others wrote.
    #[test]
    fn a_queue_that_is_full_ends_with_a_batch_without_events() {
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
        assert!(feed.take(0).is_none(), "nothing comes behind it");
        feed.publish(last + 2, Some(Vec::new()));
        assert_eq!(feed.take(0).unwrap().0.before, last as i64 + 1);
    }

    /// A lease that runs out takes its keys with it, at a revision each, and is an event of another table.
    #[test]
    fn an_entry_has_the_events_of_its_keys_alone() {
        let spec = |id, name: &str| TableSpec { id, name: name.into(), kind: TableKind::Durable };
        let tables = [spec(KEY, KEYS), spec(LEASE, "lease")];
        let directory = tempfile::tempdir().unwrap();
        let state = State::open(directory.path(), &files(), &tables).unwrap();
        let view = state.view();
        let keys = view.table_named(KEYS);
        assert_eq!(keys, Some(KEY));

        let mut overlay = Overlay::new(view);
        let mut events = Vec::new();
        // What reads like an event is none if it is a lease.
        for (table, revision, key) in [(LEASE, 7, "lease"), (KEY, 8, "a"), (KEY, 9, "b")] {
            let mut row_key = i64::to_be_bytes(revision).to_vec();
            row_key.extend_from_slice(b"_00000000");
            let row = KeyValue { key: key.into(), mod_revision: revision, ..Default::default() };
            overlay.put(table, &row_key, &row.encode_to_vec()).unwrap();
            events.push(RowRef { table, key: row_key.into() });
        }
        // A lease that is gone has no row.
        events.push(RowRef { table: LEASE, key: Bytes::from_static(b"\0\0\0\0\0\0\0\x05") });
        let response = Ok(Bytes::new());
        let outcomes = [Outcome {
            response,
            revision: 9,
            events,
            task_pending: false,
            fault: None,
            digest: 0,
        }];

        let feed = EventFeed::new(7, 1);
        assert!(feed.collect(&overlay, keys, &outcomes).is_none());
        feed.set_active(0, true);
        let events = feed.collect(&overlay, keys, &outcomes).unwrap();
        let told: Vec<_> = events.iter().map(|event| (event.revision, event.key())).collect();
        assert_eq!(told, [(8, &b"a"[..]), (9, b"b")]);

        feed.publish(9, Some(events));
        let (batch, _) = feed.take(0).unwrap();
        assert_eq!((batch.before, batch.revision), (7, 9));
        assert_eq!(batch.events.as_ref().map(Vec::len), Some(2));
    }
}
