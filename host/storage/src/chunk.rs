//! Rows on their way to a new file, as many as are read and written at once.
//!
//! They lie one behind the other as a snapshot has them, and as the digest of a restored state takes them:
//! `[table: u32][key's length: u32][value's length: u32][key][value]`. So a portion is summed up in one go, and its
//! memory serves the next one.

use std::ops::Bound;

use redb::{TableDefinition, WriteTransaction};

use crate::StorageError;
use crate::state_file::{failed, table_name};
use crate::tables::TableId;

/// What stands before a row's key.
pub(super) const ROW_HEAD_BYTES: usize = 12;

#[derive(Default)]
pub struct Portion {
    bytes: Vec<u8>,
}

impl Portion {
    /// Adds a row, whose key and value are each shorter than 4 GiB.
    pub(super) fn push(&mut self, table: TableId, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(&row_head(table, key, value));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }

    /// Adds a row of which the head is known; whoever reads it from a file fills in the rest.
    pub(super) fn push_row(
        &mut self,
        head: [u8; ROW_HEAD_BYTES],
        content_bytes: usize,
    ) -> &mut [u8] {
        self.bytes.extend_from_slice(&head);
        let at = self.bytes.len();
        self.bytes.resize(at + content_bytes, 0);
        &mut self.bytes[at..]
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Tables, keys and values.
    pub fn rows(&self) -> impl Iterator<Item = (TableId, &[u8], &[u8])> {
        let mut rest = self.bytes.as_slice();
        std::iter::from_fn(move || {
            let (head, content) = rest.split_first_chunk()?;
            let [table, key_bytes, value_bytes] = fields(head);
            let (key, content) = content.split_at_checked(key_bytes as usize)?;
            let (value, after) = content.split_at_checked(value_bytes as usize)?;
            rest = after;
            Some((table, key, value))
        })
    }

    /// Writes the rows behind those that their tables have already; says what keys and values take.
    pub(super) fn append_to(&self, transaction: &WriteTransaction) -> Result<u64, StorageError> {
        let mut rows = self.rows().peekable();
        let mut bytes = 0;
        while let Some((table, ..)) = rows.peek().copied() {
            let name = table_name(table);
            let definition = TableDefinition::<&[u8], &[u8]>::new(&name);
            let mut stored = transaction.open_table(definition).map_err(failed)?;
            // Pages are filled one after the other, without a search for each row.
            let mut end = stored.upper_bound_mut(Bound::<&[u8]>::Unbounded).map_err(failed)?;
            while let Some((_, key, value)) = rows.next_if(|(of, ..)| *of == table) {
                end.insert_before(key, value).map_err(failed)?;
                bytes += (key.len() + value.len()) as u64;
            }
            end.close().map_err(failed)?;
        }
        Ok(bytes)
    }
}

/// What stands before a row.
pub(super) fn row_head(table: TableId, key: &[u8], value: &[u8]) -> [u8; ROW_HEAD_BYTES] {
    let mut head = [0; ROW_HEAD_BYTES];
    head[..4].copy_from_slice(&table.to_le_bytes());
    head[4..8].copy_from_slice(&(key.len() as u32).to_le_bytes());
    head[8..].copy_from_slice(&(value.len() as u32).to_le_bytes());
    head
}

/// Table, length of the key, length of the value.
pub(super) fn fields(head: &[u8; ROW_HEAD_BYTES]) -> [u32; 3] {
    let number =
        |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    [number(0), number(4), number(8)]
}
