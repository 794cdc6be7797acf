//! Reads the rows of one durable table in the state file, without those that `removals` hides.

use std::ops::{Bound, ControlFlow};

use redb::{AccessGuard, ReadOnlyTable, ReadableTable, ReadableTableMetadata};

use super::blocks::BlockReader;
use super::removals::Removals;
use crate::StorageError;
use crate::state::file::database::failed;
use crate::state::file::pages::VerifiedFile;
use crate::state::pending::buffered_rows::BufferedRows;
use crate::tables::{Visit, VisitValue};

/// The maximum number of searches before the cursor is tried again.
const MAX_SEARCHES: u32 = 64;

/// A durable table in redb: byte keys and byte values.
pub(crate) type Rows = ReadOnlyTable<&'static [u8], &'static [u8]>;
type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

#[derive(Clone, Copy)]
pub(crate) struct FileRows<'a> {
    pub(crate) rows: &'a Rows,
    /// `None` if the table has no deleted rows.
    pub(crate) removals: Option<&'a Removals>,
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
        file: &VerifiedFile,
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
        let below =
            &mut |visit: Visit<'_>| self.scan(BlockReader::new(None, file), bounds, false, visit);
        buffer.scan(bounds, false, below, &mut |_, _| {
            count += 1;
            if count > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(count)
    }

    /// Looks up keys by advancing a cursor if the next row matches, and by searching otherwise. Opening
    /// a cursor costs two searches, so misses back off exponentially.
    pub(crate) fn get_stepping<'k>(
        self,
        mut values: BlockReader<'_>,
        buffer: &BufferedRows,
        mut keys: impl ExactSizeIterator<Item = &'k [u8]>,
        visit: VisitValue<'_>,
    ) -> Result<bool, StorageError> {
        let rows = self.rows;
        let mut cursor: Option<redb::Range<'_, &[u8], &[u8]>> = None;
        let mut backoff = 0;
        let mut searches = 0;
        let first_buffered = buffer.first();
        let mut flow = ControlFlow::Continue(());
        while let Some(key) = keys.next() {
            if flow.is_break() {
                break;
            }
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
            if let Some(mut range) = cursor.take() {
                if let Some(next) = range.next()
                    && let (found, value) = next.map_err(failed)?
                    && found.value() == key
                {
                    flow = visit(values.value(value.value())?);
                    cursor = Some(range);
                    backoff = 0;
                    continue;
                }
                backoff = (2 * backoff + 1).min(MAX_SEARCHES);
                searches = backoff;
            }
            if searches > 0 {
                searches -= 1;
                match rows.get(key).map_err(failed)? {
                    Some(value) => flow = visit(values.value(value.value())?),
                    None => return Ok(false),
                }
                continue;
            }
            let mut range = rows.range(key..).map_err(failed)?;
            let Some(first) = range.next() else { return Ok(false) };
            let (found, value) = first.map_err(failed)?;
            if found.value() != key {
                return Ok(false);
            }
            values.expect(keys.len(), value.value());
            flow = visit(values.value(value.value())?);
            cursor = Some(range);
        }
        Ok(true)
    }
}
