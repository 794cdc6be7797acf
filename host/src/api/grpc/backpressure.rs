//! Back-pressure per connection: counts the response bytes that a client has not read, and delays
//! new calls while there are too many.
//!
//! Each kind of [`Traffic`] is counted separately, and delays only its own kind. A single list can
//! exceed the limit, and writes and small reads must not wait until it is read. This protects the
//! server from a connection that does not read. Fairness among clients is the scheduler's task.
//!
//! All calls of a connection run on one thread, so a count cannot change between a check and the
//! wait that follows it.

use std::sync::atomic::{AtomicUsize, Ordering};

use instar_config::limits;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::scheduler::Memory;

/// The kinds of calls whose responses are counted separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Traffic {
    Light,
    /// Range reads that are not known to be large.
    Range,
    Large,
}

/// State shared by the calls of one connection.
#[derive(Debug)]
pub struct SendBacklog {
    light: Unread,
    range: Unread,
    large: Unread,
    /// Range reads and large reads run on other threads, so many could pass the check of the
    /// backlog before the first has a response. These limit how many.
    range_reads: Semaphore,
    large_reads: Semaphore,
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
            range: Unread::default(),
            large: Unread::default(),
            range_reads: Semaphore::new(limits::CONNECTION_RANGE_READS),
            large_reads: Semaphore::new(limits::CONNECTION_LARGE_READS),
            large_request: Notify::new(),
        }
    }
}

impl SendBacklog {
    /// Waits until the backlog is small enough to start another call.
    pub(crate) async fn permit(&self) -> SendPermit<'_> {
        let permit =
            SendPermit { backlog: self, traffic: Traffic::Light, read: None, response: None };
        self.light.wait_below_limit().await;
        permit
    }

    /// Adds a response to the backlog until the guard is dropped.
    pub(crate) fn add(&self, bytes: usize, traffic: Traffic) -> BacklogGuard<'_> {
        let unread = self.unread(traffic);
        unread.bytes.fetch_add(bytes, Ordering::Relaxed);
        BacklogGuard { unread, bytes }
    }

    fn unread(&self, traffic: Traffic) -> &Unread {
        match traffic {
            Traffic::Light => &self.light,
            Traffic::Range => &self.range,
            Traffic::Large => &self.large,
        }
    }
}

/// Held by a call while it is served.
pub(crate) struct SendPermit<'a> {
    backlog: &'a SendBacklog,
    traffic: Traffic,
    read: Option<SemaphorePermit<'a>>,
    /// The part of the scheduler's memory budget that the call's response takes.
    response: Option<Memory>,
}

impl SendPermit<'_> {
    /// What the call's response counts as.
    pub(crate) fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Whether a large read could start without waiting for the client.
    pub(crate) fn has_room_for_large(&self) -> bool {
        self.backlog.large.is_below_limit() && self.backlog.large_reads.available_permits() > 0
    }

    /// Counts the call as large, and keeps `response` until it ends or waits for room again.
    pub(crate) fn hold_large(&mut self, response: Memory) {
        self.switch_to(Traffic::Large);
        self.response = Some(response);
    }

    /// Passes on what [`Self::hold_large`] keeps, for a response that outlasts the next read.
    pub(crate) fn take_memory(&mut self) -> Option<Memory> {
        self.response.take()
    }

    /// Wakes the next call that waits for room. Needed if this call has been woken, but neither
    /// sends its response nor ends.
    pub(crate) fn wake_next(&self) {
        self.backlog.unread(self.traffic).wake_next();
    }

    /// Counts the call as another kind from now on.
    fn switch_to(&mut self, traffic: Traffic) {
        if traffic != self.traffic {
            // This call adds no response of its former kind, so the next need not wait for its end.
            self.wake_next();
            self.traffic = traffic;
            self.read = None;
        }
    }

    /// Waits until the backlog has room for a response.
    pub(crate) async fn wait_for_room(&mut self, traffic: Traffic) {
        self.response = None;
        self.switch_to(traffic);
        let reads = match traffic {
            Traffic::Light => None,
            Traffic::Range => Some(&self.backlog.range_reads),
            Traffic::Large => Some(&self.backlog.large_reads),
        };
        if let Some(reads) = reads
            && self.read.is_none()
        {
            // Fails only if the semaphore is closed, which never happens.
            self.read = reads.acquire().await.ok();
        }
        self.backlog.unread(traffic).wait_below_limit().await;
    }
}

impl Drop for SendPermit<'_> {
    fn drop(&mut self) {
        self.switch_to(Traffic::Light);
        self.backlog.light.wake_next();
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
        let excess = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1, Traffic::Light);
        let (mut first, mut second) = (pin!(backlog.permit()), pin!(backlog.permit()));
        let none = poll_fn(|cx| {
            let waits =
                first.as_mut().poll(cx).is_pending() && second.as_mut().poll(cx).is_pending();
            Poll::Ready(waits)
        });
        assert!(none.await);
        drop(excess);
        let permit = first.await;
        let response = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1, Traffic::Light);
        drop(permit);
        assert!(poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
        drop(response);
        drop(second.await);
        drop(backlog.permit().await);
    }

    #[tokio::test]
    async fn unread_large_responses_delay_only_large_reads() {
        let backlog = SendBacklog::default();
        let list = backlog.add(limits::UNREAD_RESPONSES_BYTES + 1, Traffic::Large);
        let mut permit = backlog.permit().now_or_never().expect("a call starts");
        assert!(permit.wait_for_room(Traffic::Light).now_or_never().is_some());
        assert!(permit.wait_for_room(Traffic::Range).now_or_never().is_some());
        let mut large = pin!(permit.wait_for_room(Traffic::Large));
        assert!(large.as_mut().now_or_never().is_none());
        assert_eq!(backlog.range_reads.available_permits(), limits::CONNECTION_RANGE_READS);
        drop(list);
        assert!(large.now_or_never().is_some());
    }
}
