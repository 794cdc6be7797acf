//! Catches up lagging watchers.
//!
//! Events come from the recent batches in memory if those reach back far enough. Otherwise they
//! come from storage in segments, each of which serves all watchers that lag that far. The two
//! paths run concurrently, because the storage path yields to writers ([`Throttle`]). A segment may
//! be stale by the time it is delivered. The recent batches then close the gap without awaiting, so
//! a watcher gets synced even under constant writes.

use std::ops::Range;
use std::sync::Arc;

use instar_apply::WatchEvent;
use instar_env::{Bug, RarePath, tunable};
use prost::Message;
use proto::instar::kv;
use tokio::sync::Notify;

use super::delivery::Delivery;
use super::hub::{HashMap, Hub, PastEvents, State};
use super::outbox::WatchMessage;
use super::page_cache::{Page, PageError};
use super::stored::{Collector, RowSpan};
use super::throttle::Throttle;
use super::watcher::{SyncState, WatcherKey};
use super::watcher_index::WatcherIndex;
use crate::limits;

/// Watchers caught up from memory before yielding to other tasks.
const WATCHERS_AT_ONCE: usize = 256;
/// Watchers sent their part of a segment before yielding.
const RESPONSES_AT_ONCE: usize = 16;

/// The next step of catching up from memory.
enum Step {
    Idle,
    Continue,
    /// The events from this revision on are in memory, but storage must first confirm that it is
    /// not compacted.
    CheckCompaction(i64),
}

/// Consecutive pages of past events.
struct Segment {
    from: i64,
    /// The first revision after the segment.
    next: i64,
    compacted: i64,
    /// The newest watcher that existed before `compacted` was read. 0 if no watcher needed that
    /// check.
    newest_watcher: WatcherKey,
    /// The store's revision, for response headers.
    revision: i64,
    pages: Vec<Arc<Page>>,
}

impl Segment {
    fn new(first: Arc<Page>) -> Segment {
        let Page { from, next, compacted, revision, .. } = *first;
        Segment { from, next, compacted, newest_watcher: 0, revision, pages: vec![first] }
    }

    fn push(&mut self, page: Arc<Page>) {
        self.next = page.next;
        self.revision = self.revision.max(page.revision);
        self.pages.push(page);
    }

    /// A large page is alone in its segment.
    fn is_large(&self) -> bool {
        self.pages.iter().any(|page| page.is_large)
    }

    fn revisions(&self) -> i64 {
        self.next - self.from
    }

    /// The first revision after `revision`, if a new history has skipped `revision`. Such a revision has no
    /// row, and the next row has no key.
    fn end_of_skip(&self, revision: i64) -> Option<i64> {
        let mut later = self.pages.iter().filter_map(|page| {
            page.events.get(page.events.partition_point(|event| event.revision < revision))
        });
        let end = match later.next() {
            Some(event) => event.key().is_empty().then_some(event.revision),
            None => (self.next <= self.revision).then_some(self.next),
        };
        // An empty store is at revision 1, and has no row for it.
        end.filter(|end| revision > 1 && revision < *end && !self.is_large())
    }

    /// The entries of `State::lagging` that this segment can serve.
    fn covered_range(&self) -> Range<(i64, WatcherKey)> {
        (self.from, 0)..(self.next.max(self.compacted).max(self.from), 0)
    }
}

impl Hub {
    pub(super) async fn catch_up(&self, past: &impl PastEvents) {
        let far_behind = Notify::new();
        tokio::join!(
            self.catch_up_from_memory(&far_behind, past),
            self.catch_up_from_storage(&far_behind, past),
        );
    }

