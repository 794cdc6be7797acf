//! The fixed limits that only this crate uses, with their reasons.

pub use instar_config::limits::*;

// Limits of consensus and of the traffic between members.

/// The unit in which the disk space of a temporary snapshot is released while it is read.
pub const SNAPSHOT_RELEASE_BYTES: u64 = 16 << 20;

// Limits of the disk budget.

/// The unit of the budget: enough for a segment of the log, a checkpoint, or the largest request by
/// default. A small volume has its size divided by the divisor instead.
pub const DISK_MARGIN_BYTES: u64 = 4 << 20;
pub const DISK_MARGIN_DIVISOR: u64 = 16;
/// The reserve in those units, apart from the room for tombstones. It covers the pages of two checkpoints,
/// writes in flight, and entries that do not fit in the fixed part of the log.
pub const DISK_RESERVE_MARGINS: u64 = 4;
/// Below this room in those units, the disk is measured more often.
pub const DISK_TIGHT_MARGINS: u64 = 16;
/// The manual's rule for the size of a volume: so many times the quota, plus the base.
pub const DISK_QUOTAS: u64 = 3;
pub const DISK_BASE_BYTES: u64 = 100 << 20;
/// What an archive in a directory leaves to others on its volume, or a quarter of a small volume.
pub const DISK_SHARED_BYTES: u64 = 256 << 20;
/// The writes of the state that stay in memory while the disk is full, so that the member can apply
/// its log and serve reads.
pub const FULL_DISK_QUEUE_BYTES: usize = 128 << 20;

// Limits of the log, the state and snapshots.

