//! Tests the hub against a model that keeps every event and filters on demand.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::FutureExt;
use instar_apply::{EventFeed, WatchEvent};
use parking_lot::Mutex;
use prost::Message;
use proto::instar::kv;
use proto::mvccpb::KeyValue;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::delivery::Delivery;
use super::*;
use crate::limits;

/// A fake store that serves queries for past events as the state machine would.
#[derive(Debug, Default)]
struct Rows {
    rows: Mutex<BTreeMap<Vec<u8>, Bytes>>,
    compacted: Mutex<i64>,
    pages: AtomicU64,
    /// Whether some pages are too large, so that a revision of three rows is read in parts.
    has_large_revisions: bool,
}

impl Rows {
    fn revision(&self) -> i64 {
        let rows = self.rows.lock();
        rows.last_key_value().map_or(1, |(key, _)| revision_of(key))
    }

    /// Writes one revision and returns its events.
    fn write(&self, revision: i64, changes: &[(String, bool, usize)]) -> Vec<Arc<WatchEvent>> {
        let mut rows = self.rows.lock();
        let mut events = Vec::new();
        for (sub, (key, is_delete, bytes)) in changes.iter().enumerate() {
            let mut row_key = revision.to_be_bytes().to_vec();
            row_key.push(b'_');
            row_key.extend((sub as i64).to_be_bytes());
            let mut row = KeyValue { key: key.clone().into(), ..KeyValue::default() };
            if *is_delete {
                row_key.push(b't');
            } else {
                row.mod_revision = revision;
                row.value = vec![b'v'; *bytes].into();
            }
            let row = Bytes::from(row.encode_to_vec());
            events.push(Arc::new(WatchEvent::from_row(&row_key, &row).unwrap()));
            rows.insert(row_key, row);
        }
        events
    }
}

fn revision_of(key: &[u8]) -> i64 {
    i64::from_be_bytes(*key.first_chunk().unwrap())
}

impl PastEvents for Rows {
    async fn page(&self, request: Bytes) -> Result<Option<Bytes>, ReadError> {
        self.pages.fetch_add(1, Ordering::SeqCst);
        let Some(kv::request::Kind::WatchStep(step)) = kv::Request::decode(request).unwrap().kind
        else {
            panic!("unexpected request")
        };
        let mut page = kv::WatchPage {
            next_revision: self.revision() + 1,
            compacted_revision: *self.compacted.lock(),
            ..Default::default()
        };
        let from = step.revision.max(page.compacted_revision);
        let (mut bytes, mut last) = (0, from);
        for (key, row) in self.rows.lock().range(from.to_be_bytes().to_vec()..) {
            if revision_of(key) != last && bytes >= step.target_bytes {
                page.next_revision = revision_of(key);
                break;
            }
            last = revision_of(key);
            bytes += row.len() as u64;
            page.keys.push(key.clone().into());
            page.rows.push(row.clone());
        }
        // Simulate a slow read.
        tokio::task::yield_now().await;
        let is_too_large = self.has_large_revisions && page.keys.len() > 2;
        Ok((!is_too_large).then(|| page.encode_to_vec().into()))
    }

    async fn part<V: RowVisitor>(
        &self,
        span: RowSpan,
        mut visitor: V,
    ) -> Result<(V, PartEnd), ReadError> {
        let mut next = None;
        for (at, (key, row)) in self.rows.lock().range(span.start.to_vec()..).enumerate() {
            let is_within = span.end.is_empty() || *key < span.end;
            if at == 2 || !is_within {
                next = is_within.then(|| key.clone().into());
                break;
            }
            visitor.visit(key, row);
        }
        Ok((visitor, PartEnd { next, compacted: *self.compacted.lock() }))
    }
}

/// A client's view of one watcher.
struct Client {
    request: WatchRequest,
    /// The first revision that it should receive.
    from: i64,
    received: Vec<(i64, Bytes, bool)>,
    is_compacted: bool,
}

impl Client {
    fn expects(&self, rows: &Rows, up_to: i64) -> Vec<(i64, Bytes, bool)> {
        let rows = rows.rows.lock();
        let events = rows.iter().map(|(row_key, row)| {
            let key = KeyValue::decode(row.clone()).unwrap().key;
            (revision_of(row_key), key, row_key.ends_with(b"t"))
        });
        let request = &self.request;
        let wanted = |(revision, key, is_delete): &(i64, Bytes, bool)| {
            let in_range = match request.range_end.as_ref() {
                [] => *key == request.key,
                [0] => *key >= request.key,
                end => *key >= request.key && key.as_ref() < end,
            };
            let filtered = if *is_delete { request.no_delete } else { request.no_put };
            in_range && !filtered && *revision >= self.from && *revision <= up_to
        };
        events.filter(wanted).collect()
    }
}

