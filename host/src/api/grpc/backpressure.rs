//! Back-pressure per connection: counts the response bytes that a client has not read, and delays
//! new calls while there are too many.
//!
//! All calls of a connection run on one thread, so the count cannot change between a check and the
//! wait that follows it.

use std::sync::atomic::{AtomicUsize, Ordering};

use instar_config::limits;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// State shared by the calls of one connection.
#[derive(Debug)]
pub(crate) struct SendBacklog {
    /// Response bytes that wait for the client to read them.
    bytes: AtomicUsize,
    /// Wakes one call at a time. That call wakes the next after its own response is counted.
    below_limit: Notify,
    /// Limits concurrent queries that may have large responses.
    heavy: Semaphore,
    /// Notifies the connection of each chunk of a large request, so that it widens its windows.
    pub(crate) large_request: Notify,
}

impl SendBacklog {
    pub(crate) fn new() -> SendBacklog {
        SendBacklog {
            bytes: AtomicUsize::new(0),
            below_limit: Notify::new(),
            heavy: Semaphore::new(limits::HEAVY_QUERIES),
            large_request: Notify::new(),
        }
    }

    fn is_below_limit(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) <= limits::UNREAD_RESPONSES_BYTES
    }

    fn wake_next(&self) {
        if self.is_below_limit() {
            self.below_limit.notify_one();
        }
    }

    /// Waits until the backlog is small enough to start another call.
    pub(crate) async fn permit(&self) -> SendPermit<'_> {
        let mut permit = SendPermit { backlog: self, heavy: None };
        permit.below_limit().await;
        permit
    }

    /// Adds bytes to the backlog until the guard is dropped.
    pub(crate) fn add(&self, bytes: usize) -> BacklogGuard<'_> {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        BacklogGuard { backlog: self, bytes }
    }
}

/// Held by a call while it is served.
pub(crate) struct SendPermit<'a> {
    backlog: &'a SendBacklog,
    heavy: Option<SemaphorePermit<'a>>,
}

impl SendPermit<'_> {
    async fn below_limit(&mut self) {
        while !self.backlog.is_below_limit() {
            self.backlog.below_limit.notified().await;
        }
    }

    /// Waits until the backlog has room for a response. The caller must then produce it without
    /// delay.
    pub(crate) async fn wait_for_room(&mut self, is_heavy: bool) {
        if is_heavy && self.heavy.is_none() {
            // Fails only if the semaphore is closed, which never happens.
            self.heavy = self.backlog.heavy.acquire().await.ok();
        }
        self.below_limit().await;
    }
}

impl Drop for SendPermit<'_> {
    fn drop(&mut self) {
        self.backlog.wake_next();
    }
}

/// Counts bytes in the backlog until it is dropped.
pub(crate) struct BacklogGuard<'a> {
    backlog: &'a SendBacklog,
    bytes: usize,
}

impl Drop for BacklogGuard<'_> {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.backlog.wake_next();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    use super::*;

    /// When the backlog drains, waiting calls resume one at a time.
    #[tokio::test]
    async fn waiting_calls_resume_one_at_a_time() {
        let backlog = SendBacklog::new();
        let excess = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1);
        let (mut first, mut second) = (pin!(backlog.permit()), pin!(backlog.permit()));
        let none = poll_fn(|cx| {
            let waits =
                first.as_mut().poll(cx).is_pending() && second.as_mut().poll(cx).is_pending();
            Poll::Ready(waits)
        });
        assert!(none.await);
        drop(excess);
        let permit = first.await;
        let response = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1);
        drop(permit);
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
        drop(response);
        drop(second.await);
        drop(backlog.permit().await);
    }
}
