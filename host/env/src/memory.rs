//! Returns freed memory to the operating system.
//!
//! The allocator keeps each thread's freed pages until that thread allocates again, so after a large request
//! a member's memory use would stay at its peak. Returning pages immediately makes large range requests a
//! third slower. Each thread therefore returns them every few seconds, or when it becomes idle.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::{simulator, tick};

/// The least time between two releases by one thread.
pub const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

thread_local! {
    static RELEASED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Releases what this thread has freed, unless it has done so recently.
pub fn release_freed() {
    if RELEASED_AT.get().is_none_or(|at| at.elapsed() >= RELEASE_INTERVAL) {
        release_freed_now();
    }
}

/// Call it after large buffers were freed. The allocator would otherwise reuse their pages for a few small
/// objects, which then keep all those pages resident.
pub fn release_freed_now() {
    if simulator::current().is_some() {
        return;
    }
    RELEASED_AT.set(Some(Instant::now()));
    mimalloc::collect(true);
}

/// Counts the large buffers that the users of one memory budget have freed. The allocator keeps freed pages for
/// seconds and may place the next buffer beside them, so a budget bounds the memory only if they are returned.
#[derive(Debug)]
pub struct FreedBytes {
    bytes: AtomicUsize,
    max_bytes: usize,
}

impl FreedBytes {
    pub fn new(max_bytes: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), max_bytes }
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Call it before a large buffer is allocated.
    pub fn release_if_due(&self) {
        let reset = |bytes| (bytes > self.max_bytes).then_some(0);
        if self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, reset).is_ok() {
            release_freed_now();
        }
    }
}

/// For a runtime's thread.
pub async fn release_regularly() {
    loop {
        tick::sleep(2 * RELEASE_INTERVAL).await;
        release_freed();
    }
}
