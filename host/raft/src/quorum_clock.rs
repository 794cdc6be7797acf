//! A clock that advances only while this member leads with a quorum. Leases expire by this clock, because
//! clients cannot renew them at any other time. The clock is also stopped after a take-over from etcd, while
//! some clients may still be connected to a remaining etcd member, which cannot renew their leases.
//!
//! An outage is detected only when it ends, and the clock is then set back by the outage's full length.
//! During an outage the clock therefore runs ahead. Act only on a reading taken right after a quorum has
//! responded.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Debug)]
pub struct QuorumClock(Mutex<Contacts>);

#[derive(Debug)]
struct Contacts {
    last: Instant,
    /// The longest recent interval between two contacts. On a slow link this is the round-trip
    /// time.
    usual_gap: Duration,
    without_quorum: Duration,
    is_stopped: bool,
}

impl QuorumClock {
    pub fn new(now: Instant) -> Self {
        let usual_gap = Duration::ZERO;
        let without_quorum = Duration::ZERO;
        Self(Mutex::new(Contacts { last: now, usual_gap, without_quorum, is_stopped: false }))
    }

    /// While the clock is stopped, all time counts as an outage.
    pub fn set_stopped(&self, is_stopped: bool) {
        self.0.lock().is_stopped = is_stopped;
    }

    /// Records that a quorum has responded to this member as its leader.
    pub(super) fn contact(&self, now: Instant, election_timeout: Duration) {
        let mut contacts = self.0.lock();
        let gap = now.saturating_duration_since(contacts.last);
        if contacts.is_stopped || gap > (election_timeout / 2).max(contacts.usual_gap * 2) {
            contacts.without_quorum += gap;
        }
        let faded = contacts.usual_gap - contacts.usual_gap / 8;
        contacts.usual_gap = gap.min(election_timeout).max(faded);
        contacts.last = contacts.last.max(now);
    }

    /// This clock's reading at the monotonic time `now`.
    pub fn at(&self, now: Instant) -> Instant {
        now - self.0.lock().without_quorum
    }

    pub fn now(&self) -> Instant {
        self.at(Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds that the clock counts when contacts occur at these intervals.
    fn counted_ms(gaps_ms: impl IntoIterator<Item = u64>) -> u128 {
        let start = Instant::now();
        let (clock, mut now) = (QuorumClock::new(start), start);
        for gap_ms in gaps_ms {
            now += Duration::from_millis(gap_ms);
            clock.contact(now, Duration::from_secs(1));
        }
        (clock.at(now) - start).as_millis()
    }

    #[test]
    fn outages_are_not_counted() {
        assert_eq!(counted_ms([100, 100, 100]), 300);
        assert_eq!(counted_ms([100, 700, 100]), 200);
        assert_eq!(counted_ms([100, 60_000, 100, 5_000, 100]), 300);
    }

    #[test]
    fn time_is_not_counted_while_the_clock_is_stopped() {
        let (start, gap) = (Instant::now(), Duration::from_millis(100));
        let clock = QuorumClock::new(start);
        for (number, is_stopped) in (1..).zip([false, true, true, false]) {
            clock.set_stopped(is_stopped);
            clock.contact(start + gap * number, Duration::from_secs(1));
        }
        assert_eq!(clock.at(start + gap * 4), start + gap * 2);
    }

    #[test]
    fn slow_link_is_not_an_outage() {
        assert_eq!(counted_ms([900; 10]), 8_100, "only the first gap is an outage");
        assert_eq!(counted_ms([[900, 1]; 10].concat()), 8_110);
    }
}
