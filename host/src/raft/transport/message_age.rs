//! How old a message of a peer may be.
//!
//! What a peer sent before a partition, TCP delivers when that is over, and a member that was asleep reads it when it
//! wakes up. Both may be minutes later, and whoever wanted something done has long been told that it failed. No two
//! clocks agree on how late it is. So every message tells its sender's clock, and what the sender last heard of the
//! receiver's: since then the message cannot have been on its way for longer than the receiver's own clock says.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// This member's clock, and what it last heard of the others'.
#[derive(Debug)]
pub struct Echoes {
    started: Instant,
    heard_ms: Mutex<BTreeMap<u64, u64>>,
}

impl Echoes {
    pub fn new() -> Self {
        Self { started: Instant::now(), heard_ms: Mutex::default() }
    }

    pub fn clock_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// A peer has told its clock.
    pub fn hear(&self, peer_id: u64, clock_ms: u64) {
        let mut heard_ms = self.heard_ms.lock().unwrap_or_else(PoisonError::into_inner);
        heard_ms.insert(peer_id, clock_ms);
    }

    /// What a peer is told that it said; 0 if nothing was heard of it.
    pub fn heard_ms(&self, peer_id: u64) -> u64 {
        let heard_ms = self.heard_ms.lock().unwrap_or_else(PoisonError::into_inner);
        heard_ms.get(&peer_id).copied().unwrap_or(0)
    }

    /// The longest that a message can have been on its way which says this of this member's clock.
    pub fn age(&self, heard_clock_ms: u64) -> Duration {
        Duration::from_millis(self.clock_ms().saturating_sub(heard_clock_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_as_old_as_what_its_sender_had_heard() {
        let ago = Duration::from_secs(60);
        let started = Instant::now().checked_sub(ago).expect("the machine has run for a minute");
        let (leader, follower) = (Echoes { started, heard_ms: Mutex::default() }, Echoes::new());
        assert!(leader.age(follower.heard_ms(1)) >= ago, "who has heard nothing may be that late");
        follower.hear(1, leader.clock_ms() - 2_000);
        let age = leader.age(follower.heard_ms(1));
        assert!(age >= Duration::from_secs(2) && age < ago, "{age:?}");
        // The leader has started again since, and with it its clock.
        assert_eq!(Echoes::new().age(follower.heard_ms(1)), Duration::ZERO);
    }
}
