//! Iteration over, and counting of, the keys in a span that are live at a given revision.
//!
//! At the newest revision this scans `current`. At an earlier revision it merges both index tables:
//! a key's entry comes from `current` if that is old enough, and otherwise from `history`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::mvcc::counters;
use crate::mvcc::index::{
    Entry, HistoryRow, entry_at, escape, escaped, history_entry, history_key, newest, unescape,
};
use crate::mvcc::key_value::KeyValue;
use crate::mvcc::revision::Revision;
use crate::mvcc::state::State;
use crate::tables::{CURRENT, HISTORY, KEY, Tables, corrupt, scan_all};
use crate::wire::request::Span;

/// Rows per scan: enough to amortise the host call, while keeping a page small.
const PAGE_ROWS: u32 = 1000;

/// A callback that receives a user key and its entry, and decides whether to continue.
pub type VisitEntry<'v> = dyn FnMut(&[u8], Entry) -> ControlFlow<()> + 'v;

/// Counts the keys of a span that are live at `revision`.
pub fn count<T: Tables>(tables: &T, view: &State, span: Span<'_>, revision: i64) -> u64 {
    match span.end {
        None => u64::from(entry_at(tables, view, span.key, revision).is_some()),
        Some(end) if revision >= view.revision => count_newest(tables, span.key, end),
        Some(end) => count_past(tables, view, span, end, revision),
    }
}

/// Like `count`, but returns `None` if counting would need a scan.
pub fn known_count<T: Tables>(
    tables: &T,
    view: &State,
    span: Span<'_>,
    revision: i64,
) -> Option<u64> {
    let end = span.end.filter(|_| revision >= view.revision)?;
    counters::count(tables, span.key, end)
}

fn count_newest<T: Tables>(tables: &T, start: &[u8], end: &[u8]) -> u64 {
    counters::count(tables, start, end).unwrap_or_else(|| tables.count(CURRENT, start, end))
}

