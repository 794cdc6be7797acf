//! Decides when a member campaigns and when it rejects votes. The caller supplies the time; nothing
//! here waits.
//!
//! With T for `--election-timeout`:
//! - A member that has heard from a leader within T rejects votes and pre-votes (Raft thesis,
//!   section 4.2.3).
//! - A member campaigns between T and 1.5 T after it last heard from a leader or stored a vote, and
//!   then every 0.5 T to T.
//! - The time that a vote takes to reach the disk does not count, and for T afterwards the member
//!   rejects pre-votes. A slow disk therefore delays an election, but does not restart it.
//! - At startup, and once the leader is known to have crashed, a member grants votes and campaigns without
//!   waiting for T.
//!
//! None of this is needed for safety: there are no lease reads, and every campaign begins with a
//! pre-vote.

use std::time::{Duration, Instant};

use rand::RngExt;

/// The two flags from which all timing between members is derived.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
}

#[derive(Debug)]
pub struct ElectionTimer {
    timing: Timing,
    leader_heard: Option<Instant>,
    expedited: Option<Instant>,
    /// The random part of the timeout, drawn again for each campaign.
    jitter: Duration,
    not_before: Instant,
}

impl ElectionTimer {
    pub fn new(timing: Timing, now: Instant) -> Self {
        let leader_heard = None;
        let expedited = None;
        let jitter = Duration::ZERO;
        let mut timer = Self { timing, leader_heard, expedited, jitter, not_before: now };
        timer.campaigned(now);
        timer
    }

    pub fn heard_leader(&mut self, now: Instant) {
        self.leader_heard = Some(now);
        self.expedited = None;
    }

    /// Records that the leader crashed. Members campaign in order of `rank`, so that usually only
    /// one has to.
    pub fn leader_crashed(&mut self, rank: u32, now: Instant) {
        if self.leader_heard.take().is_some() {
            self.expedite(now, self.timing.heartbeat_interval / 2 * rank);
        }
    }

    /// For when there is probably no leader: campaigns after `delay`, and retries quickly for
    /// one timeout.
    pub fn expedite(&mut self, now: Instant, delay: Duration) {
        self.expedited = Some(now);
        self.not_before = now + delay;
    }

    pub fn has_leader(&self, now: Instant) -> bool {
        self.is_recent(self.leader_heard, now)
    }

    /// `voted` is when this member last stored a vote for a candidate, or `now` while it is storing
    /// one.
    pub fn rejects_pre_vote(&self, voted: Option<Instant>, now: Instant) -> bool {
        self.has_leader(now) || self.is_recent(voted, now)
    }

    /// When to campaign, unless a leader or candidate is heard from first.
    pub fn deadline(&self, voted: Option<Instant>) -> Instant {
        let timeout = self.timing.election_timeout + self.jitter;
        let activity = self.leader_heard.max(voted);
        activity.map_or(self.not_before, |at| self.not_before.max(at + timeout))
    }

    pub fn campaigned(&mut self, now: Instant) {
        let half = self.timing.election_timeout / 2;
        self.jitter = half.mul_f64(rand::rng().random());
        // An expedited pre-vote may fail only because the peers have not noticed the crash, or have
        // not started, yet.
        let pause = if self.is_recent(self.expedited, now) {
            self.timing.heartbeat_interval * 2
        } else {
            half + self.jitter
        };
        self.not_before = now + pause;
    }

    /// Delays the campaign, to leave time for another candidate or to read queued messages.
    pub fn postpone(&mut self, now: Instant) {
        self.not_before = self.not_before.max(now + self.timing.heartbeat_interval * 2);
    }

    /// Makes this member start no campaign before `until`.
    pub fn step_aside(&mut self, until: Instant) {
        self.not_before = self.not_before.max(until);
    }

    fn is_recent(&self, at: Option<Instant>, now: Instant) -> bool {
        at.is_some_and(|at| now < at + self.timing.election_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT: Duration = Duration::from_millis(100);
    const T: Duration = Duration::from_secs(1);

    fn following(now: Instant) -> ElectionTimer {
        let timing = Timing { heartbeat_interval: BEAT, election_timeout: T };
        let mut timer = ElectionTimer::new(timing, now);
        timer.heard_leader(now);
        timer
    }

    #[test]
    fn follower_rejects_votes_for_one_timeout_then_campaigns() {
        let start = Instant::now();
        let timer = following(start);
        assert!(timer.rejects_pre_vote(None, start + T - BEAT));
        assert!(!timer.rejects_pre_vote(None, start + T));
        assert!((start + T..=start + T + T / 2).contains(&timer.deadline(None)));
    }

    #[test]
    fn stored_vote_restarts_the_timeout() {
        let start = Instant::now();
        let timer = following(start);
        let stored = start + 5 * T;
        assert!(timer.deadline(Some(stored)) >= stored + T);
        assert!(timer.rejects_pre_vote(Some(stored), stored + BEAT));
        assert!(!timer.has_leader(stored), "a higher real vote is still considered");
    }

    #[test]
    fn members_campaign_in_rank_order_after_a_leader_crash() {
        let start = Instant::now();
        let (mut first, mut second) = (following(start), following(start));
        first.leader_crashed(0, start);
        second.leader_crashed(1, start);
        assert_eq!((first.deadline(None), second.deadline(None)), (start, start + BEAT / 2));
        assert!(!second.rejects_pre_vote(None, start));

        first.campaigned(start);
        first.leader_crashed(0, start + BEAT);
        assert_eq!(first.deadline(None), start + 2 * BEAT, "a crash counts once");
        first.campaigned(start + T);
        assert!(first.deadline(None) >= start + T + T / 2, "retries slow down");
        second.heard_leader(start + BEAT);
        assert!(second.deadline(None) >= start + BEAT + T);
    }
}
