//! Which of etcd's buckets holds each row of the state machine's tables.

use super::auth_buckets::bucket_of;

/// The buckets that hold the rows of the state machine's table with the same name.
pub const TABLE_BUCKETS: [&str; 4] = ["key", META, "lease", "alarm"];
/// The rows of the `meta` table that belong in etcd's `meta` bucket.
pub const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// Instar's own `meta` rows, which are not backed up: the cursor of an unfinished compaction (etcd
/// restarts it), and the record of invalidated tokens (a restored cluster has no tokens).
const NOT_SAVED: [&[u8]; 3] = [b"compactionCursor", b"compactionSweep", b"tokensEnded"];
pub const META: &str = "meta";

/// Where a backup stores a row of the `meta` table.
#[derive(Debug, PartialEq, Eq)]
pub enum Place<'k> {
    /// An etcd bucket, and the key in it.
    Etcd(&'static str, &'k [u8]),
    /// An extra bucket: the row belongs to a custom state machine.
    Extra,
    Nowhere,
}

pub fn place_of_meta_row(key: &[u8]) -> Place<'_> {
    match bucket_of(key) {
        Some((bucket, key)) => Place::Etcd(bucket, key),
        None if COMPACTIONS.contains(&key) => Place::Etcd(META, key),
        None if NOT_SAVED.contains(&key) => Place::Nowhere,
        None => Place::Extra,
    }
}
