//! The hash of the rows between the last two compactions, which HashKV needs after they are removed.
//!
//! When HashKV names the revision of the last compaction, etcd returns the hash from before that
//! compaction. That hash covers two groups of rows:
//! - The live rows up to the previous compaction. They are still stored, so they are hashed when a
//!   client asks.
//! - All rows between the two compactions. The compaction may remove some of them, so it hashes
//!   them first, and this module stores the result.
//!
//! The `meta` row `compactionHash` holds the revisions of the two compactions and the number of
//! hashed bytes (8 bytes big-endian each), and the CRC (4 bytes). While hashing is unfinished, the
//! row key in the `key` table at which it resumes follows.
//!
//! Invariant: a compaction removes no row of the second group before that row is hashed. A state
//! machine before 1.0.2 ignores `compactionHash`, so `current` checks that the hash is still valid.

use std::ops::ControlFlow;

use crc::{CRC_32_ISCSI, Crc, Table as CrcTable};

use crate::mvcc::revision::{Revision, number};
use crate::mvcc::state::{self, State};
use crate::tables::{Checksum, KEY, META, Table, Tables, corrupt, scan_all};

pub static CASTAGNOLI: Crc<u32, CrcTable<16>> = Crc::<u32, CrcTable<16>>::new(&CRC_32_ISCSI);

const ROW_KEY: &[u8] = b"compactionHash";
/// Rows per scan.
const PAGE_ROWS: u32 = 500;
const PAGE_BYTES: u32 = 1 << 20;

/// The hash of the rows after `previous`, up to and including `revision`.
pub struct CompactionHash {
    revision: i64,
    /// The compacted revision before this compaction.
    pub previous: i64,
    bytes: u64,
    crc: u32,
    /// The key at which hashing resumes; empty when it has finished.
    next: Vec<u8>,
}

impl CompactionHash {
    /// Creates a hash that covers no rows yet.
    pub fn new(previous: i64, revision: i64) -> Self {
        let next = Revision { main: previous + 1, sub: 0 }.key().to_vec();
        CompactionHash { revision, previous, bytes: 0, crc: 0, next }
    }

    /// The hash of the last compaction. `None` if another state machine or etcd started that
    /// compaction, or removed rows before they were hashed.
    pub fn current<T: Tables>(tables: &T, state: &State) -> Option<Self> {
        let hash = tables.get(META, ROW_KEY, Self::parse)?;
        let has_all_rows = || state.compaction_pending && !state::has_compaction_cursor(tables);
        (hash.revision == state.compacted && (hash.is_finished() || has_all_rows())).then_some(hash)
    }

    pub fn is_finished(&self) -> bool {
        self.next.is_empty()
    }

    /// Hashes the rows that are left.
    pub fn complete<T: Tables>(mut self, tables: &T) -> Self {
        while !self.is_finished() {
            self.advance(tables, PAGE_ROWS, PAGE_BYTES);
        }
        self
    }

    /// Hashes the next rows, and stops after `rows` rows or `bytes` bytes.
    pub fn advance<T: Tables>(&mut self, tables: &T, rows: u32, bytes: u32) {
        let end = Revision::end_of(self.revision).tombstone_key();
        let part = checksum(tables, KEY, &self.next, &end, rows, bytes);
        self.crc = concatenate(self.crc, part.crc, part.bytes);
        self.bytes += part.bytes;
        self.next = part.next.unwrap_or_default();
    }

    /// Given the CRC of some preceding bytes, returns the CRC of those bytes followed by the hashed
    /// rows.
    pub fn after(&self, crc: u32) -> u32 {
        concatenate(crc, self.crc, self.bytes)
    }

    pub fn write<T: Tables>(&self, tables: &mut T) {
        let row = [
            &self.revision.to_be_bytes()[..],
            &self.previous.to_be_bytes(),
            &self.bytes.to_be_bytes(),
            &self.crc.to_be_bytes(),
            &self.next,
        ];
        tables.put(META, ROW_KEY, &row.concat());
    }

    fn parse(row: &[u8]) -> Self {
        let read = || {
            let (crc, next) = row.get(24..)?.split_first_chunk()?;
            Some(CompactionHash {
                revision: number(row, 0)?,
                previous: number(row, 8)?,
                bytes: number(row, 16)?.cast_unsigned(),
                crc: u32::from_be_bytes(*crc),
                next: next.to_vec(),
            })
        };
        read().unwrap_or_else(|| corrupt("the compaction hash in the meta table is too short"))
    }
}

/// Calls [`Tables::checksum`], and falls back to a scan if `tables` does not implement it.
pub fn checksum<T: Tables>(
    tables: &T,
    table: Table,
    start: &[u8],
    end: &[u8],
    rows: u32,
    bytes: u32,
) -> Checksum {
    match tables.checksum(table, start, end, rows, bytes) {
        Some(checksum) => checksum,
        None => checksum_by_scan(tables, table, start, end, rows, bytes),
    }
}

pub fn checksum_by_scan<T: Tables>(
    tables: &T,
    table: Table,
    start: &[u8],
    end: &[u8],
    mut rows: u32,
    max_bytes: u32,
) -> Checksum {
    let (mut digest, mut bytes, mut next) = (CASTAGNOLI.digest(), 0, None);
    let _ = scan_all(tables, table, start, end, rows.saturating_add(1), &mut |key, row| {
        if rows == 0 || bytes >= u64::from(max_bytes) {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        digest.update(key);
        digest.update(row);
        rows -= 1;
        bytes += (key.len() + row.len()) as u64;
        ControlFlow::Continue(())
    });
    Checksum { crc: digest.finalize(), bytes, next }
}

/// The CRC of two byte strings in sequence, from their CRCs.
///
/// A CRC is the remainder of a polynomial division, so appending a byte multiplies the first one by
/// x^8. The power is computed by repeated squaring.
pub fn concatenate(mut first: u32, second: u32, mut second_bytes: u64) -> u32 {
    let mut power = 1 << (31 - 8);
    while second_bytes > 0 {
        if second_bytes & 1 == 1 {
            first = multiply(first, power);
        }
        power = multiply(power, power);
        second_bytes >>= 1;
    }
    first ^ second
}

/// Multiplies two polynomials modulo that of the CRC. The highest bit is the coefficient of x^0.
fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        product ^= b * ((a >> bit) & 1);
        b = (b >> 1) ^ (CRC_32_ISCSI.poly.reverse_bits() * (b & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenation_matches_hashing_in_one_pass() {
        let bytes: Vec<u8> = (0..70_000u32).map(|n| (n % 251) as u8).collect();
        for at in [0, 1, 3, 4_096, 69_999, 70_000] {
            let (first, second) = bytes.split_at(at);
            let [a, b] = [first, second].map(|part| CASTAGNOLI.checksum(part));
            assert_eq!(concatenate(a, b, second.len() as u64), CASTAGNOLI.checksum(&bytes), "{at}");
        }
    }
}
