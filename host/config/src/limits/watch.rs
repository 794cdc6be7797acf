//! Limits of watches.

use std::time::Duration;

/// Events queued for one worker thread. Events above this size are read from storage later.
pub const WATCH_FEED_BYTES: usize = 64 << 20;
/// The number of batches in that queue.
pub const WATCH_FEED_BATCHES: usize = 65_536;
/// Batches without a matching watcher that may queue up before the worker thread is woken.
pub const WATCH_QUIET_BATCHES: usize = 256;
/// The size of the events in those batches.
pub const WATCH_QUIET_BYTES: usize = 1 << 20;
/// A batch with at most this many revisions is sent directly, bypassing the streams' queues.
pub const WATCH_SHORTCUT_REVISIONS: i64 = 4;
/// Recent batches that a worker thread keeps for slightly lagging watchers. `--cache-bytes` limits
/// their size, and all threads share the memory.
pub const WATCH_RECENT_BATCHES: usize = 16_384;
/// The part of the watch cache that holds the previous values of events, as a divisor.
pub const WATCH_PREVIOUS_DIVISOR: usize = 4;
/// The send queue of one watch stream. Above this size, its watchers catch up later.
pub const WATCH_STREAM_QUEUE_BYTES: usize = 512 << 10;
/// The send queues of all streams on one worker thread, divided by `fair_share`.
pub const WATCH_QUEUES_BYTES: usize = 128 << 20;
/// The queue size that a stream is always allowed.
pub const WATCH_STREAM_MIN_BYTES: usize = 16 << 10;
/// The data that one query reads for lagging watchers. A single revision may exceed it.
pub const WATCH_PAGE_BYTES: usize = 256 << 10;
/// Such pages that are cached for the watchers of other worker threads.
pub const WATCH_CACHED_PAGES: usize = 16;
/// Under write load, catch-up pauses for this multiple of the time that it worked.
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
