//! Paces a range read while it runs on a query thread.
//!
//! How much a range holds is known only as it is read, so every read starts as a small one. Once it
//! has done more work than that allows, it continues as a large read if one could start right now.
//! Otherwise it is interrupted, and its caller queues it as a large read.
//!
//! A large read keeps its thread, but runs in slices. Only as many slices as there are cores run at
//! once, and they are shared fairly. Between two slices the read ends if its caller has gone.
//!
//! Invariant: only a large read blocks its thread, and there are more threads than large reads.

use std::sync::{Arc, Weak};
use std::time::Instant;

use instar_config::limits;
use instar_env::{thread, tunable};

use super::gate::{Gate, Memory, Slot};

/// The gates that a large read passes.
pub(super) struct LargeReads {
    pub(super) reads: Arc<Gate>,
    /// Those that are running a slice.
    pub(super) slices: Arc<Gate>,
}

/// Why a read must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interrupted {
    /// It is large, and must wait for its turn as `Work::LargeRead`.
    TooLarge,
    /// Its call was cancelled, or its deadline has passed.
    Abandoned,
}

/// The scheduler's side of one read.
pub struct Read {
    gates: LargeReads,
    slot: Slot,
    may_become_large: bool,
    caller: Weak<()>,
    /// The permission to run the current slice. `None` while the read is small.
    slice: Option<Slot>,
    slice_began: Instant,
    slice_work: usize,
    /// The size of the response so far.
    response_bytes: usize,
    memory: Memory,
}

impl Read {
    pub(super) fn new(gates: LargeReads, slot: Slot, may_become_large: bool) -> (Read, Arc<()>) {
        let caller = Arc::new(());
        let read = Read {
            memory: Memory::new(&gates.reads, slot.client()),
            gates,
            slot,
            may_become_large,
            caller: Arc::downgrade(&caller),
            slice: None,
            slice_began: Instant::now(),
            slice_work: 0,
            response_bytes: 0,
        };
        (read, caller)
    }

    /// Call it on the query thread, before the first row is read. It may block.
    ///
    /// # Errors
    /// The read must not run.
    pub fn begin(&mut self) -> Result<(), Interrupted> {
        self.slice_began = Instant::now();
        if self.is_large() { self.next_slice() } else { Ok(()) }
    }

    fn is_large(&self) -> bool {
        self.slot.is_at(&self.gates.reads)
    }

    /// The work that the read may still do before `proceed` has anything to decide.
    pub fn work_left(&self) -> usize {
        let limit = if self.is_large() {
            tunable!(limits::READ_SLICE_WORK)
        } else {
            tunable!(limits::SMALL_READ_WORK)
        };
        limit.saturating_sub(self.slice_work)
    }

    /// Counts rows that were read, and their total size.
    pub fn count(&mut self, rows: usize, bytes: usize, is_response: bool) {
        self.slice_work += rows * limits::READ_ROW_WORK + bytes;
        self.response_bytes += if is_response { bytes } else { 0 };
    }

    /// Call it before reading more rows, and without holding a lock. It may block.
    ///
    /// # Errors
    /// The read must stop.
    pub fn proceed(&mut self) -> Result<(), Interrupted> {
        if self.work_left() > 0 {
            return Ok(());
        }
        self.charge();
        if !self.is_large() {
            self.become_large()?;
        }
        self.memory.set(self.response_bytes);
        if thread::may_wait_in_guest() { self.next_slice() } else { Ok(()) }
    }

    /// Ends the read. If it is large, returns its response's part of the memory budget. Keep that
    /// until the response is sent.
    pub fn finish(mut self, response_bytes: usize) -> Option<Memory> {
        self.charge();
        // The last few rows may have made it large.
        if !self.is_large() && response_bytes <= tunable!(limits::SMALL_READ_WORK) {
            return None;
        }
        self.memory.set(response_bytes);
        Some(self.memory)
    }

    fn become_large(&mut self) -> Result<(), Interrupted> {
        let client = self.may_become_large.then(|| self.slot.client().clone());
        let slot = client.and_then(|client| self.gates.reads.try_enter(client, 1).ok());
        let mut slot = slot.ok_or(Interrupted::TooLarge)?;
        slot.add_queue_time(self.slot.queue_time());
        self.slot = slot;
        Ok(())
    }

    /// Charges the work since the slice began.
    fn charge(&mut self) {
        let time = self.slice_began.elapsed();
        let work = std::mem::take(&mut self.slice_work);
        self.slice_began += time;
        self.slot.charge(time, work);
        if let Some(slice) = &mut self.slice {
            slice.charge(time, work);
        }
    }

    fn next_slice(&mut self) -> Result<(), Interrupted> {
        let slices = &self.gates.slices;
        // Join the queue before the last slice ends, so that this read competes for its core.
        let next = slices.try_enter(self.slot.client().clone(), 1);
        let next = next.map_err(|client| slices.enter(client, 1));
        if self.slice.take().is_some() {
            // Threads that serve small requests may be waiting for this core.
            thread::yield_now();
        }
        // This queue has no limit, so it refuses nothing.
        let slice = next.or_else(thread::wait).map_err(|_| Interrupted::Abandoned)?;
        self.slot.add_queue_time(slice.queue_time());
        self.slice = Some(slice);
        self.slice_began = Instant::now();
        if self.caller.strong_count() == 0 { Err(Interrupted::Abandoned) } else { Ok(()) }
    }
}
