//! The fixed limits that several crates use, with their reasons. Configurable limits are flags.
//!
//! A limit that one crate uses is in that crate's `limits.rs`, so that changing it rebuilds less.

use std::time::Duration;

// Limits of client connections and requests.

/// The most threads that serve clients. Each keeps an instance of the state machine, and has its own
/// limits on calls and watchers.
pub const MAX_CLIENT_THREADS: usize = 32;
/// The backoff after `accept` fails, for example for lack of file descriptors.
pub const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The timeout for a connection's first bytes, and for the headers of an HTTP/1.1 request. Matches
/// grpc-go.
pub const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(120);
/// Concurrent calls on one connection. Further calls wait, and deadlock if the open calls (such as
/// Lock) depend on them.
pub const CONCURRENT_CALLS: u32 = 65_536;
/// The size of a request's headers, as HTTP/2 counts it.
pub const HEADER_LIST_BYTES: u32 = 16 << 10;
/// The initial flow control window of a call. After a large request it grows to half of the
/// connection's window.
pub const CALL_WINDOW_BYTES: u32 = 64 << 10;
/// The initial flow control window of a connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// The connection window after a large request, so that several such requests share one round trip.
pub const WIDE_CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// How long a client may make no progress while it sends a message.
pub const RECEIVE_STALL: Duration = Duration::from_secs(60);

// Limits of the continuous archive, and of finding a moment in the past.

/// The lag, in archive intervals, that `doctor` reports as a problem.
pub const ARCHIVE_LAG_INTERVALS: u64 = 12;
/// The size of one request to the object store, and of one batch of entries in memory.
pub const ARCHIVE_PART_BYTES: usize = 8 << 20;
/// The times of revisions that a member remembers. Beyond that, it keeps fewer of the older ones.
pub const REVISION_TIMES: usize = 1 << 16;

// Limits of the Browse service.

/// Threads that run scans. Concurrent scans take turns on them.
pub const BROWSE_SCAN_THREADS: usize = 1;

// Limits of the load accounting and the request log.

/// Requests are counted in intervals of this length, and `top` shows the last two.
pub const LOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Requests for the load that are queued for an API thread. Further ones wait.
pub const LOAD_REQUESTS: usize = 16;
/// Clients that follow a member's requests at once.
pub const REQUEST_LOG_FOLLOWERS: usize = 8;

// Limits of consensus and of the traffic between members.

/// Entries kept after a log purge for slightly lagging followers: etcd's
/// `--snapshot-catchup-entries`.
pub const LOG_KEPT_ENTRIES: u64 = 5_000;
/// The size of those entries, unless that flag is set.
pub const LOG_KEPT_BYTES: u64 = 128 << 20;
/// Entries that are purged from the log at a time.
pub const LOG_PURGE_ENTRIES: u64 = 1_000;
/// Persisted entries of this total size cause a snapshot even if they are fewer than
/// `--snapshot-count`. It is well below the size of the log's free segments, so that the file is
/// not truncated and zero-filled again in every cycle.
pub const LOG_SNAPSHOT_BYTES: u64 = 16 << 20;
/// Entries in one state machine call and one storage transaction.
pub const APPLY_BATCH_ENTRIES: usize = 1_024;
/// Read batches that wait for a read index: one per worker thread.
pub const READ_INDEX_BATCHES: usize = 256;
/// The size of a peer message, and therefore of an entry.
pub const PEER_MESSAGE_BYTES: usize = 64 << 20;
/// The largest request, whatever `--max-request-bytes` is. It must fit in a peer message with its
/// framing; a larger one would stay in the leader's log and never replicate.
pub const REQUEST_BYTES: u32 = (PEER_MESSAGE_BYTES - (1 << 20)) as u32;
/// Added to the timeouts of votes and forwarded proposals, for a slow disk or link. etcd adds the
/// same to its request timeout.
pub const SLOW_PEER_ALLOWANCE: Duration = Duration::from_secs(5);
/// The timeout for checking, on an operator's request, whether a member responds. The round trips
/// that were measured to that member are added.
pub const PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for one round trip to a peer. Elections need it to stay below their own timeout.
pub fn round_trip_timeout(election_timeout: Duration) -> Duration {
    (election_timeout * 2).max(PEER_PROBE_TIMEOUT)
}
/// The flow control window of a peer stream. A connection's window is twice as large.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// State digests of recent entries that are kept for comparison with other members.
pub const DIGESTS_KEPT: usize = 8_192;
/// Digests that one comparison requests.
pub const DIGESTS_COMPARED: usize = 32;
/// The chunk size of a snapshot transfer to a member.
pub const SNAPSHOT_CHUNK_BYTES: usize = 64 << 10;
/// How long a transfer of a snapshot or of entries may make no progress. One chunk in this time is
/// 2 KiB per second.
pub const TRANSFER_STALL: Duration = Duration::from_secs(30);
/// For how many election timeouts a member must be healthy before it gets the leadership for its
/// priority.
pub const HANDOVER_STABLE_TIMEOUTS: u32 = 5;
/// How often that time is doubled for a member that keeps losing the leadership.
pub const HANDOVER_DOUBLINGS: u32 = 6;
/// The longest name of a zone: that of a Kubernetes label's value.
pub const ZONE_BYTES: usize = 63;

