//! The fixed limits that only this crate uses, with their reasons.

use std::time::Duration;

pub use instar_config::limits::*;

// Limits of client connections and requests.

/// Concurrent client connections. Further ones are closed on accept.
pub const CLIENT_CONNECTIONS: usize = 50_000;
/// The file descriptors that client connections leave to the member's own files and its peers: an
/// eighth of the limit on open files, within these bounds. The lower one is etcd's.
pub const RESERVED_DESCRIPTORS: (usize, usize) = (150, 1_024);
/// Connections that `--listen-metrics-urls` accepts beyond the limit on client connections, so that
/// health probes still succeed.
pub const METRICS_CONNECTIONS: usize = 16;
/// Accepted connections that wait for a worker thread. At the limit, accepting pauses.
pub const ACCEPTED_CONNECTIONS: usize = 1_024;
/// Early pings that are tolerated before a connection is closed: grpc-go's `maxPingStrikes`.
pub const PING_STRIKES: u32 = 2;
/// The minimum interval between pings while no call is open: grpc-go's `defaultPingTimeout`.
pub const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// The in-process pipe between the gateway and the gRPC server, per direction.
pub const GATEWAY_PIPE_BYTES: usize = 64 << 10;
/// The connection window for responses on that pipe. It holds the windows of 256 calls, so that a
/// response that an HTTP/2 client reads slowly, such as a backup, does not block its other calls.
pub const GATEWAY_WINDOW_BYTES: u32 = 16 << 20;
/// The maximum size of a gateway JSON value, as a multiple of the request limit. It allows for
/// base64 and field names.
pub const GATEWAY_JSON_FACTOR: usize = 4;
/// Lines of a streaming response that are queued for an HTTP client.
pub const GATEWAY_LINES: usize = 4;
/// How long a gateway call's response waits for the end of a body whose request is complete.
pub const GATEWAY_BODY_REST: Duration = Duration::from_secs(1);
/// Unsent bytes in a client's socket (`TCP_NOTSENT_LOWAT`). The rest waits in HTTP/2, where a watch
/// event can overtake a list. Without a limit the kernel queues up to 4 MiB ahead of the event.
pub const UNSENT_SOCKET_BYTES: u32 = 128 << 10;
/// The size of one message of the Snapshot RPC. Matches etcd.
pub const CLIENT_SNAPSHOT_CHUNK_BYTES: usize = 32 << 10;
/// Concurrent calls per worker thread, divided among connections by `fair_share`. Further calls are
/// rejected. A waiting call takes about 10 KiB.
pub const OPEN_CALLS: usize = 262_144;
/// Concurrent calls that a connection is always allowed.
pub const MIN_CALLS: usize = 64;
/// The read buffer of an HTTP/1.1 connection. A request's headers must fit in it.
pub const HTTP1_BUFFER_BYTES: usize = 16 << 10;
/// The number of headers in an HTTP/1.1 request. hyper's default is 100, and etcd has no limit.
pub const HTTP1_HEADERS: usize = 1_024;
/// The size of an HTTP/2 header block, encoded or decoded, above which its connection is closed. Between
/// `HEADER_LIST_BYTES` and this, only the request is rejected. h2 has the same limit.
pub const HEADER_BLOCK_BYTES: usize = 4 * HEADER_LIST_BYTES as usize;
/// Malformed requests of one connection whose reasons are kept until h2 has reset their streams.
/// Further ones are reported with the error code alone.
pub const EXPLAINED_RESETS: usize = 16;
/// The minimum interval between two log lines about malformed requests.
pub const MALFORMED_LINE_INTERVAL: Duration = Duration::from_secs(1);
/// The part of a header's name that such a line shows.
pub const LOGGED_NAME_BYTES: usize = 64;
/// Connections in the whole server that may have `WIDE_CONNECTION_WINDOW_BYTES`: 512 MiB in total.
/// Under a memory limit, they are as many as the budget for messages allows. Others keep the initial window.
pub const WIDE_CONNECTIONS: usize = 64;
/// The budget for the overhead of unread request frames, which h2 counts as 256 bytes per small
/// frame. Each call needs room for its first frame.
pub const SMALL_FRAMES_BYTES: usize = 256 * CONCURRENT_CALLS as usize;
/// Small writes, such as a frame header, that a connection holds back to coalesce with the next
/// write.
pub const COALESCED_WRITE_BYTES: usize = 1 << 10;
/// How long a client may make no progress while it receives a message.
pub const SEND_STALL: Duration = Duration::from_secs(60);
/// The same for a large watch response, while other responses wait for its memory. It is well below the
/// request timeout, after which those others fail.
pub const WATCH_SEND_STALL: Duration = Duration::from_secs(2);
/// How often that is checked.
pub const LARGE_SEND_CHECK: Duration = Duration::from_millis(250);
/// The HTTP/2 send buffer of one call.
pub const SEND_BUFFER_BYTES: usize = 64 << 10;
/// Messages up to this size are queued without waiting for the client's window.
pub const SMALL_MESSAGE_BYTES: usize = 4 << 10;
/// Unread responses on one connection, other than those of range reads and backups. Above this size
/// no new call starts.
pub const UNREAD_RESPONSES_BYTES: usize = 4 << 20;
/// Unread messages on one stream. Above this size nothing more is queued; a single message may be
/// larger.
pub const STREAM_QUEUE_BYTES: usize = 64 << 10;
/// Event bytes that a stream sends directly before it checks the client's window again.
pub const DIRECT_SEND_BYTES: usize = 8 << 10;
/// How long a token's sign-out is remembered after the token would have expired. A member that is cut off
/// from the others goes on renewing the token.
pub const SIGN_OUT_MARGIN: Duration = Duration::from_secs(7 * 24 * 3600);
/// Tokens whose last use a member tracks, at about 100 bytes each. Above this, some tokens expire
/// relative to when they were issued.
pub const TOKENS_IN_USE: usize = 100_000;
/// The allowance for gRPC framing on top of `--max-request-bytes`: etcd's `grpcOverheadBytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// The largest message that gRPC's length prefix and its clients support.
pub const RESPONSE_MESSAGE_BYTES: usize = i32::MAX as usize;

