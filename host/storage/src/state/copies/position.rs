//! A position between two rows of a snapshot, from which a transfer can resume.
//!
//! Invariant: a position holds all that the writer and the reader of version 4 carry from one row to the
//! next, so neither needs the earlier rows to continue.

use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::tables::TableId;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// The bytes of the snapshot before this position.
    pub(crate) offset: u64,
    pub(crate) rows: u64,
    /// The checksum of the last row, whose seed is the checksum of the row before it.
    sum: u64,
    /// The table and the key of the last row.
    pub(crate) table: TableId,
    pub(crate) key: Vec<u8>,
}

impl Position {
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Adds an encoded row to the checksum.
    pub(crate) fn chain(&mut self, row: &[u8]) {
        self.sum = xxh3_64_with_seed(row, self.sum);
    }

    /// What the checksum in the trailer begins with.
    pub(crate) fn checksum_of_rows(&self) -> Xxh3 {
        let mut sum = Xxh3::new();
        sum.update(&self.sum.to_le_bytes());
        sum
    }

    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.offset, self.rows, self.sum].map(u64::to_le_bytes);
        [numbers.as_flattened(), &self.table.to_le_bytes(), &self.key].concat()
    }

    /// Returns `None` if there are too few bytes.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        let (rows, rest) = rest.split_first_chunk()?;
        let (sum, rest) = rest.split_first_chunk()?;
        let (table, key) = rest.split_first_chunk()?;
        let [offset, rows, sum] = [*offset, *rows, *sum].map(u64::from_le_bytes);
        Some(Self { offset, rows, sum, table: u32::from_le_bytes(*table), key: key.to_vec() })
    }
}
