//! Bounds the age of a peer's message without synchronised clocks.
//!
//! TCP delivers messages that were sent before a partition once the partition heals, and a paused member
//! reads its messages when it resumes. That can be minutes later, long after the client was told that its
//! request failed. So every message carries the sender's clock, and echoes the last value of the receiver's
//! clock that the sender saw. The message was sent after that value was read, so the receiver can bound the
//! message's age with its own clock alone.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// This member's clock, and the last clock value received from each peer.
#[derive(Debug)]
pub struct PeerTimestamps {
    started: Instant,
    heard_ms: Mutex<BTreeMap<u64, u64>>,
}

impl PeerTimestamps {
    pub fn new() -> Self {
        Self { started: Instant::now(), heard_ms: Mutex::default() }
    }

    pub fn clock_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Records a peer's clock value.
    pub fn hear(&self, peer_id: u64, clock_ms: u64) {
        let mut heard_ms = self.heard_ms.lock();
        heard_ms.insert(peer_id, clock_ms);
    }

    /// The clock value to echo to a peer, or 0 if none was received.
    pub fn heard_ms(&self, peer_id: u64) -> u64 {
        let heard_ms = self.heard_ms.lock();
        heard_ms.get(&peer_id).copied().unwrap_or(0)
    }

    /// The maximum age of a message that echoes this value of the local clock.
    pub fn age(&self, heard_clock_ms: u64) -> Duration {
        Duration::from_millis(self.clock_ms().saturating_sub(heard_clock_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_bounded_by_the_echoed_clock() {
        let ago = Duration::from_secs(60);
        let started = Instant::now().checked_sub(ago).expect("the host has been up for a minute");
        let (leader, follower) =
            (PeerTimestamps { started, heard_ms: Mutex::default() }, PeerTimestamps::new());
        assert!(leader.age(follower.heard_ms(1)) >= ago, "without an echo, the age is the uptime");
        follower.hear(1, leader.clock_ms() - 2_000);
        let age = leader.age(follower.heard_ms(1));
        assert!(age >= Duration::from_secs(2) && age < ago, "{age:?}");
        // The leader has restarted, which reset its clock.
        assert_eq!(PeerTimestamps::new().age(follower.heard_ms(1)), Duration::ZERO);
    }
}
