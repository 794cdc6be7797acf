//! What the storage has of the past, page by page, read once for the hubs of all client runtimes: where one of them has
//! watchers that lag, others mostly have, too, and as far behind.
//!
//! It knows nothing of watchers. A page may be old; that what lies before it is not compacted yet is not to be read here.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use instar_config::limits;
use tokio::sync::OnceCell;

use crate::apply::WatchEvent;

/// Rows of the storage from one revision to another.
#[derive(Debug)]
pub struct Page {
    pub from: i64,
    /// The first revision behind it.
    pub next: i64,
    pub compacted: i64,
    /// The store's when it was read.
    pub revision: i64,
    pub events: Vec<Arc<WatchEvent>>,
}

/// A page that somebody reads, or has read.
#[derive(Debug)]
struct Slot {
    from: i64,
    page: OnceCell<Arc<Page>>,
}

/// The pages that were read last.
#[derive(Debug, Default)]
pub struct HistoryCache {
    slots: Mutex<VecDeque<Arc<Slot>>>,
}

impl HistoryCache {
    /// The page that begins at this revision: as it is here, or as another hub reads it just now, or else as `read` gives it.
    pub async fn page<F: Future<Output = Result<Page, String>>>(
        &self,
        from: i64,
        read: impl FnOnce() -> F,
    ) -> Result<Arc<Page>, String> {
        let slot = self.slot(from);
        let read = async || read().await.map(Arc::new);
        slot.page.get_or_try_init(read).await.cloned()
    }

    fn slot(&self, from: i64) -> Arc<Slot> {
        let mut slots = self.lock();
        if let Some(slot) = slots.iter().find(|slot| slot.from == from) {
            return slot.clone();
        }
        if slots.len() == limits::WATCH_PAST_PAGES {
            slots.pop_front();
        }
        let slot = Arc::new(Slot { from, page: OnceCell::new() });
        slots.push_back(slot.clone());
        slot
    }

    /// Forgets all: nobody lags, or the state is another one.
    pub fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<Slot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_page_is_read_once_by_all_who_need_it() {
        let past = HistoryCache::default();
        let page =
            |from| Page { from, next: from + 10, compacted: 0, revision: 99, events: vec![] };
        let read = || async {
            tokio::task::yield_now().await;
            Ok(page(5))
        };
        let not_needed = || async { panic!("it is here, or on its way") };
        let (one, other) = tokio::join!(past.page(5, read), past.page(5, not_needed));
        assert!(Arc::ptr_eq(&one.unwrap(), &other.unwrap()));
        // Another one that has the revision would tell of earlier ones again.
        assert_eq!(past.page(14, || async { Ok(page(14)) }).await.unwrap().from, 14);
        let failed = past.page(15, || async { Err("no disk".to_owned()) }).await;
        assert_eq!(failed.unwrap_err(), "no disk");
        assert_eq!(past.page(15, || async { Ok(page(15)) }).await.unwrap().from, 15);
        assert_eq!(past.page(15, not_needed).await.unwrap().from, 15);
        past.clear();
        assert!(past.page(15, || async { Err("no disk".to_owned()) }).await.is_err());
    }
}
