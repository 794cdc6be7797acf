//! Tables of rows, as a state machine sees them.

use std::ops::{Bound, ControlFlow};

use crate::StorageError;

pub type TableId = u32;

/// Where a table is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableKind {
    /// On disk and in snapshots.
    Durable,
    /// In memory; loaded from a saved copy, or else rebuilt from the durable tables.
    Derived,
}

/// The declaration of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSpec {
    pub id: TableId,
    pub name: String,
    pub kind: TableKind,
}

/// The number of rows that a range had at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PastCount {
    pub revision: u64,
    pub rows: u64,
}

/// Asks for the CRC-32C of the keys and values with which a range begins. No further row is added once
/// either limit is reached.
#[derive(Debug, Clone, Copy)]
pub struct ChecksumRequest<'a> {
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub rows: u32,
    pub bytes: u32,
}

impl ChecksumRequest<'_> {
    /// Serves it by reading each value.
    pub(crate) fn by_scan(
        &self,
        tables: &(impl Tables + ?Sized),
        table: TableId,
    ) -> Result<Checksum, StorageError> {
        let mut checksum = Checksum::default();
        tables.scan(table, self.start, self.end, false, &mut |key, value| {
            checksum.begin_row(key, self)?;
            checksum.add(value);
            ControlFlow::Continue(())
        })?;
        Ok(checksum)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checksum {
    pub crc: u32,
    pub rows: u32,
    pub bytes: u64,
    /// The key of the range's first row that it does not cover.
    pub next: Option<Vec<u8>>,
}

impl Checksum {
    /// Adds a row's key, or breaks if the row is beyond the limits.
    pub(crate) fn begin_row(
        &mut self,
        key: &[u8],
        limits: &ChecksumRequest<'_>,
    ) -> ControlFlow<()> {
        if self.rows >= limits.rows || self.bytes >= u64::from(limits.bytes) {
            self.next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        self.rows += 1;
        self.add(key);
        ControlFlow::Continue(())
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len() as u64;
    }

    /// What some bytes contribute to a CRC, compared with as many zeros.
    pub(crate) fn part_of(bytes: &[u8]) -> u32 {
        !crc32c::crc32c_append(u32::MAX, bytes)
    }

    /// Like `add`, for bytes of which only the length and `part_of` are known. A CRC is linear, and the
    /// CPU hashes zeros faster than the library combines two CRCs.
    pub(crate) fn add_part(&mut self, part: u32, mut length: usize) {
        static ZEROS: [u8; 8 << 10] = [0; _];
        while length > 0 {
            let zeros = length.min(ZEROS.len());
            self.add(&ZEROS[..zeros]);
            length -= zeros;
        }
        self.crc ^= part;
    }
}

/// The bounds of a range as the WIT interface defines it; `None` if the range is empty or inverted.
pub fn bounds<'a>(start: &'a [u8], end: &'a [u8]) -> Option<(Bound<&'a [u8]>, Bound<&'a [u8]>)> {
    if end.is_empty() {
        return Some((Bound::Included(start), Bound::Unbounded));
    }
    (start < end).then_some((Bound::Included(start), Bound::Excluded(end)))
}

/// A row visitor. It returns whether to continue.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Read access to a consistent set of tables.
pub trait Tables {
    /// Visits the value of a key. Returns false if the row does not exist.
    fn get(
        &self,
        table: TableId,
        key: &[u8],
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, StorageError>;

    /// Visits the rows from `start` (empty: the first) to `end` (exclusive; empty: unbounded), in
    /// descending order if `reverse` is set. An inverted range has no rows.
    fn scan(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        reverse: bool,
        visit: Visit<'_>,
    ) -> Result<(), StorageError>;

    /// Counts the rows of a range, with bounds as in `scan`.
    fn count(&self, table: TableId, start: &[u8], end: &[u8]) -> Result<u64, StorageError> {
        self.count_up_to(table, start, end, u64::MAX)
    }

    /// Like `count`, but may return any number above `limit` if there are more rows than that.
    fn count_up_to(
        &self,
        table: TableId,
        start: &[u8],
        end: &[u8],
        limit: u64,
    ) -> Result<u64, StorageError> {
        let mut count = 0;
        self.scan(table, start, end, false, &mut |_, _| {
            count += 1;
            if count > limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(count)
    }

    fn checksum(
        &self,
        table: TableId,
        request: &ChecksumRequest<'_>,
    ) -> Result<Checksum, StorageError> {
        request.by_scan(self, table)
    }

    /// Counts a range of a derived table as it was at `revision`. If that revision is inside a
    /// batch or too old, the count is for the nearest later one that is known.
    ///
    /// Members differ in what they know, so only a view answers, and no replicated result may
    /// depend on the answer.
    fn count_at(
        &self,
        _table: TableId,
        _start: &[u8],
        _end: &[u8],
        _revision: u64,
    ) -> Result<Option<PastCount>, StorageError> {
        Ok(None)
    }

    /// Visits the values of concatenated fixed-length keys, until `visit` breaks. Returns false at
    /// the first missing row.
    fn get_many(
        &self,
        table: TableId,
        keys: &[u8],
        key_length: usize,
        visit: VisitValue<'_>,
    ) -> Result<bool, StorageError> {
        get_each(self, table, keys.chunks_exact(key_length.max(1)), visit)
    }

    /// The table's kind; `None` if the table does not exist.
    fn kind(&self, table: TableId) -> Option<TableKind>;
}

/// A callback that receives a value, and decides whether to continue.
pub type VisitValue<'a> = &'a mut dyn FnMut(&[u8]) -> ControlFlow<()>;

/// [`Tables::get_many`] with one search per key.
pub(crate) fn get_each<'a>(
    tables: &(impl Tables + ?Sized),
    table: TableId,
    keys: impl Iterator<Item = &'a [u8]>,
    visit: VisitValue<'_>,
) -> Result<bool, StorageError> {
    for key in keys {
        let mut flow = ControlFlow::Continue(());
        let found = tables.get(table, key, &mut |value| flow = visit(value))?;
        if !found || flow.is_break() {
            return Ok(found);
        }
    }
    Ok(true)
}
