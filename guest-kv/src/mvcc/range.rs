//! Range requests, with all of etcd's options (server/etcdserver/txn/range.go).
//!
//! In key order and without filters, rows are copied from the `key` table to the response without
//! being decoded. Results are collected in memory only if they must be sorted or filtered.

use std::ops::ControlFlow;

use crate::mvcc::index::Entry;
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::{KEY_LENGTH, Revision};
use crate::mvcc::state::State;
use crate::mvcc::{listing, skips};
use crate::rejection::Rejection;
use crate::tables::{Answer, KEY, Table, Tables, corrupt};
use crate::wire;
use crate::wire::request::{self, Range, Span};

/// `kvs` of a RangeResponse.
const KVS_FIELD: u32 = 2;
/// `prev_kvs` of a DeleteRangeResponse.
const PREV_KVS_FIELD: u32 = 3;
const MORE_FIELD: u32 = 3;
const COUNT_FIELD: u32 = 4;

/// Row keys per `append_rows` call.
const BATCH_KEYS: usize = 1000;
/// Bytes of encoded rows per `append` call.
const BATCH_BYTES: usize = 64 * 1024;

/// How the result of a range is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A RangeResponse, with the count of all keys in the span.
    Response,
    /// A message of a RangeStream, or a page with a bookmark. If the result has a `next_key`, the caller
    /// computes the count itself.
    Chunk,
}

/// The result of a range, apart from the rows appended to the response.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// The number of keys in the span, ignoring limit and filters. For a chunk, the number
    /// of keys examined.
    pub count: i64,
    pub more: bool,
    /// The number of keys in the response.
    pub taken: i64,
    /// For a chunk: the first key after it, if any.
    pub next_key: Option<Vec<u8>>,
}

impl RangeResult {
    /// Appends the fields that follow the rows in a RangeResponse.
    pub fn append_to(&self, answer: &mut impl Answer) {
        let mut out = Vec::with_capacity(16);
        wire::put_bool(&mut out, MORE_FIELD, self.more);
        wire::put_int64(&mut out, COUNT_FIELD, self.count);
        answer.append(&out);
    }
}

/// Validates a requested revision and returns the revision to read at.
pub fn resolve<T: Tables>(tables: &T, view: &State, revision: i64) -> Result<i64, Rejection> {
    if revision > view.revision {
        return Err(Rejection::future_revision());
    }
    let revision = if revision <= 0 { view.revision } else { revision };
    if revision < view.compacted || skips::is_skipped(tables, view, revision) {
        return Err(Rejection::compacted());
    }
    Ok(revision)
}

/// Executes a range and appends its rows to `answer`.
pub fn range<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    view: &State,
    request: &Range<'_>,
    purpose: Purpose,
) -> Result<RangeResult, Rejection> {
    let at = Revision::end_of(resolve(tables, view, request.revision)?);
    Ok(range_at(tables, answer, view, (request, at), purpose))
}

/// Like `range`, at a position that is known to be readable.
pub fn range_at<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    view: &State,
    (request, at): (&Range<'_>, Revision),
    purpose: Purpose,
) -> RangeResult {
    if request.count_only {
        let count = listing::count(tables, view, request.span(), at) as i64;
        return RangeResult { count, ..RangeResult::default() };
    }
    let scope = RangeQuery { tables, view, request, at, purpose };
    if request.sort_target == request::TARGET_KEY
        && request.has_default_order()
        && !request.has_revision_filters()
    {
        scope.list(answer)
    } else {
        scope.collect_and_sort(answer)
    }
}

/// Appends the `prev_kvs` of a delete of `span` that begins at the position `at`.
pub fn previous<T: Tables>(
    tables: &T,
    answer: &mut impl Answer,
    view: &State,
    span: Span<'_>,
    at: Revision,
) {
    let mut rows = RowBatch { field: PREV_KVS_FIELD, ..RowBatch::new(answer) };
    let _ = listing::visit(tables, view, span, at, u32::MAX, &mut |_, entry| {
        rows.push_row(&entry);
        ControlFlow::Continue(())
    });
    rows.flush();
}

struct RangeQuery<'s, 'r, T> {
    tables: &'s T,
    view: &'s State,
    request: &'s Range<'r>,
    at: Revision,
    purpose: Purpose,
}

impl<T: Tables> RangeQuery<'_, '_, T> {
    /// Whether the index suffices, without reading rows. The lease is then reported as 0, as in
    /// etcd.
    fn keys_from_index(&self) -> bool {
        self.request.keys_only && self.request.sort_target != request::TARGET_VALUE
    }

