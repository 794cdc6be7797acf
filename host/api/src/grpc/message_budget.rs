//! The memory budget for request messages that are larger than a call's flow-control window.
//!
//! Invariants:
//! - While the shared budget is used up, each client can still receive memory for one message at a time, from a
//!   reserve. A client whose messages arrive slowly, or wait for a lock, therefore blocks no other client.
//! - The bytes that have arrived of messages which wait for the budget are limited too, apart from one initial
//!   window per connection. A message beyond that limit is refused at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use instar_env::memory::FreedBytes;
use instar_node::scheduler::ClientId;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::backpressure::SendBacklog;
use super::status::{Code, Status};
use crate::limits;

/// Its semaphores count KiB.
pub struct MessageBudget {
    shared: Semaphore,
    reserve: Semaphore,
    reserve_kib: u32,
    /// One permit for each client that uses the reserve.
    turns: Mutex<BTreeMap<ClientId, Arc<Semaphore>>>,
    /// The bytes that have arrived of all messages which wait for the budget.
    waiting_bytes: AtomicUsize,
    max_waiting_bytes: usize,
    /// Counts each message as it is admitted, when an earlier one has made room for it.
    freed: FreedBytes,
}

/// Counts the bytes that have arrived of one message which waits for the budget, until it is dropped. The
/// message's connection adds them to its window.
pub(crate) struct Waiting<'a> {
    budget: &'a MessageBudget,
    connection: &'a SendBacklog,
    bytes: usize,
}

/// The memory of one message, until it is dropped.
pub(crate) struct Reserved<'a> {
    kib: SemaphorePermit<'a>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl MessageBudget {
    pub fn new(bytes: usize) -> Self {
        let reserve_kib = kib(bytes / limits::MESSAGE_RESERVE_DIVISOR);
        let [shared, reserve] = [kib(bytes), reserve_kib].map(|it| Semaphore::new(it as usize));
        let max_waiting_bytes = bytes.saturating_mul(limits::WAITING_MESSAGES_FACTOR);
        let (turns, waiting_bytes) = Default::default();
        let freed = FreedBytes::new(bytes);
        Self { shared, reserve, reserve_kib, turns, waiting_bytes, max_waiting_bytes, freed }
    }

    /// The widest window that a call may have.
    pub(crate) fn call_window_bytes(&self) -> usize {
        self.max_waiting_bytes / limits::MIN_WAITING_MESSAGES
    }

    pub(crate) fn begin_waiting<'a>(&'a self, connection: &'a SendBacklog) -> Waiting<'a> {
        Waiting { budget: self, connection, bytes: 0 }
    }

    /// Without the reserve.
    pub fn free_bytes(&self) -> usize {
        self.shared.available_permits() << 10
    }

    /// `client` is called only if the message has to wait.
    pub(crate) async fn take(
        &self,
        bytes: usize,
        client: impl FnOnce() -> ClientId,
    ) -> Result<Reserved<'_>, Status> {
        let wanted = kib(bytes);
        let either = async {
            tokio::select! {
                biased;
                kib = self.shared.acquire_many(wanted) => Ok(Reserved { kib: kib?, _turn: None }),
                reserved = self.take_reserve(wanted, client) => reserved,
            }
        };
        // Boxed, to keep the future small for small messages.
        match Box::pin(timeout(limits::RECEIVE_STALL, either)).await {
            Ok(Ok(reserved)) => {
                self.freed.add(bytes);
                self.freed.release_if_due();
                Ok(reserved)
            }
            Ok(Err(_)) | Err(_) => Err(too_many()),
        }
    }

    async fn take_reserve(
        &self,
        kib: u32,
        client: impl FnOnce() -> ClientId,
    ) -> Result<Reserved<'_>, AcquireError> {
        let _turn = Some(self.turn_of(client()).acquire_owned().await?);
        Ok(Reserved { kib: self.reserve.acquire_many(kib.min(self.reserve_kib)).await?, _turn })
    }

    fn turn_of(&self, client: ClientId) -> Arc<Semaphore> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        turns.entry(client).or_insert_with(|| Arc::new(Semaphore::new(1))).clone()
    }
}

impl Reserved<'_> {
    /// Keeps only what a message of this size needs.
    pub(crate) fn shrunk_to(mut self, bytes: usize) -> Option<Self> {
        if bytes <= limits::CALL_WINDOW_BYTES as usize {
            return None;
        }
        drop(self.kib.split(self.kib.num_permits().saturating_sub(kib(bytes) as usize)));
        Some(self)
    }
}

impl Waiting<'_> {
    /// Records that `bytes` of the message have arrived in all.
    ///
    /// # Errors
    /// The waiting messages take too much memory.
    pub(crate) fn raise_to(&mut self, bytes: usize) -> Result<(), Status> {
        let more = bytes - std::mem::replace(&mut self.bytes, bytes);
        let of_server = more + self.budget.waiting_bytes.fetch_add(more, Ordering::Relaxed);
        let of_connection = more + self.connection.waiting_bytes.fetch_add(more, Ordering::Relaxed);
        if of_server > self.budget.max_waiting_bytes
            && of_connection > limits::CALL_WINDOW_BYTES as usize
        {
            return Err(too_many());
        }
        self.connection.large_request.notify_one();
        Ok(())
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.budget.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.connection.waiting_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.connection.large_request.notify_one();
    }
}

fn too_many() -> Status {
    Status::new(Code::ResourceExhausted, "instar: too many large requests at once, try again later")
}

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn client_that_holds_the_budget_blocks_no_other() {
        let budget = MessageBudget::new(16 << 20);
        let all = |name: &'static str| {
            let take = || budget.take(1 << 20, || ClientId::User(name.into())).now_or_never();
            Vec::from_iter(std::iter::from_fn(take).flatten())
        };
        let mut held = all("heavy");
        assert_eq!((held.len(), all("light").len()), (17, 1));
        let _half = held.swap_remove(0).shrunk_to(512 << 10);
        assert_eq!(budget.free_bytes(), 512 << 10);
    }

    #[test]
    fn waiting_messages_are_limited_apart_from_one_window_per_connection() {
        let (budget, window) = (MessageBudget::new(1 << 20), limits::CALL_WINDOW_BYTES as usize);
        let [heavy, light] = <[SendBacklog; 2]>::default();
        let (mut first, mut second) = (budget.begin_waiting(&heavy), budget.begin_waiting(&light));
        assert_eq!(first.raise_to(limits::WAITING_MESSAGES_FACTOR << 20), Ok(()));
        assert_eq!(budget.begin_waiting(&heavy).raise_to(1), Err(too_many()));
        assert_eq!(second.raise_to(window), Ok(()));
        assert_eq!(second.raise_to(window + 1), Err(too_many()));
        drop((first, second));
        assert_eq!(budget.waiting_bytes.into_inner(), 0);
        assert_eq!(heavy.waiting_bytes.into_inner(), 0);
    }
}
