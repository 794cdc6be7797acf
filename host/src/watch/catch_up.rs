//! How watchers that lag are told of what they missed.
//!
//! From the recent batches if they go back far enough, else from the storage, in stretches of which each serves all who
//! lag that far. A stretch may be old by the time it is here; the recent batches close the gap, without waiting in
//! between: so a watcher joins even while the store never rests. While others write, it is the catching up that rests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message;
use proto::instar::kv;

use super::hub::{HashMap, History, Hub, State, events_message};
use super::interest::Interest;
use super::outbox::WatchMessage;
use super::past::Page;
use super::watcher::{Standing, WatcherKey};
use crate::limits;
use crate::raft::WatchEvent;

/// Watchers that are caught up from memory before others get their turn on the runtime.
const WATCHERS_AT_ONCE: usize = 256;
/// Revisions in one response; etcd's watchBatchMaxRevs.
const RESPONSE_REVISIONS: usize = 1_000;

/// What is to be done next.
enum Step {
    Rest,
    Again,
    /// The storage has to say that somebody's beginning is not compacted. From there on all is in memory.
    Ask(i64),
    /// The storage has to be read, from this revision on.
    Read(i64),
}

/// Who is served next where there are several.
#[derive(Debug, Default, Clone, Copy)]
struct Turn {
    /// Those who need the storage, and not those whom memory can serve.
    of_storage: bool,
    /// Of these those who will be there first, and not those who are furthest behind.
    of_last: bool,
}

/// The storage is left alone until it is time, or until others have written so much that it would be too long.
struct Pause {
    until: Instant,
    until_revision: i64,
}

impl Pause {
    /// After so many revisions were caught up with in this time, while so many were written.
    fn after(busy: Duration, caught_up: i64, written: i64, revision: i64) -> Pause {
        // An idle server has nobody to give way to.
        let is_idle = written * 1_000 <= caught_up;
        let pause = if is_idle { Duration::ZERO } else { busy * limits::WATCH_RESTS };
        Pause { until: Instant::now() + pause, until_revision: revision + caught_up / 2 }
    }

    fn is_over(&self, revision: i64) -> bool {
        Instant::now() >= self.until || revision >= self.until_revision
    }
}

/// Pages of the storage, one behind the other.
struct Stretch {
    from: i64,
    /// The first revision behind them.
    next: i64,
    compacted: i64,
    /// The youngest watcher of whom it is known whether where it begins is compacted, if that was asked for.
    youngest: WatcherKey,
    /// The store's, for the headers.
    revision: i64,
    pages: Vec<Arc<Page>>,
}

impl Stretch {
    fn push(&mut self, page: Arc<Page>) {
        self.next = page.next;
        self.revision = self.revision.max(page.revision);
        self.pages.push(page);
    }
}

impl Hub {
    pub(super) async fn catch_up(&self, history: &impl History) {
        let mut pause = Pause { until: Instant::now(), until_revision: 0 };
        let (mut turn, mut has_read) = (Turn::default(), false);
        loop {
            let is_paused = !pause.is_over(self.feed.revision());
            turn.of_storage &= !is_paused;
            let step = self.lock().catch_up_from_memory(turn);
            turn.of_storage = matches!(step, Step::Again | Step::Ask(_));
            let done = match step {
                Step::Rest => {
                    if std::mem::take(&mut has_read) {
                        self.past.clear();
                    }
                    self.lagging.notified().await;
                    continue;
                }
                Step::Again => Ok(()),
                // Each batch that comes ends the wait, too.
                Step::Read(_) if is_paused => {
                    tokio::select! {
                        () = tokio::time::sleep_until(pause.until.into()) => {}
                        () = self.lagging.notified() => {}
                    }
                    continue;
                }
                Step::Ask(from) => self.begin(from, history).await.map(|first| {
                    self.lock().tell_stretch(&first);
                }),
                Step::Read(from) => {
                    (has_read, turn.of_last) = (true, !turn.of_last);
                    self.catch_up_from_storage(from, history).await.map(|after| pause = after)
                }
            };
            if let Err(reason) = done {
                tracing::warn!(reason, "watchers cannot be caught up, which is tried again");
                tokio::time::sleep(limits::WATCH_RETRY).await;
            }
            tokio::task::yield_now().await;
        }
    }

