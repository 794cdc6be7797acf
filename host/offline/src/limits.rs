//! Limits of the continuous archive, and of finding a moment in the past.

pub use instar_config::limits::*;

/// The segments that a replay downloads ahead, and their size on its disk.
pub const ARCHIVE_DOWNLOADS: usize = 32;
pub const ARCHIVE_DOWNLOAD_BYTES: u64 = 128 << 20;