    /// Visits up to `limit` keys. Returns how many were visited, and the first key after them.
    fn take(&self, limit: i64, each: &mut dyn FnMut(&[u8], Entry)) -> (i64, Option<Vec<u8>>) {
        let wanted = u32::try_from(limit.saturating_add(1)).unwrap_or(u32::MAX);
        let (mut taken, mut next) = (0, None);
        let span = self.request.span();
        let _ = listing::visit(self.tables, self.view, span, self.at, wanted, &mut |key, entry| {
            if taken == limit {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            taken += 1;
            each(key, entry);
            ControlFlow::Continue(())
        });
        (taken, next)
    }

    /// Counts all keys of the span, given that `taken` of them precede `next`.
    fn total(&self, taken: i64, next: Option<&[u8]>) -> i64 {
        match (next, self.purpose) {
            (None, _) => taken,
            (Some(_), Purpose::Chunk) => taken + 1,
            (Some(key), Purpose::Response) => {
                let (tables, view, span) = (self.tables, self.view, self.request.span());
                let rest = Span { key, end: span.end };
                match listing::known_count(tables, view, span, self.at) {
                    Some(count) => count as i64,
                    None => taken + listing::count(tables, view, rest, self.at) as i64,
                }
            }
        }
    }

    /// The fast path: appends rows in index order.
    fn list(&self, answer: &mut impl Answer) -> RangeResult {
        let limit = if self.request.limit > 0 { self.request.limit } else { i64::MAX };
        let mut rows = RowBatch::new(answer);
        let keys_only = self.keys_from_index();
        let (taken, next) = self.take(limit, &mut |key, entry| {
            if keys_only {
                rows.push_key(key, &entry);
            } else {
                rows.push_row(&entry);
            }
        });
        rows.flush();
        RangeResult {
            count: self.total(taken, next.as_deref()),
            more: next.is_some(),
            taken,
            next_key: next,
        }
    }

    /// The slow path: collects, filters and sorts all keys before it applies the limit. Without an order, etcd
    /// sorts only the first keys.
    fn collect_and_sort(&self, answer: &mut impl Answer) -> RangeResult {
        let mut items = Vec::new();
        let keep_keys = self.keys_from_index();
        let (count, _) = self.take(i64::MAX, &mut |key, entry| {
            if self.passes_filters(&entry) {
                let key = if keep_keys { key.to_vec() } else { Vec::new() };
                items.push(Item { key, entry });
            }
        });
        self.sort(&mut items);
        let limit = usize::try_from(self.request.limit).unwrap_or(0);
        let more = limit > 0 && items.len() > limit;
        if more {
            items.truncate(limit);
        }
        self.append(answer, &items);
        RangeResult { count, more, taken: items.len() as i64, next_key: None }
    }

    fn passes_filters(&self, entry: &Entry) -> bool {
        let within =
            |revision, min, max| (max == 0 || revision <= max) && (min == 0 || revision >= min);
        let r = self.request;
        within(entry.mod_revision(), r.min_mod_revision, r.max_mod_revision)
            && within(entry.create_revision(), r.min_create_revision, r.max_create_revision)
    }

    /// Stable sort: ties are in ascending key order in both directions. (etcd leaves their order
    /// unspecified.)
    fn sort(&self, items: &mut [Item]) {
        let descending = self.request.sort_order == request::SORT_DESCEND;
        let by_number = |items: &mut [Item], number: fn(&Entry) -> i64| {
            items.sort_by(|a, b| {
                let order = number(&a.entry).cmp(&number(&b.entry));
                if descending { order.reverse() } else { order }
            });
        };
        match self.request.sort_target {
            request::TARGET_KEY if descending => items.reverse(),
            request::TARGET_VERSION => by_number(items, Entry::version),
            request::TARGET_CREATE => by_number(items, Entry::create_revision),
            request::TARGET_MOD => by_number(items, Entry::mod_revision),
            request::TARGET_VALUE => self.sort_by_value(items, descending),
            _ => {}
        }
    }

    /// Sorts only the items up to the limit, so that it keeps no copy of the other values.
    fn sort_by_value(&self, items: &mut [Item], descending: bool) {
        let order = |a: &[u8], b: &[u8]| if descending { b.cmp(a) } else { a.cmp(b) };
        let limit = usize::try_from(self.request.limit).ok().filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(usize::MAX);
        let mut first: Vec<(Vec<u8>, Entry)> = Vec::new();
        // Once `first` was sorted and cut, no value from the one at its limit on can be needed.
        let mut is_cut = false;
        for Item { entry, .. } in &*items {
            row(self.tables, entry, |row| {
                let value = KeyValue::expect(row).value;
                if !is_cut || order(value, &first[limit - 1].0).is_lt() {
                    first.push((value.to_vec(), *entry));
                }
            });
            if first.len() >= limit.saturating_mul(2) {
                first.sort_by(|(a, _), (b, _)| order(a, b));
                first.truncate(limit);
                is_cut = true;
            }
        }
        first.sort_by(|(a, _), (b, _)| order(a, b));
        for (item, (_, entry)) in items.iter_mut().zip(first) {
            item.entry = entry;
        }
    }

    fn append(&self, answer: &mut impl Answer, items: &[Item]) {
        let mut rows = RowBatch::new(answer);
        for item in items {
            if self.keys_from_index() {
                rows.push_key(&item.key, &item.entry);
            } else if self.request.keys_only {
                row(self.tables, &item.entry, |row| {
                    rows.push(&KeyValue { value: &[], ..KeyValue::expect(row) });
                });
            } else {
                rows.push_row(&item.entry);
            }
        }
        rows.flush();
    }
}

struct Item {
    /// Empty unless the response is built from the index alone.
    key: Vec<u8>,
    entry: Entry,
}

/// Calls `read` with the row that `entry` points to.
pub fn row<T: Tables, R>(tables: &T, entry: &Entry, read: impl FnOnce(&[u8]) -> R) -> R {
    tables
        .get(KEY, entry.row_key(), read)
        .unwrap_or_else(|| corrupt("index entry points to a missing row"))
}

/// Batches the rows of a response.
struct RowBatch<'a, A> {
    answer: &'a mut A,
    field: u32,
    /// The keys of rows that are sent as stored.
    keys: Vec<u8>,
    /// Rows encoded here. A range uses either this or `keys`, never both.
    bytes: Vec<u8>,
}