/// A stream and everything received from it.
struct Reader<'h> {
    stream: WatchStream<'h>,
    clients: BTreeMap<i64, Client>,
    /// Requests that the server has not responded to.
    created: VecDeque<WatchRequest>,
    wire: Wire,
}

/// Messages sent through the shortcut and not read yet. It declines some, to expose reordering.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<VecDeque<WatchMessage>>>);

/// The number of messages that all shortcuts have accepted.
static BY_SHORTCUT: AtomicU64 = AtomicU64::new(0);

impl Shortcut for Wire {
    fn send(&mut self, message: &WatchMessage) -> bool {
        let takes = matches!(message, WatchMessage::Events { revision, .. } if revision % 5 != 0);
        self.0.lock().extend(takes.then(|| message.clone()));
        BY_SHORTCUT.fetch_add(takes.into(), Ordering::Relaxed);
        takes
    }
}

impl Reader<'_> {
    /// Requests progress, sometimes after cancelling a watcher.
    fn request_progress(&mut self, random: &mut StdRng) {
        if let Some(id) = self.clients.keys().next().copied()
            && random.random_range(0..3) == 0
        {
            self.stream.cancel(id);
        }
        self.stream.request_progress();
        self.stream.notify_progress();
    }

    /// Reads up to `limit` messages and checks each against the model.
    fn read(&mut self, rows: &Rows, limit: usize) {
        for _ in 0..limit {
            self.stream.set_shortcut(Box::new(self.wire.clone()));
            let sent = self.wire.0.lock().pop_front();
            let message = sent.or_else(|| self.stream.pop());
            match message.map(|message| with_stored_events(message, rows)) {
                None => return,
                Some(WatchMessage::Stored { .. }) => {}
                Some(WatchMessage::Created { id, revision }) => {
                    let request = self.created.pop_front().expect("a request");
                    let from = match request.start_revision {
                        0 => revision + 1,
                        start => start,
                    };
                    let client =
                        Client { request, from, received: Vec::new(), is_compacted: false };
                    assert!(self.clients.insert(id, client).is_none());
                }
                Some(WatchMessage::Events { id, revision, events, prev_kv, .. }) => {
                    let client = self.clients.get_mut(&id).expect("a watcher");
                    assert!(!client.is_compacted);
                    for event in events.iter() {
                        assert!(event.revision <= revision);
                        assert_eq!(prev_kv, client.request.prev_kv);
                        client.received.push((
                            event.revision,
                            event.key().to_vec().into(),
                            event.is_delete,
                        ));
                    }
                    // A response holds whole revisions.
                    let last = events.last().expect("no empty response").revision;
                    assert_eq!(client.received, client.expects(rows, last), "watcher {id}");
                }
                Some(WatchMessage::Progress { id, revision }) => {
                    for (_, client) in
                        self.clients.iter().filter(|(other, _)| id == -1 || **other == id)
                    {
                        assert_eq!(client.received, client.expects(rows, revision));
                        assert!(client.from <= revision + 1);
                    }
                }
                Some(WatchMessage::Canceled { id, .. }) => {
                    self.clients.remove(&id).expect("a watcher");
                }
                Some(WatchMessage::Compacted { id, compact_revision, .. }) => {
                    let client = self.clients.get_mut(&id).expect("a watcher");
                    client.is_compacted = true;
                    let next =
                        client.received.last().map_or(client.from, |received| received.0 + 1);
                    assert!(next < compact_revision);
                }
                Some(WatchMessage::Mounted { .. }) => panic!("nothing is mounted"),
                Some(WatchMessage::Rejected { reason, .. }) => panic!("{reason}"),
            }
        }
    }
}