/// Attempts of a request that users or roles change under. Each further one needs another change while it is
/// in flight.
pub const AUTH_ATTEMPTS: u32 = 1_000;

/// The reserve for one large message of each client, besides their shared budget, as a divisor of that.
pub const MESSAGE_RESERVE_DIVISOR: usize = 4;
/// The bytes that may have arrived of messages which wait for that budget, as a multiple of the budget. Unlike
/// a message that is being served, these bytes exist only once.
pub const WAITING_MESSAGES_FACTOR: usize = 4;
/// A call's window stays so small that at least this many messages can wait. More than the initial window
/// would only make a large request of a distant client faster.
pub const MIN_WAITING_MESSAGES: usize = 256;
/// The most that a state machine's estimate adds to the size of a write.
pub const WRITE_WORK_BYTES: u64 = 64 << 20;

// Limits of connections in a cluster with tenants.

/// Connections without a known user get at least the member's limit divided by this: half of what tenants leave.
pub const UNIDENTIFIED_DIVISOR: usize = 8;
/// How long a new connection is exempt from the next two limits.
pub const LOGIN_TIME: Duration = Duration::from_secs(10);
/// The connections without a known user that one address keeps, and their calls in flight.
pub const UNIDENTIFIED_CONNECTIONS: usize = 64;
pub const UNIDENTIFIED_CALLS: usize = 256;
/// How often those limits, and the users of idle connections, are checked.
pub const CONNECTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long the calls of a connection that must close may still take.
pub const CLOSE_GRACE: Duration = Duration::from_secs(1);

// Limits of the Browse service.

/// Entries in one page of a level.
pub const BROWSE_LEVEL_ENTRIES: usize = 1_000;
/// The keys and values that are read to list one page of a level: one row per entry. Above this
/// size the page ends early.
pub const BROWSE_LEVEL_BYTES: u64 = 16 << 20;
/// Further keys that are read for the sizes of the prefixes in one page.
pub const BROWSE_SAMPLE_KEYS: u64 = 5_000;
/// The size of those keys and their values. The last query may exceed it.
pub const BROWSE_SAMPLE_BYTES: u64 = 16 << 20;
/// The names or matches in one response, excluding the last one.
pub const BROWSE_MESSAGE_BYTES: usize = 256 << 10;
/// The size that one query of a scan aims at, judging by the rows of the previous one.
pub const BROWSE_PAGE_BYTES: u64 = 256 << 10;
/// The size of that query if all its rows turn out to be as large as `--max-request-bytes`.
pub const BROWSE_QUERY_BYTES: usize = 48 << 20;
/// How long a scan keeps its thread, and so how long it can delay a thread that needs its core.
pub const BROWSE_STEP_TIME: Duration = Duration::from_millis(2);
/// The interval between the responses of a scan that only report progress.
pub const BROWSE_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

// Limits of leases.

/// Renewals in flight per worker thread, divided among the keep-alive streams by `fair_share`. A
/// stream may always have one. At its share, a stream reads no further request.
pub const RENEWALS_PER_WORKER: usize = 16_384;
/// The time between two quorum checks that periodic renewals share. It is the default heartbeat interval,
/// so the members are awake at those times anyway.
pub const RENEWAL_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// A client that renews a lease again sooner may be waiting for each response, so it is not delayed.
/// etcd's Go client checks every 500 ms which of its leases are due.
pub const SHORTEST_RENEWAL_PERIOD: Duration = Duration::from_millis(500);

