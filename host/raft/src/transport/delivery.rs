//! Judges whether a leader's entries reach one follower. The caller supplies the time; nothing here
//! waits.
//!
//! Heartbeats have a connection of their own, so their responses show only that the follower is alive.
//! Each response therefore reports on both directions of the connection for entries: how many bytes the
//! follower has read, and which entry it has acknowledged last. The connection is dialled again if entries stay
//! unacknowledged while the follower reads nothing, or if an acknowledgement does not arrive.
//!
//! Invariants:
//! - While no acknowledgement is missing, any byte that arrives is progress, and so is a follower's work on
//!   earlier entries. A slow link or a slow disk therefore causes no redial.
//! - The timeout runs only while the follower responds to heartbeats, and this member is not suspended.
//! - Only an acknowledged entry shows that a new connection works, because a link with a wrong MTU still
//!   delivers the first bytes of each connection.
//!
//! The steps, in election timeouts (T):
//!
//! 1. If no byte reaches the follower for 2 T and two round trips, or an acknowledgement does not reach the leader in
//!    that time, the leader logs `gets no entries; reconnecting` and opens a new connection.
//! 2. If the new connection makes no progress either, for twice that time, the follower is in the serving state
//!    `no_entries`.
//! 3. If the leader has no quorum without such followers, it is in the state `cannot_commit`, and logs their names. It
//!    steps down if the other members are a quorum, and starts no election for 5 T.
//!
//! With TLS between peers, a handshake that hangs adds up to 10 s to each step. A member that the leader cannot connect
//! to at all asks the other members after 5 T. If a quorum of them serves, that member is in the state `no_entries`
//! too.

use std::time::{Duration, Instant};

use crate::limits;

/// What one heartbeat has shown.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    pub sent_at: Instant,
    pub round_trip: Duration,
    /// The last entry whose acknowledgement this member has received.
    pub acknowledged: u64,
    /// The last entry whose acknowledgement the follower has sent. 0 from a release that does not report it.
    pub follower_acknowledged: u64,
    /// `None` if the follower is busy, or runs a release that does not count.
    pub read_bytes: Option<u64>,
}

/// The state of the last dial for a stream of entries.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Dial {
    #[default]
    Succeeded,
    Failed,
    /// The time of such a dial is no lack of progress, because a DNS lookup may take half a minute.
    Running,
    RunningAfterFailure,
}

#[derive(Debug, Default)]
pub struct Delivery {
    /// The last entry that the follower has been sent or asked about.
    sent: u64,
    last_sample: Option<Sample>,
    /// For how long the current connection has made no progress.
    waited: Duration,
    /// The redials since the last acknowledgement.
    redials: u32,
    dial: Dial,
}

impl Delivery {
    pub fn note_sent(&mut self, index: u64) {
        self.sent = self.sent.max(index);
    }

    /// The follower has responded, and will acknowledge nothing of what it has been sent.
    pub fn note_rejected(&mut self) {
        self.sent = 0;
    }

    pub fn begin_dial(&mut self) {
        self.dial = match self.dial {
            Dial::Succeeded | Dial::Running => Dial::Running,
            Dial::Failed | Dial::RunningAfterFailure => Dial::RunningAfterFailure,
        };
    }

    pub fn end_dial(&mut self, has_failed: bool) {
        self.dial = if has_failed { Dial::Failed } else { Dial::Succeeded };
    }

    /// Starts again, when something other than the connection explains a lack of progress.
    pub fn reset(&mut self) {
        let dial = match self.dial {
            Dial::Succeeded | Dial::Failed => Dial::Succeeded,
            Dial::Running | Dial::RunningAfterFailure => Dial::Running,
        };
        *self = Self { sent: self.sent, dial, ..Self::default() };
    }

    /// Whether a new connection has not helped either.
    pub fn is_stuck(&self) -> bool {
        self.redials > 1
    }

