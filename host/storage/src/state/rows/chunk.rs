//! A chunk of rows: the unit in which a new state file is read and written.
//!
//! Rows are contiguous, in the encoding that snapshots and the digest of a restored state use:
//! `[table: u32][key length: u32][value length: u32][key][value]`. A chunk can therefore be hashed
//! in one call, and its buffer can be reused. The highest bit of a value length marks a compressed
//! [`Value`].

use std::convert::Infallible;

use super::row_writer::RowWriter;
use super::value::{self, Value};
use crate::StorageError;
use crate::tables::TableId;

/// The size of the header before a row's key.
pub(crate) const ROW_HEAD_BYTES: usize = 12;
/// The bit of a value length that marks a compressed value.
pub(crate) const COMPRESSED: u32 = 1 << 31;

#[derive(Default)]
pub struct Chunk {
    bytes: Vec<u8>,
}

impl Chunk {
    /// Appends a row. The key and the value must each be shorter than 2 GiB.
    pub(crate) fn push(&mut self, table: TableId, key: &[u8], value: &[u8]) {
        self.push_stored(table, key, Value::plain(value));
    }

    pub(crate) fn push_stored(&mut self, table: TableId, key: &[u8], value: Value<'_>) {
        let Ok(()) = encode_row(table, key, value, |part| {
            self.bytes.extend_from_slice(part);
            Ok::<(), Infallible>(())
        });
    }

    /// Appends a row header, and returns the space for the key and value for the caller to fill.
    pub(crate) fn push_row(
        &mut self,
        head: [u8; ROW_HEAD_BYTES],
        content_bytes: usize,
    ) -> &mut [u8] {
        self.bytes.extend_from_slice(&head);
        let at = self.bytes.len();
        self.bytes.resize(at + content_bytes, 0);
        &mut self.bytes[at..]
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Iterates over `(table, key, value)`.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (TableId, &[u8], Value<'_>)> {
        let mut rest = self.bytes.as_slice();
        std::iter::from_fn(move || {
            let (head, content) = rest.split_first_chunk()?;
            let [table, key_bytes, value_bytes] = fields(head);
            let (key, content) = content.split_at_checked(key_bytes as usize)?;
            let (value, after) = content.split_at_checked((value_bytes & !COMPRESSED) as usize)?;
            rest = after;
            let value = match value_bytes & COMPRESSED {
                0 => Value::plain(value),
                _ => Value::decode_compressed(value).expect("a row is checked as it is added"),
            };
            Some((table, key, value))
        })
    }

    /// Appends the rows to the end of their tables.
    pub(crate) fn append_to(&self, writer: &mut RowWriter<'_>) -> Result<(), StorageError> {
        self.append_except(&[], writer)
    }

    /// Like `append_to`, without the rows of the tables in `skipped`.
    pub(crate) fn append_except(
        &self,
        skipped: &[TableId],
        writer: &mut RowWriter<'_>,
    ) -> Result<(), StorageError> {
        let mut rows = self.rows().filter(|(table, ..)| !skipped.contains(table)).peekable();
        while let Some((table, ..)) = rows.peek().copied() {
            let of_table = std::iter::from_fn(|| rows.next_if(|(of, ..)| *of == table));
            writer.append(table, of_table.map(|(_, key, value)| (key, value)))?;
        }
        Ok(())
    }
}

/// Passes the parts of an encoded row to `write`.
pub(crate) fn encode_row<E>(
    table: TableId,
    key: &[u8],
    value: Value<'_>,
    mut write: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let value_bytes = match value.plain_length {
        Some(_) => (value::LENGTH_BYTES + value.bytes.len()) as u32 | COMPRESSED,
        None => value.bytes.len() as u32,
    };
    write(&row_head(table, key, value_bytes))?;
    write(key)?;
    if let Some(length) = value.plain_length {
        write(&length.to_le_bytes())?;
    }
    write(value.bytes)
}

/// Encodes a row header.
pub(crate) fn row_head(table: TableId, key: &[u8], value_bytes: u32) -> [u8; ROW_HEAD_BYTES] {
    let mut head = [0; ROW_HEAD_BYTES];
    head[..4].copy_from_slice(&table.to_le_bytes());
    head[4..8].copy_from_slice(&(key.len() as u32).to_le_bytes());
    head[8..].copy_from_slice(&value_bytes.to_le_bytes());
    head
}

/// Decodes a row header into table, key length and value length.
pub(crate) fn fields(head: &[u8; ROW_HEAD_BYTES]) -> [u32; 3] {
    let number =
        |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    [number(0), number(4), number(8)]
}
