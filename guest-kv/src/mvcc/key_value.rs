//! The values of the `key` table: mvccpb.KeyValue, byte for byte as Go marshals it.

use crate::tables::{KEY, Tables, corrupt};
use crate::wire::{self, Content, Fields};

/// mvccpb.KeyValue. A tombstone has only a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KeyValue<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

impl<'a> KeyValue<'a> {
    /// Decodes a row. Returns `None` if it is not a valid KeyValue.
    pub fn parse(row: &'a [u8]) -> Option<Self> {
        let mut kv = KeyValue::default();
        let mut fields = Fields::new(row);
        while let Some((number, content)) = fields.next().ok()? {
            match (number, content) {
                (1, Content::Bytes(key)) => kv.key = key,
                (2, Content::Varint(revision)) => kv.create_revision = revision as i64,
                (3, Content::Varint(revision)) => kv.mod_revision = revision as i64,
                (4, Content::Varint(version)) => kv.version = version as i64,
                (5, Content::Bytes(value)) => kv.value = value,
                (6, Content::Varint(lease)) => kv.lease = lease as i64,
                _ => return None,
            }
        }
        Some(kv)
    }

    /// Decodes a row that the state machine wrote. Panics if it is corrupt.
    pub fn expect(row: &'a [u8]) -> Self {
        Self::parse(row).unwrap_or_else(|| corrupt("invalid KeyValue in the key table"))
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(self.bytes());
        self.append_to(&mut row);
        row
    }

    /// Writes the row to the `key` table.
    pub fn put<T: Tables>(&self, tables: &mut T, row_key: &[u8]) {
        tables.put_written(KEY, row_key, self.bytes(), |row| self.append_to(row));
    }

    pub fn encoded_len(&self) -> usize {
        let field = |number: u64| if number == 0 { 0 } else { 1 + wire::varint_length(number) };
        let numbers = [self.create_revision, self.mod_revision, self.version, self.lease];
        let strings = [self.key, self.value].map(|bytes| field(bytes.len() as u64) + bytes.len());
        strings.into_iter().chain(numbers.map(|number| field(number as u64))).sum()
    }

    /// An upper bound on the encoded size: key and value, plus two lengths and four integers.
    fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + 56
    }

    fn append_to(&self, row: &mut Vec<u8>) {
        wire::put_bytes(row, 1, self.key);
        wire::put_int64(row, 2, self.create_revision);
        wire::put_int64(row, 3, self.mod_revision);
        wire::put_int64(row, 4, self.version);
        wire::put_bytes(row, 5, self.value);
        wire::put_int64(row, 6, self.lease);
    }
}