/// Reads the events of a large revision, unless the watcher's filters leave none.
fn with_stored_events(message: WatchMessage, rows: &Rows) -> WatchMessage {
    let WatchMessage::Stored { id, revision, mut events, prev_kv, fragment } = message.clone()
    else {
        return message;
    };
    let mut read = Vec::new();
    while let StoredPart::Events(part) = events.next(rows).now_or_never().unwrap().unwrap() {
        read.extend(part);
    }
    STORED_EVENTS.fetch_add(read.len() as u64, Ordering::Relaxed);
    if read.is_empty() {
        message
    } else {
        WatchMessage::Events { id, watcher: 0, revision, events: read.into(), prev_kv, fragment }
    }
}

/// The events that all readers have got from large revisions.
static STORED_EVENTS: AtomicU64 = AtomicU64::new(0);

fn random_request(random: &mut StdRng, revision: i64) -> WatchRequest {
    let name = |random: &mut StdRng| Bytes::from(format!("k{}", random.random_range(0..6)));
    let key = name(random);
    let range_end = match random.random_range(0..4) {
        0 => Bytes::from_static(&[0]),
        1 => Bytes::from_static(b"k9"),
        _ => Bytes::new(),
    };
    let start_revision = match random.random_range(0..4) {
        0 | 1 => 0,
        2 => random.random_range(1..=revision),
        _ => revision + random.random_range(0..5),
    };
    WatchRequest {
        id: 0,
        key,
        range_end,
        start_revision,
        prev_kv: random.random(),
        no_put: random.random_range(0..8) == 0,
        no_delete: random.random_range(0..8) == 0,
        fragment: false,
        progress_notify: random.random(),
        guard: None,
        first_revision: 0,
    }
}

/// Writes a batch of a few revisions, sometimes without passing its events to the hub.
fn write_some(random: &mut StdRng, rows: &Rows, feed: &EventFeed) {
    let (mut events, mut revision) = (Vec::new(), feed.revision());
    for _ in 0..random.random_range(1..4) {
        revision += 1;
        let change = |key| {
            let bytes = match random.random_range(0..20) {
                // Some values are large enough to fill pages and queues.
                0 => limits::WATCH_STREAM_QUEUE_BYTES / random.random_range(2..8),
                _ => 10,
            };
            (format!("k{}", key * 2), random.random_range(0..4) == 0, bytes)
        };
        let changes: Vec<_> = (0..1 + revision % 3).map(change).collect();
        events.extend(rows.write(revision, &changes));
    }
    let is_lost = random.random_range(0..10) == 0;
    feed.publish(revision as u64, (!is_lost).then_some(events));
}

/// A backlog on keys that only ranges cover, so that it often stays in the feed's queue: large
/// values, or many revisions.
fn write_backlog(random: &mut StdRng, rows: &Rows, feed: &EventFeed) {
    let (count, bytes) = *[(3, 200 << 10), (40, 8 << 10)].choose(random).unwrap();
    let key = format!("k{}", 1 + 2 * random.random_range(0..3));
    for _ in 0..random.random_range(1..=count) {
        let revision = feed.revision() + 1;
        feed.publish(revision as u64, Some(rows.write(revision, &[(key.clone(), false, bytes)])));
    }
}

