//! Limits of watches.

use std::time::Duration;

/// Events on their way to one client runtime. Beyond it they are read from the storage later.
pub const WATCH_FEED_BYTES: usize = 64 << 20;
/// The batches that these may come in.
pub const WATCH_FEED_BATCHES: usize = 65_536;
/// Batches in which a client runtime has nothing to watch that wait until it is woken for them.
pub const WATCH_QUIET_BATCHES: usize = 256;
/// The events in these.
pub const WATCH_QUIET_BYTES: usize = 1 << 20;
/// Revisions of a batch whose events are sent one by one, past the outboxes.
pub const WATCH_SHORTCUT_REVISIONS: i64 = 4;
/// Events that a client runtime keeps for watchers that are a little late. All runtimes share their memory.
pub const WATCH_RECENT_BYTES: usize = 16 << 20;
/// The batches that these may come from.
pub const WATCH_RECENT_BATCHES: usize = 16_384;
/// What waits for one stream of watches; beyond it its watchers are caught up later.
pub const WATCH_STREAM_QUEUE_BYTES: usize = 512 << 10;
/// What waits for all streams of one client runtime, of which each has its fair share.
pub const WATCH_QUEUES_BYTES: usize = 128 << 20;
/// What waits for a stream however much others have left unread.
pub const WATCH_STREAM_LEAST_BYTES: usize = 16 << 10;
/// Rows that one query reads for watchers that lag; a single revision may have more.
pub const WATCH_PAGE_BYTES: usize = 256 << 10;
/// Such pages that are kept for the watchers of other client runtimes.
pub const WATCH_PAST_PAGES: usize = 16;
/// How many times as long as it works catching up rests where others write.
pub const WATCH_RESTS: u32 = 29;
/// How often it looks how much was written while it rests. If nothing was, the rest is over.
pub const WATCH_LULL: Duration = Duration::from_millis(10);
/// How long catching up works in one go where others write, the step that it is at aside.
pub const WATCH_SLICE: Duration = Duration::from_micros(500);
/// Events that are read from the storage before watchers that lag are told of them. A response costs as much as ten events.
pub const WATCH_STRETCH_BYTES: usize = 8 << 20;
/// Events in one response to a watcher that lags; a single revision may have more.
pub const WATCH_RESPONSE_BYTES: usize = 256 << 10;
/// How long catching up rests after the storage could not be read.
pub const WATCH_RETRY: Duration = Duration::from_millis(100);
/// Watchers of one client runtime, of which each stream may have its fair share; further ones are refused.
pub const WATCHERS: usize = 2_000_000;
/// Watchers that a stream may have however many others there are.
pub const STREAM_LEAST_WATCHERS: usize = 16;
/// Keys and ends of ranges of all watchers of one client runtime, in bytes, shared alike.
pub const WATCHER_KEYS_BYTES: usize = 256 << 20;
/// The same of a stream, however many there are of others.
pub const STREAM_LEAST_KEYS_BYTES: usize = 4 << 10;
