//! The rows that an overlay has moved out of memory, so that a delete of any size takes little.
//!
//! A *spill* adds all rows that the overlay holds to sorted *runs* (`run`), which consist of compressed chunks
//! in a temporary file (`chunk_store`). A large delete writes its tables in ascending order, and so extends
//! one run per table.
//!
//! Invariants:
//! - A row in the overlay's memory is newer than any spilled row of its key, and a row of a later run is newer
//!   than that of an earlier run.
//! - When rows are spilled depends on the batch, so it changes no result.

mod chunk_store;
pub(crate) mod row_pages;
mod run;

use std::collections::HashSet;
use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use self::chunk_store::ChunkStore;
use self::run::{Bounds, Run};
pub(crate) use self::run::{Counts, SpilledRow};
use super::layers::Write;
use super::table_writes::Written;
use crate::state::derived::Change;
use crate::tables::TableId;
use crate::{DiskBudget, StorageError};

#[derive(Default)]
pub(crate) struct Spilled {
    tables: Vec<(TableId, Table)>,
    store: ChunkStore,
}

#[derive(Default)]
struct Table {
    /// Oldest first.
    runs: Vec<Run>,
    /// The hashes of the keys in the runs that are `is_hashed`.
    hashes: HashSet<u64>,
}

impl Spilled {
    pub(crate) fn is_empty(&self) -> bool {
        self.tables.iter().all(|(_, table)| table.runs.is_empty())
    }

    /// Whether a table has any spilled row.
    pub(crate) fn has(&self, table: TableId) -> bool {
        !self.runs(table).is_empty()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = TableId> {
        self.tables.iter().map(|(id, _)| *id).filter(|id| self.has(*id))
    }

    /// An upper bound: it includes rows that were replaced, and some that were rolled back.
    pub(crate) fn counts(&self, table: TableId) -> Counts {
        self.runs(table).iter().fold(Counts::default(), |sum, run| sum + run.counts)
    }

    /// The keys must ascend.
    pub(crate) fn add(&mut self, table: TableId, rows: &[(Bytes, Written)], budget: &DiskBudget) {
        if rows.is_empty() {
            return;
        }
        let at = self.tables.iter().position(|(id, _)| *id == table).unwrap_or_else(|| {
            self.tables.push((table, Table::default()));
            self.tables.len() - 1
        });
        let runs = &mut self.tables[at].1.runs;
        let mut run = runs.pop_if(|run| run.continues_with(rows)).unwrap_or_default();
        run.extend(rows, |chunk| self.store.put(chunk, budget));
        runs.push(run);
    }

    /// Forgets the writes of an entry and of later ones.
    pub(crate) fn remove_from_entry(&mut self, entry: u64) {
        for (_, table) in &mut self.tables {
            table.runs.retain_mut(|run| run.keep_before(entry));
        }
    }

    pub(crate) fn get(
        &self,
        table: TableId,
        key: &[u8],
    ) -> Result<Option<SpilledRow>, StorageError> {
        let Some(Table { runs, hashes }) = self.table(table) else { return Ok(None) };
        let is_hashed = !hashes.is_empty() && hashes.contains(&xxh3_64(key));
        for run in runs.iter().rev().filter(|run| is_hashed || !run.is_hashed) {
            if let Some(row) = run.get(key, &self.store)? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Hashes the keys of the runs that `get` has had to search often. If a delete writes a table in no order,
    /// as it does with the keys of many leases, each lookup would otherwise read a chunk of every run.
    pub(crate) fn hash_searched_runs(&mut self, table: TableId) -> Result<(), StorageError> {
        let Some((_, Table { runs, hashes })) = self.tables.iter_mut().find(|(id, _)| *id == table)
        else {
            return Ok(());
        };
        for run in runs.iter_mut().filter(|run| !run.is_hashed) {
            if run.is_searched_often() {
                for row in run.rows((Bound::Unbounded, Bound::Unbounded), false, &self.store) {
                    hashes.insert(xxh3_64(row?.key()));
                }
                run.is_hashed = true;
            }
        }
        Ok(())
    }

    /// The newest write of each key in a range.
    pub(crate) fn rows<'a>(
        &'a self,
        table: TableId,
        bounds: Bounds<'a>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<SpilledRow, StorageError>> + 'a {
        let runs = self.runs(table).iter().rev();
        let mut runs =
            Vec::from_iter(runs.map(|run| run.rows(bounds, reverse, &self.store).peekable()));
        std::iter::from_fn(move || {
            runs.retain_mut(|rows| rows.peek().is_some());
            let heads = runs.iter_mut().filter_map(|rows| rows.peek());
            // Of equal keys this takes the first, which is the newest. An error comes before any row.
            let next = heads.min_by(|one, other| match (one, other) {
                (Ok(one), Ok(other)) if reverse => other.key().cmp(one.key()),
                (Ok(one), Ok(other)) => one.key().cmp(other.key()),
                _ => one.is_ok().cmp(&other.is_ok()),
            });
            let next = next?.clone();
            for rows in &mut runs {
                rows.next_if(|row| {
                    row.as_ref().ok().map(Write::key) == next.as_ref().ok().map(Write::key)
                });
            }
            Some(next)
        })
    }

    /// Visits all writes of a table in small sorted parts. A later part may write a key again.
    pub(crate) fn visit_parts(
        &self,
        table: TableId,
        mut visit: impl FnMut(&[Change<'_>]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.runs(table).iter().try_for_each(|run| run.visit_chunks(&self.store, &mut visit))
    }

    fn table(&self, table: TableId) -> Option<&Table> {
        self.tables.iter().find(|(id, _)| *id == table).map(|(_, table)| table)
    }

    fn runs(&self, table: TableId) -> &[Run] {
        self.table(table).map_or(&[], |table| &table.runs)
    }
}
