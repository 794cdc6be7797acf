//! Spilled writes to one table, sorted by key and split into chunks.
//!
//! A chunk is a leaf. The value of each of its rows begins with a number: twice the entry that wrote the row,
//! plus one for a put.

use std::ops::{Add, Bound, RangeBounds};

use bytes::Bytes;
use parking_lot::Mutex;

use super::chunk_store::{ChunkStore, Place};
use crate::state::derived::{Change, Leaf, Part};
use crate::state::pending::layers::Write;
use crate::state::pending::table_writes::Written;
use crate::{StorageError, limits};

pub(super) type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Lower in this crate's tests, so that their runs have several chunks.
const CHUNK_BYTES: usize = if cfg!(test) { 0 } else { limits::SPILL_CHUNK_BYTES };
const CHUNK_ROWS: usize = if cfg!(test) { 3 } else { limits::SPILL_CHUNK_ROWS };

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub rows: usize,
    pub deleted_rows: usize,
    /// The size of all keys and values, and of those that are put.
    pub bytes: usize,
    pub put_bytes: usize,
}

impl Counts {
    pub fn of(key: &[u8], value: Option<&[u8]>) -> Self {
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        let put_bytes = if value.is_some() { bytes } else { 0 };
        Self { rows: 1, deleted_rows: usize::from(value.is_none()), bytes, put_bytes }
    }
}

impl Add for Counts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            rows: self.rows + other.rows,
            deleted_rows: self.deleted_rows + other.deleted_rows,
            bytes: self.bytes + other.bytes,
            put_bytes: self.put_bytes + other.put_bytes,
        }
    }
}

#[derive(Clone)]
pub(crate) struct SpilledRow {
    chunk: Leaf,
    at: usize,
}

impl SpilledRow {
    pub fn entry(&self) -> u64 {
        decode(self.chunk.value(self.at)).0
    }
}

impl Write for SpilledRow {
    fn key(&self) -> &[u8] {
        self.chunk.key(self.at)
    }

    fn value(&self) -> Option<&[u8]> {
        decode(self.chunk.value(self.at)).1
    }
}

#[derive(Default)]
pub(super) struct Run {
    /// Each with its first key.
    chunks: Vec<(Box<[u8]>, Place)>,
    last_key: Box<[u8]>,
    first_entry: u64,
    /// The writes of this entry and of later ones were rolled back.
    hidden_from: Option<u64>,
    pub counts: Counts,
    pub is_hashed: bool,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// The chunk that was read last, and its position.
    chunk: Option<(usize, Leaf)>,
    reads: usize,
}

impl Run {
    /// A run continues only with the entry that began it, so that a rollback of that entry drops all of it.
    pub fn continues_with(&self, rows: &[(Bytes, Written)]) -> bool {
        !self.is_hashed
            && self.hidden_from.is_none()
            && rows[0].0[..] > *self.last_key
            && rows.iter().all(|(_, written)| written.entry == self.first_entry)
    }

    /// There must be rows.
    pub fn extend(&mut self, mut rows: &[(Bytes, Written)], mut store: impl FnMut(&Leaf) -> Place) {
        self.first_entry = rows.iter().map(|(_, written)| written.entry).min().unwrap_or_default();
        self.last_key = rows[rows.len() - 1].0[..].into();
        let (mut values, mut spans) = (Vec::new(), Vec::new());
        while !rows.is_empty() {
            let mut key_bytes = 0;
            for (key, Written { value, entry }) in rows {
                if spans.len() >= CHUNK_ROWS && key_bytes + values.len() > CHUNK_BYTES {
                    break;
                }
                let start = values.len();
                values.extend_from_slice(&(2 * entry + u64::from(value.is_some())).to_le_bytes());
                values.extend_from_slice(value.as_deref().unwrap_or_default());
                spans.push(start..values.len());
                key_bytes += key.len();
                self.counts = self.counts + Counts::of(key, value.as_deref());
            }
            let parts = rows.iter().zip(spans.drain(..));
            let parts = Vec::from_iter(parts.map(|((key, _), span)| Part::Row(key, &values[span])));
            self.chunks.push((rows[0].0[..].into(), store(&Leaf::new(&parts))));
            rows = &rows[parts.len()..];
            values.clear();
        }
    }

