//! The rows that have not changed since the last checkpoint, which a read may take from the checkpoint's pages
//! without redb (`DirectReader`).
//!
//! Only a checkpoint's pages are sure to be in the file and to have checksums. For each table, the writer notes
//! the lowest key that it has written since. A state machine appends to its largest table, so nearly all of those
//! rows are below that key.
//!
//! Invariant: below that key, the checkpoint and the transaction that this describes have the same rows, with the
//! same stored bytes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::state::file::database::table_name;
use crate::state::file::pages::format::PageRef;
use crate::state::file::pages::{DirectReader, VerifiedFile};
use crate::tables::TableId;

/// The lowest key that was put or deleted in each table.
#[derive(Clone, Default)]
pub(crate) struct LowestKeys(BTreeMap<TableId, Arc<[u8]>>);

impl LowestKeys {
    pub(crate) fn note(&mut self, table: TableId, key: &[u8]) {
        if self.0.get(&table).is_none_or(|lowest| key < &lowest[..]) {
            self.0.insert(table, key.into());
        }
    }
}

/// How a transaction differs from the last checkpoint.
#[derive(Clone, Default)]
pub(crate) struct Checkpointed {
    /// The root of the checkpoint's directory of tables. `None` until this process has written a checkpoint.
    tables: Option<PageRef>,
    written: LowestKeys,
}

impl Checkpointed {
    /// For the checkpoint that was just committed to `file`.
    pub(crate) fn new(file: &VerifiedFile) -> Self {
        Self { tables: file.commit().tables, written: LowestKeys::default() }
    }

    /// Adds the writes of a later transaction.
    pub(crate) fn add(&mut self, written: &LowestKeys) {
        written.0.iter().for_each(|(table, key)| self.written.note(*table, key));
    }

    /// Returns `None` if the table cannot be read from the checkpoint.
    pub(crate) fn open<'a>(
        &'a self,
        file: &'a VerifiedFile,
        table: TableId,
    ) -> Option<UnchangedRows<'a>> {
        let reader = DirectReader::open_in(file, self.tables?, &table_name(table))?;
        Some(UnchangedRows { reader, end: self.written.0.get(&table).map(|key| &key[..]) })
    }
}

/// The rows of one table that the checkpoint has unchanged.
pub(crate) struct UnchangedRows<'a> {
    reader: DirectReader<'a>,
    /// The lowest key that may have changed, if any has.
    end: Option<&'a [u8]>,
}

impl UnchangedRows<'_> {
    /// The bytes that a row stores. Returns `None` if the caller must ask redb.
    pub(crate) fn get(&mut self, key: &[u8]) -> Option<&[u8]> {
        if self.end.is_some_and(|end| key >= end) {
            return None;
        }
        let leaf = self.reader.leaf(key)?;
        let (found, stored) = leaf.row(leaf.position(key)?)?;
        (found == key).then_some(stored)
    }

    /// Visits the keys and stored bytes of the rows from `start` on, until `visit` breaks. If it does not,
    /// returns the key from which the caller must ask redb.
    pub(crate) fn scan<B>(
        &mut self,
        start: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<B>,
    ) -> ControlFlow<B, Vec<u8>> {
        let mut next = start.to_vec();
        while self.end.is_none_or(|end| next[..] < *end)
            && let Some(leaf) = self.reader.leaf(&next)
            && let Some(first) = leaf.position(&next)
        {
            let mut last = None;
            for (key, stored) in (first..).map_while(|at| leaf.row(at)) {
                if let Some(end) = self.end.filter(|end| key >= *end) {
                    return ControlFlow::Continue(end.to_vec());
                }
                visit(key, stored)?;
                last = Some(key);
            }
            let Some(highest) = leaf.highest_key else {
                next = last.map_or(next, |last| [last, &[0]].concat());
                break;
            };
            next = [highest, &[0]].concat();
        }
        // A row that was put since the checkpoint may be in the gap after a leaf's last row.
        ControlFlow::Continue(match self.end {
            Some(end) if *end < next[..] => end.max(start).to_vec(),
            _ => next,
        })
    }
}
