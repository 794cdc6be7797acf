//! Returns freed memory to the operating system.
//!
//! The allocator keeps each thread's freed pages until that thread allocates again, so after a large request
//! a member's memory use would stay at its peak. Returning pages immediately makes large range requests a
//! third slower. Each thread therefore returns them every few seconds, or when it becomes idle.

use std::cell::Cell;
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

/// For a runtime's thread.
pub async fn release_regularly() {
    loop {
        tick::sleep(2 * RELEASE_INTERVAL).await;
        release_freed();
    }
}
