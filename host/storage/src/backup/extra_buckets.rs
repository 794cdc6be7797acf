//! The extra buckets of a backup, which hold the replicated state that does not fit etcd's buckets.
//! The server writes them and `instarctl` reads them.
//!
//! Invariants:
//! - The buckets contain no nested buckets, so etcd can restore, defragment and save the file without knowing
//!   them.
//! - etcd never updates or removes these buckets. Their manifest therefore records the revision that they
//!   belong to, which shows whether etcd has written keys since.
//! - They never contain the token-signing key.
//!
//! The buckets are flat, and numbers are big-endian. Each item gives a bucket and a key, and then the value.
//!
//! - `instar`, under `manifest`: JSON with `format` (1), `revision`, `index`, `time_ms`, the ID of the `history` if
//!   there is one, and `tables`, each with `id`, `name`, `rows` and `bytes`. `environment`, `machine`, `is_built_in`,
//!   `saved_ms` and `modules` are a summary for the listing.
//! - `instar`, under `firstMachine`: the cluster's initial state machine; present only if no other was ever activated.
//! - `instar.table.ID`, under the row number, from 0 (8 bytes): length of the row's key (4 bytes), key, value.
//!
//! Every durable table has a bucket, except `key`, `lease` and `alarm`, which use etcd's. The bucket of `meta` has only
//! `compactionHash`, the tenants' rows, and the rows that a custom state machine adds. The host's table is saved
//! without the token key and the CPU architecture.

use serde::{Deserialize, Serialize};

use super::buckets::{META, Place, TABLE_BUCKETS, place_of_meta_row};
use crate::host_table::{HOST_TABLE, TOKEN_KEY_ROW};
use crate::tables::TableId;

/// The bucket that describes the others, and its rows.
pub const BUCKET: &str = "instar";
pub const MANIFEST: &[u8] = b"manifest";
/// The row for the initial state machine, which is in no table.
pub const FIRST_MACHINE: &[u8] = b"firstMachine";
/// Incremented when a reader of the previous format would restore incorrectly.
pub const FORMAT: u64 = 1;

/// Describes the extra buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u64,
    /// The key-value revision that they belong to.
    pub revision: u64,
    /// The last applied log entry, and its replicated time.
    pub index: u64,
    pub time_ms: u64,
    /// The ID of the cluster's history, in hexadecimal. Empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub history: String,
    /// Ordered by ID.
    pub tables: Vec<TableRecord>,
    /// The remaining fields are a summary for operators. Restore uses the rows.
    pub environment: String,
    pub machine: String,
    /// Whether `machine` is the built-in state machine of the release that wrote this. 0.7.0 omits it.
    #[serde(default)]
    pub is_built_in: bool,
    /// When the backup was saved, by the member's wall clock. 0.7.0 omits it.
    #[serde(default)]
    pub saved_ms: u64,
    pub modules: Vec<ModuleRecord>,
}

/// A durable table that has a bucket of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRecord {
    pub id: TableId,
    pub name: String,
    pub rows: u64,
    /// The total size of keys and values.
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

    /// Like `holds`, for reading. An earlier release saves the rows of a newer state machine that this one
    /// leaves out.
    pub fn may_hold(&self, key: &[u8]) -> bool {
        self.holds(key) || self.name == META && place_of_meta_row(key) == Place::Nowhere
    }
}

/// Whether a table with this name has rows that etcd's buckets do not hold.
pub fn has_bucket(table: &str) -> bool {
    table == META || !TABLE_BUCKETS.contains(&table)
}

/// Encodes a table row as a bucket value. Bucket keys are row numbers, because bbolt rejects empty
/// keys and keys above 32 KiB.
pub fn pack(key: &[u8], value: &[u8]) -> Vec<u8> {
    [&(key.len() as u32).to_be_bytes(), key, value].concat()
}

/// The inverse of `pack`; `None` if the bytes are too short.
pub fn unpack(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    let (key_bytes, rest) = packed.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*key_bytes) as usize)
}