/// Counts at an earlier revision. Adjusts the current count by the changes since then if there are
/// relatively few, and otherwise scans the keys.
fn count_past<T: Tables>(
    tables: &T,
    view: &State,
    span: Span<'_>,
    end: &[u8],
    revision: i64,
) -> u64 {
    // A changed row is read with its value, so it costs more than a key. `CHANGES_MAX` bounds
    // memory use.
    const CHANGE_COST: u64 = 4;
    const CHANGES_MAX: u64 = 1000;
    let current = count_newest(tables, span.key, end);
    let changes = (view.revision - revision) as u64;
    if changes > CHANGES_MAX || changes * CHANGE_COST > current {
        let mut count = 0;
        let _ = visit(tables, view, span, revision, PAGE_ROWS, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        return count;
    }
    let mut changed = BTreeSet::new();
    let since = Revision { main: revision + 1, sub: 0 }.key();
    let _ = scan_all(tables, KEY, &since, &[], PAGE_ROWS, &mut |_, row| {
        let key = KeyValue::expect(row).key;
        if key >= span.key && (end.is_empty() || key < end) {
            changed.insert(key.to_vec());
        }
        ControlFlow::Continue(())
    });
    let alive = |entry: Option<Entry>| i64::from(entry.is_some());
    let difference: i64 = changed
        .iter()
        .map(|key| alive(entry_at(tables, view, key, revision)) - alive(newest(tables, key)))
        .sum();
    current.saturating_add_signed(difference)
}

/// Visits, in order, the keys of a span that are live at `revision`. `wanted` estimates how many
/// keys the caller needs, and limits the page size.
pub fn visit<T: Tables>(
    tables: &T,
    view: &State,
    span: Span<'_>,
    revision: i64,
    wanted: u32,
    visit: &mut VisitEntry<'_>,
) -> ControlFlow<()> {
    let page_rows = wanted.clamp(1, PAGE_ROWS);
    match span.end {
        None => match entry_at(tables, view, span.key, revision) {
            Some(entry) => visit(span.key, entry),
            None => ControlFlow::Continue(()),
        },
        Some(end) if revision >= view.revision => {
            scan_all(tables, CURRENT, span.key, end, page_rows, &mut |key, row| {
                visit(key, Entry::parse(row))
            })
        }
        Some(end) => visit_past(tables, span.key, end, revision, page_rows, visit),
    }
}

/// Visits the keys from `start` to `end` that were live at an earlier revision, by merging both
/// index tables.
fn visit_past<T: Tables>(
    tables: &T,
    start: &[u8],
    end: &[u8],
    revision: i64,
    page_rows: u32,
    visit: &mut VisitEntry<'_>,
) -> ControlFlow<()> {
    // An empty (unbounded) end must not be escaped: it would become the smallest key.
    let history_end = if end.is_empty() { Vec::new() } else { escaped(end) };
    let mut current = Cursor::new(tables, CURRENT, start.to_vec(), end.to_vec(), page_rows);
    let mut history = Cursor::new(tables, HISTORY, escaped(start), history_end, PAGE_ROWS);
    let mut current_escaped = Vec::new();
    loop {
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
        let past = if order.is_ge() { history.take_key(revision) } else { None };
        if order.is_le() {
            if let Some((key, row)) = current.row() {
                let newest = Some(Entry::parse(row)).filter(|e| e.mod_revision() <= revision);
                if let Some(entry) = newest.or(past.map(|(_, entry)| entry)) {
                    visit(key, entry)?;
                }
            }
            current.advance();
        } else if let Some((escaped_key, entry)) = past {
            match unescape(&escaped_key) {
                Some(key) => visit(&key, entry)?,
                None => corrupt("invalid key escaping in the history table"),
            }
        }
    }
}

/// A forward cursor that fetches a table's rows in pages.
struct Cursor<'t, T> {
    tables: &'t T,
    table: u32,
    /// The start of the next page, or `None` after the last page.
    next: Option<Vec<u8>>,
    end: Vec<u8>,
    page_rows: u32,
    /// The page's keys and values, concatenated. `bounds` has the offsets where each key and value
    /// ends.
    bytes: Vec<u8>,
    bounds: Vec<(usize, usize)>,
    /// The index of the current row. `begin` is its offset in `bytes`.
    position: usize,
    begin: usize,
}

impl<'t, T: Tables> Cursor<'t, T> {
    fn new(tables: &'t T, table: u32, start: Vec<u8>, end: Vec<u8>, page_rows: u32) -> Self {
        let mut cursor = Cursor {
            tables,
            table,
            next: Some(start),
            end,
            page_rows,
            bytes: Vec::new(),
            bounds: Vec::new(),
            position: 0,
            begin: 0,
        };
        cursor.fetch();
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
        }
        if self.position == self.bounds.len() {
            self.fetch();
        }
    }

    /// For a cursor over `history`: advances past all rows of the current key, and returns the key
    /// and its entry at `revision`, if it was live then.
    fn take_key(&mut self, revision: i64) -> Option<(Vec<u8>, Entry)> {
        // After this many rows, seek instead, so that a hot key does not cost a scan of all its
        // revisions.
        const ROWS_BEFORE_SEEK: usize = 64;
        let (key, value) = self.row()?;
        let prefix = HistoryRow::expect(key, value).escaped_key.to_vec();
        let mut entry = None;
        for _ in 0..ROWS_BEFORE_SEEK {
            match self.row().map(|(key, value)| HistoryRow::expect(key, value)) {
                Some(past) if past.escaped_key == prefix => {
                    if past.revision.main <= revision {
                        entry = past.entry();
                    }
                    self.advance();
                }
                _ => return entry.map(|entry| (prefix, entry)),
            }
        }
        let entry = history_entry(self.tables, &prefix, revision);
        let after = Revision { main: i64::MAX, sub: i64::MAX };
        self.next = Some(history_key(prefix.clone(), after));
        self.fetch();
        entry.map(|entry| (prefix, entry))
    }
}
