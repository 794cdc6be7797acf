//! Timers that call [`Module::on_timer`](crate::Module::on_timer) through the log.
//!
//! A timer fires exactly once, even across restarts and leader changes. Timers run on replicated
//! time, which stops while the whole cluster is down. A timer never fires early, and waits while
//! its module is disabled. Setting a timer replaces any other of the same name.

use crate::error::{Code, Rejection};
use crate::host;

/// The reason why the host denied a change to a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The name or the payload is longer than 4 KiB, or the call has reached its limit on written
    /// rows or bytes.
    TooMuch,
    /// `admit` and `query` cannot change timers.
    ReadOnly,
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        let (code, message) = match refusal {
            Refusal::TooMuch => (
                Code::ResourceExhausted,
                "a timer's name or payload is longer than 4 KiB, or the call has written too much",
            ),
            Refusal::ReadOnly => (Code::Internal, "`admit` and `query` cannot change timers"),
        };
        Rejection::new(code, message)
    }
}

/// Sets a timer that fires once, after `after_ms`.
pub fn after(
    name: impl AsRef<[u8]>,
    after_ms: u64,
    payload: impl AsRef<[u8]>,
) -> Result<(), Refusal> {
    set(name, after_ms, 0, payload)
}

/// Sets a timer that fires every `every_ms` (at least 10) until it is cancelled.
pub fn every(
    name: impl AsRef<[u8]>,
    every_ms: u64,
    payload: impl AsRef<[u8]>,
) -> Result<(), Refusal> {
    // To the host, an interval of 0 means that the timer does not repeat.
    set(name, every_ms, every_ms.max(1), payload)
}

/// Sets a timer that fires after `after_ms` and then, unless `every_ms` is 0, at that interval (at
/// least 10 ms). If it is more than one interval late, it fires once and resumes its schedule.
pub fn set(
    name: impl AsRef<[u8]>,
    after_ms: u64,
    every_ms: u64,
    payload: impl AsRef<[u8]>,
) -> Result<(), Refusal> {
    host::set_timer(name.as_ref(), after_ms, every_ms, payload.as_ref())
}

/// Removes the timer of this name, if there is one.
pub fn cancel(name: impl AsRef<[u8]>) -> Result<(), Refusal> {
    host::cancel_timer(name.as_ref())
}
