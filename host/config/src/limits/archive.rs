//! Limits of the continuous archive.

use std::time::Duration;

/// The size of the log that a member keeps because it is not archived yet. Beyond that, or beyond
/// the free disk space, the log is purged and the archive has a gap.
pub const ARCHIVE_LOG_BYTES: u64 = 1 << 30;
/// The newest chains, whose ends a member looks up. Older ones are never continued.
pub const ARCHIVE_CHAINS: usize = 3;
/// The moments at which a member remembers its applied index, to compute the lag.
pub const ARCHIVE_LAG_SAMPLES: usize = 128;
/// The lag, in archive intervals, that `doctor` reports as a problem.
pub const ARCHIVE_LAG_INTERVALS: u64 = 12;
/// How long a member reports a gap to `doctor`.
pub const ARCHIVE_GAP_REPORT: Duration = Duration::from_secs(3_600);
/// How long a stopping leader waits for its last upload.
pub const ARCHIVE_STOP: Duration = Duration::from_secs(2);
/// The size of one request to the object store, and of one batch of entries in memory.
pub const ARCHIVE_PART_BYTES: usize = 8 << 20;
/// The space that an archive in a directory leaves free, because a member may use the same disk.
pub const ARCHIVE_RESERVE_BYTES: u64 = 256 << 20;
