//! A cache of pages of past events, shared by the hubs of all worker threads. When one hub has lagging
//! watchers, the others usually do too, at about the same revision.
//!
//! A cached page may be stale, so it does not prove that its revisions are still uncompacted.

use std::collections::VecDeque;
use std::sync::Arc;

use instar_apply::WatchEvent;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::limits;

/// The failure of a query for past events.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read past events: {0}")]
pub struct ReadError(pub String);

/// Why a page cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    #[error(transparent)]
    Query(#[from] ReadError),
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    #[error("a stored row is not a valid event")]
    InvalidRow,
}

/// The events of a range of revisions, read from storage.
#[derive(Debug)]
pub struct Page {
    pub from: i64,
    /// The first revision after the page.
    pub next: i64,
    pub compacted: i64,
    /// The store's revision when the page was read.
    pub revision: i64,
    pub events: Vec<Arc<WatchEvent>>,
    /// Whether it has only the revision before `next`, whose events are too many to be in `events`.
    pub is_large: bool,
}

/// A page that is loaded or being loaded.
#[derive(Debug)]
struct Slot {
    from: i64,
    /// With the size of its events.
    page: OnceCell<(Arc<Page>, usize)>,
}

/// The most recently read pages.
#[derive(Debug, Default)]
pub struct PageCache {
    slots: Mutex<VecDeque<Arc<Slot>>>,
}

impl PageCache {
    /// Returns the page that starts at `from`. Uses the cached page or another hub's in-flight read
    /// if there is one, and calls `read` otherwise.
    pub async fn page<F: Future<Output = Result<Page, PageError>>>(
        &self,
        from: i64,
        read: impl FnOnce() -> F,
    ) -> Result<Arc<Page>, PageError> {
        let slot = self.slot(from);
        let read = async || {
            let page = read().await?;
            let bytes = page.events.iter().map(|event| event.bytes()).sum();
            Ok::<_, PageError>((Arc::new(page), bytes))
        };
        let (page, _) = slot.page.get_or_try_init(read).await?;
        self.evict_by_size();
        Ok(page.clone())
    }

    /// A page with a large value exceeds the usual size of a page.
    fn evict_by_size(&self) {
        let mut slots = self.slots.lock();
        let size = |slot: &Arc<Slot>| slot.page.get().map_or(0, |(_, bytes)| *bytes);
        while slots.iter().map(size).sum::<usize>() > limits::WATCH_CACHED_PAGES_BYTES {
            slots.pop_front();
        }
    }

    fn slot(&self, from: i64) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.iter().find(|slot| slot.from == from) {
            return slot.clone();
        }
        if slots.len() == limits::WATCH_CACHED_PAGES {
            slots.pop_front();
        }
        let slot = Arc::new(Slot { from, page: OnceCell::new() });
        slots.push_back(slot.clone());
        slot
    }

    /// Empties the cache. Called when no watcher lags, or when the state was replaced.
    pub fn clear(&self) {
        self.slots.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::mvccpb::KeyValue;

    use super::*;

    #[tokio::test]
    async fn pages_with_large_values_stay_within_the_size() {
        let cache = PageCache::default();
        let value = vec![0; limits::WATCH_CACHED_PAGES_BYTES / 3].into();
        let row = KeyValue { value, ..KeyValue::default() }.encode_to_vec();
        for from in 1..=4 {
            let events = vec![Arc::new(WatchEvent::from_row(&[0; 17], &row).unwrap())];
            let page = Page { from, next: 9, compacted: 0, revision: 9, events, is_large: false };
            cache.page(from, async || Ok(page)).await.unwrap();
        }
        assert_eq!(Vec::from_iter(cache.slots.lock().iter().map(|slot| slot.from)), [3, 4]);
    }

    #[tokio::test]
    async fn concurrent_readers_share_one_read() {
        let cache = PageCache::default();
        let page = |from| Page {
            from,
            next: from + 10,
            compacted: 0,
            revision: 99,
            events: vec![],
            is_large: false,
        };
        let read = || async {
            tokio::task::yield_now().await;
            Ok(page(5))
        };
        let not_needed = || async { panic!("the page is cached or in flight") };
        let (one, other) = tokio::join!(cache.page(5, read), cache.page(5, not_needed));
        assert!(Arc::ptr_eq(&one.unwrap(), &other.unwrap()));
        // A page that merely contains the revision is not reused: it would repeat earlier events.
        assert_eq!(cache.page(14, || async { Ok(page(14)) }).await.unwrap().from, 14);
        let failed = cache.page(15, || async { Err(PageError::InvalidRow) }).await;
        assert!(matches!(failed, Err(PageError::InvalidRow)));
        assert_eq!(cache.page(15, || async { Ok(page(15)) }).await.unwrap().from, 15);
        assert_eq!(cache.page(15, not_needed).await.unwrap().from, 15);
        cache.clear();
        assert!(cache.page(15, || async { Err(PageError::InvalidRow) }).await.is_err());
    }
}
