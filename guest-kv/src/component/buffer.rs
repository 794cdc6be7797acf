//! Output not yet sent to the host: finished entries, followed by the writes of the current entry.
//!
//! The data is kept in the format of `entries.end` and `tables.write` and flushed in bulk, because
//! the host call dominates the cost of a small write. Buffered rows of `current` are indexed, since
//! an entry often reads what the previous one wrote. Reading any other table that has buffered
//! writes requires a flush first.

use std::hash::BuildHasher;

use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;

use super::bindings::instar::machine::{entries, tables};
use crate::Outcome;
use crate::tables::{CURRENT, Table};

/// The flush threshold, in bytes; the last row or outcome may exceed it. Instance memory starts out
/// cold in the CPU cache and must be zeroed after use, so a larger buffer costs more than the calls
/// it saves.
const FLUSH_BYTES: usize = 4 << 10;
/// The value length that marks a delete.
const NO_VALUE: u32 = u32::MAX;
/// The header of an entry: its index and the length of its changes.
const ENTRY_HEADER_BYTES: usize = 12;
/// The header of a change: table, key length and value length.
const CHANGE_HEADER_BYTES: usize = 12;

#[derive(Default)]
pub struct OutputBuffer {
    bytes: Vec<u8>,
    /// The offset of the current entry in `bytes`.
    entry_at: usize,
    /// The offset of the latest change to each row of `current`.
    current: HashTable<usize>,
    /// A bitmap of the tables that have buffered changes.
    tables: u64,
}

impl OutputBuffer {
    pub fn has_changes_of(&self, table: Table) -> bool {
        self.tables & bit(table) != 0
    }

    /// Looks up a buffered row of `current`. Returns `Some(None)` if it was deleted, and `None` if
    /// it is not buffered.
    pub fn current(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let at = self.current.find(hash(key), |at| change(&self.bytes, *at).0 == key)?;
        Some(change(&self.bytes, *at).1)
    }

    pub fn change(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        let bytes = value.map_or(0, <[u8]>::len);
        let at = self.begin_change(table, key, bytes);
        match value {
            Some(value) => self.bytes.extend_from_slice(value),
            None => self.set_value_length(at, NO_VALUE),
        }
        if table == CURRENT {
            let bytes = &self.bytes;
            let is_row = |at: &usize| change(bytes, *at).0 == key;
            self.current.entry(hash(key), is_row, |at| hash(change(bytes, *at).0)).insert(at);
        }
        self.flush_if_full();
    }

    /// Buffers a put whose value, of about `bytes` bytes, is appended by `write`.
    pub fn put_written(
        &mut self,
        table: Table,
        key: &[u8],
        bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let at = self.begin_change(table, key, bytes);
        let value_at = self.bytes.len();
        write(&mut self.bytes);
        self.set_value_length(at, (self.bytes.len() - value_at) as u32);
        self.flush_if_full();
    }

    /// Finishes the current entry with its outcome.
    pub fn end(&mut self, index: u64, outcome: &Outcome) {
        self.begin_changes();
        let changes_at = self.entry_at + ENTRY_HEADER_BYTES;
        let length = (self.bytes.len() - changes_at) as u32;
        let header = &mut self.bytes[self.entry_at..changes_at];
        header[..8].copy_from_slice(&index.to_le_bytes());
        header[8..].copy_from_slice(&length.to_le_bytes());
        let (code, answer) = match &outcome.response {
            Ok(body) => (0, body.as_slice()),
            Err(rejection) => (rejection.code, rejection.message.as_bytes()),
        };
        // Reserve once: the response may take up most of the instance's memory.
        self.bytes.reserve(answer.len() + FLUSH_BYTES);
        self.bytes.extend_from_slice(&outcome.revision.to_le_bytes());
        self.numbers([u32::from(outcome.task_pending), code, answer.len() as u32]);
        self.bytes.extend_from_slice(answer);
        self.numbers([outcome.events.len() as u32]);
        for event in &outcome.events {
            self.numbers([event.table, event.key.len() as u32]);
            self.bytes.extend_from_slice(&event.key);
        }
        self.entry_at = self.bytes.len();
        self.flush_if_full();
    }

    /// Sends everything to the host.
    pub fn flush(&mut self) {
        let (ended, entry) = self.bytes.split_at(self.entry_at);
        if !ended.is_empty() {
            entries::end(ended);
        }
        if let Some(changes) = entry.get(ENTRY_HEADER_BYTES..).filter(|changes| !changes.is_empty())
        {
            tables::write(changes);
        }
        self.bytes.clear();
        self.entry_at = 0;
        self.current.clear();
        self.tables = 0;
    }

    fn flush_if_full(&mut self) {
        if self.bytes.len() >= FLUSH_BYTES {
            self.flush();
        }
    }

    /// Reserves the header of the current entry, unless that is already done.
    fn begin_changes(&mut self) {
        if self.bytes.len() == self.entry_at {
            // Reserve once: growing the vector would leave dirty pages behind.
            self.bytes.reserve(2 * FLUSH_BYTES - self.entry_at);
            self.bytes.extend_from_slice(&[0; ENTRY_HEADER_BYTES]);
        }
    }

    /// Appends the header and key of a change and returns its offset. The caller appends the value,
    /// of `bytes` bytes.
    #[inline]
    fn begin_change(&mut self, table: Table, key: &[u8], bytes: usize) -> usize {
        self.begin_changes();
        let at = self.bytes.len();
        self.bytes.reserve(CHANGE_HEADER_BYTES + key.len() + bytes);
        self.numbers([table, key.len() as u32, bytes as u32]);
        self.bytes.extend_from_slice(key);
        self.tables |= bit(table);
        at
    }

    fn set_value_length(&mut self, at: usize, length: u32) {
        self.bytes[at + 8..at + CHANGE_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    #[inline]
    fn numbers<const COUNT: usize>(&mut self, numbers: [u32; COUNT]) {
        self.bytes.extend_from_slice(numbers.map(u32::to_le_bytes).as_flattened());
    }
}

fn bit(table: Table) -> u64 {
    1 << (table % u64::BITS)
}

/// Used only for lookups, so it cannot affect results.
fn hash(key: &[u8]) -> u64 {
    FxBuildHasher.hash_one(key)
}

/// Decodes the change at offset `at` into its key and value (`None` for a delete).
fn change(bytes: &[u8], at: usize) -> (&[u8], Option<&[u8]>) {
    let number = |at: usize| {
        let number = [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
        u32::from_le_bytes(number)
    };
    let (key_length, value_length) = (number(at + 4) as usize, number(at + 8));
    let value_at = at + CHANGE_HEADER_BYTES + key_length;
    let value = (value_length != NO_VALUE).then(|| &bytes[value_at..][..value_length as usize]);
    (&bytes[at + CHANGE_HEADER_BYTES..value_at], value)
}
