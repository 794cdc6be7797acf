//! The bookmarks of paged lists, which all API threads share.
//!
//! With a page of a list, the state machine returns a *bookmark*: a note that makes the count of a later page
//! cheap (see `Paged` in `instar/kv.proto`). The host does not read it. It only finds the bookmark again by the
//! list's revision and end, and by the key at which the page started.
//!
//! Invariants:
//! - A response is the same with and without a bookmark, so any of them may be forgotten.
//! - They take at most `BOOKMARKS_BYTES`. The oldest go first.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::RangeRequest;

use crate::limits;

/// The memory of a bookmark apart from its bytes and its page's keys.
const OVERHEAD_BYTES: usize = 320;

/// A page of a list. The pages of one list are adjacent in this order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Page {
    revision: i64,
    range_end: Bytes,
    key: Bytes,
}

impl Page {
    /// Returns `None` unless the RangeRequest has a limit and names a revision, as all pages but the first do.
    pub(crate) fn of(message: &[u8]) -> Option<Page> {
        // Decoding a slice copies the keys, so that they do not keep the connection's buffer in memory.
        let RangeRequest { key, range_end, limit, revision, .. } = Message::decode(message).ok()?;
        let is_page = limit > 0 && revision > 0 && !range_end.is_empty();
        is_page.then_some(Page { revision, range_end, key })
    }

    fn bytes_with(&self, bookmark: &[u8]) -> usize {
        OVERHEAD_BYTES + self.range_end.len() + self.key.len() + bookmark.len()
    }
}

#[derive(Default)]
pub(crate) struct Bookmarks(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    by_page: BTreeMap<Page, Bytes>,
    /// The same pages, oldest first, each with its size.
    by_age: VecDeque<(Page, usize)>,
    bytes: usize,
}

impl Bookmarks {
    /// The bookmark of this page, or of the nearest earlier page of its list.
    pub(crate) fn find(&self, page: &Page) -> Option<Bytes> {
        let kept = self.0.lock();
        let (earlier, bookmark) = kept.by_page.range(..=page).next_back()?;
        let is_same_list = earlier.revision == page.revision && earlier.range_end == page.range_end;
        is_same_list.then(|| bookmark.clone())
    }

    /// Keeps the bookmark that a page has returned, unless that page has one already.
    pub(crate) fn keep(&self, page: Page, bookmark: Bytes) {
        let bytes = page.bytes_with(&bookmark);
        let mut kept = self.0.lock();
        if bytes > limits::BOOKMARKS_BYTES || kept.by_page.contains_key(&page) {
            return;
        }
        kept.by_page.insert(page.clone(), bookmark);
        kept.by_age.push_back((page, bytes));
        kept.bytes += bytes;
        while kept.bytes > limits::BOOKMARKS_BYTES
            && let Some((oldest, bytes)) = kept.by_age.pop_front()
        {
            kept.by_page.remove(&oldest);
            kept.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(revision: i64, key: &str, range_end: &str) -> Page {
        Page { revision, range_end: range_end.to_owned().into(), key: key.to_owned().into() }
    }

    #[test]
    fn each_list_finds_its_nearest_earlier_page() {
        let bookmarks = Bookmarks::default();
        for (revision, key, end) in [(5, "b", "y"), (5, "m", "y"), (5, "c", "z"), (6, "d", "y")] {
            bookmarks.keep(page(revision, key, end), key.into());
        }
        let find = |revision, key, end| bookmarks.find(&page(revision, key, end));
        assert_eq!(find(5, "l", "y"), Some("b".into()));
        assert_eq!(find(5, "m", "y"), Some("m".into()));
        assert_eq!(find(5, "x", "z"), Some("c".into()));
        assert_eq!(find(6, "x", "y"), Some("d".into()));
        assert_eq!([find(5, "a", "y"), find(5, "b", "z"), find(7, "x", "y")], [None, None, None]);
    }

    #[test]
    fn oldest_bookmarks_are_forgotten_at_the_limit() {
        let bookmarks = Bookmarks::default();
        let of_share = |divisor| Bytes::from(vec![0; limits::BOOKMARKS_BYTES / divisor]);
        for revision in [3, 1, 1, 2] {
            bookmarks.keep(page(revision, "a", "z"), of_share(3));
        }
        bookmarks.keep(page(4, "a", "z"), of_share(1));
        let is_kept = |revision| bookmarks.find(&page(revision, "b", "z")).is_some();
        assert_eq!([1, 2, 3, 4].map(is_kept), [true, true, false, false]);
    }
}
