//! Writes rows to a state file, and keeps its totals and its blocks consistent with them.

use std::ops::Bound;

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::blocks::{BlockWriter, Marker, Packing};
use super::checkpointed::LowestKeys;
use super::value::{Row, Value};
use crate::limits;
use crate::state::file::database::{META, failed, table_name};
use crate::state::file::size::{Size, Totals};
use crate::tables::TableId;
use crate::{StateFormat, StorageError};

pub(crate) const ROWS_BYTES: &str = "rows_bytes";
pub(crate) const PACKING: &str = "blocks";

/// How many rows a cursor skips to reach the next deletion, before it searches instead. About this many rows
/// share a page.
const NEARBY_ROWS: usize = 16;
/// The work of a search for a deletion, in bytes: it rewrites a page.
pub(crate) const SEARCH_WORK_BYTES: usize = 4 << 10;
/// The work of passing or removing a row, apart from its bytes.
const ROW_WORK_BYTES: usize = 128;
/// Freeing a value's blocks reads them, and writes nothing.
const FREED_BYTES_PER_WORK_BYTE: usize = 8;

/// `BlockWriter::add`, or its variant that does not compress.
type AddToBlocks<'t> = fn(&mut BlockWriter<'t>, Value<'_>) -> Result<Option<Vec<u8>>, StorageError>;

/// What a writer must know of a file's earlier transactions.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Contents {
    pub(crate) totals: Totals,
    /// `None` in a file of format 1.
    pub(crate) packing: Option<Packing>,
}

impl Contents {
    pub(crate) fn marker(&self) -> Option<Marker> {
        self.packing.map(|packing| packing.marker)
    }

    /// What compression saves on the values of the durable tables.
    pub(crate) fn saved_bytes(&self) -> u64 {
        self.packing.and_then(|packing| packing.saved_bytes).unwrap_or(0)
    }

    /// The totals with each [`Value`] as it is encoded.
    pub(crate) fn stored_totals(&self) -> Totals {
        Totals { bytes: self.totals.bytes.saturating_sub(self.saved_bytes()), ..self.totals }
    }
}

/// The writes of one transaction, which must not commit before `finish`.
pub(crate) struct RowWriter<'t> {
    transaction: &'t WriteTransaction,
    before: Contents,
    totals: Totals,
    blocks: Option<BlockWriter<'t>>,
    /// An estimate of the pages that `remove` and `repack` have copied.
    pub(crate) rewritten_bytes: usize,
    /// The rows and records that were deleted or overwritten, before compression.
    pub(crate) freed_bytes: usize,
    /// Every method that changes a durable table must note its keys here.
    pub(crate) lowest_keys: LowestKeys,
}

impl<'t> RowWriter<'t> {
    /// `format` is that of the applied state that the transaction belongs to.
    pub(crate) fn new(
        transaction: &'t WriteTransaction,
        before: Contents,
        format: StateFormat,
    ) -> Result<Self, StorageError> {
        let is_large = before.totals.bytes >= limits::RECLAIM_MIN_BYTES;
        let mut packing = before.packing;
        if packing.is_none() && format >= StateFormat::V2 {
            packing = Some(Packing::begin(transaction, is_large)?);
        }
        if let Some(packing) = &mut packing
            && packing.saved_bytes.is_none()
            && format >= StateFormat::V3
        {
            packing.saved_bytes = Some(0);
            packing.has_unpacked_rows = is_large;
        }
        let has_crcs = format >= StateFormat::V4;
        let blocks = packing.map(|packing| BlockWriter::new(transaction, packing, has_crcs));
        Ok(Self {
            transaction,
            before,
            totals: before.totals,
            blocks,
            rewritten_bytes: 0,
            freed_bytes: 0,
            lowest_keys: LowestKeys::default(),
        })
    }

