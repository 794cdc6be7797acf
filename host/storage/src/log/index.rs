//! The in-memory index from log indices to file locations.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// The location and checksum of an entry in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    pub offset: u64,
    pub bytes: u32,
    checksum: u32,
}

impl Row {
    pub fn new(offset: u64, row: &[u8]) -> Self {
        Self { offset, bytes: row.len() as u32, checksum: checksum(row) }
    }

    pub fn is(&self, row: &[u8]) -> bool {
        self.bytes as usize == row.len() && self.checksum == checksum(row)
    }
}

fn checksum(row: &[u8]) -> u32 {
    xxh3_64(row) as u32
}

/// The locations of a contiguous range of entries, oldest first.
#[derive(Debug, Clone, Default)]
pub struct Index {
    /// The index of the first entry, or of the next one if the log is empty.
    first: u64,
    rows: VecDeque<Row>,
    purged: Option<u64>,
    /// Entries before this index were in segments that have been reused. They must all be purged.
    missing_before: u64,
}

/// An entry that does not directly follow the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub index: u64,
    pub expected: u64,
}

impl Index {
    /// An index for a replay that starts at a segment whose predecessors may have been reused.
    pub fn starting_at(next_index: u64) -> Self {
        Self { first: next_index, missing_before: next_index, ..Self::default() }
    }

    pub fn next_index(&self) -> u64 {
        self.first + self.rows.len() as u64
    }

    pub fn last_index(&self) -> Option<u64> {
        (!self.rows.is_empty()).then(|| self.next_index() - 1)
    }

    pub fn truncate(&mut self, from: u64) {
        self.rows.truncate(from.saturating_sub(self.first) as usize);
        self.missing_before = self.missing_before.min(from);
        if self.rows.is_empty() && self.first > from {
            self.first = from;
        }
    }

    /// Checks that `entries` are contiguous with the log after the truncation.
    pub fn check(&self, truncate_from: Option<u64>, entries: &[(u64, Bytes)]) -> Result<(), Gap> {
        let Some((first, _)) = entries.first() else { return Ok(()) };
        let next = truncate_from.map_or(self.next_index(), |from| from.min(self.next_index()));
        let next = if self.begins_anywhere() { *first } else { next };
        let gap = (next..).zip(entries).find(|(expected, (index, _))| index != expected);
        gap.map_or(Ok(()), |(expected, (index, _))| Err(Gap { index: *index, expected }))
    }

    /// Whether the log is empty and was never purged, so that it can start at any index.
    fn begins_anywhere(&self) -> bool {
        self.rows.is_empty() && self.purged.is_none() && self.missing_before == 0
    }

    pub fn append(&mut self, index: u64, row: Row) -> Result<(), Gap> {
        if self.begins_anywhere() {
            self.first = index;
        }
        let expected = self.next_index();
        if index != expected {
            return Err(Gap { index, expected });
        }
        self.rows.push_back(row);
        Ok(())
    }

    pub fn purge(&mut self, through: u64) {
        let next = through.saturating_add(1);
        let dropped = next.saturating_sub(self.first).min(self.rows.len() as u64);
        self.rows.drain(..dropped as usize);
        self.first += dropped;
        if self.rows.is_empty() {
            self.first = self.first.max(next);
        }
        self.purged = self.purged.max(Some(through));
    }

    /// The first entry that is neither present nor purged.
    pub fn missing(&self) -> Option<u64> {
        let needed = self.purged.map_or(0, |purged| purged.saturating_add(1));
        (self.missing_before > needed).then_some(needed)
    }

    /// The entries of a range, up to about `max_bytes`; at least one if the range has any.
    pub fn rows(&self, range: Range<u64>, max_bytes: usize) -> Vec<(u64, Row)> {
        let start = range.start.max(self.first);
        let count = range.end.min(self.next_index()).saturating_sub(start);
        let skipped = start - self.first;
        let mut bytes = 0;
        let rows = self.rows.iter().skip(skipped as usize).take(count as usize).take_while(|row| {
            let room = bytes == 0 || bytes < max_bytes;
            bytes += row.bytes as usize;
            room
        });
        rows.zip(start..).map(|(row, index)| (index, *row)).collect()
    }

    /// The index and size of every entry.
    pub fn sizes(&self) -> impl Iterator<Item = (u64, u64)> {
        self.rows.iter().zip(self.first..).map(|(row, index)| (index, u64::from(row.bytes)))
    }

    pub fn has(&self, index: u64) -> bool {
        (self.first..self.next_index()).contains(&index)
    }
}
