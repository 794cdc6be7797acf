//! Tracks the callers that wait for the outcome of a command.
//!
//! A command carries its waiter's ID (`ProposalId`) through the log. When the member that proposed
//! it applies it, the outcome is delivered here. Waiters are stored in order of their numbers,
//! which is also deadline order, so neither completion nor expiry needs a search.

use std::collections::VecDeque;
use std::time::Instant;

use instar_env::tunable;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::ProposeError;
use crate::limits;

/// The outcome of a command.
pub type Completion<R> = Result<R, ProposeError>;

/// The waiters of one client runtime.
pub struct Waiters<R> {
    ring: Mutex<Ring<R>>,
}

struct Ring<R> {
    /// The number of the first slot.
    first: u64,
    slots: VecDeque<Option<Waiter<R>>>,
    /// The total request size of the pending waiters.
    request_bytes: usize,
}

struct Waiter<R> {
    deadline: Instant,
    request_bytes: usize,
    completion: oneshot::Sender<Completion<R>>,
}

impl<R> Default for Waiters<R> {
    fn default() -> Self {
        Self { ring: Mutex::new(Ring { first: 0, slots: VecDeque::new(), request_bytes: 0 }) }
    }
}

impl<R> Waiters<R> {
    /// Adds a waiter and returns its number. Deadlines must not decrease from call to call.
    pub fn register(
        &self,
        deadline: Instant,
        request_bytes: usize,
    ) -> (u64, oneshot::Receiver<Completion<R>>) {
        let (completion, receiver) = oneshot::channel();
        let mut ring = self.ring.lock();
        ring.request_bytes += request_bytes;
        ring.slots.push_back(Some(Waiter { deadline, request_bytes, completion }));
        (ring.first + ring.slots.len() as u64 - 1, receiver)
    }

    /// An upper bound on the requests in flight: one that completes out of order counts until all
    /// earlier ones have completed.
    pub fn len(&self) -> usize {
        self.ring.lock().slots.len()
    }

    /// Whether the limit on the number of waiters or on their request bytes is reached.
    pub fn is_full(&self) -> bool {
        let ring = self.ring.lock();
        ring.slots.len() >= tunable!(limits::PROPOSALS_PER_WORKER)
            || ring.request_bytes >= limits::PROPOSALS_PER_WORKER_BYTES
    }

    /// Completes the given waiters. Skips those that have already expired or completed.
    pub fn complete(&self, completions: Vec<(u64, Completion<R>)>) {
        let mut ring = self.ring.lock();
        for (number, completion) in completions {
            ring.complete(number, completion);
        }
        ring.pop_completed();
    }

    /// Removes a waiter whose caller is gone. Returns false if the caller still waits.
    pub fn forget_if_abandoned(&self, number: u64) -> bool {
        let mut ring = self.ring.lock();
        let slot = number.checked_sub(ring.first).and_then(|at| ring.slots.get(at as usize));
        if slot.and_then(Option::as_ref).is_some_and(|waiter| !waiter.completion.is_closed()) {
            return false;
        }
        ring.complete(number, Err(ProposeError::NotProposed));
        ring.pop_completed();
        true
    }

    /// Times out the waiters whose deadline has passed; the outcome of their commands is unknown.
    /// Returns the next deadline, if any.
    pub fn expire(&self, now: Instant) -> Option<Instant> {
        let mut ring = self.ring.lock();
        loop {
            ring.pop_completed();
            let waiter = ring.slots.front()?.as_ref()?;
            if waiter.deadline > now {
                return Some(waiter.deadline);
            }
            let number = ring.first;
            ring.complete(number, Err(ProposeError::TimedOut));
        }
    }
}

impl<R> Ring<R> {
    fn complete(&mut self, number: u64, completion: Completion<R>) {
        let slot = number.checked_sub(self.first).and_then(|at| self.slots.get_mut(at as usize));
        if let Some(waiter) = slot.and_then(Option::take) {
            self.request_bytes -= waiter.request_bytes;
            // The client may have disconnected.
            drop(waiter.completion.send(completion));
        }
    }

    fn pop_completed(&mut self) {
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.first += 1;
        }
        assert!(!self.slots.is_empty() || self.request_bytes == 0, "every waiter frees its bytes");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn outcome(revision: u64) -> Completion<u64> {
        Ok(revision)
    }

    #[test]
    fn completions_in_any_order_reach_their_waiters() {
        let waiters = Waiters::default();
        let deadline = Instant::now() + Duration::from_secs(1);
        let (first, mut first_receiver) = waiters.register(deadline, 0);
        let (second, mut second_receiver) = waiters.register(deadline, 0);

        waiters.complete(vec![(second, outcome(2))]);
        assert_eq!(second_receiver.try_recv().unwrap().unwrap(), 2);
        assert_eq!(waiters.len(), 2, "the first slot is still pending");

        waiters.complete(vec![(first, outcome(1)), (first, outcome(9)), (77, outcome(9))]);
        assert_eq!(first_receiver.try_recv().unwrap().unwrap(), 1);
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn waiter_expires_at_its_deadline() {
        let waiters = Waiters::default();
        let now = Instant::now();
        let (_, mut early) = waiters.register(now, 0);
        let (late_number, mut late) = waiters.register(now + Duration::from_secs(5), 0);

        waiters.expire(now);
        assert!(matches!(early.try_recv().unwrap(), Err(ProposeError::TimedOut)));
        assert!(late.try_recv().is_err());

        waiters.complete(vec![(late_number, outcome(3))]);
        assert_eq!(late.try_recv().unwrap().unwrap(), 3);
    }

    /// A limit on the count alone would admit 100,000 requests of 64 KiB.
    #[test]
    fn request_bytes_are_limited_and_released() {
        let (waiters, now) = (Waiters::default(), Instant::now());
        let half = limits::PROPOSALS_PER_WORKER_BYTES / 2;
        let (completed, _completed) = waiters.register(now, half);
        assert!(!waiters.is_full());
        let (_, _expired) = waiters.register(now, half);
        assert!(waiters.is_full());
        waiters.complete(vec![(completed, outcome(1)), (completed, outcome(1))]);
        assert!(!waiters.is_full());
        let (_, _waiting) = waiters.register(now + Duration::from_secs(5), half);
        assert!(waiters.is_full());
        waiters.expire(now);
        assert!(!waiters.is_full());
    }
}
