//! A mutex with a condition variable, whose waits a simulator can schedule.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::simulator::{self, Simulator};

/// A value that threads wait on. A panic does not poison it.
#[derive(Default)]
pub struct Monitor<T> {
    value: Mutex<T>,
    changed: Condvar,
    /// Only counted in a simulation, where a missing notification thus blocks the waiter too.
    notifications: AtomicU64,
}

impl<T> Monitor<T> {
    pub fn new(value: T) -> Self {
        Self { value: Mutex::new(value), changed: Condvar::new(), notifications: AtomicU64::new(0) }
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes all waiting threads.
    pub fn notify(&self) {
        let Some(simulator) = simulator::current() else { return self.changed.notify_all() };
        self.notifications.fetch_add(1, Ordering::Relaxed);
        simulator.notify();
    }

    /// Releases the lock and blocks for as long as `condition` holds.
    pub fn wait_while<'a>(
        &'a self,
        guard: MutexGuard<'a, T>,
        condition: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        match simulator::current() {
            Some(simulator) => self.wait_simulated(simulator, guard, Duration::MAX, condition),
            None => {
                self.changed.wait_while(guard, condition).unwrap_or_else(PoisonError::into_inner)
            }
        }
    }

    /// Like `wait_while`, for at most `timeout`.
    pub fn wait_timeout_while<'a>(
        &'a self,
        guard: MutexGuard<'a, T>,
        timeout: Duration,
        condition: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        match simulator::current() {
            Some(simulator) => self.wait_simulated(simulator, guard, timeout, condition),
            None => {
                let waited = self.changed.wait_timeout_while(guard, timeout, condition);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        }
    }

    fn wait_simulated<'a>(
        &'a self,
        simulator: &dyn Simulator,
        mut guard: MutexGuard<'a, T>,
        timeout: Duration,
        mut condition: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        let (began, count) = (Instant::now(), || self.notifications.load(Ordering::Relaxed));
        let mut is_in_time = true;
        while is_in_time && condition(&mut guard) {
            let (seen, left) = (count(), timeout.saturating_sub(began.elapsed()));
            drop(guard);
            is_in_time = simulator.block_until(left, &mut || count() != seen);
            guard = self.lock();
        }
        guard
    }
}
