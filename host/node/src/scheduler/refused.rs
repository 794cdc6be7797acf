//! The scheduler's error.

/// Why a request does not run. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// Its queue is full, and its client has the most in it.
    QueueFull,
    /// It is a write, and has waited until the request timeout.
    TimedOut,
}
