//! Durable rows that are committed, but not yet in the state file.
//!
//! A redb transaction costs as much as hundreds of rows. Small batches are therefore buffered in
//! memory, and flushed together when the buffer is full, when a large batch arrives, or on persist.
//! Views layer them over the file's rows.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use instar_env::tunable;

use super::overlay::Writes;
use crate::limits;
use crate::tables::TableId;

/// Lower in this crate's tests, so that their batches of a few rows take both paths.
const SMALL_BATCH_ROWS: usize = if cfg!(test) { 4 } else { limits::SMALL_BATCH_ROWS };

/// `[key length: u32][key][value]` in one allocation, ordered by key.
#[derive(Debug, Clone)]
struct Row(Arc<[u8]>);

const PREFIX: usize = 4;

impl Row {
    fn new(key: &[u8], value: &[u8]) -> Self {
        // Collecting an exact-size iterator allocates once.
        let length = PREFIX + key.len() + value.len();
        let mut row: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
        if let Some(bytes) = Arc::get_mut(&mut row) {
            let (prefix, rest) = bytes.split_at_mut(PREFIX);
            let (key_part, value_part) = rest.split_at_mut(key.len());
            prefix.copy_from_slice(&(key.len() as u32).to_le_bytes());
            key_part.copy_from_slice(key);
            value_part.copy_from_slice(value);
        }
        Self(row)
    }

    /// Returns the key and the value.
    fn split(&self) -> (&[u8], &[u8]) {
        let (length, rest) = self.0.split_first_chunk::<PREFIX>().unwrap_or((&[0; PREFIX], &[]));
        rest.split_at(u32::from_le_bytes(*length) as usize)
    }

    fn key(&self) -> &[u8] {
        self.split().0
    }
}

impl Borrow<[u8]> for Row {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Row {}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Row {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

/// One table's buffered rows; false marks a deletion. A clone is a snapshot, so each batch copies a
/// few dozen rows on write, at one reference count increment each.
#[derive(Clone, Default)]
pub(super) struct BufferedRows(OrdMap<Row, bool>);

impl BufferedRows {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The buffered write for a key: `Some(None)` for a deletion.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.0.get_key_value(key).map(written).map(|(_, value)| value)
    }

    /// Buffers a row, or with `None` its deletion.
    pub(super) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.0.insert(Row::new(key, value.unwrap_or_default()), value.is_some());
    }

    /// The lowest key.
    pub(super) fn first(&self) -> Option<&[u8]> {
        self.0.get_min().map(|(row, _)| row.key())
    }

    pub(super) fn rows(&self) -> impl DoubleEndedIterator<Item = (&[u8], Option<&[u8]>)> {
        self.range((Bound::Unbounded, Bound::Unbounded))
    }

    pub(super) fn range(
        &self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = (&[u8], Option<&[u8]>)> {
        self.0.range::<_, [u8]>(bounds).map(written)
    }
}

fn written<'a>((row, exists): (&'a Row, &bool)) -> (&'a [u8], Option<&'a [u8]>) {
    let (key, value) = row.split();
    (key, exists.then_some(value))
}

/// The buffered rows of all durable tables.
#[derive(Default)]
pub(super) struct WriteBuffer {
    tables: Vec<(TableId, BufferedRows)>,
    /// The number of buffered writes. A row that two batches wrote counts twice.
    rows: usize,
    /// The size of their keys and values.
    bytes: usize,
    /// The size of the rows that they put, minus that of the rows that they delete.
    growth_bytes: i64,
}

impl WriteBuffer {
    pub(super) fn table(&self, table: TableId) -> BufferedRows {
        let found = self.tables.iter().find(|(id, _)| *id == table);
        found.map(|(_, rows)| rows.clone()).unwrap_or_default()
    }

    pub(super) fn tables(&self) -> &[(TableId, BufferedRows)] {
        &self.tables
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    pub(super) fn growth_bytes(&self) -> i64 {
        self.growth_bytes
    }

    /// Whether it is time to flush. A write waits for the flush before it, so that must be short.
    pub(super) fn is_filling(&self) -> bool {
        self.rows >= tunable!(limits::WRITE_BUFFER_ROWS) / 2
            || self.bytes >= limits::WRITE_BUFFER_FLUSH_BYTES
    }

    /// Whether a batch fits in the buffer. A batch that is large enough to justify its own
    /// transaction never does.
    pub(super) fn has_room(&self, rows: usize, bytes: usize) -> bool {
        rows <= SMALL_BATCH_ROWS
            && self.rows + rows <= tunable!(limits::WRITE_BUFFER_ROWS)
            && self.bytes + bytes <= limits::WRITE_BUFFER_BYTES
    }

    /// Adds a batch's writes to durable tables. `deleted_bytes` is the size of the rows that it
    /// deletes.
    pub(super) fn add(
        &mut self,
        writes: &Writes,
        deleted_bytes: usize,
        is_durable: impl Fn(TableId) -> bool,
    ) {
        self.growth_bytes -= deleted_bytes as i64;
        for (table, rows) in &writes.tables {
            if rows.is_empty() || !is_durable(*table) {
                continue;
            }
            let at = self.tables.iter().position(|(id, _)| id == table).unwrap_or_else(|| {
                self.tables.push((*table, BufferedRows::default()));
                self.tables.len() - 1
            });
            for (key, value) in rows {
                let content = value.as_deref().unwrap_or(&[]);
                self.rows += 1;
                self.bytes += key.len() + content.len();
                self.growth_bytes += value.as_ref().map_or(0, |it| key.len() + it.len()) as i64;
                self.tables[at].1.set(key, value.as_deref());
            }
        }
    }
}
