//! Single-threaded Tokio runtimes.
//!
//! In a simulation, all runtimes of a member share the scheduler and the clock of its host.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, EnterGuard, Handle};

use crate::simulator;
use crate::thread::wait_simulated;

/// A runtime with timers and sockets. Its tasks run while a thread is in `block_on`.
pub struct Runtime(Option<tokio::runtime::Runtime>);

/// Lets another thread run a future with a runtime's timers and sockets.
pub struct RuntimeHandle(Handle);

impl Runtime {
    pub fn new() -> io::Result<Self> {
        Self::with_blocking_threads(|| {})
    }

    /// Like `new`. Each thread for blocking work first calls `on_start`.
    pub fn with_blocking_threads(on_start: fn()) -> io::Result<Self> {
        let build = || Builder::new_current_thread().enable_all().on_thread_start(on_start).build();
        simulator::current().is_none().then(build).transpose().map(Self)
    }

    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        match &self.0 {
            Some(runtime) => runtime.block_on(future),
            None => self.handle().block_on(future),
        }
    }

    /// Makes this the current runtime while the guard lives, which must not be across a wait.
    pub fn enter(&self) -> Option<EnterGuard<'_>> {
        self.0.as_ref().map(tokio::runtime::Runtime::enter)
    }

    pub fn handle(&self) -> RuntimeHandle {
        RuntimeHandle(self.0.as_ref().map_or_else(Handle::current, |it| it.handle().clone()))
    }

    /// Drops the tasks, without waiting for blocking work. In a simulation the tasks live on.
    pub fn shutdown_background(self) {
        if let Some(runtime) = self.0 {
            runtime.shutdown_background();
        }
    }

    /// Drops the tasks of a member that has no other runtime, and waits for blocking work up to
    /// `timeout`.
    pub fn shutdown_last(self, timeout: Duration) {
        if let Some(runtime) = self.0 {
            runtime.shutdown_timeout(timeout);
        } else if let Some(simulator) = simulator::current() {
            simulator.cancel_tasks();
        }
    }
}

impl RuntimeHandle {
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        match simulator::current() {
            Some(simulator) => wait_simulated(simulator, future),
            None => self.0.block_on(future),
        }
    }
}

/// Marks a place where a task hands work to another runtime, or takes it from one. Its thread can
/// lose the CPU there while the other continues. Only a simulation needs to be told so.
#[inline]
pub async fn preemption_point() {
    let delay = simulator::current().map(|simulator| simulator.cpu_delay());
    if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
        tokio::time::sleep(delay).await;
    }
}
