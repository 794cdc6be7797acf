//! The replicated clock that timestamps log entries.
//!
//! The leader stamps each entry with the last applied time plus the monotonic time elapsed since.
//! Such a timestamp is only meaningful relative to others in the same log. Entries also carry the
//! leader's wall clock, which modules may show but nothing in the host depends on.
//!
//! A member that restarts knows only the time of the last entry, which is long ago in an idle cluster.
//! Heartbeats and their responses therefore carry the time too, so that all members agree on it.
//!
//! If all members restart, the clock goes back to the last entry, and misses the time without members. The
//! clock therefore knows the first term since which some member has kept it running. A restart of all
//! members always begins a new term, so a time from an earlier term says nothing about an age.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

/// Subtracted from a peer's time. Each clock rounds to whole milliseconds, so two members would otherwise
/// keep advancing each other.
const ROUNDING_MS: u64 = 2;
/// A later time is invalid, and could overflow the clock.
const PEER_TIME_MAX_MS: u64 = 1 << 62;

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
    /// `u64::MAX` until this process has led, or heard from a peer.
    since_term: AtomicU64,
}

/// One reading of the clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClockReading {
    pub time_ms: u64,
    /// The clock has run without interruption since before any member served in this term.
    pub since_term: u64,
}

impl Default for ReplicatedClock {
    fn default() -> Self {
        Self { started: Instant::now(), offset_ms: 0.into(), since_term: u64::MAX.into() }
    }
}

impl ReplicatedClock {
    pub fn now_ms(&self) -> u64 {
        (self.offset_ms.load(Ordering::Acquire) + self.elapsed_ms()).max(0) as u64
    }

    /// Advances the clock to an applied entry's timestamp. The clock never goes backwards.
    pub fn observe(&self, time_ms: u64) {
        self.offset_ms.fetch_max(time_ms as i64 - self.elapsed_ms(), Ordering::AcqRel);
    }

    pub fn read(&self) -> ClockReading {
        // In this order, because the time is advanced before it is declared uninterrupted.
        let since_term = self.since_term.load(Ordering::Acquire);
        ClockReading { time_ms: self.now_ms(), since_term }
    }

    /// Advances the clock to the reading in a peer's message. A term of 0 is one that the peer has not sent.
    pub fn observe_peer(&self, time_ms: u64, since_term: u64) {
        if time_ms <= PEER_TIME_MAX_MS {
            self.observe(time_ms.saturating_sub(ROUNDING_MS));
            if since_term != 0 {
                self.observe_term(since_term);
            }
        }
    }

    /// Records that this member leads in `term`, or has just observed the time of that term's leader.
    pub fn observe_term(&self, term: u64) {
        self.since_term.fetch_min(term, Ordering::AcqRel);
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
        let clock = ReplicatedClock::default();
        clock.observe(5_000);
        assert!(clock.now_ms() >= 5_000);
        clock.observe(9_000);
        assert!(clock.now_ms() >= 9_000);
        clock.observe(100);
        assert!(clock.now_ms() >= 9_000);
    }

    #[test]
    fn one_surviving_member_keeps_the_clock_uninterrupted() {
        let (survivor, restarted) = (ReplicatedClock::default(), ReplicatedClock::default());
        survivor.observe_term(2);
        restarted.observe_peer(0, 0);
        assert_eq!(restarted.read().since_term, u64::MAX);
        restarted.observe_term(5);
        assert_eq!(restarted.read().since_term, 5);
        let reading = survivor.read();
        restarted.observe_peer(reading.time_ms, reading.since_term);
        assert_eq!(restarted.read().since_term, 2);
    }

    #[test]
    fn peers_agree_without_advancing_each_other() {
        let started = Instant::now();
        let (ahead, restarted) = (ReplicatedClock::default(), ReplicatedClock::default());
        ahead.observe(1_000_000);
        for _ in 0..100_000 {
            restarted.observe_peer(ahead.now_ms(), 0);
            ahead.observe_peer(restarted.now_ms(), 0);
        }
        restarted.observe_peer(u64::MAX, 0);
        let now_ms = restarted.now_ms();
        let latest_ms = 1_000_001 + started.elapsed().as_millis() as u64;
        assert!((1_000_000 - ROUNDING_MS..=latest_ms).contains(&now_ms), "{now_ms}");
    }
}
