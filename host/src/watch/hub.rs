//! The watchers of one client runtime, and what they are told as batches come.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use bytes::Bytes;
use instar_config::limits;
use tokio::sync::Notify;

use super::history_cache::HistoryCache;
use super::outbox::{Outbox, Shortcut, WatchMessage};
use super::stream::Stream;
use super::watcher::{Standing, WatchRequest, Watcher, WatcherKey};
use super::watcher_index::Interest;
use crate::apply::{EventBatch, EventFeed, PrefixFilter, WatchEvent};
use crate::metrics::metrics;

/// The id of a watcher that is none, and of all watchers of a stream.
const ALL_WATCHERS: i64 = -1;

/// By numbers of our own, which no client can make collide.
pub(super) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// How a message gets to its stream.
type Deliver = fn(&mut Outbox, WatchMessage);

/// What is not in memory.
pub trait History: Send + Sync {
    /// Answers a query that may take long, from a state that is at least as new as the feed's revision.
    fn page(&self, request: Bytes) -> impl Future<Output = Result<Bytes, HistoryError>> + Send;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the history cannot be read: {0}")]
pub struct HistoryError(pub String);

/// To be used on its runtime alone, so that its lock is never waited for.
#[derive(Debug)]
pub struct Hub {
    pub(super) feed: Arc<EventFeed>,
    /// Of its subscription.
    number: usize,
    state: Mutex<State>,
    /// Told when a watcher lags.
    pub(super) lagging: Notify,
    pub(super) past: Arc<HistoryCache>,
}

impl Hub {
    /// `past` is that of all hubs of the feed.
    pub fn new(feed: Arc<EventFeed>, number: usize, past: Arc<HistoryCache>) -> Hub {
        let (revision, attention) = (feed.revision(), feed.attention(number));
        let state = Mutex::new(State { revision, attention, ..State::default() });
        Hub { feed, number, state, lagging: Notify::new(), past }
    }

    /// Tells watchers, and never ends. To be called once.
    pub async fn run(&self, history: &impl History) {
        let receive = async {
            loop {
                self.feed.woken(self.number).await;
                while self.receive() {
                    tokio::task::coop::consume_budget().await;
                }
                if !self.lock().progress_wanted.is_empty() {
                    // Who waits for it was told a revision that is still on its way here.
                    self.feed.hurry(self.number);
                }
                self.wake_if_lagging();
            }
        };
        tokio::join!(receive, self.catch_up(history));
    }

    /// Takes one batch. False if there is none.
    fn receive(&self) -> bool {
        let Some((batch, revision)) = self.feed.take(self.number) else { return false };
        if batch.events.is_none() {
            // It may be a state that had gone another way.
            self.past.clear();
        }
        self.lock().receive(batch, revision);
        true
    }

    /// Takes what was of no concern, which nobody was woken for.
    fn receive_quiet(&self) {
        for _ in 0..limits::WATCH_QUIET_BATCHES {
            if !self.receive() {
                break;
            }
        }
        self.wake_if_lagging();
    }

    /// A stream without watchers. It ends when the result is dropped.
    pub fn open(&self) -> WatchStream<'_> {
        let mut state = self.lock();
        state.last_stream += 1;
        let number = state.last_stream;
        let stream = Stream::new(Outbox::new(&state.waiting_bytes));
        state.streams.insert(number, stream);
        metrics().watches.streams.inc();
        WatchStream { hub: self, number }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_if_lagging(&self) {
        if !self.lock().lagging.is_empty() {
            self.lagging.notify_one();
        }
    }
}

/// One client's stream of watches.
pub struct WatchStream<'h> {
    hub: &'h Hub,
    number: u64,
}