// Limits of the load accounting and the request log.

/// The size of a request for rows, which is passed on to every thread of every member.
pub const LOAD_REQUEST_BYTES: usize = 4 << 10;
/// The time over which revisions per second are averaged.
pub const LOAD_REVISION_WINDOW: Duration = Duration::from_secs(60);
/// The operations of a transaction that a slow-request line shows.
pub const SLOW_REQUEST_OPERATIONS: usize = 8;

// Limits of shadow runs.

/// The maximum duration of a shadow run.
pub const SHADOW_DURATION: Duration = Duration::from_secs(60 * 60);
/// How long a shadow run may then take to drain its queue.
pub const SHADOW_DRAIN: Duration = Duration::from_secs(10);
/// Shadow run reports queued for the client.
pub const SHADOW_REPORTS: usize = 4;

// Limits of local resources and diagnostics. They do not affect the results of entries.

/// Module log lines in one response.
pub const MODULE_LOG_PAGE_LINES: usize = 64;

// Limits of watches.

/// The part of the watch cache that holds the previous values of events, as a divisor.
pub const WATCH_PREVIOUS_DIVISOR: usize = 4;

/// How long a member that sends its clients away delays a new HTTP/2 connection. gRPC tries the next
/// address after 250 ms, and Kubernetes' probes time out after a second.
pub const SEND_AWAY_DELAY: Duration = Duration::from_millis(500);

// Limits of live queries.

/// Watchers of live queries on a member. A stream may have half of those that other streams leave free.
pub const LIVE_QUERIES: usize = 100_000;
/// A live query counts once more for each multiple of this size in its key, result and read set. All
/// live queries together therefore keep at most about 400 MiB of such data.
pub const LIVE_QUERY_BYTES: usize = 4 << 10;
/// Evaluations that one stream has in the scheduler at a time, so that its client's other reads do not
/// queue behind thousands of them.
pub const LIVE_QUERY_EVALUATIONS: usize = MODULE_QUERIES;
/// How long creating a watcher waits for the first evaluation. A later failure cancels the watcher.
pub const LIVE_QUERY_CREATION: Duration = Duration::from_secs(1);
/// The pause after this member could not run an evaluation.
pub const LIVE_QUERY_RETRY: Duration = Duration::from_millis(200);
/// The pause after which a live query that may depend on the time runs again. It leaves time for the run, so
/// that no period of over a second is missed.
pub const LIVE_QUERY_CLOCK_INTERVAL: Duration = Duration::from_millis(900);
/// The first pause of the backoffs of live queries. It doubles up to `LIVE_QUERY_CLOCK_INTERVAL`.
pub const LIVE_QUERY_FIRST_PAUSE: Duration = Duration::from_millis(1);

// Limits of the memory for responses.

/// What a query for past events may take. A larger revision is read in parts.
pub const WATCH_PAGE_MEMORY_BYTES: usize = 4 << 20;
/// The events of a watch response up to this size, with their previous values, are sent at once, if they also
/// fit the stream's share of the memory for slow watchers. Larger ones are collected within the member's memory for
/// responses. It is below the least size of a fragment, which exceeds `--max-request-bytes` by 512 KiB.
pub const WATCH_SMALL_RESPONSE_BYTES: usize = 384 << 10;
/// What the gateway takes to convert a response: for each byte, a copy and its Base64 in a growing buffer, and for
/// each key or event, a decoded message.
pub const GATEWAY_BYTES_PER_BYTE: usize = 4;
pub const GATEWAY_BYTES_PER_FIELD: usize = 1 << 10;
/// The least work that the state machine estimates for a key that a write may return. It counts at most 1,000
/// keys of a range that a transaction reads, and eight times this work for a deleted key.
pub const LISTED_KEY_WORK_BYTES: usize = 256;
/// The bookmarks of paged lists: those of about the last 1,000 pages. A list whose bookmark is gone counts its
/// remaining keys once more.
pub const BOOKMARKS_BYTES: usize = 512 << 10;

/// The keys of a plan that is larger than a request.
pub const LARGE_PLAN_KEYS: u64 = 50_000;
/// Its keys and values, if the member has the memory.
pub const LARGE_PLAN_BYTES: usize = 32 << 20;
/// How many copies of a plan a member holds while it decodes, logs and applies the plan.
pub const PLAN_COPIES: usize = 8;
/// What a key adds to a plan's message, besides its value and two copies of itself.
pub const PLAN_KEY_FRAMING_BYTES: u64 = 64;
/// The rows in which Browse.LastDelete searches.
pub const LAST_DELETE_BYTES: usize = 256 << 20;
