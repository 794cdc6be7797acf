//! How watchers that lag are told of what they missed.
//!
//! From the recent batches if they go back far enough, else from the storage, in stretches of which each serves all who
//! lag that far. The two go on side by side, for the second gives way to those who write (`Pace`). A stretch may be old by the
//! time it is told of; the recent batches close the gap, without waiting in between: so a watcher joins even while the store
//! never rests.

use std::ops::Range;
use std::sync::Arc;

use instar_config::limits;
use prost::Message;
use proto::instar::kv;
use tokio::sync::Notify;

use super::delivery::Telling;
use super::history_cache::Page;
use super::hub::{HashMap, History, Hub, State};
use super::outbox::WatchMessage;
use super::throttle::Pace;
use super::watcher::{Standing, WatcherKey};
use super::watcher_index::Interest;
use crate::apply::WatchEvent;

/// Watchers that are caught up from memory before others get their turn on the runtime.
const WATCHERS_AT_ONCE: usize = 256;
/// And those that are sent their part of a stretch.
const RESPONSES_AT_ONCE: usize = 16;

/// What is to be done next for those whom memory can serve.
enum Step {
    Rest,
    Again,
    /// The storage has to say that somebody's beginning is not compacted. From there on all is in memory.
    Ask(i64),
}

/// Pages of the storage, one behind the other.
struct Stretch {
    from: i64,
    /// The first revision behind them.
    next: i64,
    compacted: i64,
    /// The youngest watcher that there was before `compacted` was read; none of them if nobody asked for it.
    youngest: WatcherKey,
    /// The store's, for the headers.
    revision: i64,
    pages: Vec<Arc<Page>>,
}

impl Stretch {
    fn new(first: Arc<Page>) -> Stretch {
        let Page { from, next, compacted, revision, .. } = *first;
        Stretch { from, next, compacted, youngest: 0, revision, pages: vec![first] }
    }

    fn push(&mut self, page: Arc<Page>) {
        self.next = page.next;
        self.revision = self.revision.max(page.revision);
        self.pages.push(page);
    }

    fn revisions(&self) -> i64 {
        self.next - self.from
    }

    /// Those of `State::lagging` that it has an answer for.
    fn reach(&self) -> Range<(i64, WatcherKey)> {
        (self.from, 0)..(self.next.max(self.compacted).max(self.from), 0)
    }
}

impl Hub {
    pub(super) async fn catch_up(&self, history: &impl History) {
        let far_behind = Notify::new();
        tokio::join!(
            self.catch_up_from_memory(&far_behind, history),
            self.catch_up_from_storage(&far_behind, history),
        );
    }

    async fn catch_up_from_memory(&self, far_behind: &Notify, history: &impl History) {
        loop {
            if self.lock().far_behind().next().is_some() {
                far_behind.notify_one();
            }
            let step = self.lock().tell_some_of_recent();
            match step {
                Step::Rest => self.lagging.notified().await,
                Step::Again => tokio::task::yield_now().await,
                Step::Ask(from) => match self.tell_page(from, history).await {
                    Ok(()) => tokio::task::yield_now().await,
                    Err(reason) => wait_to_retry(&reason).await,
                },
            }
        }
    }

    async fn catch_up_from_storage(&self, far_behind: &Notify, history: &impl History) {
        loop {
            far_behind.notified().await;
            let mut pace = Pace::new(&self.feed);
            // In turn those who are furthest behind, and those who will be there first.
            for is_furthest in [true, false].into_iter().cycle() {
                let from = match is_furthest {
                    true => self.lock().far_behind().next(),
                    false => self.lock().far_behind().next_back(),
                };
                let Some(from) = from else { break };
                if let Err(reason) = self.tell_stretch(from, &mut pace, history).await {
                    wait_to_retry(&reason).await;
                    pace = Pace::new(&self.feed);
                }
            }
            self.past.clear();
        }
    }

    /// Tells at once of one page, which is read anew.
    async fn tell_page(&self, from: i64, history: &impl History) -> Result<(), String> {
        let youngest = self.lock().last_watcher;
        let page = Arc::new(self.read_page(from, limits::WATCH_PAGE_BYTES, history).await?);
        let stretch = Stretch { youngest, ..Stretch::new(page.clone()) };
        let state = &mut self.lock();
        let mut telling = state.begin_telling(&stretch);
        telling.sort_out(state, &page.events);
        telling.finish(state, usize::MAX);
        Ok(())
    }

    /// For the pace, a stretch is half done when it is read.
    async fn tell_stretch(
        &self,
        from: i64,
        pace: &mut Pace<'_>,
        history: &impl History,
    ) -> Result<(), String> {
        let mut stretch = self.read_stretch(from, pace, history).await?;
        // Last, so that those who came in the meantime are served, too: else all would be read a second time for them.
        let youngest = self.lock().youngest_if_asked(&stretch);
        if let Some(youngest) = youngest {
            let compacted = self.read_page(from, 0, history).await?.compacted;
            (stretch.youngest, stretch.compacted) = (youngest, stretch.compacted.max(compacted));
        }
        let mut telling = self.lock().begin_telling(&stretch);
        // The first responses go with the last page: a few watchers of a short stretch wait for no pause.
        let later_steps = telling.watchers().saturating_sub(1) / RESPONSES_AT_ONCE;
        let steps = (stretch.pages.len() + later_steps) as i64;
        let revisions = stretch.revisions();
        let mut pages = stretch.pages.into_iter();
        for step in 1..=steps {
            if let Some(page) = pages.next() {
                telling.sort_out(&mut self.lock(), &page.events);
            }
            if pages.len() == 0 {
                telling.finish(&mut self.lock(), RESPONSES_AT_ONCE);
            }
            if step == steps {
                // Memory may serve them from here on.
                self.lagging.notify_one();
            }
            pace.give_way(revisions.saturating_mul(steps + step) / (2 * steps)).await;
        }
        pace.end_stretch(revisions);
        Ok(())
    }

