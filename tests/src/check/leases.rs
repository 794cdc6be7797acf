//! Checks client observations of leases: a lease never expires early, expires promptly, loses all
//! its keys in one revision, and never comes back.
//!
//! Times come from one client-side clock. The server handled each request at some point between its
//! send time and its response time, so request latency limits the precision of each check.

use std::time::Duration;

/// How late a lease may expire in a healthy cluster.
pub const EXPIRY_TOLERANCE: Duration = Duration::from_secs(2);

/// A lease request that received a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseObservation {
    pub sent: Duration,
    pub received: Duration,
    pub what: LeaseState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease was granted or renewed.
    Renewed,
    /// The lease's keys exist.
    Present,
    /// The lease, or one of its keys, no longer exists.
    Gone,
}

/// All observations of one lease. Lease IDs are never reused.
#[derive(Clone, Debug, Default)]
pub struct LeaseRecording {
    pub id: i64,
    pub ttl: Duration,
    pub seen: Vec<LeaseObservation>,
    /// When a client sent a revoke request, if any, regardless of the response.
    pub revoked: Option<Duration>,
    /// The number of attached keys after each revision that changed one of them.
    pub keys: Vec<(i64, usize)>,
}

/// When the cluster last recovered from a fault, and by how much a new leader may extend a lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct Health {
    pub since: Duration,
    pub extension: Duration,
}

/// Checks one lease's recording and returns the first violation.
pub fn check_lease(lease: &LeaseRecording, health: Health) -> Result<(), String> {
    let fail = |what: String| Err(format!("lease {:x} {what}", lease.id));
    for gone in lease.seen.iter().filter(|seen| seen.what == LeaseState::Gone) {
        let alive = lease.seen.iter().filter(|seen| seen.what != LeaseState::Gone);
        if let Some(after) = alive.into_iter().find(|seen| seen.sent > gone.received) {
            return fail(format!("was gone ({gone:?}) and came back ({after:?})"));
        }
        let renewed = lease.seen.iter().filter(|seen| seen.what == LeaseState::Renewed);
        let early = renewed.into_iter().find(|seen| gone.received < seen.sent + lease.ttl);
        if let Some(renewed) = early
            && lease.revoked.is_none_or(|revoked| revoked > gone.received)
        {
            return fail(format!("expired early ({gone:?}) after {renewed:?}"));
        }
    }
    late(lease, health).or_else(fail)?;
    check_atomic_deletion(&lease.keys).or_else(fail)
}

fn late(lease: &LeaseRecording, health: Health) -> Result<(), String> {
    let renewed = lease.seen.iter().filter(|seen| seen.what == LeaseState::Renewed);
    let Some(last) = renewed.map(|seen| seen.received).max() else { return Ok(()) };
    let expiry = match health.since {
        Duration::ZERO => last + lease.ttl,
        since => (last + lease.ttl).max(since + lease.ttl + health.extension),
    };
    let present = lease.seen.iter().filter(|seen| seen.what == LeaseState::Present);
    match present.into_iter().find(|seen| seen.sent > expiry + EXPIRY_TOLERANCE) {
        Some(late) => Err(format!("should have expired at {expiry:?}: {late:?}")),
        None => Ok(()),
    }
}

/// Keys may be attached one at a time, but must all be deleted in one revision.
fn check_atomic_deletion(keys: &[(i64, usize)]) -> Result<(), String> {
    let mut before = 0;
    for (revision, count) in keys {
        if *count < before && *count > 0 {
            return Err(format!("lost some of its keys in revision {revision}: {keys:?}"));
        }
        if before == 0 && *count > 0 && keys.iter().any(|(r, c)| r < revision && *c > 0) {
            return Err(format!("has keys again in revision {revision}: {keys:?}"));
        }
        before = *count;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(sent_ms: u64, received_ms: u64, what: LeaseState) -> LeaseObservation {
        let ms = Duration::from_millis;
        LeaseObservation { sent: ms(sent_ms), received: ms(received_ms), what }
    }

    /// Granted with a TTL of 5 s, renewed at 3 s, and expired at 8 s.
    fn good() -> LeaseRecording {
        LeaseRecording {
            id: 1,
            ttl: Duration::from_secs(5),
            seen: vec![
                at(0, 10, LeaseState::Renewed),
                at(3_000, 3_010, LeaseState::Renewed),
                at(7_900, 7_990, LeaseState::Present),
                at(8_090, 8_100, LeaseState::Gone),
            ],
            revoked: None,
            keys: vec![(2, 1), (3, 2), (4, 3), (9, 0)],
        }
    }

    fn verdict(change: impl FnOnce(&mut LeaseRecording)) -> Result<(), String> {
        let mut recording = good();
        change(&mut recording);
        check_lease(&recording, Health::default())
    }

    #[test]
    fn valid_recordings_are_accepted() {
        verdict(|_| ()).expect("a valid recording");
        verdict(|lease| lease.keys.clear()).expect("a lease may have no keys");
        // A lease that a client revoked may disappear at any time.
        let revoked = verdict(|lease| {
            lease.revoked = Some(Duration::from_millis(4_000));
            lease.seen[2] = at(4_100, 4_200, LeaseState::Gone);
        });
        revoked.expect("a revoked lease may disappear at once");
    }

    #[test]
    fn every_violation_is_detected() {
        let broken: [(&str, fn(&mut LeaseRecording)); 6] = [
            ("early", |lease| lease.seen[2] = at(7_800, 7_990, LeaseState::Gone)),
            ("early", |lease| {
                // The revoke request was sent only after the lease had disappeared.
                lease.seen[2] = at(7_000, 7_100, LeaseState::Gone);
                lease.revoked = Some(Duration::from_millis(7_200));
            }),
            ("came back", |lease| lease.seen.push(at(8_200, 8_300, LeaseState::Renewed))),
            ("came back", |lease| lease.seen.push(at(8_200, 8_300, LeaseState::Present))),
            ("should have expired", |lease| {
                lease.seen[2] = at(10_020, 10_030, LeaseState::Present)
            }),
            ("lost some of its keys", |lease| lease.keys = vec![(2, 3), (9, 1), (10, 0)]),
        ];
        for (word, change) in broken {
            let verdict = verdict(|lease| {
                change(lease);
                // The late observation must still precede the `Gone` one.
                if word == "should have expired" {
                    lease.seen[3] = at(10_100, 10_200, LeaseState::Gone);
                }
            });
            let found = verdict.expect_err(word);
            assert!(found.contains(word), "{word}: {found}");
        }
        let again = verdict(|lease| lease.keys.push((11, 1))).expect_err("keys are back");
        assert!(again.contains("has keys again"), "{again}");
    }

    #[test]
    fn new_leader_may_extend_a_lease() {
        let mut lease = good();
        lease.seen[2] = at(12_000, 12_010, LeaseState::Present);
        lease.seen[3] = at(13_000, 13_010, LeaseState::Gone);
        check_lease(&lease, Health::default()).expect_err("late expiry in a healthy cluster");
        let health =
            Health { since: Duration::from_secs(6), extension: Duration::from_millis(1_000) };
        check_lease(&lease, health).expect("a new leader extended the lease");
    }
}
