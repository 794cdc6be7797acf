//! Watches: delivers every change to its watchers, in order and exactly once.
//!
//! ```text
//! apply thread ── EventFeed, woken for its keys ──> Hub ──> stream's outbox ──> api
//!                                                    │ (one per worker thread)
//!                                                    └ catch-up ──> Delivery
//!                                                      (recent batches, or throttled page reads)
//! ```
//!
//! A watcher is *synced* while the hub delivers each batch to it on arrival. A watcher that starts
//! in the past, or whose stream was full, is *lagging*. It gets the missed events from the recent
//! batches, or from storage through queries off the write path, and then becomes synced. While its
//! stream is full it is *stalled*.
//!
//! When revisions arrive one at a time and the outbox is empty, events bypass it ([`Shortcut`]).
//!
//! A revision that is too large for memory reaches a stream as a reference to its rows (`stored`). A stream
//! that must wait for memory turns the events of a message into such a reference too.
//!
//! The watcher of a live query gets no stored events. The API gives it the query's results (`live`).
//!
//! Invariants:
//! - `Watcher::next` is the first revision that its stream's outbox does not cover yet. It never
//!   decreases and moves by whole revisions, so no event is lost or repeated and no revision is
//!   split, whichever path delivers it.
//! - The hub reports a revision as progress only when the outbox covers it for every watcher that
//!   the report applies to.
//! - No event and no progress response waits for a later write: the hub asks the feed for every
//!   batch that one depends on.
//! - A stream's queue is bounded. Events that do not fit are dropped, and read again later.
//!
//! This module never blocks the apply thread, and knows nothing of gRPC.

mod catch_up;
mod delivery;
mod hub;
mod live;
mod outbox;
mod page_cache;
mod previous_cache;
mod stored;
mod stream;
mod survey;
#[cfg(test)]
mod tests;
mod throttle;
mod watcher;
mod watcher_index;
mod withdrawal;

pub use hub::{Hub, PastEvents, WatchStream};
pub use live::OutdatedResult;
pub use outbox::{Shortcut, WatchMessage};
pub use page_cache::{PageCache, PageError, ReadError};
pub use previous_cache::PreviousCache;
pub use stored::{PartEnd, RowSpan, RowVisitor, StoredEvents, StoredPart, read_part};
pub use watcher::{LiveState, WatchRequest, WatcherKey};
