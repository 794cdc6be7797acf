//! Tracks a member's responses across all of its clients: their gaps, and how far it has applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::grpc::Endpoint;

/// On a busy host, how many acknowledged requests the slowest member may be behind. With the
/// requests in flight, that stays below the 5,000 entries at which a member rejects writes.
const LAG_REQUESTS_MAX: u64 = 500;
/// The progress of a member that has no callers, and so cannot report any.
const NO_CALLERS: u64 = u64::MAX;

/// State shared by all clients of one member. Times are in nanoseconds on the generator's clock.
pub struct Member {
    pub address: Endpoint,
    last_response_ns: AtomicU64,
    longest_pause_ns: AtomicU64,
    /// How many of the cluster's acknowledged requests this member is known to have applied.
    progress: AtomicU64,
}

impl Member {
    /// Starts the first gap at `now_ns`.
    pub fn new(address: Endpoint, now_ns: u64) -> Self {
        let progress = NO_CALLERS.into();
        Self { address, last_response_ns: now_ns.into(), longest_pause_ns: 0.into(), progress }
    }

    /// Makes the other members' clients wait for this member. Call it before the load starts.
    pub fn add_caller(&self) {
        self.progress.store(0, Ordering::Relaxed);
    }

    /// Records the response to a call that was sent after `acknowledged` responses of any member.
    /// A member applies in order, so it has applied all of those.
    pub fn record_progress(&self, acknowledged: u64) {
        self.progress.fetch_max(acknowledged, Ordering::Relaxed);
    }

    /// Whether this member's clients should wait for another member. Those of the slowest member
    /// never do, so the load always goes on.
    pub fn is_too_far_ahead(&self, all: &[Arc<Self>], acknowledged: u64) -> bool {
        let own = self.progress.load(Ordering::Relaxed);
        let mut all = all.iter().map(|member| member.progress.load(Ordering::Relaxed));
        all.any(|other| other < own && acknowledged.saturating_sub(other) > LAG_REQUESTS_MAX)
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
    fn clients_wait_only_for_a_slower_member_that_has_callers() {
        let all = [1, 2, 3].map(|port| {
            Arc::new(Member::new(crate::grpc::Endpoint::plain(([127, 0, 0, 1], port).into()), 0))
        });
        let waiting =
            |acknowledged| all.each_ref().map(|it| it.is_too_far_ahead(&all, acknowledged));
        assert_eq!(waiting(10_000), [false; 3]);
        all[0].add_caller();
        all[1].add_caller();
        all[0].record_progress(100);
        assert_eq!(waiting(LAG_REQUESTS_MAX), [false; 3]);
        assert_eq!(waiting(LAG_REQUESTS_MAX + 1), [true, false, true]);
        all[1].record_progress(200);
        assert_eq!(waiting(LAG_REQUESTS_MAX + 1), [false; 3]);
        assert_eq!(waiting(10_000), [false, true, true]);
    }

    #[test]
    fn longest_pause_is_reported_once_and_includes_the_current_gap() {
        let member = Member::new(Endpoint::plain(([127, 0, 0, 1], 1).into()), 100);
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
