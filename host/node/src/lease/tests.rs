//! Tests of the lease timers, with simulated time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use instar_storage::{State, TableKind, TableSpec, files};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::lessor::Lessor;
use super::row::{LeaseRow, LeaseTables};
use super::timers::{CHECKPOINT_INTERVAL, Renewal, Timers};

const EXTENSION: Duration = Duration::from_secs(1);
const MINIMUM_TTL_S: i64 = 2;

fn lease(id: i64, ttl_s: i64) -> LeaseRow {
    LeaseRow { id, ttl_s, remaining_s: 0, granted_index: 10 }
}

fn begin(rows: &[LeaseRow], now: Instant) -> Timers {
    Timers::begin(1, MINIMUM_TTL_S, rows, now, EXTENSION)
}

fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const MS: Duration = Duration::from_millis(1);

#[test]
fn lease_from_etcd_is_extended_by_two_election_timeouts() {
    let start = Instant::now();
    let mut timers = begin(&[LeaseRow { granted_index: 0, ..lease(1, 5) }], start);
    assert_eq!(timers.take_expired(start + s(5) + EXTENSION * 2 - MS, 10), []);
    assert_eq!(timers.take_expired(start + s(5) + EXTENSION * 2, 10), [(1, 0)]);
}

#[test]
fn lease_expires_exactly_at_its_deadline() {
    let start = Instant::now();
    let mut timers = begin(&[], start);
    timers.written(&lease(1, 5), start);
    assert_eq!(timers.next(), Some(start + s(5)));
    assert_eq!(timers.take_expired(start + s(5) - MS, 10), []);
    assert_eq!(timers.take_expired(start + s(5), 10), [(1, 10)]);
    assert_eq!(timers.take_expired(start + s(5), 10), [], "it is returned once");
    assert_eq!(timers.renew(1, start + s(5)), Renewal::Expired);

    timers.put_back(&[(1, 10)], start + s(6));
    assert_eq!(timers.take_expired(start + s(6), 10), [(1, 10)], "unless it is put back");
    timers.removed(1);
    assert_eq!(timers.renew(1, start + s(6)), Renewal::Unknown);
    assert_eq!(timers.remaining_s(1, start), None);
}

#[test]
fn renewal_restores_the_full_ttl() {
    let start = Instant::now();
    let mut timers = begin(&[], start);
    timers.written(&lease(1, 5), start);
    assert_eq!(timers.renew(1, start + s(4)), Renewal::Renewed(5));
    assert_eq!(timers.take_expired(start + s(8), 10), []);
    assert_eq!(timers.remaining_s(1, start + s(8)), Some(1));
    assert_eq!(timers.take_expired(start + s(9), 10), [(1, 10)]);
    assert_eq!(timers.remaining_s(1, start + s(9) + 1500 * MS), Some(-1));
}

/// In etcd, leader changes reset leases to their full TTL (etcd-io/etcd#9888, #17132).
#[test]
fn new_leader_extends_and_never_shortens() {
    let start = Instant::now();
    let checkpointed = LeaseRow { remaining_s: 100, ..lease(2, 1_000) };
    // One was granted by a member with a shorter election timeout; the other has an impossible
    // checkpoint.
    let short = lease(3, 1);
    let odd = LeaseRow { remaining_s: 999, ..lease(4, 50) };
    let timers = begin(&[lease(1, 1_000), checkpointed, short, odd], start);
    let left = [1, 2, 3, 4].map(|id| timers.remaining_s(id, start));
    assert_eq!(left, [Some(1_001), Some(101), Some(MINIMUM_TTL_S + 1), Some(51)]);
}

