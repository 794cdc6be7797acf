//! Iteration over, and counting of, the keys in a span that are live at a given position: the end
//! of a revision, or a point between two of its changes.
//!
//! At the newest revision this scans `current`. At an earlier revision it merges both index tables:
//! a key's entry comes from `current` if that entry is old enough, and otherwise from `history`. If
//! the merge has to skip many rows of `history`, and little has changed since the revision, the
//! listing reads those later changes instead and stops scanning `history`.
//!
//! A count at an earlier revision starts from the nearest revision for which the host remembers a
//! count, and undoes the changes in between. What the host remembers affects only the cost, never
//! the result. If there are too many changes, the count visits the keys. `bookmark` spares all but one
//! page of a list that visit.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::mvcc::counters;
use crate::mvcc::index::{
    Entry, HistoryRow, entry_at, escape, escaped, history_entry, history_key, unescape,
};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::{Revision, TOMBSTONE_KEY_LENGTH};
use crate::mvcc::state::State;
use crate::tables::{CURRENT, HISTORY, KEY, PastCount, Tables, corrupt, scan_all};
use crate::wire::request::Span;

/// Rows per scan: enough to amortise the host call, while keeping a page small.
const PAGE_ROWS: u32 = 1000;
/// Rows per scan when it is unknown how many are needed. Each further page is twice as large, so a
/// cursor fetches at most about twice the rows that it uses.
const SMALL_PAGE_ROWS: u32 = 16;
/// Reading a row of `key` costs as much as visiting this many keys in the index, and one more per
/// `CHANGE_BYTES_PER_KEY` of its size.
const CHANGE_COST: u64 = 4;
const CHANGE_BYTES_PER_KEY: u64 = 256;
/// After this many rows of `history`, and then after each multiple by the factor, a listing tries to read the
/// later changes instead. Each attempt may cost half as much as the rows so far.
const HISTORY_ROWS_BEFORE_ATTEMPT: u64 = 128;
const ATTEMPT_FACTOR: u64 = 4;

/// A callback that receives a user key and its entry, and decides whether to continue.
pub type VisitEntry<'v> = dyn FnMut(&[u8], Entry) -> ControlFlow<()> + 'v;

/// Counts the keys of a span that are live at `at`.
pub fn count<T: Tables>(tables: &T, view: &State, span: Span<'_>, at: Revision) -> u64 {
    known_count(tables, view, span, at)
        .or_else(|| count_by_undoing(tables, view, span, at, u64::MAX))
        .unwrap_or_else(|| count_by_visit(tables, view, span, at))
}

/// Like `count`, at a cost that grows with the span.
pub fn count_by_visit<T: Tables>(tables: &T, view: &State, span: Span<'_>, at: Revision) -> u64 {
    let mut count = 0;
    let _ = visit(tables, view, span, at, PAGE_ROWS, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    });
    count
}

/// Like `count`, but returns `None` unless the directory counts have the answer.
pub fn known_count<T: Tables>(
    tables: &T,
    view: &State,
    span: Span<'_>,
    at: Revision,
) -> Option<u64> {
    let end = span.end.filter(|_| view.is_newest(at))?;
    counters::count(tables, span.key, end)
}

/// The count at `revision` if the host knows it, or else at a later one.
fn nearest_count<T: Tables>(
    tables: &T,
    view: &State,
    start: &[u8],
    end: &[u8],
    revision: i64,
) -> PastCount {
    // Also at the newest revision, because `count` is charged fuel for every row.
    let usable = revision as u64..=view.revision as u64;
    let past = tables.count_at(CURRENT, start, end, revision as u64);
    past.filter(|past| usable.contains(&past.revision)).unwrap_or_else(|| PastCount {
        revision: view.revision as u64,
        rows: counters::count(tables, start, end)
            .unwrap_or_else(|| tables.count(CURRENT, start, end)),
    })
}

/// Derives the count at `at` from a later one, by undoing the creations and deletions in
/// between. No compaction has removed their rows, since `at` is readable. Returns `None` if
/// visiting the span's keys is cheaper, or visiting `budget` keys.
pub fn count_by_undoing<T: Tables>(
    tables: &T,
    view: &State,
    span: Span<'_>,
    at: Revision,
    budget: u64,
) -> Option<u64> {
    let (start, end) = (span.key, span.end?);
    let later = nearest_count(tables, view, start, end, at.main);
    let revisions = later.revision.saturating_sub(at.main as u64);
    if revisions == 0 && at.is_end() {
        return Some(later.rows);
    }
    let mut difference = 0;
    let revisions = (at, later.revision as i64);
    visit_changes(
        tables,
        (start, end),
        revisions,
        budget.min(later.rows),
        &mut |kv, is_deletion| {
            difference += i64::from(is_deletion) - i64::from(kv.version == 1);
        },
    )?;
    Some(later.rows.saturating_add_signed(difference))
}

