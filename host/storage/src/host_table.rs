//! The table of the state that belongs to the host (the native server) rather than to the state machine. It
//! holds Wasm components, module records and the key that signs tokens.
//!
//! Only the rows that offline tools need are named here; the server defines the others.

use crate::limits;
use crate::tables::{TableId, TableKind, TableSpec};

/// The table's ID. A state machine's tables have lower IDs.
pub const HOST_TABLE: TableId = limits::HOST_TABLES_FROM;
/// The key of the row that names the active and the previous state machine.
pub const SLOTS_ROW: &[u8] = &[0];
/// The key of the row that holds the token-signing key.
pub const TOKEN_KEY_ROW: &[u8] = &[32];
/// The key of an empty row that exists if the state was taken over from etcd.
pub const TAKEN_OVER_ROW: &[u8] = &[33];

/// Returns a state machine's tables plus the host's table.
pub fn with_host_tables(machine: &[TableSpec]) -> Vec<TableSpec> {
    let own =
        TableSpec { id: HOST_TABLE, name: "instar-machines".to_owned(), kind: TableKind::Durable };
    machine.iter().cloned().chain([own]).collect()
}

/// Formats a digest as operators see it: `sha256:` followed by hex digits.
pub fn digest_name(digest: &[u8]) -> String {
    format!("sha256:{}", hex::encode(digest))
}
