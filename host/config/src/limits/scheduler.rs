//! Limits of the scheduler, which decides in which order the requests of clients run.
//!
//! A *share* is what one client of the default weight may have in flight. A queue admits a request
//! while less than its limit is in flight, so the last one may exceed it.

use std::time::Duration;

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

/// Added to the size of each write, for the work that does not depend on its bytes.
pub const WRITE_OVERHEAD_BYTES: usize = 1 << 10;
/// The size of the largest request that counts as a small write.
pub const SMALL_WRITE_BYTES: usize = 32 << 10;
/// The share of small writes: about 3,000 puts, enough for full batches. All clients together get
/// half as much again. A further half passes unscheduled while no write waits.
pub const SMALL_WRITES_SHARE_BYTES: usize = 4 << 20;
/// The share of large writes. All clients together get twice as much.
pub const LARGE_WRITES_SHARE_BYTES: usize = 16 << 20;
/// That share while there are small requests too. Each of them waits for the writes that are ahead
/// of it in the log.
pub const LARGE_WRITES_BUSY_SHARE_BYTES: usize = 2 << 20;
/// How long after a small request the lower share applies.
pub const LARGE_WRITES_BUSY_TIME: Duration = Duration::from_secs(1);
/// If the writes in a queue would wait longer than this, more may be in flight, for as long as that
/// does not make each of them slower.
pub const WRITE_QUEUE_TIME: Duration = Duration::from_millis(500);
/// The most by which that raises the share and the capacity of a queue.
pub const EXTRA_WRITES_BYTES: usize = 64 << 20;
/// Committed but unapplied entries above which the writes of clients wait. etcd refuses them at the
/// same number, its `maxGapBetweenApplyAndCommitIndex`.
pub const APPLY_LAG_ENTRIES: u64 = 5_000;

/// The work of a read is the size of the rows that it reads, plus this much for each.
pub const READ_ROW_WORK: usize = 256;
/// The work above which a read is large: about 400 keys with short values.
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
/// The most that one connection's responses count as, divided equally among the reads it may have.
pub const CONNECTION_RESPONSES_BYTES: usize = 32 << 20;
/// Small range reads of one connection that are queued, running or being sent. Further ones wait.
pub const CONNECTION_RANGE_READS: usize = 32;
/// The same for large reads and module queries.
pub const CONNECTION_LARGE_READS: usize = 8;
/// The same for huge reads: one is built while another is sent.
pub const CONNECTION_HUGE_READS: usize = 2;
