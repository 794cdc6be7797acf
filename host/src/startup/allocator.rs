//! Makes the allocator return freed buffers at once while the member is short of memory.
//!
//! The allocator otherwise keeps them for a second, which under many large requests takes more memory than those
//! requests do. Returning them makes a large list up to 40 % more costly, so a member with spare memory keeps them.

use std::io;

use instar_config::Caches;
use instar_env::{memory, thread};
use mimalloc::sys::mi_option_arena_purge_immediate_size as IMMEDIATE_KIB;

use crate::limits;

/// Starts a thread that runs until the process exits, if the member has a memory limit.
///
/// # Errors
/// The thread cannot be started.
pub fn follow_memory_limit(caches: &Caches) -> io::Result<()> {
    let Some(limit) = caches.memory_limit_bytes else { return Ok(()) };
    let usual_kib = mimalloc::option_get(IMMEDIATE_KIB);
    let follow = move || {
        loop {
            let is_short = Caches::used_bytes()
                .is_some_and(|used| used > limit / limits::SHORT_MEMORY_DIVISOR);
            let kib = if is_short { limits::RETURNED_BUFFER_KIB.into() } else { usual_kib };
            if mimalloc::option_get(IMMEDIATE_KIB) != kib {
                mimalloc::option_set(IMMEDIATE_KIB, kib);
                memory::release_freed_now();
            }
            thread::sleep(limits::MEMORY_CHECK_INTERVAL);
        }
    };
    thread::spawn::<()>("allocator", follow).map(drop)
}
