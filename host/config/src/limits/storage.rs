//! Limits of the log, the state and snapshots.

use std::time::Duration;

/// Pages of the state that redb keeps in memory; half of it at most are waiting to be written.
pub const STATE_CACHE_BYTES: usize = 128 << 20;
/// What of the state waits to be written; who writes more waits, too.
pub const STATE_WAITING_BYTES: usize = 64 << 20;
/// Rows of a batch that need not be written to the state's file at once, but with others.
pub const SMALL_BATCH_ROWS: usize = 4;
/// Rows that wait to be written to it together, and their keys and values.
pub const RECENT_ROWS: usize = 256;
pub const RECENT_BYTES: usize = 1 << 20;
/// What a batch takes at once for the rows that it writes; a row that is longer gets as much as it needs.
pub const OVERLAY_ROOM_BYTES: usize = 64 << 10;
/// What it takes at first: most batches are one small entry, and the allocator has little pieces at hand.
pub const OVERLAY_FIRST_ROOM_BYTES: usize = 1 << 10;
/// What the file of the log grows by, and is written over in.
pub const LOG_SEGMENT_BYTES: u64 = 4 << 20;
/// Segments that are kept to be written over; beyond that the file is cut where its end is free.
pub const LOG_FREE_SEGMENTS: usize = 16;
/// The memory of a written frame that is kept for the next one.
pub const LOG_BUFFER_BYTES: usize = 1 << 20;
/// Rows of a snapshot that are read and written at once.
pub const SNAPSHOT_PORTION_BYTES: usize = 4 << 20;
/// Rows of a derived table that wait to be put in order while it is made.
pub const DERIVED_ROWS_WAITING: usize = 1 << 18;
/// What is read of a file at once to copy it.
pub const COPY_BYTES: usize = 256 << 10;
/// What is written at once to a long file. The kernel looks for memory in pieces as large as a write, and those that a
/// hypervisor has taken back are the largest ones: 4 MiB at once made a file of 157 MiB take five times as long.
pub const FILE_WRITE_BYTES: usize = 64 << 10;
/// The mark of a snapshot, membership included.
pub const SNAPSHOT_MARK_BYTES: usize = 1 << 20;
/// What redb needs for itself, whatever it holds: its header, and the copies of a few pages. No size counts it.
pub const STATE_OVERHEAD_BYTES: u64 = 128 << 10;
/// Pages of a state's new file that redb keeps in memory while it is made.
pub const DEFRAGMENT_CACHE_BYTES: usize = 32 << 20;
/// Keys that are written while a portion of a defragmentation is copied; beyond that it is given up.
pub const DEFRAGMENT_WRITTEN_BYTES: usize = 128 << 20;
/// Rows that a defragmentation leaves to the apply thread, which applies nothing meanwhile.
pub const DEFRAGMENT_LAST_ROWS: usize = 2_000;
/// A key or a value of a snapshot.
pub const SNAPSHOT_FIELD_BYTES: usize = 64 << 20;
/// Rows that one step of the scrub verifies.
pub const SCRUB_STEP_BYTES: u64 = 256 << 10;
/// Between two steps: the scrub reads 2 MiB per second at most.
pub const SCRUB_STEP_PAUSE: Duration = Duration::from_millis(125);
/// After a pass the scrub rests so many times as long as the pass took, and at least `SCRUB_MIN_REST`.
pub const SCRUB_REST_FACTOR: u32 = 10;
pub const SCRUB_MIN_REST: Duration = Duration::from_secs(10);
/// How long a member that starts with a damaged state looks for a peer that can send one, before it exits.
pub const REPAIR_AT_START: Duration = Duration::from_secs(60);
/// How long a repairing member waits for its log to reach the snapshot that it has fetched, before it fetches another.
pub const REPAIR_LOG_WAIT: Duration = Duration::from_secs(60);
/// The longest frame of the log in which a flipped bit is searched for. The search is quadratic: about a second at most.
pub const LOG_CORRECTED_FRAME_BYTES: usize = 32 << 10;
/// The same for a last frame without a seal, which is most likely torn.
pub const LOG_CORRECTED_LAST_FRAME_BYTES: usize = 4 << 10;
