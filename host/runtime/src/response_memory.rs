//! Bounds the memory of all large responses of a member together, from before they are built until they are sent.
//!
//! Each response has a [`Claim`], which must grow before the response does. That includes the memory that the
//! state machine takes to build the response.
//!
//! Invariants:
//! - The claims never hold more than the total. Large claims leave a third of it to the others.
//! - Nothing waits while it holds a part of what it needs: a response whose claim cannot grow is dropped, and is
//!   built again once the claim has reserved more.
//! - Only reads for clients have claims, so no replicated result depends on them.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::{
    CLAIM_FREE_BYTES, CLAIM_STEP_BYTES, RESERVED_BUFFER_BYTES, RESERVED_BUFFER_DIVISOR,
};

#[derive(Debug)]
pub struct ResponseMemory {
    /// The most memory that one claim may hold.
    largest_bytes: usize,
    /// The total of all claims beyond which a large claim cannot grow. Smaller claims may exceed it by half.
    shared_bytes: usize,
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Used {
    bytes: usize,
    /// How many times a claim has released memory after its response was built.
    responses: u64,
    /// The bytes that claims have released since the allocator last returned memory to the system.
    freed_bytes: usize,
}

impl Used {
    fn free(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.freed_bytes += bytes;
    }
}

impl ResponseMemory {
    /// Large responses share `bytes`, and all responses half as much again.
    pub fn new(bytes: usize) -> Arc<Self> {
        // gRPC's clients read the length of a message as an `i32`, and a response also has a header.
        let largest_bytes = bytes.min(i32::MAX as usize - 1024);
        Arc::new(Self { largest_bytes, shared_bytes: bytes, used: Mutex::default() })
    }

    pub fn claim(self: &Arc<Self>) -> Arc<Claim> {
        Arc::new(Claim { memory: self.clone(), state: Mutex::default() })
    }

    pub fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// Changes whenever a large response has been sent or dropped.
    pub fn finished_responses(&self) -> u64 {
        self.used.lock().responses
    }

    /// Raises what a claim holds.
    fn grant(&self, held: &mut usize, bytes: usize) -> bool {
        let is_large = bytes > self.shared_bytes / 8;
        let limit = self.shared_bytes + if is_large { 0 } else { self.shared_bytes / 2 };
        let mut used = self.used.lock();
        let total = used.bytes - *held + bytes;
        if total > limit {
            return false;
        }
        (used.bytes, *held) = (total, bytes);
        // The allocator keeps freed pages for seconds, and may place the next response beside them.
        if used.freed_bytes > self.shared_bytes / 8 {
            used.freed_bytes = 0;
            drop(used);
            instar_env::memory::release_freed_now();
        }
        true
    }
}

/// Why a claim could not grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// No response may be this large.
    TooLarge,
    /// Other responses hold the memory. The claim should reserve `wanted_bytes` before the next attempt.
    Taken { wanted_bytes: usize },
}

/// The memory of one response. Dropping the claim returns it.
#[derive(Debug)]
pub struct Claim {
    memory: Arc<ResponseMemory>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    used_bytes: usize,
    /// The claim's share of the member's response memory. A small claim needs none. A larger claim holds at
    /// least `used_bytes`.
    held_bytes: usize,
    shortage: Option<Shortage>,
}

impl Claim {
    /// Returns false, and records the shortage, if the response may not grow by that much.
    pub fn take(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        let needed = state.used_bytes.saturating_add(bytes);
        if needed > state.held_bytes.max(CLAIM_FREE_BYTES) {
            let largest = self.memory.largest_bytes;
            if needed > largest {
                state.shortage = Some(Shortage::TooLarge);
                return false;
            }
            let step = needed.next_multiple_of(CLAIM_STEP_BYTES).min(largest);
            if !self.memory.grant(&mut state.held_bytes, step) {
                state.shortage = Some(Shortage::Taken { wanted_bytes: largest.min(2 * needed) });
                return false;
            }
        }
        state.used_bytes = needed;
        true
    }

    /// Like [`Self::take`], for bytes that will be appended to `buffer`.
    pub fn take_for(&self, buffer: &mut Vec<u8>, bytes: usize) -> bool {
        if !self.take(bytes) {
            return false;
        }
        // A buffer that grows is copied, and so takes twice its size for a moment. Pages that are never
        // written take no memory. Without the address space for them, the buffer grows as usual.
        if buffer.len() + bytes > buffer.capacity().max(self.growing_buffer_bytes()) {
            buffer.try_reserve_exact(self.memory.largest_bytes - buffer.len()).unwrap_or_default();
        }
        true
    }

    /// The size up to which the buffer of a response may grow by being copied.
    pub(crate) fn growing_buffer_bytes(&self) -> usize {
        RESERVED_BUFFER_BYTES.min(self.memory.shared_bytes / RESERVED_BUFFER_DIVISOR)
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.state.lock().used_bytes
    }

    /// Records that all but these bytes were freed.
    pub(crate) fn keep(&self, bytes: usize) {
        self.state.lock().used_bytes = bytes;
    }

    /// Returns the shortage that has stopped a response, if any, and then all memory of the claim. The caller
    /// must have dropped that response.
    pub fn end_attempt(&self) -> Option<Shortage> {
        let mut state = self.state.lock();
        let shortage = state.shortage?;
        self.memory.used.lock().free(std::mem::take(&mut *state).held_bytes);
        Some(shortage)
    }

    /// Takes memory before it is needed.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        self.memory.grant(&mut self.state.lock().held_bytes, bytes)
    }

    /// Returns what a complete response of this size does not need. Returns whether the claim still holds
    /// memory, and so must be kept until the response is sent.
    pub fn shrink_to(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        let held = if bytes > CLAIM_FREE_BYTES { bytes.min(state.held_bytes) } else { 0 };
        if held < state.held_bytes {
            let mut used = self.memory.used.lock();
            used.free(std::mem::replace(&mut state.held_bytes, held) - held);
            used.responses += 1;
        }
        held > 0
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn large_claims_share_their_part_and_leave_room_for_small_ones() {
        let memory = ResponseMemory::new(64 * MIB);
        let (first, second, small) = (memory.claim(), memory.claim(), memory.claim());
        assert!(first.take(50 * MIB) && second.take(10 * MIB) && !second.take(10 * MIB));
        assert_eq!(second.end_attempt(), Some(Shortage::Taken { wanted_bytes: 40 * MIB }));
        assert!(first.take(14 * MIB) && small.take(8 * MIB) && !second.try_reserve(40 * MIB));
        assert!(!first.take(1));
        assert_eq!(first.end_attempt(), Some(Shortage::TooLarge));
        assert!(
            second.try_reserve(40 * MIB) && second.take(20 * MIB) && second.shrink_to(20 * MIB)
        );
        assert_eq!(memory.used.lock().bytes, 28 * MIB);
        drop((second, small));
        assert_eq!(memory.used.lock().bytes, 0);
    }
}