    async fn catch_up_from_memory(&self, far_behind: &Notify, past: &impl PastEvents) {
        loop {
            if self.lock().far_behind().next().is_some() {
                far_behind.notify_one();
            }
            let step = self.lock().deliver_recent();
            match step {
                Step::Idle => self.lagging.notified().await,
                Step::Continue => tokio::task::yield_now().await,
                Step::CheckCompaction(from) => match self.deliver_page(from, past).await {
                    Ok(()) => tokio::task::yield_now().await,
                    Err(reason) => wait_to_retry(&reason).await,
                },
            }
        }
    }

    async fn catch_up_from_storage(&self, far_behind: &Notify, past: &impl PastEvents) {
        loop {
            far_behind.notified().await;
            let mut throttle = Throttle::new(&self.feed);
            // Alternate between the watchers furthest behind and those closest to being synced.
            for is_furthest in [true, false].into_iter().cycle() {
                let from = if is_furthest {
                    self.lock().far_behind().next()
                } else {
                    self.lock().far_behind().next_back()
                };
                let Some(from) = from else { break };
                if let Err(reason) = self.deliver_segment(from, &mut throttle, past).await {
                    wait_to_retry(&reason).await;
                    throttle = Throttle::new(&self.feed);
                }
            }
            self.page_cache.clear();
        }
    }

    /// Reads one page, bypassing the cache, and delivers it at once.
    async fn deliver_page(&self, from: i64, past: &impl PastEvents) -> Result<(), PageError> {
        let newest_watcher = self.lock().last_watcher;
        let page = Arc::new(self.read_page(from, tunable!(limits::WATCH_PAGE_BYTES), past).await?);
        let segment = Segment { newest_watcher, ..Segment::new(page.clone()) };
        let mut delivery = self.lock().begin_delivery(&segment);
        if page.is_large {
            delivery.route_large(past).await?;
        }
        let state = &mut self.lock();
        delivery.route(state, &page.events);
        delivery.finish(state, usize::MAX);
        Ok(())
    }

    /// Reads and delivers one segment. For the throttle, reading and delivering each count as half.
    async fn deliver_segment(
        &self,
        from: i64,
        throttle: &mut Throttle<'_>,
        past: &impl PastEvents,
    ) -> Result<(), PageError> {
        RarePath::WatchReadFromStorage.reached();
        let mut segment = self.read_segment(from, throttle, past).await?;
        // Check for compaction last, so that watchers created meanwhile are served too. Otherwise
        // the segment would be read again for them.
        let newest_watcher = self.lock().newest_watcher_if_check_needed(&segment);
        if let Some(newest_watcher) = newest_watcher {
            let compacted = self.read_page(from, 0, past).await?.compacted;
            segment.newest_watcher = newest_watcher;
            segment.compacted = segment.compacted.max(compacted);
        }
        let mut delivery = self.lock().begin_delivery(&segment);
        if segment.is_large() {
            delivery.route_large(past).await?;
        }
        // The first responses go out with the last page, so a few watchers on a short segment wait
        // for no pause.
        let later_steps = delivery.watchers().saturating_sub(1) / RESPONSES_AT_ONCE;
        let steps = (segment.pages.len() + later_steps) as i64;
        let revisions = segment.revisions();
        let mut pages = segment.pages.into_iter();
        for step in 1..=steps {
            if let Some(page) = pages.next() {
                delivery.route(&mut self.lock(), &page.events);
            }
            if pages.len() == 0 {
                delivery.finish(&mut self.lock(), RESPONSES_AT_ONCE);
            }
            if step == steps {
                // The recent batches may cover the rest.
                self.lagging.notify_one();
            }
            throttle.yield_to_writers(revisions.saturating_mul(steps + step) / (2 * steps)).await;
        }
        throttle.end_segment(revisions);
        Ok(())
    }