    async fn catch_up_from_storage(
        &self,
        from: i64,
        history: &impl History,
    ) -> Result<Pause, String> {
        let (began, before) = (Instant::now(), self.feed.revision());
        let stretch = self.read(from, history).await?;
        self.lock().tell_stretch(&stretch);
        let revision = self.feed.revision();
        Ok(Pause::after(began.elapsed(), stretch.next - from, revision - before, revision))
    }

    /// Many pages at once: who watches one key of many has little in each, and is told of it in one response.
    async fn read(&self, from: i64, history: &impl History) -> Result<Stretch, String> {
        let mut stretch = self.begin(from, history).await?;
        let (mut read_bytes, mut wanted_bytes) = (0, 0);
        let interest = self.lock().interest_from(from);
        while let Some(page) = stretch.pages.last() {
            read_bytes += page.events.iter().map(|event| event.bytes()).sum::<usize>();
            wanted_bytes += most_wanted_bytes(&interest, &page.events);
            let is_enough = read_bytes >= limits::WATCH_STRETCH_BYTES
                || wanted_bytes >= limits::WATCH_RESPONSE_BYTES;
            let next = stretch.next;
            if is_enough || next > stretch.revision {
                break;
            }
            // What is wrong shows when it is read again; rows that are gone have to be told of to those who lag that far.
            match self.past.page(next, || self.read_page(next, history)).await {
                Ok(page) if page.compacted <= next => stretch.push(page),
                _ => break,
            }
        }
        Ok(stretch)
    }

    /// The first page of a stretch.
    async fn begin(&self, from: i64, history: &impl History) -> Result<Stretch, String> {
        let youngest = self.lock().youngest_if_asked(from);
        let page = match youngest {
            Some(_) => Arc::new(self.read_page(from, history).await?),
            None => self.past.page(from, || self.read_page(from, history)).await?,
        };
        Ok(Stretch {
            from,
            next: page.next,
            compacted: page.compacted,
            youngest: youngest.unwrap_or_default(),
            revision: page.revision.max(self.feed.revision()),
            pages: vec![page],
        })
    }

    async fn read_page(&self, from: i64, history: &impl History) -> Result<Page, String> {
        // Before the view is chosen: the page may hold more.
        let revision = self.feed.revision();
        let target_bytes = limits::WATCH_PAGE_BYTES as u64;
        let step = kv::WatchStep { revision: from, target_bytes };
        let request = kv::Request { kind: Some(kv::request::Kind::WatchStep(step)) };
        let answer = history.page(request.encode_to_vec().into()).await;
        let answer = answer.map_err(|error| error.to_string())?;
        let page = kv::WatchPage::decode(answer).map_err(|error| error.to_string())?;
        let events = page.keys.iter().zip(&page.rows).map(|(key, row)| {
            WatchEvent::from_row(key, row).map(Arc::new).ok_or("a row is no event")
        });
        Ok(Page {
            from,
            next: page.next_revision,
            compacted: page.compacted_revision,
            revision: revision.max(page.next_revision - 1),
            events: events.collect::<Result<_, _>>()?,
        })
    }
}

/// The most that one watcher is to be told of these events.
fn most_wanted_bytes(interest: &Interest, events: &[Arc<WatchEvent>]) -> usize {
    let mut wanted = HashMap::<WatcherKey, usize>::default();
    for event in events {
        interest.visit(&event.key, &mut |key| *wanted.entry(key).or_default() += event.bytes());
    }
    wanted.into_values().max().unwrap_or_default()
}

