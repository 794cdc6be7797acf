//! Who waits for the outcome of which command.
//!
//! A command carries the name of its waiter through the log (`Origin`); when it is applied on the member that it came
//! from, its outcome is handed back here. Waiters are kept in the order of their numbers, which is also the order of
//! their deadlines, so neither completing nor expiring has to search.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use instar_config::limits;
use tokio::sync::oneshot;

use super::error::ProposeError;

/// What became of a command.
pub type Completion<R> = Result<R, ProposeError>;

/// The waiters of one client runtime.
pub struct Waiters<R> {
    ring: Mutex<Ring<R>>,
}

struct Ring<R> {
    /// The number of the first slot.
    first: u64,
    slots: VecDeque<Option<Waiter<R>>>,
    /// The requests of those that still wait.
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
    fn ring(&self) -> MutexGuard<'_, Ring<R>> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the waiter of a request, and gives its number. Deadlines must not decrease from call to call.
    pub fn register(
        &self,
        deadline: Instant,
        request_bytes: usize,
    ) -> (u64, oneshot::Receiver<Completion<R>>) {
        let (completion, receiver) = oneshot::channel();
        let mut ring = self.ring();
        ring.request_bytes += request_bytes;
        ring.slots.push_back(Some(Waiter { deadline, request_bytes, completion }));
        (ring.first + ring.slots.len() as u64 - 1, receiver)
    }

    /// How many requests are under way at most (those that were answered out of order count until their turn).
    pub fn len(&self) -> usize {
        self.ring().slots.len()
    }

    /// Whether there are as many as there may be, or their requests take as much memory.
    pub fn are_full(&self) -> bool {
        let ring = self.ring();
        ring.slots.len() >= limits::PROPOSALS_PER_SHARD
            || ring.request_bytes >= limits::PROPOSALS_PER_SHARD_BYTES
    }

    /// Completes the waiters named; one that has expired, or was answered before, is passed over.
    pub fn complete(&self, completions: Vec<(u64, Completion<R>)>) {
        let mut ring = self.ring();
        for (number, completion) in completions {
            ring.complete(number, completion);
        }
        ring.pop_answered();
    }

    /// Removes a waiter whose caller has gone; false if the caller still waits.
    pub fn forget_if_abandoned(&self, number: u64) -> bool {
        let mut ring = self.ring();
        let slot = number.checked_sub(ring.first).and_then(|at| ring.slots.get(at as usize));
        if slot.and_then(Option::as_ref).is_some_and(|waiter| !waiter.completion.is_closed()) {
            return false;
        }
        ring.complete(number, Err(ProposeError::NotProposed));
        ring.pop_answered();
        true
    }

    /// Gives up on the waiters whose deadline has passed: what became of their commands is unknown. Gives the next deadline,
    /// if anyone waits.
    pub fn expire(&self, now: Instant) -> Option<Instant> {
        let mut ring = self.ring();
        loop {
            ring.pop_answered();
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
            // The client may have gone away meanwhile; then nobody is left to be told.
            drop(waiter.completion.send(completion));
        }
    }

    fn pop_answered(&mut self) {
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.first += 1;
        }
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
        assert_eq!(waiters.len(), 2, "the first slot still waits");

        waiters.complete(vec![(first, outcome(1)), (first, outcome(9)), (77, outcome(9))]);
        assert_eq!(first_receiver.try_recv().unwrap().unwrap(), 1);
        assert_eq!(waiters.len(), 0);
    }

    #[test]
    fn a_waiter_expires_with_its_deadline_and_not_before() {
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

    /// Requests were counted, and not weighed: a hundred thousand of 64 KiB would have had room.
    #[test]
    fn large_requests_fill_it_and_make_room_again() {
        let (waiters, now) = (Waiters::default(), Instant::now());
        let half = limits::PROPOSALS_PER_SHARD_BYTES / 2;
        let (answered, _answered) = waiters.register(now, half);
        assert!(!waiters.are_full());
        let (_, _expired) = waiters.register(now, half);
        assert!(waiters.are_full());
        waiters.complete(vec![(answered, outcome(1)), (answered, outcome(1))]);
        assert!(!waiters.are_full());
        let (_, _waiting) = waiters.register(now + Duration::from_secs(5), half);
        assert!(waiters.are_full());
        waiters.expire(now);
        assert!(!waiters.are_full());
    }
}
