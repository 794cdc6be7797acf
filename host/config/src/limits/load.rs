//! Limits of the load accounting and the request log.

use std::time::Duration;

/// Requests are counted in intervals of this length, and `top` shows the last two.
pub const LOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Samples for the charts, one per interval: an hour.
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
/// The size of a request for rows, which is passed on to every thread of every member.
pub const LOAD_REQUEST_BYTES: usize = 4 << 10;
/// Rows that a thread or a member passes on.
pub const LOAD_PEER_ROWS: usize = 4_000;
/// The leases whose clients a member remembers. Beyond that it keeps a sample.
pub const LOAD_LEASES: usize = 8_192;
/// The watchers of an API thread that one request counts. Beyond that it takes a sample.
pub const LOAD_WATCHERS: usize = 50_000;
/// Requests for the load that are queued for an API thread. Further ones wait.
pub const LOAD_REQUESTS: usize = 16;
/// How long a member waits for a peer's load. It is asked for when members are slow.
pub const PEER_LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// The time over which revisions per second are averaged.
pub const LOAD_REVISION_WINDOW: Duration = Duration::from_secs(60);
/// Slow-request lines per second. Further ones are dropped and counted.
pub const SLOW_REQUEST_LINES: u64 = 20;
/// The operations of a transaction that a slow-request line shows.
pub const SLOW_REQUEST_OPERATIONS: usize = 8;
/// The periods of work that a timeline remembers. They cover at least five seconds.
pub const TIMELINE_PERIODS: usize = 2_048;
/// Shorter periods of work are merged, up to this length.
pub const TIMELINE_STEP: Duration = Duration::from_millis(5);
/// Lines queued for the request log, or for one follower. Further ones are dropped and counted.
pub const REQUEST_LOG_LINES: usize = 8_192;
/// The lines in one write to the request log, or in one response to a follower.
pub const REQUEST_LOG_BATCH_LINES: usize = 256;
/// Clients that follow a member's requests at once.
pub const REQUEST_LOG_FOLLOWERS: usize = 8;
