//! The writes of a whole batch, between its overlay and its commit.

use std::sync::Arc;

use bytes::Bytes;

use super::spill::{Counts, Spilled};
use crate::StorageError;
use crate::state::derived::{Change, DerivedTable};
use crate::tables::TableId;

#[derive(Clone)]
pub struct Writes {
    /// Every table, with the rows that are in memory. They are newer than the spilled ones.
    pub(crate) tables: Vec<(TableId, Vec<(Bytes, Option<Bytes>)>)>,
    pub(crate) spilled: Option<Arc<Spilled>>,
    /// The applied index of the view that the batch started from.
    pub(crate) base_index: u64,
}

impl Writes {
    /// Whether some rows are not in memory, because the batch has deleted very many.
    pub fn has_spilled(&self) -> bool {
        self.spilled.is_some()
    }

    pub fn tables(&self) -> impl Iterator<Item = TableId> {
        self.tables.iter().map(|(table, _)| *table)
    }

    /// Visits the key and the value of each write to a table, oldest first. The value is `None` for a deletion.
    /// Only a batch that has spilled can have several writes to a key.
    pub fn visit(
        &self,
        table: TableId,
        mut visit: impl FnMut(&[u8], Option<&[u8]>),
    ) -> Result<(), StorageError> {
        self.visit_spilled(table, |part| part.iter().for_each(|(key, value)| visit(key, *value)))?;
        self.in_memory(table).for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    /// The number of writes.
    pub fn rows(&self) -> usize {
        self.tables().map(|table| self.counts(table).rows).sum()
    }

    /// The total size of keys and values.
    pub fn bytes(&self) -> usize {
        self.tables().map(|table| self.counts(table).bytes).sum()
    }

    pub(crate) fn counts(&self, table: TableId) -> Counts {
        let spilled = self.spilled.as_ref().map(|it| it.counts(table)).unwrap_or_default();
        self.in_memory(table).fold(spilled, |sum, (key, value)| sum + Counts::of(key, value))
    }

    /// Applies the writes to a derived table, which take it from one revision to another.
    pub(crate) fn apply_to(
        &self,
        table: TableId,
        derived: &mut DerivedTable,
        (before, after): (u64, u64),
        is_packed: impl FnOnce() -> bool,
    ) -> Result<(), StorageError> {
        let rows = self.in_memory(table);
        if self.spilled.as_ref().is_some_and(|it| it.has(table)) {
            let is_packed = is_packed();
            self.visit_spilled(table, |part| derived.write_part(part, after, is_packed))?;
            derived.write_part(&Vec::from_iter(rows), after, is_packed);
        } else if rows.len() > 0 {
            derived.write(rows, before, after);
        }
        Ok(())
    }

    /// Visits the spilled writes to a table in sorted parts, oldest first.
    fn visit_spilled(
        &self,
        table: TableId,
        mut visit: impl FnMut(&[Change<'_>]),
    ) -> Result<(), StorageError> {
        let Some(spilled) = &self.spilled else { return Ok(()) };
        spilled.visit_parts(table, |part| {
            visit(part);
            Ok(())
        })
    }

    fn in_memory(&self, table: TableId) -> impl ExactSizeIterator<Item = Change<'_>> + Clone {
        let rows =
            self.tables.iter().find(|(id, _)| *id == table).map_or(&[][..], |(_, rows)| rows);
        rows.iter().map(|(key, value)| (&key[..], value.as_deref()))
    }
}
