//! A cache of the values that keys had before recent events, so that the watchers of an event on
//! all worker threads share one lookup.
//!
//! An event refers to its previous value only weakly, and this cache keeps the newest values alive.
//! Their memory is therefore bounded however long the events are retained.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::WatchEvent;
use parking_lot::Mutex;

/// The memory of a cached value apart from its bytes.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub struct PreviousCache {
    max_bytes: usize,
    kept: Mutex<Kept>,
}

#[derive(Debug, Default)]
struct Kept {
    values: VecDeque<Arc<Option<Bytes>>>,
    bytes: usize,
}

impl PreviousCache {
    pub fn new(max_bytes: usize) -> PreviousCache {
        PreviousCache { max_bytes, kept: Mutex::default() }
    }

    /// Returns the encoded `mvccpb.KeyValue` before `event`. Calls `look_up` unless it is cached.
    pub fn get(
        &self,
        event: &WatchEvent,
        look_up: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Bytes> {
        // Held during the lookup. All threads get an event at once, and would repeat the lookup.
        let mut previous = event.previous.lock();
        if let Some(cached) = previous.upgrade() {
            return (*cached).clone();
        }
        let value = look_up();
        let cached = Arc::new(value.clone());
        *previous = Arc::downgrade(&cached);
        let mut kept = self.kept.lock();
        kept.bytes += size(&cached);
        kept.values.push_back(cached);
        while kept.bytes > self.max_bytes
            && let Some(oldest) = kept.values.pop_front()
        {
            kept.bytes -= size(&oldest);
        }
        value
    }
}

fn size(value: &Option<Bytes>) -> usize {
    OVERHEAD_BYTES + value.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_looked_up_once_until_newer_ones_evict_it() {
        let cache = PreviousCache::new(2 * (OVERHEAD_BYTES + 1_000));
        let events = [(); 3].map(|()| WatchEvent::from_row(&[0; 17], &[]).expect("a row"));
        let value = |byte| Some(Bytes::from(vec![byte; 1_000]));
        let get = |number: usize, stored| cache.get(&events[number], || value(stored));
        assert_eq!([get(0, 1), get(1, 2)], [value(1), value(2)]);
        assert_eq!([get(0, 9), get(1, 9)], [value(1), value(2)]);
        assert_eq!(get(2, 3), value(3));
        assert_eq!([get(1, 9), get(0, 9)], [value(2), value(9)]);
    }
}
