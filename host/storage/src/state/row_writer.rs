//! Writes rows to a state file, and keeps its totals and its blocks consistent with them.

use std::ops::Bound;

use bytes::Bytes;
use instar_config::limits;
use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::blocks::{BlockWriter, Marker, Packing};
use super::database::{META, failed, table_name};
use super::size::Totals;
use crate::tables::TableId;
use crate::{StateFormat, StorageError};

pub(super) const ROWS_BYTES: &str = "rows_bytes";
pub(super) const PACKING: &str = "blocks";

/// What a writer must know of a file's earlier transactions.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Contents {
    pub(crate) totals: Totals,
    /// `None` in a file of format 1.
    pub(super) packing: Option<Packing>,
}

impl Contents {
    pub(crate) fn marker(&self) -> Option<Marker> {
        self.packing.map(|packing| packing.marker)
    }
}

/// The writes of one transaction, which must not commit before `finish`.
pub(super) struct RowWriter<'t> {
    transaction: &'t WriteTransaction,
    before: Contents,
    totals: Totals,
    blocks: Option<BlockWriter<'t>>,
}

impl<'t> RowWriter<'t> {
    /// `format` is that of the applied state that the transaction belongs to.
    pub(super) fn new(
        transaction: &'t WriteTransaction,
        before: Contents,
        format: StateFormat,
    ) -> Result<Self, StorageError> {
        let packing = match (before.packing, format) {
            (None, StateFormat::V2) => {
                let is_large = before.totals.bytes >= limits::RECLAIM_MIN_BYTES;
                Some(Packing::begin(transaction, is_large)?)
            }
            (packing, _) => packing,
        };
        let blocks = packing.map(|packing| BlockWriter::new(transaction, packing));
        Ok(Self { transaction, before, totals: before.totals, blocks })
    }

    /// Writes rows of a durable table, deleting those without a value.
    pub(super) fn write<'a>(
        &mut self,
        table: TableId,
        rows: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Result<(), StorageError> {
        self.totals = self.write_named(&table_name(table), rows, self.totals)?;
        Ok(())
    }

    /// Like `write`, for keys that ascend. Of many rows, those after the table's last are appended.
    pub(super) fn write_sorted(
        &mut self,
        table: TableId,
        rows: &[(Bytes, Option<Bytes>)],
    ) -> Result<(), StorageError> {
        let mut within = rows.len();
        if rows.len() >= limits::BULK_ROWS {
            let name = table_name(table);
            let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
            let stored = self.transaction.open_table(definition).map_err(failed)?;
            let last = stored.last().map_err(failed)?;
            within =
                last.map_or(0, |(last, _)| rows.partition_point(|(key, _)| key <= last.value()));
        }
        let (within, after) = rows.split_at(within);
        self.write(table, within.iter().map(|(key, value)| (&key[..], value.as_deref())))?;
        if after.is_empty() {
            return Ok(());
        }
        self.append(
            table,
            after.iter().filter_map(|(key, value)| Some((&key[..], value.as_deref()?))),
        )
    }

    /// Like `write`, for any table. Returns `totals` with these writes applied.
    pub(super) fn write_named<'a>(
        &mut self,
        name: &str,
        rows: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
        mut totals: Totals,
    ) -> Result<Totals, StorageError> {
        let definition = TableDefinition::<&[u8], &[u8]>::new(name);
        let mut table = self.transaction.open_table(definition).map_err(failed)?;
        for (key, value) in rows {
            let before = match value {
                Some(value) => {
                    totals.add(key.len() + value.len());
                    self.store(value, |stored| table.insert(key, stored))?
                }
                None => table.remove(key),
            };
            if let Some(before) = before.map_err(failed)? {
                let value_bytes = match &mut self.blocks {
                    Some(blocks) => blocks.remove(before.value()),
                    None => before.value().len(),
                };
                totals.remove(key.len() + value_bytes);
            }
        }
        Ok(totals)
    }

    /// Appends rows, whose keys must ascend, to the end of a durable table.
    pub(super) fn append<'a>(
        &mut self,
        table: TableId,
        rows: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<(), StorageError> {
        let name = table_name(table);
        let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
        let mut table = self.transaction.open_table(definition).map_err(failed)?;
        // A cursor fills pages sequentially, without a search per row.
        let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded).map_err(failed)?;
        for (key, value) in rows {
            self.store(value, |stored| end.insert_before(key, stored))?.map_err(failed)?;
            self.totals.add(key.len() + value.len());
        }
        end.close().map_err(failed)
    }

    pub(super) fn finish(self) -> Result<Contents, StorageError> {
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
        value: &[u8],
        insert: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, StorageError> {
        let pointer = self.blocks.as_mut().map_or(Ok(None), |blocks| blocks.add(value))?;
        Ok(insert(pointer.as_ref().map_or(value, |pointer| pointer)))
    }
}