    /// Hides the writes of an entry and of later ones. Returns whether any are left.
    pub fn keep_before(&mut self, entry: u64) -> bool {
        self.hidden_from = Some(self.hidden_from.map_or(entry, |earlier| earlier.min(entry)));
        self.first_entry < entry
    }

    /// Whether searching it has cost more than reading it once.
    pub fn is_searched_often(&mut self) -> bool {
        self.cache.get_mut().reads > 2 * self.chunks.len()
    }

    pub fn get(&self, key: &[u8], store: &ChunkStore) -> Result<Option<SpilledRow>, StorageError> {
        if *key > *self.last_key {
            return Ok(None);
        }
        let Some(position) = self.chunks_through(key).checked_sub(1) else { return Ok(None) };
        let chunk = self.chunk(position, store)?;
        let row = chunk.find(key).ok().map(|at| SpilledRow { chunk, at });
        Ok(row.filter(|row| self.shows(row.entry())))
    }

    pub fn rows<'a>(
        &'a self,
        bounds: Bounds<'a>,
        reverse: bool,
        store: &'a ChunkStore,
    ) -> impl Iterator<Item = Result<SpilledRow, StorageError>> + 'a {
        let (start, end) = (key_of(bounds.0), key_of(bounds.1));
        let first = match start {
            Some(start) if *start > *self.last_key => self.chunks.len(),
            Some(start) => self.chunks_through(start).saturating_sub(1),
            None => 0,
        };
        let positions = first..end.map_or(self.chunks.len(), |end| self.chunks_through(end));
        in_order(positions, reverse).flat_map(move |position| {
            let (chunk, error) = match self.chunk(position, store) {
                Ok(chunk) => (chunk, None),
                Err(error) => (Leaf::default(), Some(Err(error))),
            };
            let from = start.map_or(0, |start| chunk.find(start).unwrap_or_else(|at| at));
            let to =
                end.map_or(chunk.len(), |end| chunk.find(end).map_or_else(|at| at, |at| at + 1));
            let rows =
                in_order(from..to, reverse).map(move |at| SpilledRow { chunk: chunk.clone(), at });
            let is_wanted = move |row: &SpilledRow| {
                RangeBounds::<[u8]>::contains(&bounds, row.key()) && self.shows(row.entry())
            };
            rows.filter(is_wanted).map(Ok).chain(error)
        })
    }

    pub fn visit_chunks(
        &self,
        store: &ChunkStore,
        mut visit: impl FnMut(&[Change<'_>]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        for (_, place) in &self.chunks {
            let chunk = store.get(place)?;
            let rows = (0..chunk.len()).filter_map(|at| {
                let (entry, value) = decode(chunk.value(at));
                self.shows(entry).then(|| (chunk.key(at), value))
            });
            visit(&Vec::from_iter(rows))?;
        }
        Ok(())
    }

    fn shows(&self, entry: u64) -> bool {
        self.hidden_from.is_none_or(|hidden| entry < hidden)
    }

    /// The number of chunks that begin at or before a key.
    fn chunks_through(&self, key: &[u8]) -> usize {
        self.chunks.partition_point(|(first, _)| **first <= *key)
    }

    fn chunk(&self, position: usize, store: &ChunkStore) -> Result<Leaf, StorageError> {
        let mut cache = self.cache.lock();
        if let Some((_, chunk)) = cache.chunk.as_ref().filter(|(cached, _)| *cached == position) {
            return Ok(chunk.clone());
        }
        let chunk = store.get(&self.chunks[position].1)?;
        *cache = Cache { chunk: Some((position, chunk.clone())), reads: cache.reads + 1 };
        Ok(chunk)
    }
}

/// The entry and the value of a row.
fn decode(stored: &[u8]) -> (u64, Option<&[u8]>) {
    let Some((number, value)) = stored.split_first_chunk() else {
        unreachable!("every spilled row has its number");
    };
    let number = u64::from_le_bytes(*number);
    (number / 2, (number % 2 == 1).then_some(value))
}

fn key_of(bound: Bound<&[u8]>) -> Option<&[u8]> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

fn in_order(mut positions: std::ops::Range<usize>, reverse: bool) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || if reverse { positions.next_back() } else { positions.next() })
}
