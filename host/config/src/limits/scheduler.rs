//! Limits of the scheduler, which decides in which order the requests of clients run.
//!
//! A *share* is what one client of the default weight may have in flight. A queue admits a request
//! while less than its limit is in flight, so the last one may exceed it.

use std::time::Duration;

/// Reads or backups that wait in one queue. Above this, those of the client with the most are
/// refused.
pub const WAITING_REQUESTS: usize = 65_536;
/// The size of the writes that wait in one queue. Above it, those of the client with the most are
/// refused. It matches `LARGE_MESSAGES_KIB`, so that large writes are delayed by flow control first.
pub const WAITING_WRITES_BYTES: usize = 512 << 20;
/// Clients without requests whose past cost one queue remembers.
pub const IDLE_CLIENTS: usize = 1_024;

/// Added to the size of each write, for the work that does not depend on its bytes.
pub const WRITE_OVERHEAD_BYTES: usize = 1 << 10;
/// The size of the largest request that counts as a small write.
pub const SMALL_WRITE_BYTES: usize = 32 << 10;
/// The share of small writes: about 3,000 puts, enough for full batches. All clients together get
/// half as much again, which is below `APPLY_LAG_ENTRIES`.
pub const SMALL_WRITES_SHARE_BYTES: usize = 4 << 20;
/// The share of large writes. All clients together get twice as much.
pub const LARGE_WRITES_SHARE_BYTES: usize = 16 << 20;
/// That share while there are small requests too. Each of them waits for the writes that are ahead
/// of it in the log.
pub const LARGE_WRITES_BUSY_SHARE_BYTES: usize = 2 << 20;
/// How long after a small request the lower share applies.
pub const LARGE_WRITES_BUSY_TIME: Duration = Duration::from_secs(1);

/// The work of a read is the size of the rows that it reads, plus this much for each.
pub const READ_ROW_WORK: usize = 256;
/// The work above which a read is large: about 400 keys with short values.
pub const SMALL_READ_WORK: usize = 256 << 10;
/// The work that a large read does before it yields: about a millisecond.
pub const READ_SLICE_WORK: usize = 1 << 20;
/// The share of small range reads, per core. All clients together get twice as much.
pub const SMALL_READS_SHARE: usize = 16;
/// The share of large reads is one per core, up to this. All clients together get twice as much,
/// and each such read has a thread and one of the `MACHINE_INSTANCES`.
pub const LARGE_READS_SHARE: usize = 16;
/// The responses of large reads that are being built or sent. Above this size, no large read starts.
pub const RESPONSES_BYTES: usize = 512 << 20;
/// One client's part of that. Above it, none of its large reads starts, and the excess does not
/// count against other clients.
pub const RESPONSES_SHARE_BYTES: usize = 128 << 20;
