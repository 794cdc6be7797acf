//! Reads the rows of one durable table in the state file, without those that `removals` hides.

use std::ops::{Bound, ControlFlow, RangeBounds};

use redb::{AccessGuard, ReadOnlyTable, ReadableTable, ReadableTableMetadata};

use super::blocks::BlockReader;
use super::checkpointed::{Checkpointed, UnchangedRows};
use super::removals::Removals;
use crate::state::file::database::failed;
use crate::state::file::pages::VerifiedFile;
use crate::state::pending::buffered_rows::BufferedRows;
use crate::tables::{TableId, Visit, VisitValue};
use crate::{StorageError, limits};

/// The maximum number of searches before the cursor is tried again.
const MAX_SEARCHES: u32 = 64;

/// A durable table in redb: byte keys and byte values.
pub(crate) type Rows = ReadOnlyTable<&'static [u8], &'static [u8]>;
type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

#[derive(Clone, Copy)]
pub(crate) struct FileRows<'a> {
    pub(crate) table: TableId,
    pub(crate) rows: &'a Rows,
    /// `None` if the table has no deleted rows.
    pub(crate) removals: Option<&'a Removals>,
    pub(crate) file: &'a VerifiedFile,
    pub(crate) checkpointed: &'a Checkpointed,
}

impl<'a> FileRows<'a> {
    /// The bytes that a row stores.
    pub(crate) fn get(
        self,
        key: &[u8],
    ) -> Result<Option<AccessGuard<'a, &'static [u8]>>, StorageError> {
        if self.hides(key) { Ok(None) } else { ReadableTable::get(self.rows, key).map_err(failed) }
    }

    fn hides(self, key: &[u8]) -> bool {
        self.removals.is_some_and(|removals| removals.contains(key))
    }

    /// The same rows, for reading only this range.
    fn within(self, (start, _): Bounds<'_>) -> Self {
        match start {
            Bound::Included(start) | Bound::Excluded(start) => {
                Self { removals: self.removals.filter(|it| it.reach(start)), ..self }
            }
            Bound::Unbounded => self,
        }
    }

    pub(crate) fn scan(
        self,
        mut values: BlockReader<'_>,
        bounds: Bounds<'_>,
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        // Opening a cursor costs two searches.
        if let (Bound::Included(key), Bound::Excluded(end)) = bounds
            && end.strip_suffix(&[0]) == Some(key)
        {
            if let Some(stored) = self.get(key)? {
                let _ = visit(key, values.value(stored.value())?);
            }
            return Ok(());
        }
        let table = self.within(bounds);
        let mut range = self.rows.range(bounds).map_err(failed)?;
        loop {
            let Some(row) = (if reverse { range.next_back() } else { range.next() }) else {
                return Ok(());
            };
            let (key, value) = row.map_err(failed)?;
            if !table.hides(key.value())
                && visit(key.value(), values.value(value.value())?).is_break()
            {
                return Ok(());
            }
        }
    }

    /// Counts a range with the writes of `buffer`. It may stop above `limit`.
    pub(crate) fn count(
        self,
        buffer: &BufferedRows,
        bounds: Bounds<'_>,
        limit: u64,
    ) -> Result<u64, StorageError> {
        let is_whole =
            self.removals.is_none() && matches!(bounds, (Bound::Included([]), Bound::Unbounded));
        if is_whole && limit >= buffer.writes() as u64 {
            let mut count = self.rows.len().map_err(failed)?;
            for (key, written) in buffer.rows() {
                count = count + u64::from(written.is_some()) - u64::from(self.get(key)?.is_some());
            }
            return Ok(count);
        }
        let mut count = 0;
        let below = &mut |visit: Visit<'_>| {
            self.scan(BlockReader::new(None, self.file), bounds, false, visit)
        };
        buffer.scan(bounds, false, below, &mut |_, _| {
            count += 1;
            if count > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(count)
    }

    /// Visits the keys and stored bytes of a range in ascending order. It bypasses redb's cache where it can, so
    /// it is for long ranges.
    pub(crate) fn scan_directly(
        self,
        start: &[u8],
        end: Bound<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        let table = self.within((Bound::Included(start), end));
        let is_within = |key: &[u8]| RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), key);
        let rest = match self.checkpointed.open(self.file, self.table) {
            Some(mut unchanged) => unchanged.scan(start, |key, stored| {
                if !is_within(key) {
                    return ControlFlow::Break(());
                }
                if table.hides(key) { ControlFlow::Continue(()) } else { visit(key, stored) }
            }),
            None => ControlFlow::Continue(start.to_vec()),
        };
        match rest {
            ControlFlow::Continue(rest) if is_within(&rest) => {
                let bounds = (Bound::Included(&rest[..]), end);
                self.scan(BlockReader::new(None, self.file), bounds, false, visit)
            }
            _ => Ok(()),
        }
    }

    /// Visits the values of these keys, until `visit` breaks. Returns false at the first missing row.
    pub(crate) fn get_many<'k>(
        self,
        mut values: BlockReader<'_>,
        buffer: &BufferedRows,
        mut keys: impl ExactSizeIterator<Item = &'k [u8]>,
        visit: VisitValue<'_>,
    ) -> Result<bool, StorageError> {
        let mut stepper = Stepper { rows: self.rows, cursor: None, backoff: 0, searches: 0 };
        let mut bypass = Bypass::new(self);
        let first_buffered = buffer.first();
        let mut is_first = true;
        let mut flow = ControlFlow::Continue(());
        while flow.is_continue()
            && let Some(key) = keys.next()
        {
            if first_buffered.is_some_and(|first| first <= key)
                && let Some(written) = buffer.get(key)
            {
                let Some(value) = written else { return Ok(false) };
                flow = visit(value);
                continue;
            }
            if self.hides(key) {
                return Ok(false);
            }
            let from_redb;
            let stored = match bypass.get(key) {
                Some(stored) => stored,
                None => {
                    let misses = self.file.cache_misses();
                    let Some(found) = stepper.get(key)? else { return Ok(false) };
                    bypass.sample(self.file.cache_misses() > misses);
                    from_redb = found;
                    from_redb.value()
                }
            };
            if std::mem::take(&mut is_first) {
                values.expect(keys.len(), stored);
            }
            flow = visit(values.value(stored)?);
        }
        Ok(true)
    }
}