impl WatchStream<'_> {
    /// Returns when there is something to `pop`.
    pub async fn ready(&self) {
        poll_fn(|cx| match self.hub.lock().streams.get_mut(&self.number) {
            Some(stream) => stream.outbox.poll_ready(cx),
            None => Poll::Pending,
        })
        .await;
    }

    /// Whether one of its watchers wants to be notified of progress now and then.
    pub fn wants_progress(&self) -> bool {
        let state = self.hub.lock();
        state.streams.get(&self.number).is_some_and(|stream| !stream.notified.is_empty())
    }

    /// Whether a request may be taken.
    pub fn has_room(&self) -> bool {
        self.hub.lock().streams.get(&self.number).is_some_and(|stream| stream.outbox.has_room())
    }

    /// What is to be sent next.
    pub fn pop(&self) -> Option<WatchMessage> {
        let mut state = self.hub.lock();
        let stream = state.streams.get_mut(&self.number)?;
        let message = stream.outbox.pop();
        if stream.outbox.has_room() && !stream.stalled.is_empty() {
            for watcher in std::mem::take(&mut stream.stalled) {
                state.set_standing(watcher, Standing::Lagging);
            }
            self.hub.lagging.notify_one();
        }
        message
    }

    /// Says that all that was popped has been sent, and how events may follow it until there is something to `pop` again.
    pub fn set_shortcut(&self, shortcut: Box<dyn Shortcut>) {
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            stream.outbox.set_shortcut(shortcut);
        }
    }

    /// Says how much of what was popped waits for a client that does not read. To be followed by `pop`.
    pub fn set_unread(&self, bytes: usize) {
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            stream.outbox.set_unread(bytes);
        }
    }

    pub fn create(&self, request: &WatchRequest) {
        let mut state = self.hub.lock();
        if state.watchers.is_empty() {
            self.hub.feed.set_active(self.hub.number, true);
            // It may be less than before, where a state was replaced that had gone another way.
            state.revision = self.hub.feed.revision();
            state.forget_recent();
        }
        let revision = self.hub.feed.revision();
        if let Err(reason) = state.create(self.number, request, revision) {
            state.push(self.number, WatchMessage::Refused { revision, reason });
        }
        state.rest(self.hub);
        let reached = state.revision;
        drop(state);
        if self.hub.feed.revision() != reached {
            // The feed does not wake the hub for batches that were published before this watcher existed. The watcher may
            // need them, however: catching up ends at the hub's revision, not at the store's.
            self.hub.feed.hurry(self.hub.number);
        }
        self.hub.wake_if_lagging();
    }

    /// Says that a watcher is not created, for a reason of whoever asks, behind all that was said before.
    pub fn refuse(&self, reason: &'static str) {
        let revision = self.hub.feed.revision();
        self.hub.lock().push(self.number, WatchMessage::Refused { revision, reason });
    }

    /// Without an answer if there is no such watcher.
    pub fn cancel(&self, id: i64) {
        let mut state = self.hub.lock();
        let Some(stream) = state.streams.get_mut(&self.number) else { return };
        let Some(watcher) = stream.watchers.remove(&id) else { return };
        state.remove(watcher);
        let revision = self.hub.feed.revision();
        state.push(self.number, WatchMessage::Canceled { id, revision });
        state.rest(self.hub);
    }

    /// Is answered once the store's revision of now is covered; not at all if a watcher is behind, as in etcd.
    pub fn request_progress(&self) {
        self.hub.receive_quiet();
        let mut state = self.hub.lock();
        let revision = self.hub.feed.revision();
        let Some(stream) = state.streams.get_mut(&self.number) else { return };
        if stream.is_synced(revision) {
            stream.progress_wanted = Some(revision);
            state.answer_progress(self.number);
            if !state.progress_wanted.is_empty() {
                // The batch that the response waits for may concern no watcher.
                self.hub.feed.hurry(self.hub.number);
            }
        }
    }

    /// Tells those of their progress who want to be told now and then, and had no event since the last time.
    pub fn notify_progress(&self) {
        self.hub.receive_quiet();
        let State { revision, watchers, streams, .. } = &mut *self.hub.lock();
        let revision = *revision;
        let Some(stream) = streams.get_mut(&self.number) else { return };
        for key in &stream.notified {
            let Some(watcher) = watchers.get_mut(key) else { continue };
            let was_quiet = std::mem::replace(&mut watcher.quiet, true);
            let is_told = watcher.standing == Standing::Synced
                && watcher.start_revision <= revision
                && watcher.next <= revision + 1;
            if was_quiet && is_told && stream.outbox.has_room() {
                stream.outbox.push(WatchMessage::Progress { id: watcher.id, revision });
            }
        }
    }
}

impl Drop for WatchStream<'_> {
    fn drop(&mut self) {
        let mut state = self.hub.lock();
        let Some(stream) = state.streams.remove(&self.number) else { return };
        metrics().watches.streams.dec();
        metrics().watches.pending_events.sub(stream.outbox.pending_events());
        for watcher in stream.watchers.into_values() {
            state.remove(watcher);
        }
        state.rest(self.hub);
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// What synced watchers have been told of.
    pub(super) revision: i64,
    pub(super) watchers: HashMap<WatcherKey, Watcher>,
    /// Those that are synced.
    synced: Interest,
    /// All of them, for the feed.
    attention: Arc<PrefixFilter>,
    /// Those that are to be caught up, by their `next`.
    pub(super) lagging: BTreeSet<(i64, WatcherKey)>,
    pub(super) streams: HashMap<u64, Stream>,
    /// The last batches, without a gap between them.
    pub(super) recent: VecDeque<Arc<EventBatch>>,
    recent_bytes: usize,
    /// Streams that wait for the hub to come further.
    progress_wanted: Vec<u64>,
    pub(super) last_watcher: WatcherKey,
    last_stream: u64,
    /// Of all watchers.
    pub(super) key_bytes: usize,
    /// What waits for the clients of all streams.
    pub(super) waiting_bytes: Arc<AtomicUsize>,
}

