//! The hub: owns the watchers of one worker thread, and delivers each applied batch to them.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::Poll;

use bytes::Bytes;
use instar_apply::{EventBatch, EventFeed, PrefixFilter, WatchEvent};
use instar_config::Caches;
use instar_env::{Bug, RarePath, tunable};
use instar_metrics::metrics;
use parking_lot::{Mutex, MutexGuard};
use proto::instar::v1::TopRow;
use tokio::sync::Notify;

use super::outbox::{Outbox, Shortcut, WatchMessage};
use super::page_cache::{PageCache, ReadError};
use super::stored::{PartEnd, RowSpan, RowVisitor};
use super::stream::Stream;
use super::watcher::{SyncState, WatchRequest, Watcher, WatcherKey};
use super::watcher_index::WatcherIndex;
use crate::limits;

/// The watch ID that stands for all watchers of a stream, or for an invalid one.
pub(super) const ALL_WATCHERS: i64 = -1;

/// A fast hash map for server-generated keys, which no client can make collide. Its seed is fixed,
/// because a random one would come from addresses, which a simulation cannot reproduce.
pub(super) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

/// How a message reaches its stream.
type Deliver = fn(&mut Outbox, WatchMessage);

/// Access to events that are no longer in memory.
pub trait PastEvents: Send + Sync {
    /// Runs a potentially slow query on a state at least as new as the feed's revision. Returns `None` if
    /// the query would take more than a few megabytes.
    fn page(&self, request: Bytes)
    -> impl Future<Output = Result<Option<Bytes>, ReadError>> + Send;

    /// Runs [`super::read_part`] on such a state.
    fn part<V: RowVisitor>(
        &self,
        span: RowSpan,
        visitor: V,
    ) -> impl Future<Output = Result<(V, PartEnd), ReadError>> + Send;
}

/// The watchers of one worker thread. Only that thread uses the hub, so its lock is never
/// contended.
#[derive(Debug)]
pub struct Hub {
    pub(super) feed: Arc<EventFeed>,
    /// The number of its subscription to the feed.
    number: usize,
    state: Mutex<State>,
    /// Notified when a watcher lags.
    pub(super) lagging: Notify,
    pub(super) page_cache: Arc<PageCache>,
}

impl Hub {
    /// `page_cache` is shared by all hubs of the feed.
    pub fn new(feed: Arc<EventFeed>, number: usize, page_cache: Arc<PageCache>) -> Hub {
        let revision = feed.revision();
        let prefix_filter = feed.filter(number);
        let max_recent_bytes = Caches::default().watch_bytes();
        let max_waiting_bytes = limits::WATCH_QUEUES_BYTES;
        let state = State {
            revision,
            prefix_filter,
            max_recent_bytes,
            max_waiting_bytes,
            ..State::default()
        };
        Hub { feed, number, state: Mutex::new(state), lagging: Notify::new(), page_cache }
    }

    /// Lowers the size of all streams' send queues.
    pub fn with_queue_bytes(self, bytes: usize) -> Hub {
        self.lock().max_waiting_bytes = bytes.min(limits::WATCH_QUEUES_BYTES);
        self
    }

    /// Sets the size of the recent events that are kept for slightly lagging watchers.
    pub fn with_recent_bytes(self, bytes: usize) -> Hub {
        self.lock().max_recent_bytes = bytes;
        self
    }

    /// Delivers events forever. Call it once.
    pub async fn run(&self, past: &impl PastEvents) {
        let receive = async {
            loop {
                self.feed.woken(self.number).await;
                while self.receive() {
                    tokio::task::coop::consume_budget().await;
                }
                if !self.lock().progress_wanted.is_empty() {
                    // A pending progress request needs a batch that has not reached this hub yet.
                    self.feed.hurry(self.number);
                }
                self.wake_if_lagging();
            }
        };
        tokio::join!(receive, self.catch_up(past));
    }

    /// Processes one batch from the feed. Returns false if there is none.
    fn receive(&self) -> bool {
        let Some((batch, revision)) = self.feed.take(self.number) else { return false };
        if batch.events.is_none() {
            // A diverged state may have been replaced.
            self.page_cache.clear();
        }
        self.lock().receive(batch, revision);
        true
    }

    /// Processes queued batches that matched no watcher, and so did not wake the hub.
    pub(super) fn receive_unmatched(&self) {
        for _ in 0..limits::WATCH_QUIET_BATCHES {
            if !self.receive() {
                break;
            }
        }
        self.wake_if_lagging();
    }

