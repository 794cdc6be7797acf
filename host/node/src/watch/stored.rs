//! Reads events from the rows of the `key` table, in parts that may end inside a revision.
//!
//! The state machine returns only whole revisions, and one delete can make a revision of any size. Such a *large*
//! revision is never in memory. The hub reads it once to find each watcher's first and last row, and each stream
//! reads the rows between those as its client takes them.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use instar_apply::{KEY_TABLE, WatchEvent};
use instar_storage::{StorageError, Tables, View};

use super::hub::{HashMap, PastEvents, WatchStream};
use super::page_cache::PageError;
use super::watcher::{Selection, Watcher, WatcherKey};
use super::watcher_index::WatcherIndex;
use crate::limits;

/// The keys of some rows. An empty `end` is unbounded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowSpan {
    pub start: Bytes,
    /// Exclusive.
    pub end: Bytes,
}

impl RowSpan {
    pub(super) fn of_revision(revision: i64) -> Self {
        Self::of_revisions(revision..revision.saturating_add(1))
    }

    /// Without the end.
    pub fn of_revisions(revisions: Range<i64>) -> Self {
        Self { start: first_key(revisions.start), end: first_key(revisions.end) }
    }

    pub(super) fn from_revision(revision: i64) -> Self {
        Self { start: first_key(revision), end: Bytes::new() }
    }
}

fn first_key(revision: i64) -> Bytes {
    Bytes::copy_from_slice(&revision.to_be_bytes())
}

/// Takes the rows of a part, on the thread that reads them.
pub trait RowVisitor: Send + 'static {
    fn visit(&mut self, row_key: &[u8], row: &[u8]);
}

/// The end of a part.
#[derive(Debug)]
pub struct PartEnd {
    /// The first row key after the part, unless the span has no more rows.
    pub next: Option<Bytes>,
    /// The compacted revision of the state that was read.
    pub compacted: i64,
}

/// Visits the first rows of a span. Returns the key of the next one.
pub fn read_part(
    view: &View,
    span: &RowSpan,
    visitor: &mut impl RowVisitor,
) -> Result<Option<Bytes>, StorageError> {
    let Some(table) = view.table_named(KEY_TABLE) else { return Ok(None) };
    let (mut bytes, mut next) = (0, None);
    view.scan(table, &span.start, &span.end, false, &mut |row_key, row| {
        if bytes >= limits::WATCH_PAGE_BYTES {
            next = Some(Bytes::copy_from_slice(row_key));
            return ControlFlow::Break(());
        }
        bytes += row_key.len() + row.len();
        visitor.visit(row_key, row);
        ControlFlow::Continue(())
    })?;
    Ok(next)
}

/// Builds the events of all rows, or of those that one watcher covers.
#[derive(Default)]
pub(super) struct Collector {
    filter: Option<Arc<Selection>>,
    events: Vec<Option<Arc<WatchEvent>>>,
}

impl Collector {
    pub(super) fn events(self) -> Result<Vec<Arc<WatchEvent>>, PageError> {
        self.events.into_iter().collect::<Option<_>>().ok_or(PageError::InvalidRow)
    }
}

impl RowVisitor for Collector {
    fn visit(&mut self, row_key: &[u8], row: &[u8]) {
        if self.filter.as_ref().is_none_or(|filter| filter.covers(WatchEvent::key_of(row))) {
            let event = WatchEvent::from_row(row_key, row);
            let is_wanted =
                |event: &WatchEvent| self.filter.as_ref().is_none_or(|it| it.wants(event));
            if event.as_ref().is_none_or(is_wanted) {
                self.events.push(event.map(Arc::new));
            }
        }
    }
}

/// Finds each watcher's rows in a large revision.
pub(super) struct SpanFinder {
    index: WatcherIndex,
    /// The first and the last row key.
    found: HashMap<WatcherKey, (Vec<u8>, Vec<u8>)>,
}

impl RowVisitor for SpanFinder {
    fn visit(&mut self, row_key: &[u8], row: &[u8]) {
        self.index.visit(WatchEvent::key_of(row), &mut |watcher| {
            let (_, last) =
                self.found.entry(watcher).or_insert_with(|| (row_key.to_vec(), Vec::new()));
            row_key.clone_into(last);
        });
    }
}

impl SpanFinder {
    /// Returns `None` if the revision is compacted.
    pub(super) async fn find(
        index: WatcherIndex,
        revision: i64,
        past: &impl PastEvents,
    ) -> Result<Option<HashMap<WatcherKey, RowSpan>>, PageError> {
        let mut finder = Self { index, found: HashMap::default() };
        let mut span = RowSpan::of_revision(revision);
        loop {
            let end;
            (finder, end) = past.part(span.clone(), finder).await?;
            match end.next {
                _ if end.compacted > revision => return Ok(None),
                Some(next) => span.start = next,
                None => break,
            }
        }
        let spans = finder.found.into_iter().map(|(watcher, (first, mut last))| {
            last.push(0);
            (watcher, RowSpan { start: first.into(), end: last.into() })
        });
        Ok(Some(spans.collect()))
    }
}

/// One watcher's events in a large revision, or in a few revisions. A clone is a position in them.
#[derive(Debug, Clone)]
pub struct StoredEvents {
    /// The first revision.
    revision: i64,
    /// `None` after the last part.
    rest: Option<RowSpan>,
    filter: Arc<Selection>,
}

/// The next part of [`StoredEvents`].
pub enum StoredPart {
    /// There is at least one.
    Events(Vec<Arc<WatchEvent>>),
    End,
    /// The revision was compacted meanwhile, at this one.
    Compacted(i64),
}

impl StoredEvents {
    pub(super) fn new(watcher: &Watcher, revision: i64, span: RowSpan) -> Self {
        Self { revision, rest: Some(span), filter: Arc::new(watcher.selection()) }
    }

    /// It may be cancelled.
    pub async fn next(&mut self, past: &impl PastEvents) -> Result<StoredPart, PageError> {
        while let Some(span) = self.rest.clone() {
            let collector = Collector { filter: Some(self.filter.clone()), events: Vec::new() };
            let (collector, end) = past.part(span.clone(), collector).await?;
            if end.compacted > self.revision {
                return Ok(StoredPart::Compacted(end.compacted));
            }
            let events = collector.events()?;
            self.rest = end.next.map(|start| RowSpan { start, ..span });
            if !events.is_empty() {
                return Ok(StoredPart::Events(events));
            }
        }
        Ok(StoredPart::End)
    }
}

impl WatchStream<'_> {
    /// Where the events of one of a watcher's messages can be read again. Returns `None` if the watcher has ended,
    /// or watches a live query, whose results are not stored.
    pub fn locate(&self, watcher: WatcherKey, events: &[Arc<WatchEvent>]) -> Option<StoredEvents> {
        let state = self.hub.lock();
        let watcher = state.watchers.get(&watcher).filter(|it| it.live.is_none())?;
        let (first, last) = (events.first()?.revision, events.last()?.revision);
        Some(StoredEvents::new(
            watcher,
            first,
            RowSpan::of_revisions(first..last.saturating_add(1)),
        ))
    }
}
