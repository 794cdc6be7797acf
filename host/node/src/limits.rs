//! The fixed limits that only this crate uses, with their reasons.

use std::time::Duration;

pub use instar_config::limits::*;

// Limits of client connections and requests.

/// The size of a backup's writes, and how many of them wait for the client.
pub const BACKUP_WRITE_BYTES: usize = 256 << 10;
pub const BACKUP_QUEUED_WRITES: usize = 4;

// Limits of the continuous archive, and of finding a moment in the past.

/// The newest chains, whose ends a member looks up. Older ones are never continued.
pub const ARCHIVE_CHAINS: usize = 3;
/// The moments at which a member remembers its applied index, to compute the lag.
pub const ARCHIVE_LAG_SAMPLES: usize = 128;
/// How long a member reports a gap to `doctor`.
pub const ARCHIVE_GAP_REPORT: Duration = Duration::from_secs(3_600);
/// How long a stopping leader waits for its last upload.
pub const ARCHIVE_STOP: Duration = Duration::from_secs(2);
/// The requests of `archive base` that may wait on a member.
pub const ARCHIVE_BASE_REQUESTS: usize = 16;

// Limits of auto-compaction.

/// The samples of the revision in one retention period, 16 bytes each. This many allow an hourly
/// compaction with a period of more than a year.
pub const COMPACTION_SAMPLES: u32 = 10_000;

// Limits of leases.

/// Expired leases that one command revokes. The command stops earlier if they have many keys.
pub const LEASES_PER_EXPIRY: usize = 500;
/// Leases whose remaining TTL one command checkpoints: etcd's `maxLeaseCheckpointBatchSize`.
pub const LEASES_PER_CHECKPOINT: usize = 1_000;
/// The leader's backoff after it failed to read the leases.
pub const LEASES_READ_RETRY: Duration = Duration::from_millis(200);
/// The backoff of a lease whose expiry has failed. It doubles with each failure.
pub const LEASE_RETRY_MIN: Duration = Duration::from_secs(1);
/// The maximum of that backoff.
pub const LEASE_RETRY_MAX: Duration = Duration::from_secs(16);
/// After an expiry has failed, no failed lease is retried for this many times as long as the attempt
/// took. However many such leases there are, they then take a tenth of the time from writes.
pub const LEASE_RETRY_PAUSE_FACTOR: u32 = 9;
/// How long a batch of renewals waits for the log on behalf of some of its leases. Those are then
/// retried, and the others get their responses.
pub const TTL_BATCH_WAIT: Duration = Duration::from_millis(50);
/// Keep-alive and TTL requests that wait for the leader, per worker thread. Further ones are
/// rejected.
pub const TTL_REQUESTS_PER_WORKER: usize = 100_000;

// Limits of the load accounting and the request log.

/// Samples for the charts, one per `LOAD_INTERVAL`: an hour.
pub const LOAD_SAMPLES: usize = 720;
/// The names that one level of a sketch counts. The first half are counted exactly.
pub const SKETCH_NAMES: usize = 1_024;
/// The depth to which a sketch counts prefixes.
pub const SKETCH_DEPTH: usize = 6;
/// The length at which a key, a client's name or a user agent is cut off.
pub const LOAD_NAME_BYTES: usize = 256;
/// A prefix with more prefixes directly under it is reported as a whole.
pub const LOAD_PREFIX_BRANCHES: usize = 128;
/// Rows in a response.
pub const LOAD_ROWS: usize = 1_000;
/// Rows that a thread or a member passes on.
pub const LOAD_PEER_ROWS: usize = 4_000;
/// The leases whose clients a member remembers. Beyond that it keeps a sample.
pub const LOAD_LEASES: usize = 8_192;
/// The watchers of an API thread that one request counts. Beyond that it takes a sample.
pub const LOAD_WATCHERS: usize = 50_000;
/// Slow-request lines per second. Further ones are dropped and counted.
pub const SLOW_REQUEST_LINES: u64 = 20;
/// Lines queued for the request log, or for one follower. Further ones are dropped and counted.
pub const REQUEST_LOG_LINES: usize = 8_192;
/// The lines in one write to the request log, or in one response to a follower.
pub const REQUEST_LOG_BATCH_LINES: usize = 256;

// Limits of consensus and of the traffic between members.

/// Steps of one background task, such as a compaction, that are in flight at once. With a round trip
/// of 100 ms, they remove up to 320,000 revisions per second.
pub const BACKGROUND_STEPS: usize = 32;
/// Followers' lease requests queued for the lessor. Each follower has at most one in flight.
pub const PEER_TTL_BATCHES: usize = 64;
/// Leases in one request to the leader. Further ones wait for the next request.
pub const TTL_BATCH_REQUESTS: usize = 10_000;
/// Status requests of peers that are queued for an API thread. Further ones wait.
pub const PEER_STATUS_REQUESTS: usize = 64;
/// How long a replica that diverges again stays out of service after it last replaced its state.
pub const REPLICA_REINSTALL_PAUSE: Duration = Duration::from_secs(5 * 60);
/// How long it waits after a failure to replace it.
pub const REPLICA_REINSTALL_RETRY: Duration = Duration::from_secs(10);

