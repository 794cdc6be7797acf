//! The replicated clock that timestamps log entries.
//!
//! The leader stamps each entry with the last applied time plus the monotonic time elapsed since.
//! Such a timestamp is only meaningful relative to others in the same log. Entries also carry the
//! leader's wall clock, which modules may show but nothing in the host depends on.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Instant, SystemTime};

/// Milliseconds since 1970, or 0 if the clock is set to an earlier date.
pub fn wall_time_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// The log's time, advanced by this process's monotonic clock.
#[derive(Debug)]
pub struct ReplicatedClock {
    started: Instant,
    /// Replicated time minus elapsed time, in milliseconds.
    offset_ms: AtomicI64,
}

impl ReplicatedClock {
    /// Starts at `time_ms`, the timestamp of the last applied entry.
    pub fn starting_at(time_ms: u64) -> Self {
        Self { started: Instant::now(), offset_ms: AtomicI64::new(time_ms as i64) }
    }

    pub fn now_ms(&self) -> u64 {
        (self.offset_ms.load(Ordering::Acquire) + self.elapsed_ms()).max(0) as u64
    }

    /// Advances the clock to an applied entry's timestamp. The clock never goes backwards.
    pub fn observe(&self, time_ms: u64) {
        self.offset_ms.fetch_max(time_ms as i64 - self.elapsed_ms(), Ordering::AcqRel);
    }

    fn elapsed_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_follows_applied_entries_and_never_goes_back() {
        let clock = ReplicatedClock::starting_at(5_000);
        assert!(clock.now_ms() >= 5_000);
        clock.observe(9_000);
        assert!(clock.now_ms() >= 9_000);
        clock.observe(100);
        assert!(clock.now_ms() >= 9_000);
    }
}