impl State {
    /// `revision` is the store's.
    fn create(
        &mut self,
        number: u64,
        request: &WatchRequest,
        revision: i64,
    ) -> Result<(), &'static str> {
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted");
        }
        let mut watcher =
            Watcher::new(number, request.id, request).ok_or("mvcc: watcher range is empty")?;
        let (watchers, key_bytes) = (self.watchers.len(), self.key_bytes);
        let stream = self.streams.get_mut(&number);
        let Some(stream) = stream.filter(|it| it.may_watch(&watcher, watchers, key_bytes)) else {
            return Err("etcdserver: too many requests");
        };
        if request.id == 0 {
            while stream.watchers.contains_key(&stream.next_id) {
                stream.next_id += 1;
            }
            watcher.id = stream.next_id;
            stream.next_id += 1;
        } else if stream.watchers.contains_key(&request.id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        self.last_watcher += 1;
        let key = self.last_watcher;
        stream.watchers.insert(watcher.id, key);
        if watcher.progress_notify {
            stream.notified.insert(key);
        }
        if watcher.start_revision > revision {
            stream.future.insert((watcher.start_revision, key));
        }
        stream.outbox.push(WatchMessage::Created { id: watcher.id, revision });
        stream.reached = stream.reached.max(revision);
        stream.key_bytes += watcher.key_bytes();
        self.key_bytes += watcher.key_bytes();
        let is_past = watcher.start_revision != 0 && watcher.start_revision <= revision;
        watcher.next = watcher.start_revision.max(if is_past { 0 } else { revision + 1 });
        watcher.asks_storage = is_past;
        self.synced.insert(&watcher.key, watcher.end.as_ref(), key);
        self.attention.add(watcher.prefix());
        self.watchers.insert(key, watcher);
        metrics().watches.watchers.inc();
        if is_past {
            self.set_standing(key, Standing::Lagging);
        }
        Ok(())
    }

    /// Moves a watcher from one set to another.
    pub(super) fn set_standing(&mut self, key: WatcherKey, standing: Standing) {
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        let before = std::mem::replace(&mut watcher.standing, standing);
        let slow = i64::from(standing.is_slow()) - i64::from(before.is_slow());
        metrics().watches.slow_watchers.add(slow);
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        match before {
            Standing::Synced => {
                self.synced.remove(&watcher.key, watcher.end.as_ref(), key);
                stream.behind += 1;
            }
            Standing::Lagging => drop(self.lagging.remove(&(watcher.next, key))),
            Standing::Stalled => drop(stream.stalled.remove(&key)),
            Standing::Compacted => {}
        }
        match standing {
            Standing::Synced => {
                self.synced.insert(&watcher.key, watcher.end.as_ref(), key);
                stream.behind -= 1;
            }
            Standing::Lagging => drop(self.lagging.insert((watcher.next, key))),
            Standing::Stalled => drop(stream.stalled.insert(key)),
            Standing::Compacted => {}
        }
    }

    fn remove(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.remove(&key) else { return };
        self.attention.remove(watcher.prefix());
        self.key_bytes -= watcher.key_bytes();
        metrics().watches.watchers.dec();
        metrics().watches.slow_watchers.sub(watcher.standing.is_slow().into());
        self.lagging.remove(&(watcher.next, key));
        if watcher.standing == Standing::Synced {
            self.synced.remove(&watcher.key, watcher.end.as_ref(), key);
        }
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.key_bytes -= watcher.key_bytes();
            stream.behind -= usize::from(watcher.standing != Standing::Synced);
            stream.stalled.remove(&key);
            stream.future.remove(&(watcher.start_revision, key));
            stream.notified.remove(&key);
        }
    }

    /// Asks for no more batches when nobody watches.
    fn rest(&mut self, hub: &Hub) {
        if self.watchers.is_empty() {
            hub.feed.set_active(hub.number, false);
            self.forget_recent();
        }
    }

    pub(super) fn push(&mut self, stream: u64, message: WatchMessage) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.outbox.push(message);
        }
    }

    /// `revision` is how far the batch goes, be it that it only says what has to be read.
    fn receive(&mut self, batch: Arc<EventBatch>, revision: i64) {
        if revision <= self.revision {
            return;
        }
        match &batch.events {
            Some(events) if batch.before <= self.revision => {
                // What a stream gets of many revisions is sent more cheaply together.
                let is_short = revision - batch.before <= limits::WATCH_SHORTCUT_REVISIONS;
                let deliver = if is_short { Outbox::send } else { Outbox::push };
                for events in events.chunk_by(|one, other| one.revision == other.revision) {
                    self.tell(events, deliver);
                }
                self.revision = revision;
                self.remember(batch);
            }
            _ => self.miss(revision),
        }
        for stream in std::mem::take(&mut self.progress_wanted) {
            self.answer_progress(stream);
        }
    }

    /// Tells of the events of one revision.
    fn tell(&mut self, events: &[Arc<WatchEvent>], deliver: Deliver) {
        if let [event] = events {
            let mut concerned = Vec::new();
            self.synced.visit(event.key(), &mut |watcher| concerned.push(watcher));
            if concerned.is_empty() {
                return;
            }
            let events: Arc<[Arc<WatchEvent>]> = Arc::from([event.clone()]);
            for watcher in concerned {
                self.tell_watcher(watcher, event.revision, &events, deliver);
            }
            return;
        }
        let mut concerned = HashMap::<WatcherKey, Vec<Arc<WatchEvent>>>::default();
        for event in events {
            let add = &mut |key| concerned.entry(key).or_default().push(event.clone());
            self.synced.visit(event.key(), add);
        }
        for (watcher, events) in concerned {
            let revision = events[0].revision;
            self.tell_watcher(watcher, revision, &events.into(), deliver);
        }
    }

    fn tell_watcher(
        &mut self,
        key: WatcherKey,
        revision: i64,
        events: &Arc<[Arc<WatchEvent>]>,
        deliver: Deliver,
    ) {
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        if revision < watcher.next {
            return;
        }
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        if !stream.outbox.has_room() {
            watcher.next = watcher.next.max(self.revision + 1);
            self.set_standing(key, Standing::Stalled);
            return;
        }
        watcher.next = revision + 1;
        if let Some(message) = events_message(watcher, revision, events) {
            deliver(&mut stream.outbox, message);
        }
    }

    /// The events up to `revision` are in the storage alone.
    pub(super) fn miss(&mut self, revision: i64) {
        let synced =
            |(_, watcher): &(&WatcherKey, &mut Watcher)| watcher.standing == Standing::Synced;
        let from = self.revision + 1;
        let mut behind = Vec::new();
        for (key, watcher) in self.watchers.iter_mut().filter(synced) {
            watcher.next = watcher.next.max(from);
            if watcher.next <= revision {
                behind.push(*key);
            }
        }
        for key in behind {
            self.set_standing(key, Standing::Lagging);
        }
        self.revision = revision;
        self.forget_recent();
    }

    fn forget_recent(&mut self) {
        self.recent.clear();
        self.recent_bytes = 0;
    }

    fn remember(&mut self, batch: Arc<EventBatch>) {
        self.recent_bytes += batch.bytes;
        self.recent.push_back(batch);
        while self.recent_bytes > limits::WATCH_RECENT_BYTES
            || self.recent.len() > limits::WATCH_RECENT_BATCHES
        {
            let Some(oldest) = self.recent.pop_front() else { return };
            self.recent_bytes -= oldest.bytes;
        }
    }

    fn answer_progress(&mut self, number: u64) {
        let revision = self.revision;
        let Some(stream) = self.streams.get_mut(&number) else { return };
        match stream.progress_wanted {
            Some(wanted) if wanted.max(stream.reached) > revision => {
                self.progress_wanted.push(number)
            }
            Some(_) => {
                stream.progress_wanted = None;
                if stream.is_synced(revision) {
                    stream.outbox.push(WatchMessage::Progress { id: ALL_WATCHERS, revision });
                }
            }
            None => {}
        }
    }
}

/// None if the watcher wants none of the events.
pub(super) fn events_message(
    watcher: &mut Watcher,
    revision: i64,
    events: &Arc<[Arc<WatchEvent>]>,
) -> Option<WatchMessage> {
    let events = watcher.wanted(events);
    if events.is_empty() {
        return None;
    }
    let (prev_kv, fragment) = (watcher.prev_kv, watcher.fragment);
    watcher.quiet = false;
    Some(WatchMessage::Events { id: watcher.id, revision, events, prev_kv, fragment })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What came just after the last watcher had gone was counted until the next one went: a batch of 16 MiB left no room for
    /// others, and whoever was a little late was caught up from the storage.
    #[test]
    fn what_is_forgotten_does_not_count() {
        let hub = Hub::new(Arc::new(EventFeed::new(1, 1)), 0, Arc::default());
        let stream = hub.open();
        let batch = EventBatch { before: 1, revision: 2, events: Some(Vec::new()), bytes: 7 };
        hub.lock().receive(Arc::new(batch), 2);
        assert_eq!(hub.lock().recent_bytes, 7);
        stream.create(&WatchRequest::default());
        assert_eq!(hub.lock().recent_bytes, 0);
    }
}