impl State {
    fn catch_up_from_memory(&mut self, turn: Turn) -> Step {
        let oldest = self.recent.front().map_or(self.revision, |batch| batch.before);
        let mut behind = self.lagging.range(..(oldest + 1, 0));
        let behind = if turn.of_last { behind.next_back() } else { behind.next() };
        let behind = behind.map(|(next, _)| Step::Read(*next));
        let covered = self.lagging.range((oldest + 1, 0)..).take(WATCHERS_AT_ONCE);
        let covered: Vec<_> = covered.copied().collect();
        let Some((next, _)) = covered.first().copied() else { return behind.unwrap_or(Step::Rest) };
        if turn.of_storage
            && let Some(read) = behind
        {
            return read;
        }
        let asks = |key| self.watchers.get(key).is_some_and(|watcher| watcher.asks_storage);
        if let Some((next, _)) = covered.iter().find(|(_, key)| asks(key)) {
            return Step::Ask(*next);
        }
        self.tell_recent(covered.into_iter().map(|(_, key)| key).collect(), next);
        Step::Again
    }

    /// The youngest watcher, if somebody at this revision asks whether that is compacted.
    fn youngest_if_asked(&self, from: i64) -> Option<WatcherKey> {
        let mut there = self.lagging.range((from, 0)..(from + 1, 0));
        let asks = |key| self.watchers.get(key).is_some_and(|watcher| watcher.asks_storage);
        there.any(|(_, key)| asks(key)).then_some(self.last_watcher)
    }

    /// What the first of those watch who lag from here on.
    fn interest_from(&self, from: i64) -> Interest {
        self.interest_of(self.lagging.range((from, 0)..).take(WATCHERS_AT_ONCE).map(|(_, key)| key))
    }

    fn interest_of<'k>(&self, watchers: impl Iterator<Item = &'k WatcherKey>) -> Interest {
        let mut interest = Interest::default();
        for key in watchers {
            if let Some(watcher) = self.watchers.get(key) {
                interest.insert(&watcher.key, watcher.end.as_ref(), *key);
            }
        }
        interest
    }

    /// What its next response may have, a single revision aside.
    fn most_response_bytes(&self, watcher: WatcherKey) -> usize {
        let stream = self.watchers.get(&watcher).and_then(|it| self.streams.get(&it.stream));
        stream.map_or(limits::WATCH_RESPONSE_BYTES, |stream| stream.outbox.most_response_bytes())
    }

    /// Tells watchers, none of whom is further behind than `next`, of the recent batches, as far as their streams have room.
    fn tell_recent(&mut self, watchers: Vec<WatcherKey>, next: i64) {
        let first = self.recent.partition_point(|batch| batch.revision < next);
        let recent: Vec<_> = self.recent.range(first..).cloned().collect();
        let events = recent.iter().flat_map(|batch| batch.events.iter().flatten());
        let (revision, next) = (self.revision, self.revision + 1);
        Telling::new(self, watchers, revision, next).tell(events);
    }

    /// Tells all who lag that far.
    fn tell_stretch(&mut self, stretch: &Stretch) {
        let end = stretch.next.max(stretch.compacted);
        let reached: Vec<_> = self.lagging.range((stretch.from, 0)..(end, 0)).copied().collect();
        let mut told = Vec::new();
        for (next, key) in reached {
            let Some(watcher) = self.watchers.get_mut(&key) else { continue };
            if watcher.asks_storage && key > stretch.youngest {
                continue;
            }
            watcher.asks_storage = false;
            if next < stretch.compacted {
                let (stream, id) = (watcher.stream, watcher.id);
                self.set_standing(key, Standing::Compacted);
                let compact_revision = stretch.compacted;
                self.push(stream, WatchMessage::Compacted { id, compact_revision });
            } else {
                told.push(key);
            }
        }
        let telling = Telling::new(self, told, stretch.revision, stretch.next);
        telling.tell(stretch.pages.iter().flat_map(|page| &page.events));
    }
}

/// Events on their way to watchers that lag.
struct Telling<'s> {
    state: &'s mut State,
    watchers: Vec<WatcherKey>,
    interest: Interest,
    /// For the headers.
    revision: i64,
    /// The first revision behind the events.
    next: i64,
    pending: HashMap<WatcherKey, Pending>,
}

