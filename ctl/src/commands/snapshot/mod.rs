//! `snapshot save`, `status` and `restore`.

mod extra_buckets;
pub mod file;
pub mod restore;
pub mod save;
pub mod status;

/// The size of the SHA-256 that is appended to a snapshot.
const CHECKSUM_BYTES: usize = 32;
/// A database file is a multiple of this size, so any remainder is the checksum.
const SECTOR_BYTES: u64 = 512;
