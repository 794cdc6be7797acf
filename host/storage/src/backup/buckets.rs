//! Which of etcd's buckets holds each row of the state machine's tables.

use super::auth_buckets::bucket_of;

/// Those of them that hold the rows of the machine's table with the same name.
pub const TABLE_BUCKETS: [&str; 4] = ["key", META, "lease", "alarm"];
/// The rows of the `meta` table that etcd has in its bucket `meta`.
pub const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// Rows of our own in the `meta` table: where an unfinished compaction goes on, which etcd begins anew, and which tokens are
/// over, of which a restored cluster knows none.
const COMPACTION_CURSOR: &[u8] = b"compactionCursor";
const TOKENS_ENDED: &[u8] = b"tokensEnded";
pub const META: &str = "meta";

/// Where a backup has a row of the `meta` table.
#[derive(Debug, PartialEq, Eq)]
pub enum Place<'k> {
    /// One of etcd's buckets, and the key there.
    Etcd(&'static str, &'k [u8]),
    /// The row is a custom machine's.
    Extra,
    Nowhere,
}

pub fn place_of_meta_row(key: &[u8]) -> Place<'_> {
    match bucket_of(key) {
        Some((bucket, key)) => Place::Etcd(bucket, key),
        None if COMPACTIONS.contains(&key) => Place::Etcd(META, key),
        None if [COMPACTION_CURSOR, TOKENS_ENDED].contains(&key) => Place::Nowhere,
        None => Place::Extra,
    }
}