/// What one watcher is told in its next response.
#[derive(Default)]
struct Pending {
    events: Vec<Arc<WatchEvent>>,
    revisions: usize,
    bytes: usize,
    /// Beyond it the response ends with its revision.
    most_bytes: usize,
}

impl<'s> Telling<'s> {
    fn new(state: &'s mut State, watchers: Vec<WatcherKey>, revision: i64, next: i64) -> Self {
        let interest = state.interest_of(watchers.iter());
        Telling { state, watchers, interest, revision, next, pending: HashMap::default() }
    }

    fn tell<'e>(mut self, events: impl Iterator<Item = &'e Arc<WatchEvent>>) {
        let mut concerned = Vec::new();
        for event in events {
            concerned.clear();
            self.interest.visit(&event.key, &mut |key| concerned.push(key));
            for key in &concerned {
                self.add(*key, event);
            }
        }
        for key in std::mem::take(&mut self.watchers) {
            if self.is_lagging(key) {
                self.flush(key, self.next);
            }
        }
    }

    /// Not any more once its stream has no room.
    fn is_lagging(&self, key: WatcherKey) -> bool {
        self.state.watchers.get(&key).is_some_and(|watcher| watcher.standing == Standing::Lagging)
    }

    fn add(&mut self, key: WatcherKey, event: &Arc<WatchEvent>) {
        let next = self.state.watchers.get(&key).map_or(i64::MAX, |watcher| watcher.next);
        if event.revision < next || !self.is_lagging(key) {
            return;
        }
        // A response ends between revisions only.
        let ends = |pending: &Pending| pending.is_full() && !pending.has(event.revision);
        if self.pending.get(&key).is_some_and(ends) {
            self.flush(key, event.revision);
            if !self.is_lagging(key) {
                return;
            }
        }
        let new =
            || Pending { most_bytes: self.state.most_response_bytes(key), ..Pending::default() };
        let pending = self.pending.entry(key).or_insert_with(new);
        pending.revisions += usize::from(!pending.has(event.revision));
        pending.bytes += event.bytes();
        pending.events.push(event.clone());
    }

    /// Sends what a watcher is to be told; it has been told of all before `next` then.
    fn flush(&mut self, key: WatcherKey, next: i64) {
        let pending = self.pending.remove(&key).unwrap_or_default();
        let state = &mut *self.state;
        let Some(watcher) = state.watchers.get_mut(&key) else { return };
        let Some(stream) = state.streams.get_mut(&watcher.stream) else { return };
        let has_room = stream.outbox.has_room();
        if has_room {
            state.lagging.remove(&(watcher.next, key));
            watcher.next = watcher.next.max(next);
            stream.reached = stream.reached.max(next - 1);
            state.lagging.insert((watcher.next, key));
            let events = pending.events.into();
            if let Some(message) = events_message(watcher, self.revision, &events) {
                stream.outbox.push(message);
            }
        }
        let is_there = watcher.next > state.revision;
        if !has_room {
            self.interest.remove(&watcher.key, watcher.end.as_ref(), key);
            state.set_standing(key, Standing::Stalled);
        } else if is_there {
            state.set_standing(key, Standing::Synced);
        }
    }
}

impl Pending {
    fn is_full(&self) -> bool {
        self.revisions >= RESPONSE_REVISIONS || self.bytes >= self.most_bytes
    }

    fn has(&self, revision: i64) -> bool {
        self.events.last().is_some_and(|event| event.revision == revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catching_up_pauses_while_others_write_and_gets_there_all_the_same() {
        let (busy, revision) = (Duration::from_secs(10), 5_000);
        let after = |written| Pause::after(busy, 1_000, written, revision);
        for idle in [-5, 0, 1] {
            assert!(after(idle).is_over(revision));
        }
        for written in [2, 900] {
            assert!(!after(written).is_over(revision));
            assert!(!after(written).is_over(revision + 499));
            // Two are read for one that is written at least.
            assert!(after(written).is_over(revision + 500));
        }
    }
}