    /// Writes rows of a durable table, deleting those without a value.
    pub(crate) fn write<'a>(
        &mut self,
        table: TableId,
        rows: impl Iterator<Item = Row<'a>> + Clone,
    ) -> Result<(), StorageError> {
        if let Some(lowest) = rows.clone().map(|(key, _)| key).min() {
            self.lowest_keys.note(table, lowest);
        }
        self.totals = self.write_named(&table_name(table), rows, self.totals, BlockWriter::add)?;
        Ok(())
    }

    /// Like `write`, for a table of records that are compressed already, and not in the totals.
    pub(crate) fn write_records<'a>(
        &mut self,
        name: &str,
        rows: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Result<(), StorageError> {
        let rows = rows.map(|(key, record)| (key, record.map(Value::plain)));
        self.write_named(name, rows, Totals::default(), BlockWriter::add_unchanged).map(drop)
    }

    /// Like `write`, for keys that ascend. Those after the table's last are appended, and deletions
    /// that are close together share one search.
    pub(crate) fn write_sorted(
        &mut self,
        table: TableId,
        rows: &[Row<'_>],
    ) -> Result<(), StorageError> {
        let name = table_name(table);
        let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
        let stored = self.transaction.open_table(definition).map_err(failed)?;
        let last = stored.last().map_err(failed)?;
        let within =
            last.map_or(0, |(last, _)| rows.partition_point(|(key, _)| *key <= last.value()));
        let (within, after) = rows.split_at(within);
        let deleted = within.iter().filter(|(_, value)| value.is_none());
        drop(stored);
        self.remove(table, deleted.map(|(key, _)| *key), usize::MAX)?;
        let put = within.iter().filter(|(_, value)| value.is_some());
        self.write(table, put.copied())?;
        if after.is_empty() {
            return Ok(());
        }
        let put = after.iter().filter_map(|(key, value)| Some((*key, (*value)?)));
        self.append(table, put)
    }

    /// Deletes the rows of keys that ascend, until that has read or written about `work_bytes`. Returns
    /// the first key that is left.
    pub(crate) fn remove<'a>(
        &mut self,
        table: TableId,
        keys: impl Iterator<Item = &'a [u8]>,
        work_bytes: usize,
    ) -> Result<Option<&'a [u8]>, StorageError> {
        let mut keys = keys.peekable();
        if let Some(first) = keys.peek() {
            self.lowest_keys.note(table, first);
        }
        let name = table_name(table);
        let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
        let mut table = self.transaction.open_table(definition).map_err(failed)?;
        let mut work = 0;
        while work < work_bytes
            && let Some(&first) = keys.peek()
        {
            self.rewritten_bytes += SEARCH_WORK_BYTES;
            let mut found = Vec::new();
            let mut rows = table.range(first..).map_err(failed)?;
            let mut passed = 0;
            while passed < NEARBY_ROWS && work < work_bytes && keys.peek().is_some() {
                let Some((key, stored)) = rows.next().transpose().map_err(failed)? else {
                    keys.by_ref().for_each(drop);
                    break;
                };
                work += ROW_WORK_BYTES + stored.value().len();
                passed += 1;
                while let Some(wanted) = keys.next_if(|wanted| *wanted <= key.value()) {
                    passed = 0;
                    if wanted == key.value() {
                        let value_bytes = self.free(stored.value());
                        self.totals.remove(wanted.len() + value_bytes);
                        work += value_bytes / FREED_BYTES_PER_WORK_BYTE;
                        found.push(wanted);
                    }
                }
                if found.last() != Some(&key.value()) {
                    self.rewritten_bytes +=
                        key.value().len() + stored.value().len() + Size::ROW_BYTES as usize;
                }
            }
            drop(rows);
            // Unlike a removal of each row, this rewrites a page only once.
            if let (Some(&first), Some(&last)) = (found.first(), found.last()) {
                let mut found = found.into_iter().peekable();
                let keeps = |key: &[u8], _: &[u8]| found.next_if(|it| *it == key).is_none();
                table.retain_in(first..=last, keeps).map_err(failed)?;
            }
            work += SEARCH_WORK_BYTES;
        }
        Ok(keys.next())
    }

    /// Frees the blocks of a row that was overwritten or deleted. Returns the length of its value.
    fn free(&mut self, stored: &[u8]) -> usize {
        let bytes = self.blocks.as_mut().map_or(stored.len(), |blocks| blocks.remove(stored));
        self.freed_bytes += bytes + Size::ROW_BYTES as usize;
        bytes
    }

    /// Returns `totals` with these writes applied.
    fn write_named<'a>(
        &mut self,
        name: &str,
        rows: impl Iterator<Item = Row<'a>>,
        mut totals: Totals,
        add: AddToBlocks<'t>,
    ) -> Result<Totals, StorageError> {
        let definition = TableDefinition::<&[u8], &[u8]>::new(name);
        let mut table = self.transaction.open_table(definition).map_err(failed)?;
        for (key, value) in rows {
            let before = match value {
                Some(value) => {
                    totals.add(key.len() + value.plain_bytes());
                    self.store(value, add, |stored| table.insert(key, stored))?
                }
                None => table.remove(key),
            };
            if let Some(before) = before.map_err(failed)? {
                totals.remove(key.len() + self.free(before.value()));
            }
        }
        Ok(totals)
    }

    /// Appends rows, whose keys must ascend, to the end of a durable table.
    pub(crate) fn append<'a>(
        &mut self,
        table: TableId,
        rows: impl Iterator<Item = (&'a [u8], Value<'a>)>,
    ) -> Result<(), StorageError> {
        self.insert_at(table, Bound::Unbounded, rows)
    }

    /// Writes adjacent rows of a table again, in full pages and blocks.
    pub(crate) fn repack(
        &mut self,
        table: TableId,
        rows: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<(), StorageError> {
        let Some((first, _)) = rows.first() else { return Ok(()) };
        let freed_before = self.freed_bytes;
        self.remove(table, rows.iter().map(|(key, _)| &key[..]), usize::MAX)?;
        self.rewritten_bytes += self.freed_bytes - freed_before;
        let rows = rows.iter().map(|(key, value)| (&key[..], Value::plain(value)));
        self.insert_at(table, Bound::Excluded(first), rows)
    }

    /// Inserts ascending rows into the gap after the last row below `bound`.
    fn insert_at<'a>(
        &mut self,
        table: TableId,
        bound: Bound<&[u8]>,
        rows: impl Iterator<Item = (&'a [u8], Value<'a>)>,
    ) -> Result<(), StorageError> {
        let mut rows = rows.peekable();
        if let Some((first, _)) = rows.peek() {
            self.lowest_keys.note(table, first);
        }
        let name = table_name(table);
        let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
        let mut table = self.transaction.open_table(definition).map_err(failed)?;
        // A cursor fills pages sequentially, without a search per row.
        let mut end = table.upper_bound_mut(bound).map_err(failed)?;
        for (key, value) in rows {
            let inserted = self.store(value, BlockWriter::add, |it| end.insert_before(key, it))?;
            inserted.map_err(failed)?;
            self.totals.add(key.len() + value.plain_bytes());
        }
        end.close().map_err(failed)
    }

    pub(crate) fn finish(self) -> Result<Contents, StorageError> {
        let packing = self.blocks.map(BlockWriter::finish).transpose()?;
        let mut meta = self.transaction.open_table(META).map_err(failed)?;
        meta.insert(ROWS_BYTES, self.totals.bytes.to_le_bytes().as_slice()).map_err(failed)?;
        if let Some(packing) = packing
            && self.before.packing != Some(packing)
        {
            meta.insert(PACKING, packing.encode().as_slice()).map_err(failed)?;
        }
        Ok(Contents { totals: self.totals, packing })
    }

    /// Calls `insert` with what the row must hold: the value, or a pointer to it.
    fn store<T>(
        &mut self,
        value: Value<'_>,
        add: AddToBlocks<'t>,
        insert: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, StorageError> {
        let pointer = self.blocks.as_mut().map_or(Ok(None), |blocks| add(blocks, value))?;
        assert!(pointer.is_some() || value.plain_length.is_none(), "a compressed value in a row");
        Ok(insert(pointer.as_deref().unwrap_or(value.bytes)))
    }
}
