//! Sends a GOAWAY frame, which tells a client that its newest calls were not processed, and that it
//! must open no further calls on this connection. Calls that have already started continue.
//!
//! h2's own GOAWAY reports every stream that h2 has read as possibly processed. gRPC's C core retries a call only
//! if a GOAWAY reports it as unprocessed, so `Inspected` inserts its own frame between those of h2.
//!
//! Invariant: no call is admitted after the frame was requested, so a call that it reports as
//! unprocessed never runs.

use bytes::Bytes;
use h2::{Reason, StreamId};
use parking_lot::Mutex;

use super::frames;

/// The longest reason in the frame, which every client accepts.
const REASON_BYTES: usize = 1 << 10;

#[derive(Debug)]
enum State {
    Open { last_admitted: u32 },
    Requested(Bytes),
    Sent,
}

/// Shared by a connection and its calls.
#[derive(Debug)]
pub struct GoAway(Mutex<State>);

impl Default for GoAway {
    fn default() -> Self {
        Self(Mutex::new(State::Open { last_admitted: 0 }))
    }
}

impl GoAway {
    /// Call it before a call has any effect. If it returns false, the stream must be refused.
    #[must_use]
    pub fn admit(&self, stream: StreamId) -> bool {
        let State::Open { last_admitted } = &mut *self.0.lock() else { return false };
        *last_admitted = stream.as_u32().max(*last_admitted);
        true
    }

    /// The frame is sent before the next one that h2 writes.
    pub fn request(&self, reason: &str) {
        let mut state = self.0.lock();
        if let State::Open { last_admitted } = *state {
            let reason = &reason[..reason.floor_char_boundary(REASON_BYTES)];
            *state = State::Requested(frames::goaway(last_admitted, Reason::NO_ERROR, reason));
        }
    }

    pub fn is_requested(&self) -> bool {
        !matches!(*self.0.lock(), State::Open { .. })
    }

    /// Returns the frame once.
    pub(super) fn take_frame(&self) -> Option<Bytes> {
        let mut state = self.0.lock();
        let State::Requested(frame) = &*state else { return None };
        let frame = frame.clone();
        *state = State::Sent;
        Some(frame)
    }
}