/// redb's page cache for a state that is opened without a size. At most half of it holds dirty
/// pages.
pub const STATE_CACHE_BYTES: usize = 48 << 20;
/// Within its bounds, that cache is the size of the file divided by this: enough for all branch pages.
pub const STATE_CACHE_DIVISOR: u64 = 64;
/// The branch pages of 4 KiB that are cached for reads that bypass redb. They cover about a gigabyte of large
/// values, or two million small rows.
pub const DIRECT_READ_BRANCHES: usize = 1_024;
/// The blocks whose place in the file is cached for such reads, at 48 bytes each.
pub const DIRECT_READ_LOCATIONS: usize = 1 << 16;
/// A read bypasses redb's cache once it has read this much of large values.
pub const DIRECT_READ_FROM_BYTES: usize = 128 << 10;
/// A list bypasses redb's cache for `DIRECT_READ_ROWS` rows if a sample of rows has missed it so many times. A
/// miss costs about three reads that bypass the cache, and a hit half of one.
pub const DIRECT_READ_SAMPLE_ROWS: u32 = 8;
pub const DIRECT_READ_SAMPLE_MISSES: u32 = 4;
pub const DIRECT_READ_ROWS: u32 = 256;
/// A batch with at most this many rows goes to the write buffer instead of the file.
pub const SMALL_BATCH_ROWS: usize = 64;
/// The capacity of the write buffer, in rows and in bytes of keys and values.
pub const WRITE_BUFFER_ROWS: usize = 1_024;
pub const WRITE_BUFFER_BYTES: usize = 4 << 20;
/// The size from which it is flushed after a batch. Compressing that much takes about a millisecond.
pub const WRITE_BUFFER_FLUSH_BYTES: usize = 256 << 10;
/// The transactions that wait to be written, and their size per thread unless there is only one.
/// Each adds a search to a read.
pub const STATE_JOBS: usize = 16;
pub const STATE_JOBS_BYTES: usize = 1 << 20;
/// The threads that write them, if there are as many cores. Compression, which they do in parallel, is
/// about two thirds of their work.
pub const STATE_JOB_THREADS: usize = 4;
/// The blocks that are deleted together. They must fit in the smallest cache.
pub const DELETED_BLOCKS_BYTES: usize = 512 << 10;
/// The keys of deleted rows that wait to be removed from the file: about two million. Further rows are
/// removed when they are deleted.
pub const REMOVALS_BYTES: usize = 32 << 20;
/// The longest sorted list of those keys. Merging two into one takes a few milliseconds.
pub const REMOVALS_RUN_ROWS: usize = 1 << 16;
/// The rows and pages that one slice of their removal reads or writes, unless many rows were put since
/// the slice before.
pub const REMOVAL_SLICE_BYTES: usize = 512 << 10;
/// That size for each of those rows: more than removing it will take.
pub const REMOVAL_BYTES_PER_PUT: usize = 2 << 10;
/// The bytes that may be put while deleted rows wait for the end of their compaction, or for the disk.
pub const REMOVAL_DELAY_BYTES: u64 = 8 << 20;
/// The pages that may be rewritten between two checkpoints. Their old copies stay until then.
pub const REWRITTEN_BYTES: u64 = 4 << 20;
/// The rows that one slice of a repacking rewrites.
pub const REPACK_SLICE_BYTES: usize = 256 << 10;
/// Repacking is worth its writes if it frees the size of the file divided by this.
pub const REPACK_DIVISOR: u64 = 16;
/// The size of an overlay's arena blocks. A larger row gets its own allocation.
pub const OVERLAY_ARENA_BYTES: usize = 64 << 10;
/// The size of the first arena block. Most batches are one small entry, and small allocations are
/// cheap.
pub const OVERLAY_FIRST_ARENA_BYTES: usize = 1 << 10;
/// An overlay spills its rows once it holds this many deletions, or deletions of keys or rows of reactions of this size. A
/// deleted key takes about 900 bytes there, with the rows that record it, and five times its own size.
pub const SPILL_DELETIONS: usize = 16 << 10;
pub const SPILL_KEY_BYTES: usize = 1 << 20;
/// Spilled rows are compressed in chunks of at least this size and this many rows. The first key of each chunk
/// stays in memory.
pub const SPILL_CHUNK_BYTES: usize = 32 << 10;
pub const SPILL_CHUNK_ROWS: usize = 16;
/// The compressed chunks that stay in memory, so that most overlays need no file.
pub const SPILL_MEMORY_BYTES: usize = 2 << 20;
/// The keys that are sorted into a `KeySet` at once.
pub const KEY_SET_PENDING_BYTES: usize = 256 << 10;
/// A rebuild packs the rows that it has put in ascending order, after this many.
pub const PACKED_ASCENDING_ROWS: usize = 512;
/// The unit in which the log file grows and is reused. A log on a small volume uses the budget's margin instead.
pub const LOG_SEGMENT_BYTES: u64 = 4 << 20;
/// The segments at the start of the log file that always keep their disk space. The entries that a member
/// with a full disk retains can lie in two of them, which leaves one for new entries.
pub const LOG_FIXED_SEGMENTS: u64 = 3;
/// A new segment is not filled with zeros if recent frames have this size on average. The zeros would double the
/// bytes written, and the journal commit that they save is small beside such frames.
pub const LOG_UNFILLED_FRAME_BYTES: u64 = 32 << 10;
/// Free segments that are kept for reuse. Further ones are truncated from the end of the file.
pub const LOG_FREE_SEGMENTS: usize = 16;
/// The largest frame buffer that is kept for the next write.
pub const LOG_BUFFER_BYTES: usize = 1 << 20;
/// How often the receiver of a snapshot saves its progress, so that a crash loses about 1 % of the transfer.
/// Each save writes redb's allocator, whose size grows with the file.
pub const TRANSFER_SAVES: u64 = 100;
/// The least that it receives between two saves, because each takes two fsyncs.
pub const TRANSFER_SAVE_BYTES: u64 = 256 << 10;
/// The size of a chunk of rows when a snapshot is read or a new state file is written.
pub const ROW_CHUNK_BYTES: usize = 4 << 20;
/// The recently inserted and removed keys that each derived table remembers, for counts at earlier
/// revisions.
pub const RECENT_KEY_BYTES: usize = 1 << 20;
/// The size of a record of the saved derived tables, before compression.
pub const DERIVED_RECORD_BYTES: usize = 256 << 10;
/// A new copy of the derived tables is saved when the changes since the last exceed both this size
/// and the tables' size divided by the divisor. Loading must hold all changes in memory, and sort
/// them.
pub const DERIVED_CHANGES_BYTES: u64 = 4 << 20;
pub const DERIVED_CHANGES_DIVISOR: u64 = 4;
/// A batch that changes more of the derived tables than both this size and their size divided by the divisor
/// is not saved as changes, which are all in memory at once. A new copy is saved in slices instead.
pub const DERIVED_BATCH_BYTES: u64 = 6 << 20;
pub const DERIVED_BATCH_DIVISOR: u64 = 32;
/// From this many rows of one table on, a batch is written in one pass instead of row by row.
pub const BULK_ROWS: usize = 2_000;
/// The same for deletions from a derived table. Those of a compaction are adjacent.
pub const BULK_DELETIONS: usize = 250;
/// The threads that load the saved derived tables, if there are as many cores.
pub const DERIVED_LOAD_THREADS: usize = 8;
/// Obsolete records that one transaction deletes.
pub const DERIVED_DELETED_RECORDS: usize = 8;
/// The read size for copying a file.
pub const COPY_BYTES: usize = 256 << 10;
/// The applied state in a snapshot, including the membership.
pub const SNAPSHOT_APPLIED_STATE_BYTES: usize = 1 << 20;
/// The size of the dirty keys that may accumulate while a defragmentation copies one chunk. Above
/// it, the defragmentation fails.
pub const DEFRAGMENT_DIRTY_BYTES: usize = 32 << 20;
/// The size of a key or value in a snapshot.
pub const SNAPSHOT_FIELD_BYTES: usize = 64 << 20;
/// The longest frame of the log in which every bit is tried, if no Hamming code locates the flipped
/// one. The search is quadratic: about a second at most.
pub const LOG_SEARCHED_FRAME_BYTES: usize = 32 << 10;
/// The same for a last frame without a seal, which is most likely torn.
pub const LOG_SEARCHED_LAST_FRAME_BYTES: usize = 4 << 10;

/// The longest time that applied entries stay unpersisted. Until then the log covers them. Many entries or
/// bytes cause a checkpoint earlier, and so bound the replay after a crash.
pub const CHECKPOINT_INTERVAL_MS: u64 = 3_000;
