//! The faults of a link, and the readers that wait until it is open.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};

use super::{Until, world};

/// One direction between two hosts.
#[derive(Default)]
pub struct Link {
    pub cut: Until<()>,
    pub bytes_per_second: Until<u32>,
    /// Each connection stalls at its first write above `SMALL_WRITE_BYTES`.
    pub drops_large_writes: Until<()>,
    /// Connections from before the last reset fail when they are next used.
    pub(super) resets: Cell<u32>,
    readers: RefCell<Vec<Waker>>,
}

impl Link {
    pub(super) fn poll_open(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.cut.get().is_none() {
            return Poll::Ready(());
        }
        let mut readers = self.readers.borrow_mut();
        if !readers.iter().any(|reader| reader.will_wake(cx.waker())) {
            readers.push(cx.waker().clone());
        }
        world().network.has_readers.set(true);
        Poll::Pending
    }

    /// Wakes the readers if the link is open again.
    pub(super) fn wake_readers(&self) {
        if self.readers.borrow().is_empty() {
            return;
        }
        match self.cut.get() {
            Some(()) => world().network.has_readers.set(true),
            None => self.readers.take().into_iter().for_each(Waker::wake),
        }
    }
}
