//! Tracks the gaps between a member's responses, across all of its clients.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

/// State shared by all clients of one member. Times are in nanoseconds on the generator's clock.
pub struct Member {
    pub address: SocketAddr,
    last_response_ns: AtomicU64,
    longest_pause_ns: AtomicU64,
}

impl Member {
    /// Starts the first gap at `now_ns`.
    pub fn new(address: SocketAddr, now_ns: u64) -> Self {
        Self { address, last_response_ns: now_ns.into(), longest_pause_ns: 0.into() }
    }

    /// Records a response to any client.
    pub fn record_response(&self, now_ns: u64) {
        let before_ns = self.last_response_ns.swap(now_ns, Ordering::Relaxed);
        self.longest_pause_ns.fetch_max(now_ns.saturating_sub(before_ns), Ordering::Relaxed);
    }

    /// The longest gap between responses since the previous call, including the current gap.
    pub fn take_longest_pause_ns(&self, now_ns: u64) -> u64 {
        let current_gap_ns = now_ns.saturating_sub(self.last_response_ns.load(Ordering::Relaxed));
        self.longest_pause_ns.swap(0, Ordering::Relaxed).max(current_gap_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pause_is_reported_once_and_includes_the_current_gap() {
        let member = Member::new(SocketAddr::from(([127, 0, 0, 1], 1)), 100);
        for now_ns in [105, 125, 128] {
            member.record_response(now_ns);
        }
        assert_eq!(member.take_longest_pause_ns(130), 20);
        assert_eq!(member.take_longest_pause_ns(131), 3);
        assert_eq!(member.take_longest_pause_ns(168), 40);
        // The gap continues, so it also counts in the next interval.
        member.record_response(178);
        assert_eq!(member.take_longest_pause_ns(178), 50);
    }
}
