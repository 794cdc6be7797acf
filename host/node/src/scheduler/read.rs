//! Paces a range read while it runs on a query thread.
//!
//! The size of a range is known only as it is read, so every read starts as a small read. Once it exceeds the work
//! allowed for a small read, it continues as a large read if that gate has room right now. Otherwise the read is
//! interrupted, and its caller queues it again as a large read. A large read becomes a huge read in the same way.
//!
//! A large or huge read keeps its thread, but runs in slices. Only as many slices as there are cores
//! run at once, and they are shared fairly. Between two slices the read ends if its caller has gone.
//!
//! Invariant: a small read never blocks its thread, and there are more query threads than large and
//! huge reads in flight. Those reads therefore cannot occupy every thread.

use std::sync::{Arc, Weak};
use std::time::Instant;

use instar_env::{thread, tunable};

use super::connection::Reservation;
use super::gate::{Gate, Memory, Slot};
use super::work::Work;
use crate::limits;

/// The gates that a read passes once it is not small.
#[derive(Clone)]
pub(super) struct ReadGates {
    pub(super) large: Arc<Gate>,
    pub(super) huge: Arc<Gate>,
    /// The reads that are running a slice: one per core.
    pub(super) slices: Arc<Gate>,
}

impl ReadGates {
    /// The gate for a read that is not small, and the most that its response counts as there.
    fn of(&self, work: Work) -> (&Arc<Gate>, usize) {
        let connection_bytes = limits::CONNECTION_RESPONSES_BYTES;
        if work == Work::HugeRead {
            (&self.huge, connection_bytes / limits::CONNECTION_HUGE_READS)
        } else {
            (&self.large, connection_bytes / limits::CONNECTION_LARGE_READS)
        }
    }

    fn memory(&self, work: Work, slot: &Slot) -> Memory {
        let (gate, counted_bytes) = self.of(work);
        Memory::new(gate, slot.client(), counted_bytes)
    }
}

/// Why a read must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interrupted {
    /// The read has outgrown its class, and must queue again as this kind of work.
    TooLarge(Work),
    /// Its call was cancelled, or its deadline has passed.
    Abandoned,
}

/// What the response of a read takes of the memory budget and of its connection. Keep it until the
/// response is sent.
#[must_use]
pub struct Unsent {
    /// The response's share of the memory budget. `None` for a small read.
    memory: Option<Memory>,
    _reservation: Reservation,
}

impl Unsent {
    pub fn is_small(&self) -> bool {
        self.memory.is_none()
    }
}

/// The scheduler's side of one read.
pub struct Read {
    gates: ReadGates,
    slot: Slot,
    caller: Weak<()>,
    /// The permission to run the current slice. `None` while the read is small.
    slice: Option<Slot>,
    slice_began: Instant,
    slice_work: usize,
    /// The work of all slices.
    total_work: usize,
    /// The size of the response so far.
    response_bytes: usize,
    memory: Memory,
}

impl Read {
    pub(super) fn new(gates: ReadGates, slot: Slot) -> (Read, Arc<()>) {
        let caller = Arc::new(());
        let work = if slot.is_at(&gates.huge) { Work::HugeRead } else { Work::LargeRead };
        let read = Read {
            memory: gates.memory(work, &slot),
            gates,
            slot,
            caller: Arc::downgrade(&caller),
            slice: None,
            slice_began: Instant::now(),
            slice_work: 0,
            total_work: 0,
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
        if self.is_small() { Ok(()) } else { self.next_slice() }
    }

    fn is_small(&self) -> bool {
        !self.slot.is_at(&self.gates.large) && !self.slot.is_at(&self.gates.huge)
    }

    /// The work that the read may still do before `proceed` has anything to decide.
    pub fn work_left(&self) -> usize {
        let limit = if self.is_small() {
            tunable!(limits::SMALL_READ_WORK)
        } else {
            tunable!(limits::READ_SLICE_WORK)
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
        if self.is_small() {
            self.continue_as(Work::LargeRead)?;
        } else if self.slot.is_at(&self.gates.large)
            && self.total_work > tunable!(limits::LARGE_READ_WORK)
        {
            self.continue_as(Work::HugeRead)?;
        }
        self.memory.set(self.response_bytes);
        if thread::may_wait_in_guest() { self.next_slice() } else { Ok(()) }
    }

    /// Ends the read.
    pub fn finish(mut self, response_bytes: usize) -> Unsent {
        self.charge();
        let _reservation = self.slot.take_reservation();
        // The last few rows may have made it large.
        if self.is_small() && response_bytes <= tunable!(limits::SMALL_READ_WORK) {
            return Unsent { memory: None, _reservation };
        }
        self.memory.set(response_bytes);
        Unsent { memory: Some(self.memory), _reservation }
    }

    fn continue_as(&mut self, work: Work) -> Result<(), Interrupted> {
        let client = self.slot.client().clone();
        let slot = self.gates.of(work).0.try_enter_with_room(client, work, 1);
        let mut slot = slot.map_err(|_| Interrupted::TooLarge(work))?;
        slot.add_queue_time(self.slot.queue_time());
        self.memory = self.gates.memory(work, &slot);
        self.slot = slot;
        Ok(())
    }

    /// Charges the work since the slice began.
    fn charge(&mut self) {
        let time = self.slice_began.elapsed();
        let work = std::mem::take(&mut self.slice_work);
        self.slice_began += time;
        self.total_work += work;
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
