//! Back-pressure per connection: counts the response bytes that a client has not read, and delays
//! new calls while there are too many.
//!
//! The responses of heavy queries, such as lists, are counted separately and delay only other heavy
//! queries. A single list can exceed the limit, and writes and gets must not wait until it is read.
//!
//! All calls of a connection run on one thread, so a count cannot change between a check and the
//! wait that follows it.

use std::sync::atomic::{AtomicUsize, Ordering};

use instar_config::limits;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// State shared by the calls of one connection.
#[derive(Debug)]
pub struct SendBacklog {
    light: Unread,
    heavy: Unread,
    /// Limits concurrent queries that may have large responses.
    heavy_queries: Semaphore,
    /// Notifies the connection of each chunk of a large request, so that it widens its windows.
    pub(crate) large_request: Notify,
}

/// The responses of one kind of call that wait for the client to read them.
#[derive(Debug, Default)]
struct Unread {
    bytes: AtomicUsize,
    /// Wakes one call at a time. That call wakes the next after its own response is counted.
    below_limit: Notify,
}

impl Unread {
    fn is_below_limit(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) <= limits::UNREAD_RESPONSES_BYTES
    }

    fn wake_next(&self) {
        if self.is_below_limit() {
            self.below_limit.notify_one();
        }
    }

    async fn wait_below_limit(&self) {
        while !self.is_below_limit() {
            self.below_limit.notified().await;
        }
    }
}

impl Default for SendBacklog {
    fn default() -> SendBacklog {
        SendBacklog {
            light: Unread::default(),
            heavy: Unread::default(),
            heavy_queries: Semaphore::new(limits::HEAVY_QUERIES),
            large_request: Notify::new(),
        }
    }
}

impl SendBacklog {
    /// Waits until the backlog is small enough to start another call.
    pub(crate) async fn permit(&self) -> SendPermit<'_> {
        let permit = SendPermit { backlog: self, heavy: None };
        self.light.wait_below_limit().await;
        permit
    }

    /// Adds a response to the backlog until the guard is dropped.
    pub(crate) fn add(&self, bytes: usize, is_heavy: bool) -> BacklogGuard<'_> {
        let unread = if is_heavy { &self.heavy } else { &self.light };
        unread.bytes.fetch_add(bytes, Ordering::Relaxed);
        BacklogGuard { unread, bytes }
    }
}

/// Held by a call while it is served.
pub(crate) struct SendPermit<'a> {
    backlog: &'a SendBacklog,
    heavy: Option<SemaphorePermit<'a>>,
}

impl SendPermit<'_> {
    /// Whether the call has run a heavy query.
    pub(crate) fn is_heavy(&self) -> bool {
        self.heavy.is_some()
    }

    /// Waits until the backlog has room for a response. The caller must then produce it without
    /// delay.
    pub(crate) async fn wait_for_room(&mut self, is_heavy: bool) {
        if is_heavy && self.heavy.is_none() {
            // This call adds no light response, so the next one need not wait for its end.
            self.backlog.light.wake_next();
            // Fails only if the semaphore is closed, which never happens.
            self.heavy = self.backlog.heavy_queries.acquire().await.ok();
        }
        let unread = if self.is_heavy() { &self.backlog.heavy } else { &self.backlog.light };
        unread.wait_below_limit().await;
    }
}

impl Drop for SendPermit<'_> {
    fn drop(&mut self) {
        self.backlog.light.wake_next();
        if self.is_heavy() {
            self.backlog.heavy.wake_next();
        }
    }
}

/// Counts bytes in the backlog until it is dropped.
pub(crate) struct BacklogGuard<'a> {
    unread: &'a Unread,
    bytes: usize,
}

impl Drop for BacklogGuard<'_> {
    fn drop(&mut self) {
        self.unread.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.unread.wake_next();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    use futures_util::FutureExt;

    use super::*;

    /// When the backlog drains, waiting calls resume one at a time.
    #[tokio::test]
    async fn waiting_calls_resume_one_at_a_time() {
        let backlog = SendBacklog::default();
        let excess = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1, false);
        let (mut first, mut second) = (pin!(backlog.permit()), pin!(backlog.permit()));
        let none = poll_fn(|cx| {
            let waits =
                first.as_mut().poll(cx).is_pending() && second.as_mut().poll(cx).is_pending();
            Poll::Ready(waits)
        });
        assert!(none.await);
        drop(excess);
        let permit = first.await;
        let response = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1, false);
        drop(permit);
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
        drop(response);
        drop(second.await);
        drop(backlog.permit().await);
    }

    #[tokio::test]
    async fn unread_heavy_responses_delay_only_heavy_queries() {
        let backlog = SendBacklog::default();
        let list = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1, true);
        let mut permit = backlog.permit().now_or_never().expect("a call starts");
        assert!(permit.wait_for_room(false).now_or_never().is_some());
        let mut heavy = pin!(permit.wait_for_room(true));
        assert!(heavy.as_mut().now_or_never().is_none());
        drop(list);
        assert!(heavy.now_or_never().is_some());
    }
}