    /// Opens a stream without watchers. Dropping the result closes it.
    pub fn open(&self) -> WatchStream<'_> {
        let mut state = self.lock();
        state.last_stream += 1;
        let number = state.last_stream;
        let stream = Stream::new(Outbox::new(&state.waiting_bytes, state.max_waiting_bytes));
        state.streams.insert(number, stream);
        metrics().watches.streams.inc();
        WatchStream { hub: self, number }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn wake_if_lagging(&self) {
        if !self.lock().lagging.is_empty() {
            self.lagging.notify_one();
        }
    }
}

/// One client's watch stream.
pub struct WatchStream<'h> {
    pub(super) hub: &'h Hub,
    pub(super) number: u64,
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

    /// Whether any of its watchers requested periodic progress notifications.
    pub fn wants_progress(&self) -> bool {
        let state = self.hub.lock();
        state.streams.get(&self.number).is_some_and(|stream| !stream.notified.is_empty())
    }

    /// Whether the stream has room for the response to another request.
    pub fn has_room(&self) -> bool {
        self.hub.lock().streams.get(&self.number).is_some_and(|stream| stream.outbox.has_room())
    }

    /// The bytes that may wait for this stream's client, out of the budget of all streams.
    pub fn share_bytes(&self) -> usize {
        self.hub.lock().streams.get(&self.number).map_or(0, |stream| stream.outbox.share_bytes())
    }

    /// Takes the next message to send.
    pub fn pop(&self) -> Option<WatchMessage> {
        let mut state = self.hub.lock();
        let stream = state.streams.get_mut(&self.number)?;
        let message = stream.outbox.pop();
        if stream.outbox.has_room() && !stream.stalled.is_empty() {
            for watcher in std::mem::take(&mut stream.stalled) {
                state.set_sync_state(watcher, SyncState::Lagging);
            }
            self.hub.lagging.notify_one();
        }
        message
    }

    /// Installs a sender that bypasses the outbox until the next message is queued. Everything
    /// popped so far must have been sent.
    pub fn set_shortcut(&self, shortcut: Box<dyn Shortcut>) {
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            stream.outbox.set_shortcut(shortcut);
        }
    }

    /// Names the client and the method that its watchers count for.
    pub fn set_owner(&self, owner: TopRow) {
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            *stream.owner = owner;
        }
    }

    /// Reports how many popped bytes the client has not read yet. Call `pop` afterwards.
    pub fn set_unread(&self, bytes: usize) {
        if let Some(stream) = self.hub.lock().streams.get_mut(&self.number) {
            stream.outbox.set_unread(bytes);
        }
    }

    /// Returns `None` if the request is rejected.
    pub fn create(&self, request: &WatchRequest) -> Option<WatcherKey> {
        let mut state = self.hub.lock();
        if state.watchers.is_empty() {
            self.hub.feed.set_active(self.hub.number, true);
            // The revision may have gone down, if a diverged state was replaced.
            state.revision = self.hub.feed.revision();
            state.forget_recent();
        }
        let revision = self.hub.feed.revision();
        let created = state.create(self.number, request, revision);
        if let Err(reason) = created {
            state.push(self.number, WatchMessage::Rejected { revision, reason: reason.into() });
        }
        state.deactivate_if_empty(self.hub);
        let reached = state.revision;
        drop(state);
        if self.hub.feed.revision() != reached {
            // The feed does not wake the hub for batches that were published before this watcher
            // existed. The watcher may need them, however: catching up ends at the hub's revision,
            // not at the store's.
            self.hub.feed.hurry(self.hub.number);
        }
        self.hub.wake_if_lagging();
        created.ok()
    }

    /// Queues a rejection of a create request, after all earlier messages.
    pub fn reject(&self, reason: Cow<'static, str>) {
        let revision = self.hub.feed.revision();
        self.hub.lock().push(self.number, WatchMessage::Rejected { revision, reason });
    }

    /// Cancels a watcher. There is no response if it does not exist.
    pub fn cancel(&self, id: i64) {
        self.cancel_because(id, String::new());
    }

    pub(super) fn cancel_because(&self, id: i64, reason: String) {
        let mut state = self.hub.lock();
        let Some(stream) = state.streams.get_mut(&self.number) else { return };
        let Some(watcher) = stream.watchers.remove(&id) else { return };
        state.remove(watcher);
        let revision = self.hub.feed.revision();
        state.push(self.number, WatchMessage::Canceled { id, revision, reason });
        state.deactivate_if_empty(self.hub);
    }

    /// Removes a compacted watcher that counts against a limit. Few clients cancel such a watcher.
    pub fn release_compacted(&self, id: i64) {
        let mut guard = self.hub.lock();
        let state = &mut *guard;
        if let Some(stream) = state.streams.get_mut(&self.number)
            && let Some(&key) = stream.watchers.get(&id)
            && let Some(Watcher { sync_state: SyncState::Compacted, guard: Some(_), .. }) =
                state.watchers.get(&key)
        {
            stream.watchers.remove(&id);
            state.remove(key);
            state.deactivate_if_empty(self.hub);
        }
    }

    /// Requests a progress notification, which is sent once the store's current revision is
    /// delivered. As in etcd, none is sent if a watcher lags.
    pub fn request_progress(&self) {
        self.hub.receive_unmatched();
        let mut state = self.hub.lock();
        let revision = self.hub.feed.revision();
        let Some(stream) = state.streams.get_mut(&self.number) else { return };
        if Bug::ProgressBeforeEvents.is_planted() {
            stream.outbox.push(WatchMessage::Progress { id: ALL_WATCHERS, revision });
        } else if stream.is_synced(revision) {
            stream.progress_wanted = Some(revision);
            state.respond_to_progress_request(self.number);
            if !state.progress_wanted.is_empty() {
                // The batch that the response waits for may concern no watcher.
                self.hub.feed.hurry(self.hub.number);
            }
        }
    }

    /// Sends a progress notification to each watcher that requested them and has had no event since
    /// the last call.
    pub fn notify_progress(&self) {
        self.hub.receive_unmatched();
        let State { revision, watchers, streams, .. } = &mut *self.hub.lock();
        let revision = *revision;
        let Some(stream) = streams.get_mut(&self.number) else { return };
        for key in &stream.notified {
            let Some(watcher) = watchers.get_mut(key) else { continue };
            let was_quiet = std::mem::replace(&mut watcher.quiet, true);
            let is_up_to_date = watcher.sync_state == SyncState::Synced
                && watcher.start_revision <= revision
                && watcher.next <= revision + 1
                && !watcher.awaits_result();
            if was_quiet && is_up_to_date && stream.outbox.has_room() {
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
        state.deactivate_if_empty(self.hub);
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// The revision up to which synced watchers have received all events.
    pub(super) revision: i64,
    pub(super) watchers: HashMap<WatcherKey, Watcher>,
    /// The synced watchers.
    synced: WatcherIndex,
    /// The key prefixes of all watchers, for the feed.
    prefix_filter: Arc<PrefixFilter>,
    /// The watchers to catch up, ordered by `next`.
    pub(super) lagging: BTreeSet<(i64, WatcherKey)>,
    pub(super) streams: HashMap<u64, Stream>,
    /// The latest batches, with no gaps.
    pub(super) recent: VecDeque<Arc<EventBatch>>,
    recent_bytes: usize,
    max_recent_bytes: usize,
    /// Streams whose progress request waits for a later revision.
    progress_wanted: Vec<u64>,
    pub(super) last_watcher: WatcherKey,
    last_stream: u64,
    /// The total size of all watchers' keys.
    pub(super) key_bytes: usize,
    /// Bytes waiting for the clients of all streams.
    pub(super) waiting_bytes: Arc<AtomicUsize>,
    max_waiting_bytes: usize,
}

impl State {
    /// `revision` is the store's revision.
    fn create(
        &mut self,
        number: u64,
        request: &WatchRequest,
        revision: i64,
    ) -> Result<WatcherKey, &'static str> {
        if request.start_revision < 0 {
            return Err("etcdserver: mvcc: required revision has been compacted");
        }
        let mut watcher =
            Watcher::new(number, request.id, request).ok_or("mvcc: watcher range is empty")?;
        let watchers = self.watchers.len();
        let key_bytes = self.key_bytes;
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
        let is_hidden = (1..request.first_revision).contains(&watcher.start_revision);
        if is_hidden {
            let compact_revision = request.first_revision;
            stream.outbox.push(WatchMessage::Compacted {
                id: watcher.id,
                compact_revision,
                reason: "",
            });
        }
        let is_past = watcher.start_revision != 0 && watcher.start_revision <= revision;
        watcher.next = watcher.start_revision.max(if is_past { 0 } else { revision + 1 });
        watcher.next = watcher.next.max(request.first_revision.saturating_add(1));
        let is_past = is_past && watcher.next <= revision;
        watcher.needs_compaction_check = is_past;
        self.synced.insert(&watcher.key, watcher.end.as_ref(), key);
        self.prefix_filter.add(watcher.prefix());
        self.watchers.insert(key, watcher);
        metrics().watches.watchers.inc();
        if is_hidden {
            self.set_sync_state(key, SyncState::Compacted);
        } else if is_past {
            self.set_sync_state(key, SyncState::Lagging);
        }
        Ok(key)
    }

    /// Changes a watcher's sync state and moves it to the matching set.
    pub(super) fn set_sync_state(&mut self, key: WatcherKey, sync_state: SyncState) {
        let Some(watcher) = self.watchers.get_mut(&key) else { return };
        let before = std::mem::replace(&mut watcher.sync_state, sync_state);
        let slow = i64::from(sync_state.is_slow()) - i64::from(before.is_slow());
        metrics().watches.slow_watchers.add(slow);
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        match before {
            SyncState::Synced => {
                self.synced.remove(&watcher.key, watcher.end.as_ref(), key);
                stream.behind += 1;
            }
            SyncState::Lagging => drop(self.lagging.remove(&(watcher.next, key))),
            SyncState::Stalled => drop(stream.stalled.remove(&key)),
            SyncState::Compacted => {}
        }
        match sync_state {
            SyncState::Synced => {
                self.synced.insert(&watcher.key, watcher.end.as_ref(), key);
                stream.behind -= 1;
            }
            SyncState::Lagging => drop(self.lagging.insert((watcher.next, key))),
            SyncState::Stalled => drop(stream.stalled.insert(key)),
            SyncState::Compacted => {}
        }
    }

    fn remove(&mut self, key: WatcherKey) {
        let Some(watcher) = self.watchers.remove(&key) else { return };
        self.prefix_filter.remove(watcher.prefix());
        self.key_bytes -= watcher.key_bytes();
        metrics().watches.watchers.dec();
        metrics().watches.slow_watchers.sub(watcher.sync_state.is_slow().into());
        self.lagging.remove(&(watcher.next, key));
        if watcher.sync_state == SyncState::Synced {
            self.synced.remove(&watcher.key, watcher.end.as_ref(), key);
        }
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.key_bytes -= watcher.key_bytes();
            stream.behind -= usize::from(watcher.sync_state != SyncState::Synced);
            stream.stalled.remove(&key);
            stream.future.remove(&(watcher.start_revision, key));
            stream.notified.remove(&key);
            stream.live.remove(&key);
        }
    }

    /// Unsubscribes from the feed if there are no watchers.
    fn deactivate_if_empty(&mut self, hub: &Hub) {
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

    /// Delivers a batch that reaches up to `revision`. A batch without events only marks revisions
    /// to be read from storage.
    fn receive(&mut self, batch: Arc<EventBatch>, revision: i64) {
        if revision <= self.revision {
            return;
        }
        match &batch.events {
            Some(events) if batch.before <= self.revision => {
                // With many revisions, queueing the messages and sending them together is cheaper.
                let is_short = revision - batch.before <= limits::WATCH_SHORTCUT_REVISIONS;
                let deliver = if is_short { Outbox::send } else { Outbox::push };
                for events in events.chunk_by(|one, other| one.revision == other.revision) {
                    self.deliver_revision(events, deliver);
                }
                self.revision = revision;
                self.remember(batch);
            }
            _ => self.miss(revision),
        }
        for stream in std::mem::take(&mut self.progress_wanted) {
            self.respond_to_progress_request(stream);
        }
    }

    /// Delivers the events of one revision.
    fn deliver_revision(&mut self, events: &[Arc<WatchEvent>], deliver: Deliver) {
        if let [event] = events {
            let mut matching = Vec::new();
            self.synced.visit(event.key(), &mut |watcher| matching.push(watcher));
            if matching.is_empty() {
                return;
            }
            let events: Arc<[Arc<WatchEvent>]> = Arc::from([event.clone()]);
            for watcher in matching {
                self.deliver_to_watcher(watcher, event.revision, &events, deliver);
            }
            return;
        }
        let mut matching = HashMap::<WatcherKey, Vec<Arc<WatchEvent>>>::default();
        for event in events {
            let add = &mut |key| matching.entry(key).or_default().push(event.clone());
            self.synced.visit(event.key(), add);
        }
        for (watcher, events) in matching {
            let revision = events[0].revision;
            self.deliver_to_watcher(watcher, revision, &events.into(), deliver);
        }
    }

    fn deliver_to_watcher(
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
            RarePath::WatchStreamFull.reached();
            let skipped = i64::from(Bug::FullStreamSkipsRevision.is_planted());
            watcher.advance_to(watcher.next.max(self.revision + 1) + skipped);
            self.set_sync_state(key, SyncState::Stalled);
            return;
        }
        // The revision is from a row that the guest wrote, so it may be `i64::MAX`.
        watcher.advance_to(revision.saturating_add(1));
        if let Some(message) = events_message(key, watcher, revision, events) {
            deliver(&mut stream.outbox, message);
        }
    }

    /// Records that the events up to `revision` are only in storage. Synced watchers that need them
    /// become lagging.
    pub(super) fn miss(&mut self, revision: i64) {
        let synced =
            |(_, watcher): &(&WatcherKey, &mut Watcher)| watcher.sync_state == SyncState::Synced;
        RarePath::WatchFeedGap.reached();
        let from = self.revision + 1 + i64::from(Bug::WatchGapSkipsRevision.is_planted());
        let mut behind = Vec::new();
        for (key, watcher) in self.watchers.iter_mut().filter(synced) {
            // A live query needs no stored event, and must not end because one is compacted.
            let from = if watcher.live.is_some() { revision + 1 } else { from };
            watcher.advance_to(watcher.next.max(from));
            if watcher.next <= revision {
                behind.push(*key);
            }
        }
        for key in behind {
            self.set_sync_state(key, SyncState::Lagging);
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
        while self.recent_bytes > self.max_recent_bytes
            || self.recent.len() > tunable!(limits::WATCH_RECENT_BATCHES)
        {
            let Some(oldest) = self.recent.pop_front() else { return };
            self.recent_bytes -= oldest.bytes;
        }
    }

    pub(super) fn respond_to_progress_request(&mut self, number: u64) {
        let revision = self.revision;
        let Some(stream) = self.streams.get_mut(&number) else { return };
        let awaits_result = |key| self.watchers.get(key).is_some_and(Watcher::awaits_result);
        match stream.progress_wanted {
            Some(wanted) if wanted.max(stream.reached) > revision => {
                self.progress_wanted.push(number)
            }
            // The stream's task tries again (`WatchStream::retry_progress`).
            Some(_) if stream.live.iter().any(awaits_result) => {}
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

/// Builds a response, or `None` if the watcher filters out all of the events.
pub(super) fn events_message(
    key: WatcherKey,
    watcher: &mut Watcher,
    revision: i64,
    events: &Arc<[Arc<WatchEvent>]>,
) -> Option<WatchMessage> {
    let events = watcher.wanted(events);
    if events.is_empty() {
        return None;
    }
    let prev_kv = watcher.prev_kv;
    let fragment = watcher.fragment;
    watcher.quiet = false;
    Some(WatchMessage::Events { id: watcher.id, watcher: key, revision, events, prev_kv, fragment })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stale byte count would shrink the buffer of recent batches, and force slightly late
    /// watchers to read from storage.
    #[test]
    fn dropping_recent_batches_resets_their_byte_count() {
        let hub = Hub::new(Arc::new(EventFeed::new(1, 1)), 0, Arc::default());
        let stream = hub.open();
        let batch = EventBatch { before: 1, revision: 2, events: Some(Vec::new()), bytes: 7 };
        hub.lock().receive(Arc::new(batch), 2);
        assert_eq!(hub.lock().recent_bytes, 7);
        stream.create(&WatchRequest::default());
        assert_eq!(hub.lock().recent_bytes, 0);
    }

    #[test]
    fn recent_batches_stay_within_their_size() {
        let hub = Hub::new(Arc::new(EventFeed::new(1, 1)), 0, Arc::default()).with_recent_bytes(20);
        for revision in 2..10 {
            let events = Some(Vec::new());
            let batch = EventBatch { before: revision - 1, revision, events, bytes: 7 };
            hub.lock().receive(Arc::new(batch), revision);
        }
        let kept: Vec<_> = hub.lock().recent.iter().map(|batch| batch.revision).collect();
        assert_eq!(kept, [8, 9]);
    }
}
