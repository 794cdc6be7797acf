//! Limits of the continuous archive, and of finding a moment in the past.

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
/// The bases that the retention keeps, with the log after them, however old they seem.
pub const ARCHIVE_BASES_MIN: usize = 3;
/// A jump of the clock counts as this fraction of the retention period at most.
pub const ARCHIVE_RETENTION_STEPS: u32 = 8;
/// The requests of `archive base` that may wait on a member.
pub const ARCHIVE_BASE_REQUESTS: usize = 16;
/// The parts of one object that are downloaded at once.
pub const ARCHIVE_PARALLEL_PARTS: usize = 4;
/// The segments that a replay downloads ahead, and their size on its disk.
pub const ARCHIVE_DOWNLOADS: usize = 32;
pub const ARCHIVE_DOWNLOAD_BYTES: u64 = 128 << 20;
/// The times of revisions that a member remembers. Beyond that, it keeps fewer of the older ones.
pub const REVISION_TIMES: usize = 1 << 16;