// Limits of a state machine. They determine the results of entries, so a change needs a new
// `Environment`. A test in the runtime's `engine/mod.rs` pins each.

/// The size of a component.
pub const COMPONENT_BYTES: usize = 16 << 20;
/// Tables of one state machine, as the WIT interface specifies.
pub const MACHINE_TABLES: usize = 64;
/// Tables of a state: the state machine's, plus the host table.
pub const STATE_TABLES: usize = MACHINE_TABLES + 1;
/// Table IDs from this one on are reserved for the host.
pub const HOST_TABLES_FROM: u32 = 0xffff_0000;
/// State machine components in the state. The oldest unused one is evicted.
pub const MACHINE_BLOBS: usize = 8;
/// The length of a state machine's name and version, and of table and metric names.
pub const MACHINE_NAME_BYTES: usize = 64;
/// The key of a row. etcd limits keys only by the request size.
pub const ROW_KEY_BYTES: usize = 8 << 20;
/// Keys and values that one entry writes, in bytes.
pub const ENTRY_WRITE_BYTES: u64 = 256 << 20;
/// Events of one entry that stand for all its rows under a prefix.
pub const ENTRY_PREFIX_EVENTS: usize = 16;
/// What a row that is written for a removed derived row may take beyond twice the removed key: room
/// to escape the key, and for metadata.
pub const REMOVAL_EXTRA_BYTES: usize = 64;
/// The message of a rejection, in bytes.
pub const REJECTION_MESSAGE_BYTES: usize = 4 << 10;
/// The body of a query response.
pub const QUERY_RESPONSE_BYTES: usize = 512 << 20;

// Limits of modules. They also determine the results of entries.

/// The fuel that all modules of interface version 1 share for one entry, including the cost of their
/// reads. They block the apply thread for at most a third of a second (`docs/benchmark.md`).
pub const MODULE_FUEL: u64 = 40_000_000;
/// Operations of one entry that are passed to a module, and changed keys that all modules together
/// are notified of at once (about 10 ms to read). More come in pages, except that a transaction with
/// more operations is rejected if it is nested or has two branches. In earlier environments any such
/// request is rejected, and modules are not notified of a single lease with more keys.
pub const MODULE_EVENTS: usize = 1_000;
/// The size of those keys and their old and new values.
pub const MODULE_EVENT_BYTES: usize = 2 << 20;
/// The keys of each page, if there are several and a module of interface version 1 reacts. The
/// operator cannot raise its fuel.
pub const MODULE_V1_PAGE_EVENTS: usize = 100;
/// What one module writes for all pages of a request. The host keeps its rows in a temporary file.
pub const MODULE_REACTION_BYTES: usize = 512 << 20;
/// The length of a key prefix that a module is granted.
pub const MODULE_PREFIX_BYTES: usize = 1 << 10;
/// Prefixes of one module.
pub const MODULE_PREFIXES: usize = 16;
/// Modules in a cluster, including disabled ones.
pub const MODULES: usize = 32;
/// Module components in the state. The oldest unused one is evicted.
pub const MODULE_BLOBS: usize = 64;
/// Private rows of a removed module that one entry deletes, which takes a few milliseconds.
pub const MODULE_REMOVED_ROWS: usize = 500;
/// The size of those rows, including its components. The last row may exceed it.
pub const MODULE_REMOVED_BYTES: usize = 4 << 20;
/// Consecutive failures that disable a module whose failure policy is `disable`.
pub const MODULE_FAILURES: u32 = 10;

// Limits of modules of interface version 2. They also determine the results of entries.

/// The fuel of one module for one entry, unless the operator sets another. It is enough to check a
/// 200 KB document against a JSON Schema and a CEL rule, and blocks the apply thread for at most
/// eight seconds.
pub const MODULE_DEFAULT_FUEL: u64 = 2_000_000_000;
pub const MODULE_MAX_FUEL: u64 = 20_000_000_000;
/// The fuel for one page of a query, unless the operator sets another.
pub const MODULE_DEFAULT_QUERY_FUEL: u64 = 10_000_000_000;
pub const MODULE_MAX_QUERY_FUEL: u64 = 200_000_000_000;
/// A module's linear memory, unless the operator sets another size.
pub const MODULE_DEFAULT_MEMORY_BYTES: usize = 64 << 20;
pub const MODULE_MAX_MEMORY_BYTES: usize = 512 << 20;
/// A module's configuration.
pub const MODULE_CONFIG_BYTES: usize = 256 << 10;
/// The role and procedure names in a module's permissions, all together.
pub const MODULE_PERMISSION_BYTES: usize = 16 << 10;
/// The number of keys, and separately of private rows and timers, that one call writes.
pub const MODULE_V2_WRITES: usize = 10_000;
/// Leases that one call grants or revokes.
pub const MODULE_LEASES: usize = 100;
/// The shortest interval of a repeating timer, in milliseconds.
pub const MODULE_TIMER_INTERVAL_MS: u64 = 10;
/// The results for request IDs that one module keeps for a user, with half of those for other users.
/// The last may exceed it.
pub const MODULE_REQUEST_TABLE_BYTES: u64 = 256 << 20;
/// The cursor of a query.
pub const MODULE_CURSOR_BYTES: usize = 64 << 10;

