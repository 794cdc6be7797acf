//! The payload of a frame: one batch, as a sequence of records.
//!
//! Sizes in parentheses are in bytes. A record is its kind (1), the length of its payload (4), and the payload.
//!
//! - Start, kind 1: the index of the next entry (8 bytes). This is the first record of each segment, and is followed by
//!   the current purge, vote and committed records.
//! - Truncate, kind 2: an index (8 bytes). Entries from this index on are dropped.
//! - Entry, kind 3: its index (8 bytes), then `instar.log.Entry`.
//! - Purge, kind 4: an index (8 bytes), then its `instar.log.LogId`. Entries up to and including it are dropped.
//! - Vote, kind 5: `instar.log.Vote`.
//! - Committed, kind 6: the `instar.log.LogId` of the last committed entry.

use bytes::{Buf, BufMut};

/// One record: kind (1 byte), body length (4 bytes), body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    /// The first record of a segment: the index of the next entry. The vote, commit ID and purge
    /// point follow it, so that they survive the reuse of earlier segments.
    Start {
        next_index: u64,
    },
    Truncate {
        from: u64,
    },
    Entry {
        index: u64,
        row: &'a [u8],
    },
    Purge {
        through: u64,
        id: &'a [u8],
    },
    Vote(&'a [u8]),
    Committed(&'a [u8]),
}

const START: u8 = 1;
const TRUNCATE: u8 = 2;
const ENTRY: u8 = 3;
const PURGE: u8 = 4;
const VOTE: u8 = 5;
const COMMITTED: u8 = 6;
/// The size of a record's kind and length.
const HEAD_BYTES: usize = 5;
/// The highest valid index or sequence number. No log reaches it, and counting on cannot overflow.
pub const NUMBER_MAX: u64 = u64::MAX / 2;

impl Record<'_> {
    /// A record without effect that every release can read.
    pub const FILLER: Self = Record::Truncate { from: NUMBER_MAX };

    /// Kind, number and bytes.
    fn parts(&self) -> (u8, Option<u64>, &[u8]) {
        match *self {
            Record::Start { next_index } => (START, Some(next_index), &[]),
            Record::Truncate { from } => (TRUNCATE, Some(from), &[]),
            Record::Entry { index, row } => (ENTRY, Some(index), row),
            Record::Purge { through, id } => (PURGE, Some(through), id),
            Record::Vote(row) => (VOTE, None, row),
            Record::Committed(row) => (COMMITTED, None, row),
        }
    }

    /// The record's encoded size.
    pub fn bytes(&self) -> usize {
        let (_, number, bytes) = self.parts();
        HEAD_BYTES + number.map_or(0, |_| 8) + bytes.len()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, number, bytes) = self.parts();
        out.put_u8(kind);
        out.put_u32_le((number.map_or(0, |_| 8) + bytes.len()) as u32);
        if let Some(number) = number {
            out.put_u64_le(number);
        }
        out.put_slice(bytes);
    }
}

/// Reads the records of a frame.
pub struct Records<'a> {
    payload: &'a [u8],
    at: usize,
}

impl<'a> Records<'a> {
    pub fn of(payload: &'a [u8]) -> Self {
        Self { payload, at: 0 }
    }

    fn read(&mut self) -> Option<(usize, Record<'a>)> {
        let mut head = self.payload.get(self.at..self.at + HEAD_BYTES)?;
        let kind = head.get_u8();
        let length = head.get_u32_le() as usize;
        let start = self.at + HEAD_BYTES;
        let body = self.payload.get(start..start.checked_add(length)?)?;
        self.at = start + length;
        let numbered = |body: &'a [u8]| {
            let (number, rest) = body.split_first_chunk::<8>()?;
            let number = u64::from_le_bytes(*number);
            (number <= NUMBER_MAX).then_some((number, rest))
        };
        let record = match kind {
            START => Record::Start { next_index: numbered(body)?.0 },
            TRUNCATE => Record::Truncate { from: numbered(body)?.0 },
            ENTRY => numbered(body).map(|(index, row)| Record::Entry { index, row })?,
            PURGE => numbered(body).map(|(through, id)| Record::Purge { through, id })?,
            VOTE => Record::Vote(body),
            COMMITTED => Record::Committed(body),
            _ => return None,
        };
        let (_, _, ending) = record.parts();
        Some((self.at - ending.len(), record))
    }
}

impl<'a> Iterator for Records<'a> {
    /// A record, and the payload offset of its trailing bytes (the entry or log ID). `None` for a
    /// malformed record.
    type Item = Option<(usize, Record<'a>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.payload.len() {
            return None;
        }
        let read = self.read();
        if read.is_none() {
            self.at = self.payload.len();
        }
        Some(read)
    }
}