    /// Many pages: who watches one key of many has little in each, and is told of it in one response.
    async fn read_stretch(
        &self,
        from: i64,
        pace: &mut Pace<'_>,
        history: &impl History,
    ) -> Result<Stretch, String> {
        let read = |from| {
            self.past.page(from, move || self.read_page(from, limits::WATCH_PAGE_BYTES, history))
        };
        let mut stretch = Stretch::new(read(from).await?);
        stretch.revision = stretch.revision.max(self.feed.revision());
        let (mut read_bytes, mut wanted_bytes) = (0, 0);
        let interest = self.lock().interest_from(from);
        while let Some(page) = stretch.pages.last() {
            read_bytes += page.events.iter().map(|event| event.bytes()).sum::<usize>();
            wanted_bytes += most_wanted_bytes(&interest, &page.events);
            let is_enough = read_bytes >= limits::WATCH_STRETCH_BYTES
                || wanted_bytes >= limits::WATCH_RESPONSE_BYTES;
            let next = stretch.next;
            let is_awaited = self.lock().lagging.range(stretch.reach()).next().is_some();
            if is_enough || !is_awaited || next > stretch.revision || from < stretch.compacted {
                break;
            }
            pace.give_way(stretch.revisions() / 2).await;
            // What is wrong shows when it is read again; rows that are gone have to be told of to those who lag that far.
            match read(next).await {
                Ok(page) if page.compacted <= next => stretch.push(page),
                _ => break,
            }
        }
        Ok(stretch)
    }

    async fn read_page(
        &self,
        from: i64,
        target_bytes: usize,
        history: &impl History,
    ) -> Result<Page, String> {
        // Before the view is chosen: the page may hold more.
        let revision = self.feed.revision();
        let step = kv::WatchStep { revision: from, target_bytes: target_bytes as u64 };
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
        interest.visit(event.key(), &mut |key| *wanted.entry(key).or_default() += event.bytes());
    }
    wanted.into_values().max().unwrap_or_default()
}

async fn wait_to_retry(reason: &str) {
    tracing::warn!(reason, "watchers cannot be caught up, which is tried again");
    tokio::time::sleep(limits::WATCH_RETRY).await;
}

impl State {
    /// The first revision of the recent batches.
    fn first_recent(&self) -> i64 {
        self.recent.front().map_or(self.revision, |batch| batch.before) + 1
    }

    /// Where those are whom only the storage can serve, in ascending order.
    fn far_behind(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.lagging.range(..(self.first_recent(), 0)).map(|(next, _)| *next)
    }

    fn asks_storage(&self, key: WatcherKey) -> bool {
        self.watchers.get(&key).is_some_and(|watcher| watcher.asks_storage)
    }

    /// Tells some watchers of the recent batches, as far as their streams have room.
    fn tell_some_of_recent(&mut self) -> Step {
        let covered = self.lagging.range((self.first_recent(), 0)..).take(WATCHERS_AT_ONCE);
        let Some((from, _)) = covered.clone().next() else { return Step::Rest };
        if let Some((next, _)) = covered.clone().find(|(_, key)| self.asks_storage(*key)) {
            return Step::Ask(*next);
        }
        let first = self.recent.partition_point(|batch| batch.revision < *from);
        let recent: Vec<_> = self.recent.range(first..).cloned().collect();
        let watchers = covered.map(|(_, key)| *key).collect();
        let mut telling = Telling::new(self, watchers, self.revision, self.revision + 1);
        for events in recent.iter().filter_map(|batch| batch.events.as_ref()) {
            telling.sort_out(self, events);
        }
        telling.finish(self, usize::MAX);
        Step::Again
    }

    /// The youngest watcher, if one whom the stretch reaches asks whether its beginning is compacted.
    fn youngest_if_asked(&self, stretch: &Stretch) -> Option<WatcherKey> {
        let mut reached = self.lagging.range(stretch.reach());
        reached.any(|(_, key)| self.asks_storage(*key)).then_some(self.last_watcher)
    }

    /// What the first of those watch who lag from here on.
    fn interest_from(&self, from: i64) -> Interest {
        self.interest_of(self.lagging.range((from, 0)..).take(WATCHERS_AT_ONCE).map(|(_, key)| key))
    }

    pub(super) fn interest_of<'k>(
        &self,
        watchers: impl Iterator<Item = &'k WatcherKey>,
    ) -> Interest {
        let mut interest = Interest::default();
        for key in watchers {
            if let Some(watcher) = self.watchers.get(key) {
                interest.insert(&watcher.key, watcher.end.as_ref(), *key);
            }
        }
        interest
    }

    /// For all who lag that far; those whose next revision is compacted are told so here.
    fn begin_telling(&mut self, stretch: &Stretch) -> Telling {
        let reached: Vec<_> = self.lagging.range(stretch.reach()).copied().collect();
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
        Telling::new(self, told, stretch.revision, stretch.next)
    }
}
