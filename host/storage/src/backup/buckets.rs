//! Which of etcd's buckets holds each row of the state machine's tables.

use super::auth_buckets::bucket_of;

/// The buckets that hold the rows of the state machine's table with the same name.
pub const TABLE_BUCKETS: [&str; 4] = ["key", META, "lease", "alarm"];
/// The rows of the `meta` table that belong in etcd's `meta` bucket.
pub const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// How the keys of the `meta` rows begin that are not backed up: the progress of a compaction (etcd restarts
/// it), the record of invalidated tokens (a restored cluster has no tokens), the index of permissions, and
/// the mark that the tenants are counted. A restored cluster makes the last two again.
const NOT_SAVED: [&[u8]; 7] = [
    b"compactionCursor",
    b"compactionScan",
    b"compactionSweep",
    b"permitted/",
    b"permittedAt",
    b"tenantsChecked",
    b"tokensEnded",
];
pub const META: &str = "meta";

/// Where a backup stores a row of the `meta` table.
#[derive(Debug, PartialEq, Eq)]
pub enum Place<'k> {
    /// An etcd bucket, and the key in it.
    Etcd(&'static str, &'k [u8]),
    /// An extra bucket: the row belongs to a tenant, or to a custom state machine.
    Extra,
    Nowhere,
}

pub fn place_of_meta_row(key: &[u8]) -> Place<'_> {
    match bucket_of(key) {
        Some((bucket, key)) => Place::Etcd(bucket, key),
        None if COMPACTIONS.contains(&key) => Place::Etcd(META, key),
        None if NOT_SAVED.iter().any(|start| key.starts_with(start)) => Place::Nowhere,
        None => Place::Extra,
    }
}
