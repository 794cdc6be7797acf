//! Limits of the Browse service.

use std::time::Duration;

/// Entries in one page of a level.
pub const BROWSE_LEVEL_ENTRIES: usize = 1_000;
/// The keys and values that are read to list one page of a level: one row per entry. Above this
/// size the page ends early.
pub const BROWSE_LEVEL_BYTES: u64 = 16 << 20;
/// Further keys that are read for the sizes of the prefixes in one page.
pub const BROWSE_SAMPLE_KEYS: u64 = 5_000;
/// The size of those keys and their values. The last query may exceed it.
pub const BROWSE_SAMPLE_BYTES: u64 = 16 << 20;
/// Parts that a prefix is split into to estimate its size.
pub const BROWSE_SAMPLE_STRATA: usize = 64;
/// The time from the start of a level after which estimates are not refined further. Refining
/// counts keys, which is slow at an old revision.
pub const BROWSE_SAMPLE_TIME: Duration = Duration::from_millis(80);
/// The names or matches in one response, excluding the last one.
pub const BROWSE_MESSAGE_BYTES: usize = 256 << 10;
/// The size that one query of a scan aims at, judging by the rows of the previous one.
pub const BROWSE_PAGE_BYTES: u64 = 256 << 10;
/// The size of that query if all its rows turn out to be as large as `--max-request-bytes`.
pub const BROWSE_QUERY_BYTES: usize = 48 << 20;
/// Threads that run scans. Concurrent scans take turns on them.
pub const BROWSE_SCAN_THREADS: usize = 1;
/// How long a scan keeps such a thread, and so how long it can delay a thread that needs its core.
pub const BROWSE_STEP_TIME: Duration = Duration::from_millis(2);
/// The interval between the responses of a scan that only report progress.
pub const BROWSE_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
