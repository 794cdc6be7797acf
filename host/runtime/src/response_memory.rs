//! Bounds the memory of all large responses of a member together, from before they are built until they are sent.
//!
//! Each response has a [`Claim`], which must grow before the response does. That includes the memory that the
//! state machine takes to build the response.
//!
//! Invariants:
//! - The claims never hold more than the total. Large claims leave a fifth of it to the others.
//! - A watcher's client may never read. The watchers' smaller claims therefore take at most 40 % of the total.
//! - Nothing waits while it holds a part of what it needs: a response whose claim cannot grow is dropped, and is
//!   built again once the claim has reserved more.
//! - Only reads for clients have claims, so no replicated result depends on them.

use std::sync::Arc;

use instar_env::memory::FreedBytes;
use parking_lot::Mutex;

use crate::limits::{
    CLAIM_FREE_BYTES, CLAIM_STEP_BYTES, EVENTS_CLAIM_FREE_BYTES, RESERVED_BUFFER_BYTES,
    RESERVED_BUFFER_DIVISOR,
};

#[derive(Debug)]
pub struct ResponseMemory {
    /// The most memory that one claim may hold.
    largest_bytes: usize,
    /// The total of all claims beyond which a large claim cannot grow. Smaller claims may exceed it by a quarter.
    shared_bytes: usize,
    used: Mutex<Used>,
    freed: FreedBytes,
}

#[derive(Debug, Default, Clone, Copy)]
struct Used {
    bytes: usize,
    /// The part of `bytes` in watchers' claims that are not large.
    small_event_bytes: usize,
    /// How many times a claim has released memory after its response was built.
    responses: u64,
    /// How many times a claim could not grow because others hold the memory.
    refusals: u64,
}

impl ResponseMemory {
    /// Large responses share `bytes`, and all responses a quarter more.
    pub fn new(bytes: usize) -> Arc<Self> {
        // gRPC's clients read the length of a message as an `i32`, and a response also has a header.
        let largest_bytes = bytes.min(i32::MAX as usize - 1024);
        let freed = FreedBytes::new(bytes / 8);
        Arc::new(Self { largest_bytes, shared_bytes: bytes, used: Mutex::default(), freed })
    }

    /// For the response to a request.
    pub fn claim(self: &Arc<Self>) -> Arc<Claim> {
        Arc::new(Claim { memory: self.clone(), kind: Kind::Request, state: Mutex::default() })
    }

    /// For a watcher's response.
    pub fn claim_for_events(self: &Arc<Self>) -> Arc<Claim> {
        Arc::new(Claim { memory: self.clone(), kind: Kind::Events, state: Mutex::default() })
    }

    pub fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// Changes whenever a large response has been sent or dropped.
    pub fn finished_responses(&self) -> u64 {
        self.used.lock().responses
    }

    /// Keeps changing while a response waits for memory.
    pub fn refusals(&self) -> u64 {
        self.used.lock().refusals
    }

    /// Raises what a claim holds.
    fn grant(&self, kind: Kind, held: &mut usize, bytes: usize) -> bool {
        let (reserve, for_events) = (self.shared_bytes / 4, self.shared_bytes / 2);
        let limit = self.shared_bytes + if self.is_large(bytes) { 0 } else { reserve };
        let mut used = self.used.lock();
        let after = self.changed(*used, kind, *held, bytes);
        if after.bytes > limit || after.small_event_bytes > used.small_event_bytes.max(for_events) {
            used.refusals += 1;
            return false;
        }
        (*used, *held) = (after, bytes);
        drop(used);
        self.freed.release_if_due();
        true
    }

    /// Lowers what a claim holds.
    fn free(&self, kind: Kind, held: &mut usize, bytes: usize) {
        let mut used = self.used.lock();
        *used = self.changed(*used, kind, *held, bytes);
        self.freed.add(std::mem::replace(held, bytes) - bytes);
    }

    /// The totals after one claim has changed its size.
    fn changed(&self, used: Used, kind: Kind, from: usize, to: usize) -> Used {
        let events = |bytes| if kind == Kind::Events && !self.is_large(bytes) { bytes } else { 0 };
        let small_event_bytes = used.small_event_bytes - events(from) + events(to);
        Used { bytes: used.bytes - from + to, small_event_bytes, ..used }
    }

    fn is_large(&self, bytes: usize) -> bool {
        bytes > self.shared_bytes / 8
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Request,
    Events,
}

impl Kind {
    /// The size up to which a response takes none of the memory.
    fn free_bytes(self) -> usize {
        match self {
            Kind::Request => CLAIM_FREE_BYTES,
            Kind::Events => EVENTS_CLAIM_FREE_BYTES,
        }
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
    kind: Kind,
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
        if needed > state.held_bytes.max(self.kind.free_bytes()) {
            let largest = self.memory.largest_bytes;
            if needed > largest {
                state.shortage = Some(Shortage::TooLarge);
                return false;
            }
            let step = needed.next_multiple_of(CLAIM_STEP_BYTES).min(largest);
            if !self.memory.grant(self.kind, &mut state.held_bytes, step) {
                state.shortage = Some(Shortage::Taken { wanted_bytes: largest.min(2 * needed) });
                // The caller has read these bytes already, and now drops them.
                self.memory.freed.add(bytes);
                self.memory.freed.release_if_due();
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
        self.memory.free(self.kind, &mut std::mem::take(&mut *state).held_bytes, 0);
        Some(shortage)
    }

    /// Takes memory before it is needed.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        self.memory.grant(self.kind, &mut self.state.lock().held_bytes, bytes)
    }

    /// Returns what a complete response of this size does not need. Returns whether the claim still holds
    /// memory, and so must be kept until the response is sent.
    pub fn shrink_to(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        let held = if bytes > self.kind.free_bytes() { bytes.min(state.held_bytes) } else { 0 };
        if held < state.held_bytes {
            self.memory.free(self.kind, &mut state.held_bytes, held);
            self.memory.used.lock().responses += 1;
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
    fn stalled_watchers_leave_memory_for_requests() {
        let memory = ResponseMemory::new(64 * MIB);
        let watch = || Some(memory.claim_for_events()).filter(|claim| claim.take(2 * MIB));
        let mut stalled = Vec::from_iter(std::iter::from_fn(watch));
        assert_eq!(stalled.len(), 16);
        assert!(memory.claim().take(32 * MIB) && memory.claim_for_events().take(32 * MIB));
        assert!(memory.claim_for_events().take(EVENTS_CLAIM_FREE_BYTES));
        stalled.pop();
        assert!(watch().is_some());
        drop(stalled);
        let Used { bytes, small_event_bytes, .. } = *memory.used.lock();
        assert_eq!((bytes, small_event_bytes), (0, 0));
    }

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