/// Looks up keys in redb by advancing a cursor if the next row matches, and by searching otherwise. Opening a
/// cursor costs two searches, so misses back off exponentially.
struct Stepper<'a> {
    rows: &'a Rows,
    cursor: Option<redb::Range<'a, &'static [u8], &'static [u8]>>,
    backoff: u32,
    /// The searches that are left before the cursor is tried again.
    searches: u32,
}

impl<'a> Stepper<'a> {
    fn get(&mut self, key: &[u8]) -> Result<Option<AccessGuard<'a, &'static [u8]>>, StorageError> {
        if let Some(value) = self.step(key)? {
            self.backoff = 0;
            return Ok(Some(value));
        }
        if self.cursor.take().is_some() {
            self.backoff = (2 * self.backoff + 1).min(MAX_SEARCHES);
            self.searches = self.backoff;
        }
        if self.searches > 0 {
            self.searches -= 1;
            return ReadableTable::get(self.rows, key).map_err(failed);
        }
        self.cursor = Some(ReadableTable::range(self.rows, key..).map_err(failed)?);
        self.step(key)
    }

    /// Advances the cursor, and returns the value if its row has this key.
    fn step(&mut self, key: &[u8]) -> Result<Option<AccessGuard<'a, &'static [u8]>>, StorageError> {
        let Some(row) = self.cursor.as_mut().and_then(Iterator::next) else { return Ok(None) };
        let (found, value) = row.map_err(failed)?;
        Ok((found.value() == key).then_some(value))
    }
}

/// Looks up keys without redb while they miss its cache, as the keys of a list do if they were written in random
/// order. It leaves a sample of the keys to redb, so that the cache still fills with rows that are listed often.
struct Bypass<'a> {
    rows: FileRows<'a>,
    unchanged: Option<UnchangedRows<'a>>,
    phase: Phase,
}

enum Phase {
    /// redb has served `rows` keys, of which `misses` have missed its cache.
    Sampling {
        rows: u32,
        misses: u32,
    },
    Bypassing {
        left: u32,
    },
}

impl<'a> Bypass<'a> {
    const NEW_SAMPLE: Phase = Phase::Sampling { rows: 0, misses: 0 };

    fn new(rows: FileRows<'a>) -> Self {
        Self { rows, unchanged: None, phase: Self::NEW_SAMPLE }
    }

    /// The bytes that a row stores. Returns `None` if the caller must ask redb.
    fn get(&mut self, key: &[u8]) -> Option<&[u8]> {
        let Phase::Bypassing { left } = self.phase else { return None };
        self.phase = if left > 1 { Phase::Bypassing { left: left - 1 } } else { Self::NEW_SAMPLE };
        self.unchanged.as_mut()?.get(key)
    }

    /// Records that redb has served a key.
    fn sample(&mut self, has_missed: bool) {
        let Phase::Sampling { rows, misses } = &mut self.phase else { return };
        *rows += 1;
        *misses += u32::from(has_missed);
        if *misses == limits::DIRECT_READ_SAMPLE_MISSES {
            let FileRows { table, file, checkpointed, .. } = self.rows;
            self.unchanged = self.unchanged.take().or_else(|| checkpointed.open(file, table));
            self.phase = Phase::Bypassing { left: limits::DIRECT_READ_ROWS };
        } else if *rows == limits::DIRECT_READ_SAMPLE_ROWS {
            self.phase = Self::NEW_SAMPLE;
        }
    }
}