/// Visits the changes of the keys from `start` to `end`, after `at` and up to the revision `last`. Gives up with
/// `None` if that costs more than visiting `budget` keys in the index.
fn visit_changes<T: Tables>(
    tables: &T,
    (start, end): (&[u8], &[u8]),
    (at, last): (Revision, i64),
    budget: u64,
    visit: &mut dyn FnMut(&KeyValue<'_>, bool),
) -> Option<()> {
    if (last.saturating_sub(at.main).max(0) as u64).saturating_mul(CHANGE_COST) > budget {
        return None;
    }
    // A revision can have any number of rows, of any size, so the cost is known only as they come.
    let mut cost = 0;
    let page_rows = (budget / CHANGE_COST + 1).min(PAGE_ROWS.into()) as u32;
    let (from, to) = (at.key(), Revision::end_of(last).key());
    let flow = scan_all(tables, KEY, &from, &to, page_rows, &mut |row_key, row| {
        cost += CHANGE_COST + row.len() as u64 / CHANGE_BYTES_PER_KEY;
        if cost > budget {
            return ControlFlow::Break(());
        }
        let kv = KeyValue::expect(row);
        if kv.key >= start && (end.is_empty() || kv.key < end) {
            visit(&kv, row_key.len() == TOMBSTONE_KEY_LENGTH);
        }
        ControlFlow::Continue(())
    });
    flow.is_continue().then_some(())
}

/// Visits, in order, the keys of a span that are live at `at`. `wanted` estimates how many
/// keys the caller needs, and limits the page size.
pub fn visit<T: Tables>(
    tables: &T,
    view: &State,
    span: Span<'_>,
    at: Revision,
    wanted: u32,
    visit: &mut VisitEntry<'_>,
) -> ControlFlow<()> {
    let page_rows = wanted.clamp(1, PAGE_ROWS);
    match span.end {
        None => match entry_at(tables, view, span.key, at) {
            Some(entry) => visit(span.key, entry),
            None => ControlFlow::Continue(()),
        },
        Some(end) if view.is_newest(at) => {
            scan_all(tables, CURRENT, span.key, end, page_rows, &mut |key, row| {
                visit(key, Entry::parse(row))
            })
        }
        Some(end) => visit_past(tables, view, (span.key, end), at, page_rows, visit),
    }
}

/// Visits the keys from `start` to `end` that were live at an earlier revision, by merging both
/// index tables.
fn visit_past<T: Tables>(
    tables: &T,
    view: &State,
    (start, end): (&[u8], &[u8]),
    at: Revision,
    page_rows: u32,
    visit: &mut VisitEntry<'_>,
) -> ControlFlow<()> {
    // An empty (unbounded) end must not be escaped: it would become the smallest key.
    let history_end = if end.is_empty() { Vec::new() } else { escaped(end) };
    let mut current = Cursor::new(tables, CURRENT, start.to_vec(), end.to_vec(), page_rows);
    let mut history = Cursor::new(tables, HISTORY, escaped(start), history_end, SMALL_PAGE_ROWS);
    let (mut current_escaped, mut past_escaped) = (Vec::new(), Vec::new());
    let mut next_attempt = HISTORY_ROWS_BEFORE_ATTEMPT;
    loop {
        if history.passed_rows >= next_attempt
            && let Some((row_key, row)) = history.row()
        {
            next_attempt = history.passed_rows * ATTEMPT_FACTOR;
            let rest = user_key(HistoryRow::expect(row_key, row).escaped_key);
            let mut deleted = BTreeSet::new();
            let mut add = |kv: &KeyValue<'_>, is_deletion: bool| {
                deleted.extend(is_deletion.then(|| kv.key.to_vec()));
            };
            // A transaction's own changes have the next revision.
            let (revisions, budget) = ((at, view.revision + 1), history.passed_rows / 2);
            if visit_changes(tables, (&rest, end), revisions, budget, &mut add).is_some() {
                return visit_with_deleted(current, deleted, at, visit);
            }
        }
        let order = match (current.row(), history.row()) {
            (None, None) => return ControlFlow::Continue(()),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((key, _)), Some((past, value))) => {
                current_escaped.clear();
                escape(key, &mut current_escaped);
                current_escaped.as_slice().cmp(HistoryRow::expect(past, value).escaped_key)
            }
        };
        let past = if order.is_ge() { history.take_key(at, &mut past_escaped) } else { None };
        if order.is_le() {
            if let Some((key, row)) = current.row() {
                let newest = Some(Entry::parse(row)).filter(|e| e.is_before(at));
                if let Some(entry) = newest.or(past) {
                    visit(key, entry)?;
                }
            }
            current.advance();
        } else if let Some(entry) = past {
            visit(&user_key(&past_escaped), entry)?;
        }
    }
}

fn user_key(escaped_key: &[u8]) -> Vec<u8> {
    unescape(escaped_key).unwrap_or_else(|| corrupt("invalid key escaping in the history table"))
}