// Limits of local resources and diagnostics. They do not affect the results of entries.

/// The rows after which a dry run replays no further entry.
pub const REPLAYED_ROWS: usize = 200_000;

// Limits of the scheduler, which decides in which order the requests of clients run.
//
// A *share* is what one client of the default weight may have in flight. A queue admits a request
// while less than its limit is in flight, so the last one may exceed it.

/// Reads or backups that wait in one queue. Above this, those of the client with the most are
/// refused.
pub const WAITING_REQUESTS: usize = 65_536;
/// The size of the writes that wait in one queue. Above it, those of the client with the most are
/// refused. It matches `IN_FLIGHT_BYTES`, so that large writes are delayed by flow control first.
pub const WAITING_WRITES_BYTES: usize = 512 << 20;
/// Clients without requests whose past cost one queue remembers.
pub const IDLE_CLIENTS: usize = 1_024;
/// Users whose tenant is remembered. Beyond this, all are looked up again.
pub const KNOWN_USERS: usize = 65_536;
/// A tenant's calls in flight, besides one for each connection and watcher that it may have.
pub const TENANT_CALLS: u64 = 10_000;
/// A tenant's part of the connections with wide receive windows: a quarter.
pub const TENANT_WIDE_CONNECTIONS: usize = 16;
/// A tenant's watcher counts once more for each time that its keys have this size.
pub const TENANT_WATCHER_BYTES: usize = 4 << 10;
/// The work that is assumed for a tenant's calls of modules until one has ended.
pub const TENANT_FIRST_CALL_BYTES: usize = 256 << 10;
/// How long after a refusal `tenant list` and `doctor` report it.
pub const TENANT_REFUSAL_REPORT: Duration = Duration::from_secs(5 * 60);
/// Writes that wait for a rate limit may hold `IN_FLIGHT_BYTES` divided by this, shared by `fair_share`.
/// Further ones are refused.
pub const THROTTLED_WRITES_DIVISOR: usize = 2;
/// The share of requests that ask every member.
pub const PEER_QUERIES_SHARE: usize = 8;

/// Added to the size of each write, for the work that does not depend on its bytes.
pub const WRITE_OVERHEAD_BYTES: usize = 1 << 10;
/// The share of small writes: about 3,000 puts, enough for full batches. All clients together get
/// half as much again. A further half passes unscheduled while no write waits.
pub const SMALL_WRITES_SHARE_BYTES: usize = 4 << 20;
/// The share of large writes. All clients together get twice as much.
pub const LARGE_WRITES_SHARE_BYTES: usize = 16 << 20;
/// How long after a small request `LARGE_WRITES_BUSY_SHARE_BYTES` applies instead.
pub const LARGE_WRITES_BUSY_TIME: Duration = Duration::from_secs(1);
/// If the writes in a queue would wait longer than this, more may be in flight, for as long as that
/// does not make each of them slower.
pub const WRITE_QUEUE_TIME: Duration = Duration::from_millis(500);
/// The most by which that raises the share and the capacity of a queue.
pub const EXTRA_WRITES_BYTES: usize = 64 << 20;
/// Committed but unapplied entries above which the writes of clients wait. etcd refuses them at the
/// same number, its `maxGapBetweenApplyAndCommitIndex`.
pub const APPLY_LAG_ENTRIES: u64 = 5_000;

/// The work (see `READ_ROW_WORK`) above which a read is large: about 400 keys with short values.
pub const SMALL_READ_WORK: usize = 256 << 10;
/// The work above which a read is huge. A page of 500 Kubernetes objects usually stays below it.
pub const LARGE_READ_WORK: usize = 8 << 20;
/// The work that a large read does before it yields: about a millisecond.
pub const READ_SLICE_WORK: usize = 1 << 20;
/// The share of small range reads, per core. All clients together get twice as much.
pub const SMALL_READS_SHARE: usize = 16;
/// The share of large reads, and that of huge reads, is one per core, up to this. All clients
/// together get half as much again, and each such read has a thread and one of the
/// `MACHINE_INSTANCES`.
pub const LARGE_READS_SHARE: usize = 12;
/// Under a memory limit, that share is also at most one for this much of `IN_FLIGHT_BYTES`.
pub const LARGE_READ_MEMORY_BYTES: usize = 40 << 20;
/// One client's part of the budget for responses, or half of the budget if that is less. Above it,
/// none of its reads of that size starts, and the excess does not count against other clients.
pub const RESPONSES_SHARE_BYTES: usize = 128 << 20;
/// How often a response that waits for memory asks again.
pub const RESPONSE_MEMORY_POLL: Duration = Duration::from_millis(10);
/// The most that one connection's responses count as, divided equally among the reads it may have.
pub const CONNECTION_RESPONSES_BYTES: usize = 32 << 20;
/// Small range reads of one connection that are queued, running or being sent. Further ones wait.
pub const CONNECTION_RANGE_READS: usize = 32;
/// The same for large reads and module queries.
pub const CONNECTION_LARGE_READS: usize = 8;
/// The same for huge reads: one is built while another is sent.
pub const CONNECTION_HUGE_READS: usize = 2;

