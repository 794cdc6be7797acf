//! Committed writes to one durable table that are not yet in the redb transaction that a view reads. The view
//! layers them over the file's rows (see `write_buffer`).

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use super::layers;
use super::writes::Writes;
use crate::StorageError;
use crate::tables::Visit;

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
/// A key, and its value or `None` for a deletion.
type Written<'a> = (&'a [u8], Option<&'a [u8]>);
type Scan<'a> = &'a mut dyn FnMut(Visit<'_>) -> Result<(), StorageError>;

const ALL: Bounds<'_> = (Bound::Unbounded, Bound::Unbounded);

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

/// The rows of small batches; false marks a deletion. A clone is a snapshot, so each batch copies a
/// few dozen rows on write, at one reference count increment each.
#[derive(Clone, Default)]
pub(crate) struct RowMap(OrdMap<Row, bool>);

impl RowMap {
    /// Adds a row, or with `None` its deletion.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.0.insert(Row::new(key, value.unwrap_or_default()), value.is_some());
    }
}

fn written<'a>((row, exists): (&'a Row, &bool)) -> Written<'a> {
    let (key, value) = row.split();
    (key, exists.then_some(value))
}

/// Writes in the order of their keys.
#[derive(Clone)]
pub(crate) enum Layer {
    Small(RowMap),
    /// A large batch, and the position of the table in it.
    Batch(Arc<Writes>, usize),
}

impl Layer {
    fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        match self {
            Self::Small(rows) => Some(written(rows.0.get_key_value(key)?).1),
            Self::Batch(batch, table) => {
                let rows = &batch.tables[*table].1;
                let at = rows.binary_search_by(|(own, _)| own[..].cmp(key)).ok()?;
                Some(rows[at].1.as_deref())
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Small(rows) => rows.0.len(),
            Self::Batch(batch, table) => batch.tables[*table].1.len(),
        }
    }

    fn first(&self) -> Option<&[u8]> {
        match self {
            Self::Small(rows) => rows.0.get_min().map(|(row, _)| row.key()),
            Self::Batch(batch, table) => batch.tables[*table].1.first().map(|(key, _)| &key[..]),
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Written<'_>> {
        self.range(ALL)
    }

    fn range<'a>(
        &'a self,
        bounds: Bounds<'_>,
    ) -> Box<dyn DoubleEndedIterator<Item = Written<'a>> + 'a> {
        match self {
            Self::Small(rows) => Box::new(rows.0.range::<_, [u8]>(bounds).map(written)),
            Self::Batch(batch, table) => {
                let rows = layers::within(&batch.tables[*table].1, bounds);
                Box::new(rows.iter().map(|(key, value)| (&key[..], value.as_deref())))
            }
        }
    }
}

/// Layers, oldest first. Each hides the rows of those before it. A clone is a snapshot.
#[derive(Clone)]
pub(crate) struct BufferedRows(pub(crate) Vec<Layer>);

impl BufferedRows {
    /// The newest write for a key: `Some(None)` for a deletion.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.0.iter().rev().find_map(|layer| layer.get(key))
    }

    /// Adds a row, or with `None` its deletion.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Some(Layer::Small(rows)) = self.0.last_mut() {
            return rows.set(key, value);
        }
        let mut rows = RowMap::default();
        rows.set(key, value);
        self.0.push(Layer::Small(rows));
    }

    /// The lowest key.
    pub(crate) fn first(&self) -> Option<&[u8]> {
        self.0.iter().filter_map(Layer::first).min()
    }

    /// The number of writes, including those that later writes hide.
    pub(crate) fn writes(&self) -> usize {
        self.0.iter().map(Layer::len).sum()
    }

    /// The newest write for each key.
    pub(crate) fn rows(&self) -> BTreeMap<&[u8], Option<&[u8]>> {
        let mut newest = BTreeMap::new();
        for layer in &self.0 {
            newest.extend(layer.rows());
        }
        newest
    }

    /// Scans a range with these writes over the rows of `file`.
    pub(crate) fn scan(
        &self,
        bounds: Bounds<'_>,
        reverse: bool,
        file: Scan<'_>,
        visit: Visit<'_>,
    ) -> Result<(), StorageError> {
        scan(&self.0, bounds, reverse, file, visit)
    }
}

fn scan(
    stack: &[Layer],
    bounds: Bounds<'_>,
    reverse: bool,
    file: Scan<'_>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let Some((newest, older)) = stack.split_last() else { return file(visit) };
    let below = |visit: Visit<'_>| scan(older, bounds, reverse, file, visit);
    layers::scan(newest.range(bounds), reverse, below, visit)
}