/// Continues `visit_past`. A key that was live at `at` is either still in `current`, or among those that were
/// `deleted` since. Only the keys that have changed need a search in `history`.
fn visit_with_deleted<T: Tables>(
    mut current: Cursor<'_, T>,
    mut deleted: BTreeSet<Vec<u8>>,
    at: Revision,
    visit: &mut VisitEntry<'_>,
) -> ControlFlow<()> {
    let tables = current.tables;
    let past = |key: &[u8]| history_entry(tables, &escaped(key), at);
    loop {
        let row = current.row();
        let is_next = |gone: &Vec<u8>| row.is_none_or(|(key, _)| **gone < *key);
        if deleted.first().is_some_and(is_next)
            && let Some(key) = deleted.pop_first()
        {
            past(&key).map_or(ControlFlow::Continue(()), |entry| visit(&key, entry))?;
            continue;
        }
        let Some((key, row)) = row else { return ControlFlow::Continue(()) };
        // The key may have been created again.
        deleted.remove(key);
        let newest = Some(Entry::parse(row)).filter(|entry| entry.is_before(at));
        if let Some(entry) = newest.or_else(|| past(key)) {
            visit(key, entry)?;
        }
        current.advance();
    }
}

/// A forward cursor that fetches a table's rows in pages.
struct Cursor<'t, T> {
    tables: &'t T,
    table: u32,
    /// The start of the next page, or `None` after the last page.
    next: Option<Vec<u8>>,
    end: Vec<u8>,
    /// The size of the next page.
    page_rows: u32,
    /// The page's keys and values, concatenated. `bounds` has the offsets where each key and value
    /// ends.
    bytes: Vec<u8>,
    bounds: Vec<(usize, usize)>,
    /// The index of the current row. `begin` is its offset in `bytes`.
    position: usize,
    begin: usize,
    passed_rows: u64,
}

impl<'t, T: Tables> Cursor<'t, T> {
    /// The first page has `first_rows` rows: as many as the caller expects to need.
    fn new(tables: &'t T, table: u32, start: Vec<u8>, end: Vec<u8>, first_rows: u32) -> Self {
        let mut cursor = Cursor {
            tables,
            table,
            next: Some(start),
            end,
            page_rows: first_rows,
            bytes: Vec::new(),
            bounds: Vec::new(),
            position: 0,
            begin: 0,
            passed_rows: 0,
        };
        cursor.fetch();
        cursor.page_rows = SMALL_PAGE_ROWS;
        cursor
    }

    fn fetch(&mut self) {
        let Cursor { bytes, bounds, .. } = self;
        bytes.clear();
        bounds.clear();
        (self.position, self.begin) = (0, 0);
        if let Some(start) = self.next.take() {
            let (tables, rows) = (self.tables, self.page_rows);
            self.next = tables.scan(self.table, &start, &self.end, rows, &mut |key, value| {
                bytes.extend_from_slice(key);
                let middle = bytes.len();
                bytes.extend_from_slice(value);
                bounds.push((middle, bytes.len()));
                ControlFlow::Continue(())
            });
            self.page_rows = PAGE_ROWS.min(2 * rows);
        }
    }

    fn row(&self) -> Option<(&[u8], &[u8])> {
        let (middle, end) = *self.bounds.get(self.position)?;
        Some((&self.bytes[self.begin..middle], &self.bytes[middle..end]))
    }

    fn advance(&mut self) {
        if let Some((_, end)) = self.bounds.get(self.position) {
            self.begin = *end;
            self.position += 1;
            self.passed_rows += 1;
        }
        if self.position == self.bounds.len() {
            self.fetch();
        }
    }

    /// For a cursor over `history`: advances past all rows of the current key, and returns the key's
    /// entry at `at`, if it was live then. Stores the escaped key in `prefix`.
    fn take_key(&mut self, at: Revision, prefix: &mut Vec<u8>) -> Option<Entry> {
        let (key, value) = self.row()?;
        HistoryRow::expect(key, value).escaped_key.clone_into(prefix);
        let (mut entry, mut rows) = (None, 0);
        while let Some(past) = self.row().map(|(key, value)| HistoryRow::expect(key, value))
            && past.escaped_key == *prefix
        {
            let is_old_enough = past.revision < at;
            if is_old_enough {
                entry = past.entry();
            }
            rows += 1;
            let needs_page = self.position + 1 == self.bounds.len() && self.next.is_some();
            if needs_page && rows >= SMALL_PAGE_ROWS {
                // Seek, so that a hot key does not cost a scan of all its revisions.
                if is_old_enough {
                    entry = history_entry(self.tables, prefix, at);
                }
                let after = Revision { main: i64::MAX, sub: i64::MAX };
                self.next = Some(history_key(prefix.clone(), after));
                self.page_rows = SMALL_PAGE_ROWS;
            }
            self.advance();
        }
        entry
    }
}