#[test]
fn regranted_lease_gets_a_new_timer() {
    let start = Instant::now();
    let mut timers = begin(&[lease(1, 5)], start);
    // Revoked and granted in one batch: the lessor sees only the second row.
    let again = LeaseRow { granted_index: 11, ..lease(1, 5) };
    timers.written(&again, start + s(5));
    assert_eq!(timers.take_expired(start + s(9), 10), []);
    // Rewriting the row for a checkpoint changes nothing.
    timers.written(&LeaseRow { remaining_s: 1, ..again }, start + s(9));
    assert_eq!(timers.take_expired(start + s(10), 10), [(1, 11)]);
}

#[test]
fn take_expired_respects_its_limit() {
    let start = Instant::now();
    let rows: Vec<LeaseRow> = (1..=1_000).map(|id| lease(id, 10)).collect();
    let mut timers = begin(&rows, start);
    let mut taken = Vec::new();
    for _ in 0..4 {
        let batch = timers.take_expired(start + s(11), 300);
        assert!(batch.len() <= 300);
        taken.extend(batch.into_iter().map(|(id, _)| id));
    }
    taken.sort_unstable();
    assert_eq!(taken, (1..=1_000).collect::<Vec<_>>());
}

/// Runs the leader's rounds until `end`. A command with a lease in `bad` takes `cost` and fails; any
/// other takes a millisecond. Returns the time spent on failures.
fn expire_until(
    timers: &mut Timers,
    now: &mut Instant,
    end: Instant,
    bad: &[i64],
    cost: Duration,
) -> Duration {
    let mut wasted = Duration::ZERO;
    while *now < end {
        let commands = timers.take_commands(*now, 500);
        let fails = |leases: &&Vec<(i64, u64)>| leases.iter().any(|(id, _)| bad.contains(id));
        let failing = cost * commands.iter().filter(fails).count() as u32;
        (*now, wasted) = (*now + failing + MS, wasted + failing);
        for leases in &commands {
            if fails(&leases) {
                _ = timers.failed(leases, *now, failing + MS)
            } else {
                leases.iter().for_each(|(id, _)| timers.removed(*id))
            }
        }
        if !timers.has_due(*now) {
            *now = timers.next().map_or(end, |next| next.min(end)).max(*now);
        }
    }
    wasted
}

fn left(timers: &Timers, now: Instant) -> Vec<i64> {
    (1..=2_000).filter(|id| timers.remaining_s(*id, now).is_some()).collect()
}

#[test]
fn lease_that_cannot_be_revoked_holds_up_neither_leases_nor_writes() {
    let (start, bad, cost) = (Instant::now(), [1, 250, 700], s(1));
    let (mut now, mut timers) = (start, begin(&[], start));
    (1..=2_000).for_each(|id| timers.written(&lease(id, 5), start));
    expire_until(&mut timers, &mut now, start + s(5) + cost * 6, &bad, cost);
    assert_eq!(left(&timers, now), bad);

    let hour = s(3_600);
    let wasted = expire_until(&mut timers, &mut now, start + hour, &bad, cost);
    assert!(wasted > cost * 100 && wasted <= hour / 10 + cost, "{wasted:?}");
    assert_eq!(timers.renew(1, now), Renewal::Unknown, "its client does not wait forever");

    // For example, an upgrade has made them succeed.
    expire_until(&mut timers, &mut now, start + hour + s(30), &[], cost);
    assert!(left(&timers, now).is_empty());
}

/// An alarm can make the state machine reject every command.
#[test]
fn leases_expire_soon_after_all_have_failed() {
    let (start, all) = (Instant::now(), Vec::from_iter(1..=2_000));
    let (mut now, mut timers) = (start, begin(&[], start));
    all.iter().for_each(|id| timers.written(&lease(*id, 5), start));
    expire_until(&mut timers, &mut now, start + s(60), &all, Duration::ZERO);
    assert_eq!(left(&timers, now), all);
    let end = now + crate::limits::LEASE_RETRY_MAX + s(1);
    expire_until(&mut timers, &mut now, end, &[], Duration::ZERO);
    assert!(left(&timers, now).is_empty());
}

