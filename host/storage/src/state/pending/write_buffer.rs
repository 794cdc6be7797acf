//! Durable rows that are committed, but not yet in the state file.
//!
//! A redb transaction costs as much as writing hundreds of rows. Small batches are therefore buffered in
//! memory, and flushed together when the buffer is full, when a large batch arrives, or on persist. A flush
//! *seals* the buffered rows: it hands them to a queued transaction, and keeps them in the buffer until that
//! transaction has been written. Views layer all buffered rows, sealed or not, over the file's rows.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use instar_env::tunable;

use super::buffered_rows::{BufferedRows, Layer, RowMap};
use super::spill::Counts;
use super::writes::Writes;
use crate::limits;
use crate::tables::TableId;

/// Lower in this crate's tests, so that their batches of a few rows take both paths.
const SMALL_BATCH_ROWS: usize = if cfg!(test) { 4 } else { limits::SMALL_BATCH_ROWS };

/// The buffered rows of all durable tables.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    /// Oldest first. The other fields describe only the rows that are not sealed.
    sealed: VecDeque<Sealed>,
    tables: Vec<(TableId, RowMap)>,
    /// The number of buffered writes. A row that two batches wrote counts twice.
    rows: usize,
    /// The size of their keys and values.
    bytes: usize,
    /// The size of the rows that they put, minus that of the rows that they delete.
    growth_bytes: i64,
}

/// The rows of one transaction of the file.
struct Sealed {
    /// Oldest first.
    layers: Vec<(TableId, Layer)>,
    rows: usize,
    /// Excludes the deletions of a large batch, whose size is not known yet.
    growth_bytes: i64,
    /// The applied index of that large batch, if it has deletions.
    deleted_at: Option<u64>,
}

/// The durable writes of a batch.
pub(crate) struct Batch {
    pub(crate) writes: Arc<Writes>,
    /// The positions of the durable tables whose rows are in memory.
    pub(crate) tables: Vec<usize>,
    pub(crate) index: u64,
    pub(crate) counts: Counts,
}

impl Batch {
    pub(crate) fn tables(&self) -> impl Iterator<Item = &(TableId, Vec<(Bytes, Option<Bytes>)>)> {
        self.tables.iter().map(|at| &self.writes.tables[*at])
    }
}

impl WriteBuffer {
    pub(crate) fn table(&self, table: TableId) -> BufferedRows {
        let sealed = self.sealed.iter().flat_map(|it| &it.layers).filter(|(id, _)| *id == table);
        let open = self.tables.iter().filter(|(id, _)| *id == table);
        let open = open.map(|(_, rows)| Layer::Small(rows.clone()));
        BufferedRows(sealed.map(|(_, layer)| layer.clone()).chain(open).collect())
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows + self.sealed.iter().map(|it| it.rows).sum::<usize>()
    }

    pub(crate) fn growth_bytes(&self) -> i64 {
        self.growth_bytes + self.sealed.iter().map(|it| it.growth_bytes).sum::<i64>()
    }

    pub(crate) fn unsealed_bytes(&self) -> usize {
        self.bytes
    }

    /// The applied index of the first batch whose deletions `growth_bytes` lacks.
    pub(crate) fn first_uncounted_deletion(&self) -> Option<u64> {
        self.sealed.iter().find_map(|it| it.deleted_at)
    }

    /// Seals the buffered rows, and a large batch after them. Returns them, oldest first.
    pub(crate) fn seal(&mut self, batch: Option<Batch>) -> Vec<(TableId, Layer)> {
        let Self { mut sealed, tables, rows, growth_bytes, .. } = std::mem::take(self);
        let layers = tables.into_iter().map(|(id, rows)| (id, Layer::Small(rows))).collect();
        let mut newest = Sealed { layers, rows, growth_bytes, deleted_at: None };
        if let Some(batch) = batch {
            for at in batch.tables {
                newest
                    .layers
                    .push((batch.writes.tables[at].0, Layer::Batch(batch.writes.clone(), at)));
            }
            newest.rows += batch.counts.rows - batch.counts.deleted_rows;
            newest.growth_bytes += batch.counts.put_bytes as i64;
            newest.deleted_at = (batch.counts.deleted_rows > 0).then_some(batch.index);
        }
        let layers = newest.layers.clone();
        sealed.push_back(newest);
        self.sealed = sealed;
        layers
    }

    /// Forgets the oldest sealed rows, which are now in the file.
    pub(crate) fn release(&mut self) {
        assert!(self.sealed.pop_front().is_some(), "a transaction had no sealed rows");
    }

    /// Whether it is time to flush.
    pub(crate) fn is_filling(&self) -> bool {
        self.rows >= tunable!(limits::WRITE_BUFFER_ROWS) / 2
            || self.bytes >= limits::WRITE_BUFFER_FLUSH_BYTES
    }

    /// Whether a batch fits in the buffer. A batch that is large enough to justify its own
    /// transaction never does.
    pub(crate) fn has_room(&self, rows: usize, bytes: usize) -> bool {
        rows <= SMALL_BATCH_ROWS
            && self.rows + rows <= tunable!(limits::WRITE_BUFFER_ROWS)
            && self.bytes + bytes <= limits::WRITE_BUFFER_BYTES
    }

    /// Adds a small batch. `deleted_bytes` is the size of the rows that it deletes.
    pub(crate) fn add(&mut self, batch: &Batch, deleted_bytes: usize) {
        self.rows += batch.counts.rows;
        self.bytes += batch.counts.bytes;
        self.growth_bytes += batch.counts.put_bytes as i64 - deleted_bytes as i64;
        for (table, rows) in batch.tables() {
            let at = self.tables.iter().position(|(id, _)| id == table).unwrap_or_else(|| {
                self.tables.push((*table, RowMap::default()));
                self.tables.len() - 1
            });
            for (key, value) in rows {
                self.tables[at].1.set(key, value.as_deref());
            }
        }
    }
}
