//! The scheduler's error.

/// Why a request does not run. It has had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// A rate limit's queue is full, or a gate's queue is full and this client has the largest backlog in it.
    QueueFull,
    /// It is a write, and has waited until the request timeout.
    TimedOut,
    /// Its response would be larger than any that this member builds.
    TooLarge { largest_bytes: usize },
    /// Other responses hold the memory that its response needs.
    NoMemory,
}
