//! The pages of a list at one revision, and the *bookmarks* that keep their counts cheap.
//!
//! Every page reports how many keys remain. Once many keys were created or deleted since the list's revision,
//! only a visit of all remaining keys can count them, which would make the list quadratic. Each page therefore
//! returns its count as a bookmark. The host passes that bookmark back with a later page, which then visits only
//! the keys between the two pages.
//!
//! Invariant: a bookmark changes only the cost of a page, never its response. The keys that were live at a
//! revision never change, so a bookmark stays true for as long as its revision can be read.

use crate::mvcc::listing;
use crate::mvcc::range::{self, Purpose};
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::rejection::Rejection;
use crate::tables::{Answer, Tables};
use crate::wire::request::{Range, Span};
use crate::wire::{self, Content, Fields, Malformed};

/// The field number of `instar.kv.Paged`, which follows the request's own fields.
const FIELD: u32 = 21;
/// With the bookmark of an earlier page at hand, a count undoes recent changes only if that costs less than
/// visiting this many keys.
const UNDO_BUDGET: u64 = 1000;

/// instar.kv.Bookmark: `count` keys from `key` up to `end` were live at `revision`.
#[derive(Default)]
struct Bookmark<'a> {
    revision: i64,
    key: &'a [u8],
    /// Empty if the range is unbounded.
    end: &'a [u8],
    count: i64,
}

impl<'a> Bookmark<'a> {
    fn parse(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut bookmark = Bookmark::default();
        let mut fields = Fields::new(message);
        while let Some((number, content)) = fields.next()? {
            match number {
                1 => content.int64(&mut bookmark.revision),
                2 => content.bytes(&mut bookmark.key),
                3 => content.bytes(&mut bookmark.end),
                4 => content.int64(&mut bookmark.count),
                _ => {}
            }
        }
        Ok(bookmark)
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        wire::put_int64(&mut out, 1, self.revision);
        wire::put_bytes(&mut out, 2, self.key);
        wire::put_bytes(&mut out, 3, self.end);
        wire::put_int64(&mut out, 4, self.count);
        out
    }

    /// Whether it belongs to the list of which `request` is a page.
    fn is_for(&self, request: &Range<'_>) -> bool {
        self.revision == request.revision
            && Some(self.end) == request.span().end
            && !self.key.is_empty()
    }

    /// Counts the keys from `start` to the bookmark's end, by visiting those between `start` and its key.
    fn count_from<T: Tables>(&self, tables: &T, view: &State, start: &[u8]) -> i64 {
        let between = Span { key: start.min(self.key), end: Some(start.max(self.key)) };
        let keys = listing::count_by_visit(tables, view, between, Revision::end_of(self.revision));
        if start < self.key {
            self.count.saturating_add_unsigned(keys)
        } else {
            self.count.saturating_sub_unsigned(keys)
        }
    }
}

/// The bookmark that the host has appended to a request. It is empty if the host has none yet, and `None` if the
/// host does not keep bookmarks for this request.
pub fn of_request(message: &[u8]) -> Result<Option<&[u8]>, Malformed> {
    let mut fields = Fields::new(message);
    while let Some(field) = fields.next()? {
        if let (FIELD, Content::Bytes(bookmark)) = field {
            return Ok(Some(bookmark));
        }
    }
    Ok(None)
}

/// Appends the RangeResponse of one page to `answer`. Returns a bookmark if more pages follow.
pub fn page<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    view: &State,
    request: &Range<'_>,
    bookmark: &[u8],
) -> Result<Option<Vec<u8>>, Rejection> {
    let bookmark = Bookmark::parse(bookmark).map_err(|_| Rejection::malformed())?;
    let revision = range::resolve(tables, view, request.revision)?;
    let at = Revision::end_of(revision);
    let mut found = range::range_at(tables, answer, view, (request, at), Purpose::Chunk);
    let (Some(key), Some(end)) = (found.next_key.take(), request.span().end) else {
        found.append_to(answer);
        return Ok(None);
    };
    let rest = Span { key: &key, end: Some(end) };
    let count = if view.is_newest(at) || !bookmark.is_for(request) {
        listing::count(tables, view, rest, at) as i64
    } else if bookmark.key < request.key
        // Other members have served the pages since the bookmark, so that visit may be long.
        && let Some(count) = listing::count_by_undoing(tables, view, rest, at, UNDO_BUDGET)
    {
        count as i64
    } else {
        bookmark.count_from(tables, view, request.key).saturating_sub(found.taken)
    };
    found.count = found.taken.saturating_add(count);
    found.append_to(answer);
    Ok(Some(Bookmark { revision, key: &key, end, count }.encode()))
}
