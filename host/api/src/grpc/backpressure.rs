//! Back-pressure per connection: counts the response bytes that a client has not read, and delays
//! new calls while there are too many.
//!
//! Responses to range reads and backups are not counted. A single list can exceed the limit, and
//! writes and gets must not wait until it is read. The scheduler limits those instead.
//!
//! All calls of a connection run on one thread, so a count cannot change between a check and the
//! wait that follows it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use instar_node::scheduler::Connection;
use tokio::sync::Notify;

use crate::limits;
use crate::net::http2::GoAway;

/// State shared by the calls of one connection.
#[derive(Debug, Default)]
pub struct SendBacklog {
    unread_bytes: AtomicUsize,
    /// Wakes one call at a time. That call wakes the next, which runs once the first has yielded: a
    /// get has counted its response by then.
    below_limit: Notify,
    pub(crate) scheduled: Arc<Connection>,
    /// Notifies the connection of each chunk of a large request, so that it adjusts its windows.
    pub(crate) large_request: Notify,
    /// The bytes that have arrived of this connection's requests which wait for the memory budget.
    pub(crate) waiting_bytes: AtomicUsize,
    pub(crate) go_away: Arc<GoAway>,
}

impl SendBacklog {
    pub(crate) fn new(go_away: Arc<GoAway>) -> Self {
        Self { go_away, ..Self::default() }
    }

    /// Waits until the backlog has room for another response.
    pub(crate) async fn wait_for_room(&self) {
        while !self.has_room() {
            self.below_limit.notified().await;
            self.wake_next();
        }
    }

    /// Adds a response to the backlog until the guard is dropped.
    pub(crate) fn add(&self, bytes: usize) -> BacklogGuard<'_> {
        self.unread_bytes.fetch_add(bytes, Ordering::Relaxed);
        BacklogGuard { backlog: self, bytes }
    }

    fn has_room(&self) -> bool {
        self.unread_bytes.load(Ordering::Relaxed) <= limits::UNREAD_RESPONSES_BYTES
    }

    fn wake_next(&self) {
        if self.has_room() {
            self.below_limit.notify_one();
        }
    }
}

/// Counts bytes in the backlog until it is dropped.
pub(crate) struct BacklogGuard<'a> {
    backlog: &'a SendBacklog,
    bytes: usize,
}

impl Drop for BacklogGuard<'_> {
    fn drop(&mut self) {
        self.backlog.unread_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.backlog.wake_next();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn waiting_calls_resume_one_at_a_time_while_there_is_room() {
        let backlog = SendBacklog::default();
        let excess = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1);
        let mut calls = [(); 4].map(|()| Box::pin(backlog.wait_for_room()));
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        let [first, mut second, cancelled, last] = calls;
        drop(excess);
        assert!(first.now_or_never().is_some());
        let response = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1);
        assert!(second.as_mut().now_or_never().is_none());
        drop(response);
        drop(cancelled);
        assert!(last.now_or_never().is_some() && second.now_or_never().is_some());
    }
}
