//! A mutex with a condition variable, whose waits a simulator can schedule.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::simulator::{self, Simulator};

/// A value that threads wait on.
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
        self.value.lock()
    }

    /// Wakes all waiting threads.
    pub fn notify(&self) {
        let Some(simulator) = simulator::current() else {
            self.changed.notify_all();
            return;
        };
        self.notifications.fetch_add(1, Ordering::Relaxed);
        simulator.notify();
    }

    /// Releases the lock and blocks for as long as `condition` holds.
    pub fn wait_while<'a>(
        &'a self,
        mut guard: MutexGuard<'a, T>,
        condition: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        match simulator::current() {
            Some(simulator) => self.wait_simulated(simulator, guard, Duration::MAX, condition),
            None => {
                self.changed.wait_while(&mut guard, condition);
                guard
            }
        }
    }

    /// Like `wait_while`, for at most `timeout`.
    pub fn wait_timeout_while<'a>(
        &'a self,
        mut guard: MutexGuard<'a, T>,
        timeout: Duration,
        condition: impl FnMut(&mut T) -> bool,
    ) -> MutexGuard<'a, T> {
        match simulator::current() {
            Some(simulator) => self.wait_simulated(simulator, guard, timeout, condition),
            None => {
                self.changed.wait_while_for(&mut guard, condition, timeout);
                guard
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