    /// Reads many pages, so that a watcher with few events per page still gets them in one
    /// response.
    async fn read_segment(
        &self,
        from: i64,
        throttle: &mut Throttle<'_>,
        past: &impl PastEvents,
    ) -> Result<Segment, PageError> {
        let read = |from| {
            self.page_cache
                .page(from, move || self.read_page(from, tunable!(limits::WATCH_PAGE_BYTES), past))
        };
        let mut segment = Segment::new(read(from).await?);
        segment.revision = segment.revision.max(self.feed.revision());
        let mut read_bytes = 0;
        let mut wanted_bytes = 0;
        let index = self.lock().index_from(from);
        while let Some(page) = segment.pages.last() {
            read_bytes += page.events.iter().map(|event| event.bytes()).sum::<usize>();
            wanted_bytes += max_bytes_per_watcher(&index, &page.events);
            let is_enough = read_bytes >= tunable!(limits::WATCH_CATCH_UP_BYTES)
                || wanted_bytes >= limits::WATCH_RESPONSE_BYTES
                || page.is_large;
            let next = segment.next;
            let is_awaited = self.lock().lagging.range(segment.covered_range()).next().is_some();
            if is_enough || !is_awaited || next > segment.revision || from < segment.compacted {
                break;
            }
            throttle.yield_to_writers(segment.revisions() / 2).await;
            // Stop at an error, which the next read reports, or at compacted rows, which cancel the
            // watchers that need them.
            match read(next).await {
                Ok(page) if page.compacted <= next && !page.is_large => segment.push(page),
                _ => break,
            }
        }
        Ok(segment)
    }

    async fn read_page(
        &self,
        from: i64,
        target_bytes: usize,
        past: &impl PastEvents,
    ) -> Result<Page, PageError> {
        // Read before the view is taken, so the page may contain later revisions.
        let revision = self.feed.revision();
        let step = kv::WatchStep { revision: from, target_bytes: target_bytes as u64 };
        let request = kv::Request { kind: Some(kv::request::Kind::WatchStep(step)) };
        let page = past.page(request.encode_to_vec().into()).await?.map(kv::WatchPage::decode);
        let Some(page) =
            page.transpose()?.filter(|page| page.keys.len() <= limits::WATCH_PAGE_ROWS)
        else {
            return page_before_large(from, revision, past).await;
        };
        let events = page.keys.iter().zip(&page.rows).map(|(key, row)| {
            WatchEvent::from_row(key, row).map(Arc::new).ok_or(PageError::InvalidRow)
        });
        Ok(Page {
            from,
            next: page.next_revision,
            compacted: page.compacted_revision,
            revision: revision.max(page.next_revision - 1),
            events: events.collect::<Result<_, _>>()?,
            is_large: false,
        })
    }
}

/// The page from a revision on, if that or a later one has made the state machine's page too large. `revision` is
/// the store's revision before this read.
async fn page_before_large(
    from: i64,
    revision: i64,
    past: &impl PastEvents,
) -> Result<Page, PageError> {
    let (collector, end) = past.part(RowSpan::from_revision(from), Collector::default()).await?;
    let mut events = collector.events()?;
    let unread = end.next.as_ref().map(|key| key.first_chunk().ok_or(PageError::InvalidRow));
    let mut next = match unread.transpose()? {
        Some(unread) => i64::from_be_bytes(*unread),
        None => events.last().map_or(revision, |last| last.revision.max(revision)) + 1,
    };
    events.retain(|event| event.revision < next);
    let is_large = events.is_empty() && end.next.is_some();
    next += i64::from(is_large);
    Ok(Page {
        from,
        next,
        compacted: end.compacted,
        revision: revision.max(next - 1),
        events,
        is_large,
    })
}

/// The largest number of bytes that any one watcher receives from `events`.
fn max_bytes_per_watcher(index: &WatcherIndex, events: &[Arc<WatchEvent>]) -> usize {
    let mut wanted = HashMap::<WatcherKey, usize>::default();
    for event in events {
        index.visit(event.key(), &mut |key| *wanted.entry(key).or_default() += event.bytes());
    }
    wanted.into_values().max().unwrap_or_default()
}

