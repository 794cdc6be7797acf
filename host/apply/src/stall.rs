//! The state of a stalled member: one that cannot run the active machine or a module.
//!
//! A stalled member still replicates the log, but applies no entries and serves no requests. It
//! retries automatically, and then replays the skipped entries from its own log. The log still has
//! them, because it is never purged beyond the persisted state. Recovery therefore needs no peer,
//! and also works in a single-member cluster.
//!
//! An entry that cannot run on this member gets no outcome here: guessing one would diverge.

use std::io;
use std::time::{Duration, Instant};

use instar_raft::types::Entry;

/// Exponential backoff for local failures, from one second up to one minute.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    delay: Duration,
    at: Instant,
}

impl Backoff {
    const FIRST_DELAY: Duration = Duration::from_secs(1);
    const MAX_DELAY: Duration = Duration::from_secs(60);

    pub fn after(before: Option<Backoff>) -> Self {
        let delay = before.map_or(Self::FIRST_DELAY, |before| before.delay * 2);
        let delay = delay.min(Self::MAX_DELAY);
        Self { delay, at: Instant::now() + delay }
    }

    pub fn remaining(&self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

/// Reads the entries `first..=last` from this member's log. It may return only a prefix of them,
/// but returns at least one entry if the range has any.
pub type LogReplay = Box<dyn Fn(u64, u64) -> io::Result<Vec<Entry>> + Send>;

/// The recovery progress of a stalled member.
#[derive(Debug)]
pub struct Stall {
    /// Whether the derived tables must be rebuilt.
    must_rebuild: bool,
    backoff: Backoff,
    /// The components run again, and only the skipped entries remain to be applied.
    is_replaying: bool,
}

impl Stall {
    /// `before` is the stall that this one continues, if any.
    pub fn new(must_rebuild: bool, before: Option<Stall>) -> Self {
        Self {
            must_rebuild: must_rebuild || before.as_ref().is_some_and(|stall| stall.must_rebuild),
            backoff: Backoff::after(before.map(|stall| stall.backoff)),
            is_replaying: false,
        }
    }

    /// A stall in which the components run, and only the skipped entries remain.
    pub fn replaying() -> Self {
        Self { must_rebuild: false, backoff: Backoff::after(None), is_replaying: true }
    }

    /// Records that the components were loaded and the derived tables rebuilt.
    pub fn start_replay(&mut self) {
        self.must_rebuild = false;
        self.is_replaying = true;
    }

    pub fn must_rebuild(&self) -> bool {
        self.must_rebuild
    }

    pub fn is_replaying(&self) -> bool {
        self.is_replaying
    }

    /// The current backoff delay.
    pub fn delay(&self) -> Duration {
        self.backoff.delay
    }

    /// The time until the next recovery step.
    pub fn remaining(&self) -> Duration {
        if self.is_replaying { Duration::ZERO } else { self.backoff.remaining() }
    }
}
