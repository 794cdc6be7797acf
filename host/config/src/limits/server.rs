//! Limits of the process: shutdown, backups, logging and configuration.

use std::time::Duration;

// A graceful shutdown first waits for the calls in flight, up to the request timeout. Apart from
// that it takes at most 1.5 s, as etcd's users expect. The following timeouts run in sequence.

/// The time to send responses, after the request timeout has ended their calls. A member that has
/// failed or was removed completes no call, and waits only this long.
pub const STOP_CLIENTS: Duration = Duration::from_millis(200);
/// How long a client may keep a connection open that has no call and no traffic.
pub const STOP_IDLE: Duration = Duration::from_millis(300);
/// The time that it gets before that to read its last responses: at this many bytes per second, and at
/// most this long.
pub const STOP_READ_RATE: u64 = 1 << 20;
pub const STOP_READ: Duration = Duration::from_secs(5);
/// How often each member measures its round trips for the metrics. Matches etcd.
pub const ROUND_TRIP_INTERVAL: Duration = Duration::from_secs(30);
/// The time for a leadership transfer.
pub const STOP_TRANSFER: Duration = Duration::from_millis(900);
/// The part of it in which the voter of the highest priority can confirm that it serves.
pub const STOP_PROBE: Duration = Duration::from_millis(200);
/// The time to forward pending proposals to the new leader.
pub const STOP_PROPOSALS: Duration = Duration::from_millis(200);
/// The time for blocking work that cannot be cancelled, such as a DNS lookup. Its result is not
/// needed.
pub const STOP_WORK: Duration = Duration::from_millis(100);

/// The timeout for the whole shutdown when the member stops on its own. No supervisor enforces one
/// then, and the failed part may block the others.
pub const STOP_UNSUPERVISED: Duration = Duration::from_secs(30);

/// The time to export the remaining trace spans.
pub const STOP_SPANS: Duration = Duration::from_millis(200);

/// Concurrent Snapshot RPCs. Further ones wait.
pub const CLIENT_SNAPSHOTS: usize = 4;
/// The disk space that temporary files leave free in the data directory. The log and the state keep
/// growing, and a member that cannot write them stops.
pub const DATA_DISK_RESERVE_BYTES: u64 = 64 << 20;

/// The default of `--cache-bytes`. It is small, because the kernel's page cache holds the files.
pub const CACHE_BYTES: usize = 48 << 20;
/// The part of that default which a small store uses.
pub const INITIAL_CACHE_BYTES: usize = 12 << 20;
/// The default is at most the container's memory limit divided by this. The rest is for the key
/// index, requests in flight and the page cache.
pub const CACHE_MEMORY_DIVISOR: u64 = 8;
/// The minimum of `--cache-bytes`. A smaller number was most likely meant in another unit.
pub const MIN_CACHE_BYTES: usize = 8 << 20;
/// The minimum of `--memory-limit-bytes`, for the same reason.
pub const MIN_MEMORY_LIMIT_BYTES: u64 = 64 << 20;
/// The budget for messages larger than a call's window that are being received or processed. The
/// responses of large reads that are being built or sent have the same again, and so do those of
/// huge reads. Above a budget, further work waits.
pub const IN_FLIGHT_BYTES: usize = 512 << 20;
/// That budget is at most the memory limit divided by this.
pub const IN_FLIGHT_MEMORY_DIVISOR: u64 = 4;
/// The least budget. It holds the largest request, and one slow connection cannot use up its
/// client's share of it.
pub const MIN_IN_FLIGHT_BYTES: usize = 128 << 20;

/// Log lines queued for output. Further ones are dropped and counted.
pub const QUEUED_LOG_LINES: usize = 8_192;
/// The length of a log line. Fields that exceed it are dropped.
pub const LOG_LINE_BYTES: usize = 16 << 10;
/// How long the process waits at exit for queued log lines to be written.
pub const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The size of a configuration file.
pub const CONFIG_FILE_BYTES: u64 = 1 << 20;
