//! The extra buckets of a backup: all replicated state that etcd's own buckets have no place for. `docs/backup.md` has the
//! format; the server writes it, and `instarctl` reads it.
//!
//! Invariants:
//! - The buckets are flat, so etcd restores, defragments and saves the file without knowing them.
//! - etcd never updates or removes them, so the manifest records the revision that they belong to.
//! - The key that signs tokens is never in them.

use serde::{Deserialize, Serialize};

use super::buckets::{META, Place, TABLE_BUCKETS, place_of_meta_row};
use crate::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use crate::tables::TableId;

/// The bucket that describes the others, and its rows.
pub const BUCKET: &str = "instar";
pub const MANIFEST: &[u8] = b"manifest";
/// The component that runs in a cluster that has never activated a machine: it is in no table.
pub const FIRST_MACHINE: &[u8] = b"firstMachine";
/// Raised when a reader of the format before would restore something wrong.
pub const FORMAT: u64 = 1;

/// What the extra buckets hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u64,
    /// The revision of the keys that they belong to.
    pub revision: u64,
    /// The last log entry applied, and its replicated time.
    pub index: u64,
    pub time_ms: u64,
    /// In the order of their ids.
    pub tables: Vec<TableRecord>,
    /// The rest is a summary for operators; the rows decide what is restored.
    pub environment: String,
    pub machine: String,
    pub modules: Vec<ModuleRecord>,
}

/// A durable table that has a bucket of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRecord {
    pub id: TableId,
    pub name: String,
    pub rows: u64,
    /// Of keys and values.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleRecord {
    pub name: String,
    pub digest: String,
    pub enabled: bool,
}

impl TableRecord {
    pub fn bucket(&self) -> String {
        format!("{BUCKET}.table.{}", self.id)
    }

    /// Whether the table's row with this key belongs in the bucket.
    pub fn holds(&self, key: &[u8]) -> bool {
        match self.name.as_str() {
            _ if self.id == HOST_TABLE => key != TOKEN_KEY_ROW,
            META => place_of_meta_row(key) == Place::Extra,
            _ => true,
        }
    }
}

/// Whether a table with this name has rows that etcd's buckets do not hold.
pub fn has_bucket(table: &str) -> bool {
    table == META || !TABLE_BUCKETS.contains(&table)
}

/// A table's row as the value of a bucket's. The bucket's keys are row numbers: bbolt takes no empty key, and none above 32 KiB.
pub fn pack(key: &[u8], value: &[u8]) -> Vec<u8> {
    [&(key.len() as u32).to_be_bytes(), key, value].concat()
}

/// The key and the value of a table's row; none if the bytes are too short.
pub fn unpack(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key_bytes, rest) = packed.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*key_bytes) as usize)
}
