//! The key index, which maps user keys to revisions. Both of its tables are derived from the `key`
//! table.
//!
//! - `current` holds exactly the live keys: user key -> *entry*. An entry is 33 bytes: the revision
//!   key of the newest row (17), then create revision and version (8 each, big-endian). If the key
//!   has a lease, the lease ID follows (8).
//! - `history` holds superseded revisions and tombstones. Its key is the escaped user key followed
//!   by the main and sub revision (8 bytes big-endian each). Its value is the create revision and
//!   version (8 each) and one byte that is 1 for a tombstone.
//!
//! As a result, the cost of a range at the newest revision does not depend on how often its keys
//! were written, no row grows with a key's age, and a key's revisions are adjacent, oldest first.
//!
//! Escaping preserves key order and delimits the key: a zero byte becomes 00 FF, and 00 00
//! terminates the key.

use std::ops::ControlFlow;

use crate::mvcc::revision::{KEY_LENGTH, Revision, number};
use crate::mvcc::state::State;
use crate::tables::{CURRENT, HISTORY, Tables, corrupt};

/// The entry length of a key without a lease.
pub const ENTRY_LENGTH: usize = 33;
const LEASED_ENTRY_LENGTH: usize = ENTRY_LENGTH + 8;
pub const HISTORY_VALUE_LENGTH: usize = 17;

/// One revision of a key: the location of its row, and its metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry([u8; LEASED_ENTRY_LENGTH]);

impl Entry {
    pub fn new(revision: Revision, create_revision: i64, version: i64) -> Self {
        let mut bytes = [0; LEASED_ENTRY_LENGTH];
        bytes[..17].copy_from_slice(&revision.key());
        bytes[17..25].copy_from_slice(&create_revision.to_be_bytes());
        bytes[25..33].copy_from_slice(&version.to_be_bytes());
        Entry(bytes)
    }

    /// Sets the lease ID; 0 means no lease.
    pub fn with_lease(mut self, lease: i64) -> Self {
        self.0[ENTRY_LENGTH..].copy_from_slice(&lease.to_be_bytes());
        self
    }

    pub fn parse(row: &[u8]) -> Self {
        let mut bytes = [0; LEASED_ENTRY_LENGTH];
        match row.len() {
            ENTRY_LENGTH => bytes[..ENTRY_LENGTH].copy_from_slice(row),
            LEASED_ENTRY_LENGTH => bytes.copy_from_slice(row),
            _ => corrupt("row in the current table has the wrong length"),
        }
        Entry(bytes)
    }

    /// The encoded value for `current`.
    pub fn row(&self) -> &[u8] {
        if self.lease() == 0 { &self.0[..ENTRY_LENGTH] } else { &self.0 }
    }

    /// The key of its row in the `key` table.
    pub fn row_key(&self) -> &[u8; KEY_LENGTH] {
        self.0.first_chunk().unwrap_or_else(|| corrupt("index entry is too short"))
    }

    pub fn revision(&self) -> Revision {
        match Revision::parse(self.row_key()) {
            Some((revision, _)) => revision,
            None => corrupt("invalid revision in an index entry"),
        }
    }

    pub fn mod_revision(&self) -> i64 {
        self.number(0)
    }

    /// Whether a read at the position `at` sees this revision.
    pub fn is_before(&self, at: Revision) -> bool {
        Revision { main: self.number(0), sub: self.number(9) } < at
    }

    pub fn create_revision(&self) -> i64 {
        self.number(17)
    }

    pub fn version(&self) -> i64 {
        self.number(25)
    }

    /// The ID of the key's lease, or 0 if it has none.
    pub fn lease(&self) -> i64 {
        self.number(ENTRY_LENGTH)
    }

    fn number(&self, at: usize) -> i64 {
        number(&self.0, at).unwrap_or_else(|| corrupt("index entry is too short"))
    }
}

/// Appends the escaped form of a user key, including the terminator.
pub fn escape(key: &[u8], out: &mut Vec<u8>) {
    let mut rest = key;
    // Most keys have no zero byte, and `contains` checks that a word at a time.
    while rest.contains(&0)
        && let Some(zero) = rest.iter().position(|byte| *byte == 0)
    {
        out.extend_from_slice(&rest[..zero]);
        out.extend_from_slice(&[0, 0xff]);
        rest = &rest[zero + 1..];
    }
    out.extend_from_slice(rest);
    out.extend_from_slice(&[0, 0]);
}

pub fn escaped(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 20);
    escape(key, &mut out);
    out
}

/// Decodes an escaped, terminated key. Returns `None` if the escaping is invalid.
pub fn unescape(escaped: &[u8]) -> Option<Vec<u8>> {
    let mut rest = escaped.strip_suffix(&[0, 0])?;
    let mut key = Vec::with_capacity(rest.len());
    while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
        if rest.get(zero + 1) != Some(&0xff) {
            return None;
        }
        key.extend_from_slice(&rest[..=zero]);
        rest = &rest[zero + 2..];
    }
    key.extend_from_slice(rest);
    Some(key)
}

/// A row of the `history` table, with its user key still escaped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRow<'a> {
    pub escaped_key: &'a [u8],
    pub revision: Revision,
    pub create_revision: i64,
    pub version: i64,
    pub tombstone: bool,
}

impl<'a> HistoryRow<'a> {
    pub fn parse(key: &'a [u8], value: &[u8]) -> Option<Self> {
        let at = key.len().checked_sub(16)?;
        let past = HistoryRow {
            escaped_key: &key[..at],
            revision: Revision { main: number(key, at)?, sub: number(key, at + 8)? },
            create_revision: number(value, 0)?,
            version: number(value, 8)?,
            tombstone: *value.get(16)? == 1,
        };
        (value.len() == HISTORY_VALUE_LENGTH).then_some(past)
    }