// Limits of local resources and diagnostics. They do not affect the results of entries.

/// The size of one chunk of a component upload in the log.
pub const MACHINE_CHUNK_BYTES: usize = 256 << 10;
/// Module queries that run at once on a member, each on its own thread.
pub const MODULE_QUERIES: usize = 4;
/// Timers of one module that the leader proposes at once.
pub const MODULE_TIMERS_AT_ONCE: usize = 100;
/// The memory for the writes of a migration's dry run. A larger one runs on a copy of the state.
pub const DRY_RUN_MEMORY_BYTES: u64 = 64 << 20;
/// Recent log entries that a dry run replays.
pub const REPLAYED_ENTRIES: u64 = 1_000;
/// The size of the commands that a dry run replays, excluding the one that crosses it.
pub const REPLAYED_BYTES: usize = 1 << 20;
/// Lines that one state machine call may log. Further ones are dropped.
pub const LOG_LINES_PER_CALL: u32 = 16;

// Limits of the scheduler, which decides in which order the requests of clients run.
//
// A *share* is what one client of the default weight may have in flight. A queue admits a request
// while less than its limit is in flight, so the last one may exceed it.

/// The size of the largest request that counts as a small write.
pub const SMALL_WRITE_BYTES: usize = 32 << 10;
/// The share of large writes while there are small requests too. Each of those waits for the writes
/// that are ahead of it in the log.
pub const LARGE_WRITES_BUSY_SHARE_BYTES: usize = 2 << 20;

/// The work of a read is the size of the rows that it reads, plus this much for each.
pub const READ_ROW_WORK: usize = 256;

// Limits of the process: shutdown, backups, logging and configuration.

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
/// The budget for messages is at most the memory limit divided by this. A member holds about eight copies of a write.
pub const MESSAGE_MEMORY_DIVISOR: u64 = 64;
/// That for responses is at most the memory limit divided by this.
pub const IN_FLIGHT_MEMORY_DIVISOR: u64 = 4;
/// The least budget for responses. One slow connection cannot use up its client's share of it.
pub const MIN_IN_FLIGHT_BYTES: usize = 128 << 20;

/// Log lines queued for output. Further ones are dropped and counted.
pub const QUEUED_LOG_LINES: usize = 8_192;
/// The length of a log line. Fields that exceed it are dropped.
pub const LOG_LINE_BYTES: usize = 16 << 10;
/// How long the process waits at exit for queued log lines to be written.
pub const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a new member waits for the host names in its flags to resolve. Matches etcd.
pub const LATE_NAME_WAIT: Duration = Duration::from_secs(30);

/// The size of a configuration file.
pub const CONFIG_FILE_BYTES: u64 = 1 << 20;

// Limits of the log, the state and snapshots.

/// The write size for large files. The kernel allocates page cache in units as large as a write,
/// and a hypervisor reclaims the largest free units first: with 4 MiB writes, a 157 MiB file took
/// five times as long.
pub const FILE_WRITE_BYTES: usize = 64 << 10;
/// redb's page cache for a new state file while it is built.
pub const FRESH_STATE_CACHE_BYTES: usize = 16 << 20;
/// The least space for which a member defragments by itself.
pub const RECLAIM_MIN_BYTES: u64 = 16 << 20;

// Limits of a take-over of an etcd cluster.

/// The free disk space that a take-over needs, as a percentage of etcd's rows: the rows once in a
/// temporary file, and once in the state with its index.
pub const TAKEOVER_DISK_PERCENT: u64 = 250;
/// Added to that, for the log and the compiled state machine.
pub const TAKEOVER_DISK_RESERVE_BYTES: u64 = 32 << 20;

// Limits of watches.

/// Batches without a matching watcher that may queue up before the worker thread is woken.
pub const WATCH_QUIET_BATCHES: usize = 256;

/// The part of a shared budget (`all`) that one client may use: half of what the other clients
/// leave free, so that some remains for new clients, but no less than `least`.
pub fn fair_share(all: usize, others: usize, least: usize) -> usize {
    (all.saturating_sub(others) / 2).max(least)
}

/// The changes in one preview of the modules' reactions. Each needs a permission check and a read.
pub const MODULE_PREVIEW_CHANGES: usize = 128;