#[test]
fn retry_leaves_a_regranted_lease_alone() {
    let start = Instant::now();
    let mut timers = begin(&[], start);
    timers.written(&lease(1, 5), start);
    let expired = timers.take_expired(start + s(5), 1);
    assert_eq!(timers.failed(&expired, start + s(5), MS), Some(1));
    timers.written(&LeaseRow { granted_index: 11, ..lease(1, 60) }, start + s(5));
    assert!(timers.take_commands(start + s(30), 1).is_empty());
    assert_eq!(timers.renew(1, start + s(30)), Renewal::Renewed(60));
}

#[test]
fn long_unrenewed_leases_are_checkpointed() {
    let start = Instant::now();
    let mut timers = begin(&[], start);
    timers.written(&lease(1, 1_000), start);
    timers.written(&lease(2, 1_000), start);
    timers.written(&lease(3, 300), start);
    let first = start + CHECKPOINT_INTERVAL;
    assert_eq!(timers.renew(2, start + s(200)), Renewal::Renewed(1_000));
    assert_eq!(timers.take_checkpoints(first - MS, 10), []);
    assert_eq!(timers.take_checkpoints(first, 10), [(1, 700)], "the others are renewed or short");
    assert_eq!(timers.take_checkpoints(start + s(500), 10), [(2, 700)]);
    assert_eq!(timers.take_checkpoints(start + s(600), 10), [(1, 400)]);
}

/// In etcd, such a lease never expires.
#[test]
fn lease_expires_despite_frequent_leader_changes() {
    let (start, mut row) = (Instant::now(), lease(1, 10));
    for second in (0..40).step_by(5) {
        let mut timers = begin(&[row], start + s(second));
        // An election takes the rest of the five seconds.
        for tenth in 0..45 {
            let now = start + s(second) + 100 * tenth * MS;
            if !timers.take_expired(now, 1).is_empty() {
                return assert!(now >= start + s(10), "it expired early");
            }
            if let Some((_, remaining_s)) = timers.take_checkpoints(now, 1).pop() {
                assert!(now + s(remaining_s as u64) >= start + s(10), "it was shortened");
                row.remaining_s = remaining_s;
            }
        }
    }
    panic!("it has {} s left", row.remaining_s);
}

#[test]
fn renewed_inherited_lease_needs_no_checkpoint() {
    let start = Instant::now();
    let mut timers = begin(&[lease(1, 9)], start);
    for second in 1..1_000 {
        let now = start + s(second);
        assert!(!timers.has_due(now));
        if second % 3 == 0 {
            assert_eq!(timers.renew(1, now), Renewal::Renewed(9));
        }
    }
}

/// Its revocation may be in the log.
#[test]
fn expired_lease_stays_expired_when_the_clock_is_set_back() {
    let start = Instant::now();
    let mut timers = begin(&[], start);
    timers.written(&lease(1, 5), start);
    let expired = timers.take_expired(start + s(5), 1);
    timers.put_back(&expired, start + s(5));
    assert_eq!(timers.renew(1, start + s(4)), Renewal::Expired);
}

/// A remaining checkpoint would make the next leader shorten the renewed lease.
#[test]
fn checkpoint_is_cleared_before_renewal() {
    let start = Instant::now();
    let mut timers = begin(&[LeaseRow { remaining_s: 400, ..lease(1, 1_000) }], start);
    assert_eq!(timers.renew(1, start), Renewal::Checkpointed(1));
    timers.checkpoint_cleared(1, 1);
    assert_eq!(timers.renew(1, start), Renewal::Renewed(1_000));

    let due = start + CHECKPOINT_INTERVAL;
    assert_eq!(timers.take_checkpoints(due, 10), [(1, 700)]);
    assert_eq!(timers.renew(1, due), Renewal::Checkpointed(2));
    let again = due + CHECKPOINT_INTERVAL;
    assert_eq!(timers.take_checkpoints(again, 10), [(1, 400)]);
    timers.checkpoint_cleared(1, 2);
    assert_eq!(timers.renew(1, again), Renewal::Checkpointed(3), "a later one is still there");
}