    pub fn expect(key: &'a [u8], value: &[u8]) -> Self {
        Self::parse(key, value).unwrap_or_else(|| corrupt("invalid row in the history table"))
    }

    /// The index entry for this revision, or `None` for a tombstone.
    pub fn entry(&self) -> Option<Entry> {
        let entry = || Entry::new(self.revision, self.create_revision, self.version);
        (!self.tombstone).then(entry)
    }
}

/// The key of `history` for a revision of an escaped user key.
pub fn history_key(mut escaped_key: Vec<u8>, revision: Revision) -> Vec<u8> {
    escaped_key.extend_from_slice(&revision.main.to_be_bytes());
    escaped_key.extend_from_slice(&revision.sub.to_be_bytes());
    escaped_key
}

/// The escaped user key in a key of `history` that [`HistoryRow::parse`] accepts.
pub fn escaped_key_of(history_key: &[u8]) -> &[u8] {
    &history_key[..history_key.len() - 16]
}

/// Records a superseded revision in `history`.
pub fn put_superseded<T: Tables>(tables: &mut T, key: &[u8], entry: &Entry) {
    let mut value = [0; HISTORY_VALUE_LENGTH];
    value[..16].copy_from_slice(&entry.0[KEY_LENGTH..ENTRY_LENGTH]);
    tables.put(HISTORY, &history_key(escaped(key), entry.revision()), &value);
}

pub fn put_tombstone<T: Tables>(tables: &mut T, key: &[u8], revision: Revision) {
    let mut value = [0; HISTORY_VALUE_LENGTH];
    value[16] = 1;
    tables.put(HISTORY, &history_key(escaped(key), revision), &value);
}

/// The newest revision of a key, if the key is live. The empty key never is (see `rebuild`).
pub fn newest<T: Tables>(tables: &T, key: &[u8]) -> Option<Entry> {
    if key.is_empty() {
        return None;
    }
    tables.get(CURRENT, key, Entry::parse)
}

/// The key's entry at the position `at`, if the key was live then.
pub fn entry_at<T: Tables>(tables: &T, view: &State, key: &[u8], at: Revision) -> Option<Entry> {
    match newest(tables, key) {
        Some(entry) if entry.is_before(at) => Some(entry),
        _ if view.is_newest(at) => None,
        _ => history_entry(tables, &escaped(key), at),
    }
}

/// Like `entry_at`, for an escaped key that has changed since `at`.
pub fn history_entry<T: Tables>(tables: &T, escaped_key: &[u8], at: Revision) -> Option<Entry> {
    let (start, end) = history_span(escaped_key, at);
    tables
        .last(HISTORY, &start, &end, |key, value| HistoryRow::expect(key, value).entry())
        .flatten()
}

/// The range of `history` that holds one key's revisions below `at`.
pub fn history_span(escaped_key: &[u8], at: Revision) -> (Vec<u8>, Vec<u8>) {
    let first = Revision { main: 0, sub: 0 };
    (history_key(escaped_key.to_vec(), first), history_key(escaped_key.to_vec(), at))
}

/// The key's first revision after `revision`, from `history` or else from `current`.
pub fn successor<T: Tables>(tables: &T, key: &[u8], revision: Revision) -> Option<Revision> {
    let newest = newest(tables, key).map(|entry| entry.revision());
    if newest == Some(revision) {
        return None;
    }
    let prefix = escaped(key);
    let after = Revision { main: revision.main, sub: revision.sub + 1 };
    let start = history_key(prefix.clone(), after);
    let end = history_key(prefix, Revision { main: i64::MAX, sub: i64::MAX });
    let mut found = None;
    tables.scan(HISTORY, &start, &end, 1, &mut |key, value| {
        found = Some(HistoryRow::expect(key, value).revision);
        ControlFlow::Break(())
    });
    found.or(newest.filter(|newest| *newest > revision))
}

/// The key's last revision in `history`.
pub fn last_history_revision<T: Tables>(tables: &T, key: &[u8]) -> Option<Revision> {
    let (start, end) = history_span(&escaped(key), Revision::end_of(i64::MAX));
    tables.last(HISTORY, &start, &end, |key, value| HistoryRow::expect(key, value).revision)
}

/// Whether `history` has exactly this revision of the key.
pub fn history_matches<T: Tables>(tables: &T, key: &[u8], entry: &Entry, tombstone: bool) -> bool {
    let key = history_key(escaped(key), entry.revision());
    let is_same = |value: &[u8]| {
        HistoryRow::parse(&key, value).is_some_and(|past| {
            past.tombstone == tombstone
                && past.create_revision == entry.create_revision()
                && past.version == entry.version()
        })
    };
    tables.get(HISTORY, &key, is_same).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_preserves_order_and_round_trips() {
        let parts: [&[u8]; 5] = [b"", b"\0", b"\0\xff", b"a", b"\xff"];
        let mut keys = Vec::new();
        for a in parts {
            for b in parts {
                for c in parts {
                    keys.push([a, b, c].concat());
                }
            }
        }
        keys.sort();
        keys.dedup();
        for pair in keys.windows(2) {
            // The revision suffix must not affect the order of different keys.
            let last = Revision { main: i64::MAX, sub: i64::MAX };
            let first = Revision { main: 0, sub: 0 };
            assert!(history_key(escaped(&pair[0]), last) < history_key(escaped(&pair[1]), first));
        }
        for key in keys {
            assert_eq!(unescape(&escaped(&key)), Some(key));
        }
    }

    #[test]
    fn invalid_escaping_is_rejected() {
        for bad in [&b""[..], b"\0", b"a", b"\0\x01\0\0", b"\0\0\0\0"] {
            assert_eq!(unescape(bad), None, "{bad:?}");
        }
    }
}