// Limits of the process: shutdown, backups, logging and configuration.

/// Concurrent Snapshot RPCs. Further ones wait.
pub const CLIENT_SNAPSHOTS: usize = 4;

// Limits of the log, the state and snapshots.

/// The data that one step of the scrub verifies.
pub const SCRUB_STEP_BYTES: u64 = 256 << 10;
/// The pause before each step of the first pass, which limits it to 2.5 MiB per second.
pub const SCRUB_FIRST_PAUSE: Duration = Duration::from_millis(100);
/// That of later passes.
pub const SCRUB_LATER_PAUSE: Duration = Duration::from_secs(1);
/// The least time between the starts of two passes.
pub const SCRUB_MIN_PERIOD: Duration = Duration::from_secs(10);

// Limits of watches.

/// A batch with at most this many revisions is sent directly, bypassing the streams' queues.
pub const WATCH_SHORTCUT_REVISIONS: i64 = 4;
/// Recent batches that a worker thread keeps for slightly lagging watchers. `--cache-bytes` limits
/// their size, and all threads share the memory.
pub const WATCH_RECENT_BATCHES: usize = 16_384;
/// The send queue of one watch stream. Above this size, its watchers catch up later.
pub const WATCH_STREAM_QUEUE_BYTES: usize = 512 << 10;
/// The send queues of all streams on one worker thread, divided by `fair_share`. All threads together
/// have at most `IN_FLIGHT_BYTES`.
pub const WATCH_QUEUES_BYTES: usize = 128 << 20;
/// The queue size that a stream is always allowed.
pub const WATCH_STREAM_MIN_BYTES: usize = 16 << 10;
/// The data that one query reads for lagging watchers. A single revision may exceed it.
pub const WATCH_PAGE_BYTES: usize = 256 << 10;
/// The rows that such a query may return. A revision with more is read in parts.
pub const WATCH_PAGE_ROWS: usize = 16 << 10;
/// Such pages that are cached for the watchers of other worker threads.
pub const WATCH_CACHED_PAGES: usize = 16;
/// The size of the events in those pages.
pub const WATCH_CACHED_PAGES_BYTES: usize = 6 << 20;
/// Catch-up pauses for the time that it worked, once for each multiple of this rate of writes, up to the
/// factor.
pub const WATCH_PAUSE_WRITES_PER_S: f64 = 200.0;
pub const WATCH_PAUSE_FACTOR: u32 = 29;
/// How often a paused catch-up checks for writes. If there were none, the pause ends.
pub const WATCH_IDLE_CHECK: Duration = Duration::from_millis(10);
/// Under write load, how long catch-up runs without a pause, not counting its current step.
pub const WATCH_SLICE: Duration = Duration::from_micros(500);
/// Events that are read from storage before they are sent to lagging watchers. A response costs as
/// much as ten events.
pub const WATCH_CATCH_UP_BYTES: usize = 8 << 20;
/// The events in one response to a lagging watcher. A single revision may exceed it.
pub const WATCH_RESPONSE_BYTES: usize = 256 << 10;
/// The catch-up backoff after a storage read failed.
pub const WATCH_RETRY: Duration = Duration::from_millis(100);
/// Watchers per worker thread, divided among streams by `fair_share`. Further ones are rejected.
pub const WATCHERS: usize = 2_000_000;
/// Watchers that a stream is always allowed.
pub const STREAM_MIN_WATCHERS: usize = 16;
/// The size of the keys and range ends of all watchers on one worker thread, divided by
/// `fair_share`.
pub const WATCHER_KEYS_BYTES: usize = 256 << 20;
/// The size of keys and range ends that a stream is always allowed.
pub const STREAM_MIN_KEYS_BYTES: usize = 4 << 10;

/// The longest probation of a state machine after a restore or `upgrade finalise`, where no delay is
/// wanted. Live requests still reach the state machine while it can be rolled back.
pub const SHORT_PROBATION: Duration = Duration::from_secs(10);