#[test]
fn maximum_ttl_does_not_overflow() {
    let start = Instant::now();
    let mut timers = begin(&[lease(1, 9_000_000_000), lease(2, i64::MAX)], start);
    assert_eq!(timers.remaining_s(1, start), Some(9_000_000_001));
    assert_eq!(timers.renew(2, start), Renewal::Renewed(i64::MAX));
    assert_eq!(timers.take_expired(start + s(1_000_000), 10), []);
}

/// Compares random grants, renewals and revocations with a simple map of deadlines.
#[test]
fn timers_match_a_map_of_deadlines() {
    let seed = std::env::var("INSTAR_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(rand::random);
    println!("INSTAR_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut now = Instant::now();
    let mut timers = begin(&[], now);
    let mut model: BTreeMap<i64, (Instant, i64, u64)> = BTreeMap::new();
    for index in 1..50_000u64 {
        now += Duration::from_millis(random.random_range(0..200));
        let id = random.random_range(1..100);
        let expired_in = |model: &BTreeMap<i64, (Instant, i64, u64)>| -> Vec<(i64, u64)> {
            model.iter().filter(|(_, it)| it.0 <= now).map(|(id, it)| (*id, it.2)).collect()
        };
        match random.random_range(0..10) {
            0..3 => {
                let ttl_s = random.random_range(MINIMUM_TTL_S..30);
                let row = LeaseRow { granted_index: index, ..lease(id, ttl_s) };
                timers.written(&row, now);
                model.insert(id, (now + s(ttl_s as u64), ttl_s, index));
            }
            3..7 => {
                let expected = match model.get_mut(&id) {
                    None => Renewal::Unknown,
                    Some((deadline, ..)) if *deadline <= now => Renewal::Expired,
                    Some((deadline, ttl_s, _)) => {
                        *deadline = now + s(*ttl_s as u64);
                        Renewal::Renewed(*ttl_s)
                    }
                };
                assert_eq!(timers.renew(id, now), expected);
            }
            7 => {
                timers.removed(id);
                model.remove(&id);
            }
            _ => {
                assert!(timers.next().is_some() || model.is_empty());
                let mut expired = timers.take_expired(now, usize::MAX);
                expired.sort_unstable();
                assert_eq!(expired, expired_in(&model), "step {index}");
                for (id, _) in expired {
                    timers.removed(id);
                    model.remove(&id);
                }
            }
        }
    }
}

/// No other member would create the timers, so the leader must retry.
#[tokio::test]
async fn leader_retries_reading_the_leases() {
    let spec = |id, name: &str| TableSpec { id, name: name.into(), kind: TableKind::Durable };
    let tables = [spec(1, "lease"), spec(2, "lease_grant")];
    let directory = tempfile::tempdir().unwrap();
    let mut state = State::open(directory.path(), &files(), &[spec(3, "key")]).unwrap();
    let views = state.views();
    let lessor = Lessor::new(&tables, MINIMUM_TTL_S, EXTENSION);
    let found = LeaseTables::find(&tables).unwrap();
    assert!(found.all(&views.latest()).is_err(), "the tables are not there yet");
    let make = lessor.make_timers(found, 7, &views);
    let appear = async {
        // By now the first attempt has failed.
        tokio::task::yield_now().await;
        assert_eq!(lessor.timers_term(), None);
        state.declare(&tables).unwrap();
        let (writes, applied_state) =
            (state.overlay().into_writes(), state.view().applied_state().clone());
        state.commit(writes, applied_state).unwrap();
    };
    let both = async { tokio::join!(make, appear) };
    let made = tokio::time::timeout(s(20), both).await;
    let (made, ()) = made.expect("timers, once the leases can be read");
    made.expect("no storage error");
    assert_eq!(lessor.timers_term(), Some(7));
}