    /// Returns whether the connection must be dialled again.
    pub fn observe(&mut self, sample: Sample, election_timeout: Duration) -> bool {
        let Some(last) = self.last_sample.replace(sample) else { return false };
        if sample.acknowledged >= self.sent || sample.acknowledged > last.acknowledged {
            (self.waited, self.redials) = (Duration::ZERO, 0);
            return false;
        }
        let follower_progresses =
            sample.read_bytes.is_none() || sample.read_bytes != last.read_bytes;
        if follower_progresses && sample.follower_acknowledged <= sample.acknowledged {
            self.waited = Duration::ZERO;
        } else if self.dial != Dial::Running {
            // A longer gap between heartbeats means that this member was busy or suspended.
            self.waited += sample.sent_at.duration_since(last.sent_at).min(election_timeout / 2);
        }
        // A lost packet holds up the later ones for a round trip or two.
        let timeout = (election_timeout + sample.round_trip) * 2;
        if self.waited < timeout * (1 << self.redials.min(limits::REDIAL_DOUBLINGS)) {
            return false;
        }
        (self.waited, self.redials) = (Duration::ZERO, self.redials.saturating_add(1));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT: Duration = Duration::from_millis(100);
    const T: Duration = Duration::from_secs(1);

    /// Runs 30 s of heartbeats after entry 100 was sent. Returns the heartbeats that cause a redial.
    fn redials(delivery: &mut Delivery, edit: impl Fn(u32, &mut Sample)) -> Vec<u32> {
        let start = Instant::now();
        delivery.note_sent(100);
        let causes_redial = |number: &u32| {
            let mut sample = Sample {
                sent_at: start + BEAT * *number,
                round_trip: Duration::ZERO,
                acknowledged: 1,
                follower_acknowledged: 1,
                read_bytes: Some(0),
            };
            edit(*number, &mut sample);
            delivery.observe(sample, T)
        };
        (0..=300).filter(causes_redial).collect()
    }

    #[test]
    fn lost_connection_is_redialled_and_an_acknowledgement_ends_that() {
        let mut delivery = Delivery::default();
        let recovers =
            |number, it: &mut Sample| it.acknowledged = if number > 21 { 100 } else { 1 };
        assert_eq!(redials(&mut delivery, recovers), [20]);
        assert!(!delivery.is_stuck());
    }

    #[test]
    fn first_bytes_of_each_connection_do_not_hide_a_wrong_mtu() {
        let mut delivery = Delivery::default();
        let begins = |number, it: &mut Sample| it.read_bytes = Some((number > 20).into());
        assert_eq!(redials(&mut delivery, begins), [20, 61, 141, 221]);
        assert!(delivery.is_stuck());
        delivery.reset();
        assert!(!delivery.is_stuck());
    }

    /// A proxy can go on forwarding one direction of a connection after the other has stopped.
    #[test]
    fn entries_that_arrive_do_not_hide_lost_acknowledgements() {
        let reads = |number, it: &mut Sample| {
            (it.follower_acknowledged, it.read_bytes) = (2, Some(u64::from(number)));
        };
        let is_busy = |_, it: &mut Sample| (it.follower_acknowledged, it.read_bytes) = (2, None);
        assert_eq!(redials(&mut Delivery::default(), reads)[0], 20);
        assert_eq!(redials(&mut Delivery::default(), is_busy)[0], 20);
    }

    #[test]
    fn nothing_else_causes_a_redial() {
        let harmless: [(&str, fn(u32, &mut Sample)); 6] = [
            ("idle", |_, it| it.acknowledged = 100),
            ("a slow link", |number, it| it.read_bytes = Some((number / 19).into())),
            ("a slow disk", |_, it| it.read_bytes = None),
            ("acknowledgements in flight", |number, it| {
                it.acknowledged = (number / 19).into();
                it.follower_acknowledged = it.acknowledged + 1;
            }),
            ("a long queue", |number, it| {
                (it.round_trip, it.read_bytes) = (T * 2, Some((number / 59).into()));
            }),
            ("a suspended leader", |number, it| {
                it.sent_at += T * 10 * (number / 10);
                it.read_bytes = Some(((number + 5) / 10).into());
            }),
        ];
        for (name, edit) in harmless {
            assert_eq!(redials(&mut Delivery::default(), edit), [0; 0], "{name}");
        }
    }

    #[test]
    fn rejected_entries_are_not_waited_for() {
        let (mut delivery, start) = (Delivery::default(), Instant::now());
        delivery.note_sent(100);
        delivery.note_rejected();
        for number in 0..=300 {
            let sample = Sample {
                sent_at: start + BEAT * number,
                round_trip: Duration::ZERO,
                acknowledged: 0,
                follower_acknowledged: 0,
                read_bytes: Some(0),
            };
            assert!(!delivery.observe(sample, T));
        }
    }

    #[test]
    fn slow_dial_counts_as_a_lack_of_progress_only_after_a_failed_one() {
        let mut delivery = Delivery::default();
        delivery.begin_dial();
        assert_eq!(redials(&mut delivery, |_, _| ()), [0; 0]);
        let mut delivery = Delivery::default();
        delivery.end_dial(true);
        delivery.begin_dial();
        assert_eq!(redials(&mut delivery, |_, _| ())[..2], [20, 60]);
    }
}