impl<'a, A: Answer> RowBatch<'a, A> {
    fn new(answer: &'a mut A) -> Self {
        RowBatch { answer, field: KVS_FIELD, keys: Vec::new(), bytes: Vec::new() }
    }

    fn push_row(&mut self, entry: &Entry) {
        self.keys.extend_from_slice(entry.row_key());
        if self.keys.len() >= BATCH_KEYS * KEY_LENGTH {
            self.flush();
        }
    }

    fn push_key(&mut self, key: &[u8], entry: &Entry) {
        self.push(&KeyValue {
            key,
            create_revision: entry.create_revision(),
            mod_revision: entry.mod_revision(),
            version: entry.version(),
            value: &[],
            lease: 0,
        });
    }

    fn push(&mut self, kv: &KeyValue<'_>) {
        wire::put_message(&mut self.bytes, self.field, &kv.encode());
        if self.bytes.len() >= BATCH_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if !self.keys.is_empty() {
            self.answer.append_rows(KEY, &self.keys, KEY_LENGTH as u32, self.field);
            self.keys.clear();
        }
        if !self.bytes.is_empty() {
            self.answer.append(&self.bytes);
            self.bytes.clear();
        }
    }
}

/// A response buffer in guest memory, for the response to a command or within a transaction.
pub struct Buffer<'a, T> {
    tables: &'a T,
    bytes: &'a mut Vec<u8>,
    /// Once `bytes` has this length, nothing more is read or appended.
    limit: usize,
    /// Whether anything was left out.
    pub is_truncated: bool,
}

impl<'a, T> Buffer<'a, T> {
    pub fn new(tables: &'a T, bytes: &'a mut Vec<u8>) -> Self {
        Self::with_room(tables, bytes, usize::MAX)
    }

    /// A buffer that takes `room` more bytes. The last row may exceed it.
    pub fn with_room(tables: &'a T, bytes: &'a mut Vec<u8>, room: usize) -> Self {
        Buffer { tables, limit: bytes.len().saturating_add(room), bytes, is_truncated: false }
    }

    fn has_room(&mut self) -> bool {
        self.is_truncated |= self.bytes.len() >= self.limit;
        !self.is_truncated
    }
}

impl<T: Tables> Answer for Buffer<'_, T> {
    fn append(&mut self, bytes: &[u8]) {
        if self.has_room() {
            self.bytes.extend_from_slice(bytes);
        }
    }

    fn append_rows(&mut self, table: Table, keys: &[u8], key_length: u32, field: u32) {
        for key in keys.chunks_exact(key_length as usize) {
            if !self.has_room() {
                return;
            }
            let row = self.tables.get(table, key, |row| wire::put_message(self.bytes, field, row));
            if row.is_none() {
                corrupt("index entry points to a missing row");
            }
        }
    }

    fn length(&self) -> u64 {
        self.bytes.len() as u64
    }
}
