//! The fixed limits that only this crate uses, with their reasons.

pub use instar_config::limits::*;

// Limits of the apply thread and of shadow runs.

/// Tasks queued for the apply thread. Raft submits one at a time.
pub const APPLY_TASKS: usize = 16;
/// Batches queued for a shadow run. Further ones are skipped and counted.
pub const SHADOW_BATCHES: usize = 256;
/// The size of the commands, responses and rows in those batches.
pub const SHADOW_QUEUE_BYTES: usize = 64 << 20;
/// Client reads queued for a shadow run. Further ones are skipped and counted.
pub const SHADOW_QUERIES: usize = 64;
/// The size of the requests and responses of those reads.
pub const SHADOW_QUERY_BYTES: usize = 16 << 20;
/// Differences in a shadow run that are reported in full. All are counted.
pub const SHADOW_DIFFERENCES: usize = 10;
/// The size at which each side of a reported difference is truncated.
pub const SHADOW_DIFFERENCE_BYTES: usize = 4 << 10;

// Limits of a state machine. They determine the results of entries, so a change needs a new
// `Environment`.

/// A migration, rebuild or check counts as endless after this many steps, and so many more for each
/// durable row.
pub const MACHINE_STEPS: u64 = 10_000;
pub const MACHINE_STEPS_PER_ROW: u64 = 4;

// Limits of modules of interface version 2. They also determine the results of entries.

/// Calls through mounts that one transaction makes. Each has the full limits on writes.
pub const MODULE_CALLS_PER_TXN: usize = 16;
/// The length of a call's request ID.
pub const MODULE_REQUEST_ID_BYTES: usize = 128;
/// How long the result for a request ID is kept, in replicated time.
pub const MODULE_REQUEST_ID_MS: u64 = 600_000;
/// Up to `instar/12`: how long puts under a prefix are rejected after it was a mount, in replicated time.
pub const MODULE_FORMER_MOUNT_MS: u64 = 600_000;
/// Such prefixes in a cluster. The oldest is forgotten.
pub const MODULE_FORMER_MOUNTS: usize = 64;
/// The stored reason why a step of an activation hook failed, in characters.
pub const MODULE_STEP_REASON_CHARS: usize = 200;
/// The reactions to a request of several pages may take the memory of the smallest member divided by this.
/// The request itself, and the rows of those reactions, take as much again.
pub const REACTION_MEMORY_DIVISOR: u64 = 8;
/// The memory that a reaction is charged for each key, timer or lease that it writes, and for each of their bytes.
/// The host, the state machine and the uncommitted rows each hold copies. `audit` with `publish` takes about 690 bytes
/// and 3.5 copies.
pub const REACTION_WRITE_BYTES: u64 = 750;
pub const REACTION_COPIES: u64 = 5;
/// The fuel for a query that a member makes on its own, such as that for a module's gauges.
pub const MODULE_HOST_QUERY_FUEL: u64 = 200_000_000;
/// The gauges of one module. Further ones are ignored.
pub const MODULE_GAUGES: usize = 100;
/// The name of such a gauge, and separately its item.
pub const MODULE_GAUGE_NAME_BYTES: usize = 256;
/// A prefix that a call waits for, or a key in a live query's read set, is cut to this length.
pub const MODULE_WAIT_PREFIX_BYTES: usize = 256;
/// The key ranges in a live query's read set, and separately its ranges of private rows. Beyond this,
/// neighbouring ranges are merged, so the query runs more often than it must.
pub const LIVE_QUERY_RANGES: usize = 128;
/// The matches between one batch's changes and the waiting calls and live queries. Beyond this, waking
/// all of them is cheaper than searching on.
pub const MODULE_WAKE_MATCHES: usize = 100_000;
/// The different calls of which a member remembers that they have waited. One that it has forgotten
/// costs a log entry.
pub const MODULE_WAITING_KINDS: usize = 65_536;

// Limits of local resources and diagnostics. They do not affect the results of entries.

/// The name of a procedure, in bytes.
pub const MODULE_PROCEDURE_BYTES: usize = 256;
/// A batch is committed once its modules have used this much fuel, so that a slow entry does not
/// delay the responses to earlier ones.
pub const MODULE_BATCH_FUEL: u64 = 100_000_000;
/// The invalid rows that one entry corrects, and the size of their keys, excluding the last one.
pub const REPAIRED_ROWS: usize = 10_000;
pub const REPAIRED_KEY_BYTES: usize = 512 << 10;
/// Those that `machine repair` describes.
pub const DESCRIBED_INVALID_ROWS: usize = 20;

// Limits of the log, the state and snapshots.

// Limits of watches.

/// Events queued for one worker thread, unless the budget for messages is smaller. Events above this size are
/// read from storage later.
pub const WATCH_FEED_BYTES: usize = 64 << 20;
/// The deletions of a batch that the feed carries, each counted with the overhead: about 20,000 short keys.
/// Watchers read a batch with more from storage.
pub const WATCH_FEED_DELETED_BYTES: usize = 4 << 20;
pub const WATCH_EVENT_OVERHEAD_BYTES: usize = 128;
/// The number of batches in that queue.
pub const WATCH_FEED_BATCHES: usize = 65_536;
/// The size of the events without a matching watcher that may queue up before a worker is woken.
pub const WATCH_QUIET_BYTES: usize = 1 << 20;

/// The threads that load the active modules, if there are as many cores. Each may compile one.
pub const MODULE_LOAD_THREADS: usize = 4;

/// The private rows and timers in one page of a listing, unless the request names a number.
pub const MODULE_LISTED_ROWS_DEFAULT: usize = 100;
/// The most in one page. It is read without a pause.
pub const MODULE_LISTED_ROWS: usize = 1_000;
/// A page also ends with the row that takes it over this size.
pub const MODULE_LISTED_BYTES: usize = 1 << 20;

/// The ended tokens of one user that have not expired. Each of the user's requests reads them all.
pub const ENDED_TOKENS: usize = 1_000;
