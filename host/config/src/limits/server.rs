//! Limits of the process: shutdown, query threads, backups, logging and configuration.

use std::time::Duration;

// A member that is told to stop is gone after 1.5 s, as etcd's users expect. What it waits for comes one after the other,
// and leaves the rest of that time to the disk.

/// How long clients may take to end their calls.
pub const STOP_CLIENTS: Duration = Duration::from_millis(200);
/// How long another member may take to lead in its place.
pub const STOP_TRANSFER: Duration = Duration::from_millis(900);
/// How long it may then take to forward the proposals that it holds to that member.
pub const STOP_PROPOSALS: Duration = Duration::from_millis(200);
/// How long work may take that cannot be interrupted, such as looking up a name. Nobody needs what comes of it.
pub const STOP_WORK: Duration = Duration::from_millis(100);

/// How long a member that ends by itself may take for all of it: nobody watches over that, and what has failed may hold up
/// the rest.
pub const STOP_BY_ITSELF: Duration = Duration::from_secs(30);

/// How long a collector of traces may take for the last ones.
pub const STOP_SPANS: Duration = Duration::from_millis(200);

/// Heavy queries that wait for a thread; beyond that they are refused.
pub const QUERY_POOL_JOBS: usize = 1_024;

/// Snapshots for clients that are written at the same time; beyond that they are refused.
pub const CLIENT_SNAPSHOTS: usize = 4;
/// What they leave free on the disk of the data directory, in bytes: the log and the state grow meanwhile, and a member
/// that cannot write them stops.
pub const CLIENT_SNAPSHOT_SPARED_BYTES: u64 = 64 << 20;

/// Freed memory of one size that a thread keeps for its next allocations; there are 32 sizes.
pub const KEPT_CLASS_BYTES: usize = 8 << 10;

/// Lines that wait for their output; further ones are dropped and counted.
pub const WAITING_LOG_LINES: usize = 8_192;
/// One line, in bytes; what exceeds it is cut from its fields.
pub const LOG_LINE_BYTES: usize = 16 << 10;
/// How long the process waits, as it ends, for its last lines to be written.
pub const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// A configuration file, in bytes.
pub const CONFIG_FILE_BYTES: u64 = 1 << 20;