/// Reads until every watcher has all its events. Nothing is written and no progress is requested:
/// either would wake the hub.
async fn read_while_idle(readers: &mut [Reader<'_>], rows: &Rows) {
    let end = rows.revision();
    for _ in 0..10_000 {
        for reader in readers.iter_mut() {
            reader.stream.set_unread(0);
            reader.read(rows, usize::MAX);
        }
        let is_complete = |client: &Client| client.received == client.expects(rows, end);
        if readers.iter().all(|reader| reader.clients.values().all(is_complete)) {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("events are missing on an idle store");
}

/// Under random writes, backlogs, watchers, reader speeds, lost batches and idle periods, every
/// event arrives once and in order, and every progress notification is correct.
#[tokio::test]
async fn random_workload_delivers_every_event_once_in_order() {
    let mut pages = 0;
    for seed in 0..300 {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let rows = Arc::new(Rows { has_large_revisions: seed % 2 == 1, ..Rows::default() });
        let feed = Arc::new(EventFeed::new(1, 1));
        let hub = Hub::new(feed.clone(), 0, Arc::default());
        let mut readers: Vec<Reader<'_>> = Vec::new();
        let drive = async {
            // Short runs too: with few watchers, most batches match none of them.
            for step in 0..if seed < 20 { 400 } else { 30 } {
                match random.random_range(0..14) {
                    0 if readers.len() < 4 => {
                        let (clients, created, wire) = Default::default();
                        readers.push(Reader { stream: hub.open(), clients, created, wire });
                    }
                    1 if readers.len() > 1 => drop(readers.remove(0)),
                    2..=3 if !readers.is_empty() => {
                        let at = random.random_range(0..readers.len());
                        let request = random_request(&mut random, feed.revision());
                        readers[at].stream.create(&request);
                        readers[at].created.push_back(request);
                    }
                    4 => readers.iter_mut().for_each(|reader| reader.request_progress(&mut random)),
                    5 => {
                        let limit = random.random_range(0..20);
                        let unread_bytes = random.random_range(0..2) * limits::WATCH_QUEUES_BYTES;
                        for reader in &mut readers {
                            reader.stream.set_unread(unread_bytes);
                            reader.read(&rows, limit);
                        }
                    }
                    6 if step < 100 => write_backlog(&mut random, &rows, &feed),
                    7 => read_while_idle(&mut readers, &rows).await,
                    _ => write_some(&mut random, &rows, &feed),
                }
                if random.random() {
                    tokio::task::yield_now().await;
                }
            }
            read_while_idle(&mut readers, &rows).await;
        };
        tokio::select! {
            () = hub.run(&*rows) => panic!("the feed ended"),
            () = drive => {}
        }
        drop(readers);
        pages += rows.pages.load(Ordering::SeqCst);
        assert!(hub.lock().watchers.is_empty() && hub.lock().lagging.is_empty());
    }
    assert!(pages > 100, "catching up from the storage is hardly tested: {pages} pages");
    assert!(STORED_EVENTS.load(Ordering::Relaxed) > 100);
    assert!(BY_SHORTCUT.load(Ordering::Relaxed) > 100, "the shortcut is hardly tested");
}

#[tokio::test]
async fn compacted_watcher_is_cancelled_and_keeps_its_id() {
    let (feed, rows) = (Arc::new(EventFeed::new(1, 1)), Rows::default());
    let hub = Hub::new(feed.clone(), 0, Arc::default());
    for revision in 2..10 {
        rows.write(revision, &[("k".into(), false, 1)]);
        feed.publish(revision as u64, None);
    }
    *rows.compacted.lock() = 5;
    let stream = hub.open();
    for start_revision in [4, 5] {
        stream.create(&WatchRequest { key: "k".into(), start_revision, ..Default::default() });
    }
    let mut messages = Vec::new();
    tokio::select! {
        () = hub.run(&rows) => {}
        () = async { while messages.len() < 4 { stream.ready().await; messages.extend(std::iter::from_fn(|| stream.pop())); } } => {}
    }
    assert!(
        matches!(messages[2], WatchMessage::Compacted { id: 0, compact_revision: 5, .. }),
        "{messages:?}"
    );
    let WatchMessage::Events { id: 1, revision: 9, events, .. } = &messages[3] else {
        panic!("{messages:?}")
    };
    assert_eq!(events.len(), 5);
    stream.request_progress();
    assert!(stream.pop().is_none(), "a watcher is behind");
    stream.cancel(0);
    stream.cancel(7);
    stream.request_progress();
    assert!(matches!(stream.pop(), Some(WatchMessage::Canceled { id: 0, .. })));
    assert!(matches!(stream.pop(), Some(WatchMessage::Progress { id: -1, revision: 9 })));
    assert!(stream.pop().is_none());
}

/// As in etcd, a compacted revision cannot be watched, even if its events are still in memory.
#[tokio::test]
async fn recent_batches_do_not_hide_a_compaction() {
    let (feed, rows) = (Arc::new(EventFeed::new(1, 1)), Rows::default());
    let hub = Hub::new(feed.clone(), 0, Arc::default());
    let stream = hub.open();
    stream.create(&WatchRequest { key: "k".into(), ..Default::default() });
    for revision in 2..10 {
        let events = rows.write(revision, &[("k".into(), false, 1)]);
        feed.publish(revision as u64, Some(events));
    }
    let mut messages: Vec<WatchMessage> = Vec::new();
    let read = async {
        while messages.len() < 9 {
            stream.ready().await;
            messages.extend(std::iter::from_fn(|| stream.pop()));
        }
        *rows.compacted.lock() = 5;
        for start_revision in [4, 5] {
            stream.create(&WatchRequest { key: "k".into(), start_revision, ..Default::default() });
        }
        while messages.len() < 13 {
            stream.ready().await;
            messages.extend(std::iter::from_fn(|| stream.pop()));
        }
    };
    tokio::select! {
        () = hub.run(&rows) => panic!("the feed ended"),
        () = read => {}
    }
    let compacted = |it: &WatchMessage| {
        matches!(it, WatchMessage::Compacted { id: 1, compact_revision: 5, .. })
    };
    assert!(messages.iter().any(compacted), "{messages:?}");
    let received = messages.iter().find_map(|message| match message {
        WatchMessage::Events { id: 2, events, .. } => Some(events.len()),
        _ => None,
    });
    assert_eq!(received, Some(5), "{messages:?}");
}

#[test]
fn invalid_watch_is_rejected_with_etcds_message() {
    let hub = Hub::new(Arc::new(EventFeed::new(3, 1)), 0, Arc::default());
    let stream = hub.open();
    let create = |id, key: &'static str, end: &'static str, start_revision| {
        let (key, range_end) = (key.into(), end.into());
        stream.create(&WatchRequest { id, key, range_end, start_revision, ..Default::default() });
        match stream.pop() {
            Some(WatchMessage::Created { id, revision: 3 }) => Ok(id),
            Some(WatchMessage::Rejected { revision: 3, reason: Cow::Borrowed(reason) }) => {
                Err(reason)
            }
            other => panic!("{other:?}"),
        }
    };
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    let empty = "mvcc: watcher range is empty";
    assert_eq!(create(0, "a", "", 0), Ok(0));
    assert_eq!(create(1, "a", "", 0), Ok(1));
    assert_eq!(create(0, "a", "", 0), Ok(2), "a chosen id is skipped");
    assert_eq!(create(1, "a", "", 0), Err(duplicate));
    assert_eq!(create(9, "b", "a", 0), Err(empty));
    assert_eq!(create(9, "b", "b", 0), Err(empty));
    assert_eq!(create(9, "", "\0", 0), Ok(9), "an empty key is the smallest");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(create(10, "a", "", -1), Err(compacted));
    assert_eq!(create(-7, "a", "", 99), Ok(-7));
}

/// Without a fair share, 170 watchers with 1.5 MiB keys would block every other Watch, Lock and
/// Campaign.
#[test]
fn one_stream_cannot_exhaust_the_watcher_budget() {
    let hub = Hub::new(Arc::new(EventFeed::new(3, 1)), 0, Arc::default());
    let is_created = |stream: &WatchStream<'_>, key: &Bytes| {
        stream.create(&WatchRequest { key: key.clone(), ..Default::default() });
        match stream.pop() {
            Some(WatchMessage::Created { .. }) => true,
            Some(WatchMessage::Rejected { reason, .. })
                if reason.ends_with("too many requests") =>
            {
                false
            }
            other => panic!("{other:?}"),
        }
    };
    let (large, small) = (Bytes::from(vec![b'k'; 1 << 20]), Bytes::from_static(b"k"));
    let greedy: Vec<_> = (0..10).map(|_| hub.open()).collect();
    let taken =
        greedy.iter().map(|stream| (0..).take_while(|_| is_created(stream, &large)).count());
    assert_eq!(taken.collect::<Vec<_>>(), [128, 64, 32, 16, 8, 4, 2, 1, 0, 0]);
    for _ in 0..1_000 {
        assert!(is_created(&hub.open(), &small));
    }
    drop(greedy);
    assert!(is_created(&hub.open(), &large));
    assert_eq!(hub.lock().key_bytes, 0);
}

/// With only a per-stream limit of 0.5 MB, ten thousand unread streams would hold gigabytes.
#[tokio::test]
async fn unread_bytes_are_bounded_across_streams() {
    const STREAMS: i64 = 1_000;
    const VALUE_BYTES: usize = 32 << 10;
    let (feed, rows) = (Arc::new(EventFeed::new(1, 1)), Rows::default());
    let hub = Hub::new(feed.clone(), 0, Arc::default());
    let last = 2 + STREAMS;
    for revision in 2..=last {
        rows.write(revision, &[("k".into(), false, VALUE_BYTES)]);
    }
    feed.publish(last as u64, None);
    let open = |start_revision| {
        let stream = hub.open();
        stream.create(&WatchRequest { key: "k".into(), start_revision, ..Default::default() });
        stream
    };
    let unread: Vec<_> = (2..2 + STREAMS).map(open).collect();
    let waiting_bytes = || hub.lock().waiting_bytes.load(Ordering::SeqCst);
    let drive = async {
        while !hub.lock().lagging.is_empty() {
            tokio::task::yield_now().await;
        }
        let least = limits::WATCH_STREAM_MIN_BYTES + 2 * VALUE_BYTES;
        let limit = limits::WATCH_QUEUES_BYTES + STREAMS as usize * least;
        assert!(waiting_bytes() < limit, "{} bytes wait", waiting_bytes());
        // A client that reads still receives everything.
        let (reader, mut received) = (open(2), 0);
        while received < last - 1 {
            match reader.pop() {
                Some(WatchMessage::Events { events, .. }) => received += events.len() as i64,
                Some(_) => {}
                None => reader.ready().await,
            }
        }
    };
    tokio::select! {
        () = hub.run(&rows) => panic!("the feed ended"),
        () = drive => {}
    }
    drop(unread);
    assert_eq!(waiting_bytes(), 0);
}

/// A diverged state may be at a higher revision than its replacement. Later events must still be
/// delivered.
#[tokio::test]
async fn events_are_delivered_after_the_revision_goes_back() {
    let (feed, rows) = (Arc::new(EventFeed::new(9, 1)), Rows::default());
    let hub = Hub::new(feed.clone(), 0, Arc::default());
    feed.publish(5, None);
    let stream = hub.open();
    stream.create(&WatchRequest { key: "k".into(), ..Default::default() });
    feed.publish(6, Some(rows.write(6, &[("k".into(), false, 1)])));
    let received = async {
        loop {
            match stream.pop() {
                Some(WatchMessage::Events { revision, .. }) => return revision,
                Some(_) => {}
                None => stream.ready().await,
            }
        }
    };
    tokio::select! {
        () = hub.run(&rows) => panic!("the feed ended"),
        revision = received => assert_eq!(revision, 6),
    }
}

/// While a batch without events waits for its hub, no further batch is queued, and there may be no
/// later write.
#[tokio::test]
async fn lagging_hub_catches_up_without_another_batch() {
    let (feed, rows) = (Arc::new(EventFeed::new(1, 1)), Rows::default());
    let hub = Hub::new(feed.clone(), 0, Arc::default());
    let stream = hub.open();
    stream.create(&WatchRequest { key: "k".into(), ..Default::default() });
    let write = |revision| rows.write(revision, &[("k".into(), false, 1)]);
    write(2);
    feed.publish(2, None);
    feed.publish(3, Some(write(3)));
    let mut received = Vec::new();
    let read = async {
        while received.len() < 2 {
            match stream.pop() {
                Some(WatchMessage::Events { events, .. }) => {
                    received.extend(events.iter().map(|event| event.revision));
                }
                Some(_) => {}
                None => stream.ready().await,
            }
        }
    };
    tokio::select! {
        () = hub.run(&rows) => panic!("the feed ended"),
        () = read => {}
    }
    assert_eq!(received, [2, 3]);
}

/// A store with several pages of past events, written round-robin over `keys` keys. Its last revision
/// is `4 * keys + 1`.
fn many_revisions(keys: i64) -> (Hub, Rows) {
    let rows = Rows::default();
    let bytes = limits::WATCH_PAGE_BYTES / keys as usize;
    for number in 0..4 * keys {
        rows.write(2 + number, &[(format!("k{}", number % keys), false, bytes)]);
    }
    (Hub::new(Arc::new(EventFeed::new(rows.revision() as u64, 1)), 0, Arc::default()), rows)
}

fn watch_from_the_first(hub: &Hub, key: i64) -> WatchStream<'_> {
    let (stream, key) = (hub.open(), format!("k{key}").into());
    stream.create(&WatchRequest { key, start_revision: 1, ..Default::default() });
    assert!(matches!(stream.pop(), Some(WatchMessage::Created { .. })));
    stream
}

/// The revisions of the queued events.
fn received_revisions(stream: &WatchStream<'_>) -> Vec<i64> {
    let received = std::iter::from_fn(|| stream.pop()).flat_map(|message| match message {
        WatchMessage::Events { events, .. } => events.to_vec(),
        other => panic!("{other:?}"),
    });
    received.map(|event| event.revision).collect()
}

/// When many clients reconnect together, past events must be read only once.
#[tokio::test]
async fn watcher_created_during_a_segment_read_shares_it() {
    const KEYS: i64 = 50;
    let (hub, rows) = many_revisions(KEYS);
    let drive = async {
        let mut streams = vec![watch_from_the_first(&hub, 0)];
        while rows.pages.load(Ordering::SeqCst) < 2 {
            tokio::task::yield_now().await;
        }
        streams.extend((1..KEYS).map(|key| watch_from_the_first(&hub, key)));
        streams[0].ready().await;
        let pages = rows.pages.load(Ordering::SeqCst);
        hub.page_cache.clear();
        for (key, stream) in (0..).zip(&streams) {
            stream.ready().await;
            assert_eq!(
                received_revisions(stream),
                [0, 1, 2, 3].map(|round| 2 + key + round * KEYS)
            );
        }
        assert_eq!(rows.pages.load(Ordering::SeqCst), pages);
    };
    tokio::select! {
        () = hub.run(&rows) => panic!("the feed ended"),
        () = drive => {}
    }
}

#[test]
fn delivery_skips_watcher_that_moved_or_stalled() {
    let hub = Hub::new(Arc::new(EventFeed::new(9, 1)), 0, Arc::default());
    let fills_a_response = [("k0".to_owned(), false, limits::WATCH_RESPONSE_BYTES)];
    let [second, third] = [2, 3].map(|revision| Rows::default().write(revision, &fills_a_response));
    let [steady, moved, stalled] = [0; 3].map(|key| watch_from_the_first(&hub, key));
    let mut slow = Delivery::new(&hub.lock(), vec![1, 2, 3], 9, 4);
    slow.route(&mut hub.lock(), &second);

    let mut quick = Delivery::new(&hub.lock(), vec![2], 9, 3);
    quick.route(&mut hub.lock(), &second);
    quick.finish(&mut hub.lock(), 1);
    stalled.set_unread(limits::WATCH_STREAM_QUEUE_BYTES);
    slow.route(&mut hub.lock(), &third);
    stalled.set_unread(0);
    assert!(stalled.pop().is_none());
    slow.finish(&mut hub.lock(), 3);

    assert_eq!([&steady, &moved, &stalled].map(received_revisions), [vec![2, 3], vec![2], vec![]]);
    assert_eq!(hub.lock().lagging, [(4, 1), (3, 2), (1, 3)].into());
}

/// The backlog matches no watcher when it is written, so it is still in the feed's queue when the
/// second watcher starts.
#[tokio::test]
async fn resumed_watcher_gets_its_whole_backlog_on_an_idle_store() {
    for (count, bytes) in [(5, 200_000), (2_000, 2_000)] {
        let (feed, rows) = (Arc::new(EventFeed::new(1, 1)), Rows::default());
        let hub = Hub::new(feed.clone(), 0, Arc::default());
        let drive = async {
            let other = hub.open();
            other.create(&WatchRequest { key: "other".into(), ..Default::default() });
            for revision in 2..2 + count {
                let events = rows.write(revision, &[("k0".into(), false, bytes)]);
                feed.publish(revision as u64, Some(events));
                tokio::task::yield_now().await;
            }
            let (resumed, mut received) = (watch_from_the_first(&hub, 0), Vec::new());
            for _ in 0..10_000 {
                received.extend(received_revisions(&resumed));
                tokio::task::yield_now().await;
            }
            assert_eq!(received, Vec::from_iter(2..2 + count));
        };
        tokio::select! {
            () = hub.run(&rows) => panic!("the feed ended"),
            () = drive => {}
        }
    }
}

/// A view is published before its batch, so a watcher can read a revision from the storage that the
/// feed does not have yet.
#[tokio::test]
async fn progress_does_not_wait_for_a_later_write() {
    let (feed, rows) = (Arc::new(EventFeed::new(2, 1)), Rows::default());
    let hub = Hub::new(feed.clone(), 0, Arc::default());
    rows.write(2, &[("k0".into(), false, 1)]);
    let unpublished = rows.write(3, &[("other".into(), false, 1)]);
    let drive = async {
        let stream = watch_from_the_first(&hub, 0);
        stream.ready().await;
        assert_eq!(received_revisions(&stream), [2]);
        stream.request_progress();
        feed.publish(3, Some(unpublished));
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert!(matches!(stream.pop(), Some(WatchMessage::Progress { id: -1, revision: 3 })));
    };
    tokio::select! {
        () = hub.run(&rows) => panic!("the feed ended"),
        () = drive => {}
    }
}
