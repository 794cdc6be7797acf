//! Watches: who is told of what has changed, in order, once, and without end.
//!
//! ```text
//! apply thread ── EventFeed, woken for its keys ──> Hub (one a client runtime) ──> outbox of a stream ──> api::watch
//!                                                    └ catch-up: recent batches, or pages from the storage at a Pace ──> Telling
//! ```
//!
//! A watcher is *synced* while the hub tells it of every batch as it comes. One that begins in the past, or whose stream
//! has no room, is *lagging*: it is told of what it missed from the recent batches, or from the storage by queries off
//! the write path, and joins the others when nothing is missing. While its stream has no room it is *stalled*.
//!
//! Where revisions come one at a time and nothing waits in an outbox, events pass it by (`Shortcut`).
//!
//! Invariants:
//! - `Watcher::next` is the first revision that its stream's outbox does not cover yet. It never goes back, and moves
//!   by whole revisions: so nothing is lost, repeated or torn, whatever way a revision comes.
//! - `Hub` promises a revision as progress only when the outbox covers it for every watcher that the promise is for.
//! - No event and no progress response waits for a later write: the hub asks the feed for every batch that one depends on.
//! - What waits for a stream is bounded; what a stream cannot take is not kept for it, but read again later.
//!
//! It must not hold up the apply thread, and knows nothing of gRPC.

mod catch_up;
mod delivery;
mod history_cache;
mod hub;
mod intervals;
mod outbox;
mod stream;
#[cfg(test)]
mod tests;
mod throttle;
mod watcher;
mod watcher_index;

pub use history_cache::HistoryCache;
pub use hub::{History, HistoryError, Hub, WatchStream};
pub use outbox::{Shortcut, WatchMessage};
pub use watcher::WatchRequest;