async fn wait_to_retry(reason: &PageError) {
    tracing::warn!(%reason, "cannot catch up watchers; retrying");
    tokio::time::sleep(limits::WATCH_RETRY).await;
}

impl State {
    /// The first revision covered by the recent batches.
    fn first_recent(&self) -> i64 {
        self.recent.front().map_or(self.revision, |batch| batch.before) + 1
    }

    /// The next revisions of the watchers that only storage can serve, in ascending order.
    fn far_behind(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.lagging.range(..(self.first_recent(), 0)).map(|(next, _)| *next)
    }

    fn needs_compaction_check(&self, key: WatcherKey) -> bool {
        self.watchers.get(&key).is_some_and(|watcher| watcher.needs_compaction_check)
    }

    /// Delivers the recent batches to some lagging watchers, as far as their streams have room.
    fn deliver_recent(&mut self) -> Step {
        let covered = self.lagging.range((self.first_recent(), 0)..).take(WATCHERS_AT_ONCE);
        let Some((from, _)) = covered.clone().next() else { return Step::Idle };
        if let Some((next, _)) = covered.clone().find(|(_, key)| self.needs_compaction_check(*key))
        {
            return Step::CheckCompaction(*next);
        }
        let first = self.recent.partition_point(|batch| batch.revision < *from);
        let recent: Vec<_> = self.recent.range(first..).cloned().collect();
        let watchers = covered.map(|(_, key)| *key).collect();
        let mut delivery = Delivery::new(self, watchers, self.revision, self.revision + 1);
        for events in recent.iter().filter_map(|batch| batch.events.as_ref()) {
            delivery.route(self, events);
        }
        delivery.finish(self, usize::MAX);
        Step::Continue
    }

    /// The newest watcher, if any watcher that the segment covers needs a compaction check.
    fn newest_watcher_if_check_needed(&self, segment: &Segment) -> Option<WatcherKey> {
        let mut covered = self.lagging.range(segment.covered_range());
        covered.any(|(_, key)| self.needs_compaction_check(*key)).then_some(self.last_watcher)
    }

    /// An index of the first watchers that lag at `from` or later.
    fn index_from(&self, from: i64) -> WatcherIndex {
        self.index_of(self.lagging.range((from, 0)..).take(WATCHERS_AT_ONCE).map(|(_, key)| key))
    }

    pub(super) fn index_of<'k>(
        &self,
        watchers: impl Iterator<Item = &'k WatcherKey>,
    ) -> WatcherIndex {
        let mut index = WatcherIndex::default();
        for key in watchers {
            if let Some(watcher) = self.watchers.get(key) {
                index.insert(&watcher.key, watcher.end.as_ref(), *key);
            }
        }
        index
    }

    /// Starts a delivery to all watchers that the segment covers. Those whose next revision is
    /// compacted are cancelled here, and those that were asked to start at a skipped revision.
    fn begin_delivery(&mut self, segment: &Segment) -> Delivery {
        let covered: Vec<_> = self.lagging.range(segment.covered_range()).copied().collect();
        let mut recipients = Vec::new();
        for (next, key) in covered {
            let Some(watcher) = self.watchers.get_mut(&key) else { continue };
            if watcher.needs_compaction_check && key > segment.newest_watcher {
                continue;
            }
            watcher.needs_compaction_check = false;
            let compact_revision = if next < segment.compacted {
                (!Bug::CompactionNotReported.is_planted()).then_some(segment.compacted)
            } else {
                segment.end_of_skip(next).filter(|_| next == watcher.start_revision)
            };
            if let Some(compact_revision) = compact_revision {
                RarePath::WatchCompacted.reached();
                let stream = watcher.stream;
                let id = watcher.id;
                self.set_sync_state(key, SyncState::Compacted);
                self.push(stream, WatchMessage::Compacted { id, compact_revision, reason: "" });
            } else {
                recipients.push(key);
            }
        }
        Delivery::new(self, recipients, segment.revision, segment.next)
    }
}
