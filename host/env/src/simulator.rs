//! What a simulator must provide, and how it is installed.

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::file::{Allocation, SimulatedFile, Space};
use crate::{Bug, RarePath};

pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A simulated TCP connection.
pub trait Connection: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug {}

/// A simulated listening socket.
pub trait Listener: Send + Sync + std::fmt::Debug {
    fn accept(&self) -> Pending<'_, io::Result<Box<dyn Connection>>>;
}

/// The operating system of a simulation. Each call concerns the member whose code makes it.
pub trait Simulator {
    /// Starts a thread.
    fn spawn(&self, name: &str, work: Box<dyn FnOnce() + Send>);
    /// The number of CPUs.
    fn cores(&self) -> usize;
    /// Called between two steps of a thread, which may lose the CPU there.
    fn step_ended(&self);
    /// How long the caller waits for a CPU, if it loses it now.
    fn cpu_delay(&self) -> Duration;
    /// Blocks until `is_done` returns true, which is tried again after each `notify`. Returns false
    /// after `timeout`.
    fn block_until(&self, timeout: Duration, is_done: &mut dyn FnMut() -> bool) -> bool;
    /// Reports a change that a blocked thread may be waiting for.
    fn notify(&self);
    /// Blocks until `poll` is ready.
    fn block_on(&self, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>);
    /// Drops the member's tasks. All of its runtimes are one in a simulation.
    fn cancel_tasks(&self);
    /// Completes when the member is asked to stop.
    fn stop_signal(&self) -> Pending<'static, ()>;

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>>;
    fn resolve(&self, host: &str) -> Pending<'static, io::Result<IpAddr>>;
    fn connect(&self, address: SocketAddr) -> Pending<'static, io::Result<Box<dyn Connection>>>;

    /// Opens or creates a data file.
    fn open(&self, path: &Path) -> io::Result<Box<dyn SimulatedFile>>;
    /// Syncs a data file through another descriptor.
    fn sync(&self, file: &File) -> io::Result<()>;
    /// The space that a data file occupies. Creates a missing one.
    fn allocation(&self, path: &Path) -> io::Result<Box<dyn Allocation>>;
    /// `None` if the disk reports no size.
    fn disk_space(&self) -> Option<Space>;

    /// The value of a limit, if this run lowers it.
    fn limit(&self, name: &str) -> Option<u64>;
    fn planted_bug(&self) -> Option<Bug>;
    fn reached(&self, path: RarePath);
}

#[cfg(feature = "simulation")]
thread_local! {
    static INSTALLED: std::cell::Cell<Option<&'static dyn Simulator>> =
        const { std::cell::Cell::new(None) };
}

/// Makes `simulator` the environment of the calling thread.
#[cfg(feature = "simulation")]
pub fn install(simulator: &'static dyn Simulator) {
    INSTALLED.set(Some(simulator));
}

/// The calling thread's simulator.
#[inline]
pub fn current() -> Option<&'static dyn Simulator> {
    #[cfg(feature = "simulation")]
    return INSTALLED.get();
    #[cfg(not(feature = "simulation"))]
    None
}

#[inline]
pub(crate) fn notify() {
    if let Some(simulator) = current() {
        simulator.notify();
    }
}

/// Blocks until `attempt` returns something. `None` after `timeout`.
pub(crate) fn retry<T>(
    simulator: &dyn Simulator,
    timeout: Duration,
    mut attempt: impl FnMut() -> Option<T>,
) -> Option<T> {
    let mut result = None;
    simulator.block_until(timeout, &mut || {
        result = attempt();
        result.is_some()
    });
    result
}

/// See [`tunable`](crate::tunable).
#[inline]
pub fn limit<T: TryFrom<u64>>(name: &str, value: T) -> T {
    let lowered = current().and_then(|simulator| simulator.limit(name));
    lowered.and_then(|lowered| lowered.try_into().ok()).unwrap_or(value)
}
