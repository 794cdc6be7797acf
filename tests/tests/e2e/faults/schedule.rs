//! Generates the fault schedule of a run. The schedule is determined by the seed; the members'
//! timing is not.

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tests::cluster::{Fsync, Shape};

/// The gap between the starts of two faults. Faults last longer than this, so two or three are
/// active at a time.
const GAP_MS: Range<u64> = 100..800;
/// From well below the election timeout to above the TTL of some leases.
const DURATION_MS: Range<u64> = 100..2_400;

/// The fault applied to a set of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Kill,
    Pause,
    /// Cuts the links between these members and the others: inbound, outbound or both.
    Partition {
        inbound: bool,
        outbound: bool,
    },
    /// Cuts the links among these members only, so that a third member still reaches both.
    CutBetween,
    /// Adds latency or a bandwidth limit to all links of these members.
    SlowLinks(Shape),
    Disk(Fsync),
    /// Flips `bits` bits in each member's files, after killing the member if `is_stopped`.
    Flip {
        bits: usize,
        is_stopped: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub members: Vec<usize>,
    /// Whether `members` are offsets from the leader at the time the fault starts.
    pub from_leader: bool,
    /// Relative to the start of the schedule.
    pub during: Range<Duration>,
}

/// Returns faults ordered by start time. All of them end within `length`.
pub fn draw(random: &mut StdRng, size: usize, length: Duration) -> Vec<Fault> {
    // Only a minority is ever damaged: no store survives the loss of a majority's disks.
    let damageable = random_members(random, size, size / 2);
    let (mut faults, mut start) = (Vec::new(), Duration::ZERO);
    while start < length {
        let (kind, count) = kind(random, size);
        let (members, from_leader) = match kind {
            Kind::Flip { .. } => (vec![damageable[random.random_range(0..size / 2)]], false),
            _ if count == 1 && random.random() => (vec![0], true),
            _ => (random_members(random, size, count), false),
        };
        let end = length.min(start + millis(random, DURATION_MS));
        faults.push(Fault { kind, members, from_leader, during: start..end });
        start += millis(random, GAP_MS);
    }
    faults
}

/// Picks a kind of fault and the number of members that it affects.
fn kind(random: &mut StdRng, size: usize) -> (Kind, usize) {
    let minority = random.random_range(1..=size / 2);
    let any = random.random_range(1..=size);
    match random.random_range(0..21) {
        0..2 => (Kind::Kill, minority),
        2..4 => (Kind::Pause, minority),
        4..7 => {
            let (inbound, outbound) =
                [(true, true), (true, false), (false, true)][random.random_range(0..3)];
            (Kind::Partition { inbound, outbound }, minority)
        }
        7 => (Kind::CutBetween, 2),
        8..11 => {
            let (delay, jitter) = (millis(random, 1..100), millis(random, 0..60));
            (Kind::SlowLinks(Shape { delay, jitter, bytes_per_second: None }), any)
        }
        11..13 => (Kind::SlowLinks(Shape::throttled(random.random_range(50_000..2_000_000))), any),
        13..15 => (Kind::Disk(Fsync::Slow(millis(random, 10..600))), any),
        15..17 => (Kind::Disk(Fsync::Hung), minority),
        17..20 => (Kind::Flip { bits: random.random_range(1..4), is_stopped: random.random() }, 1),
        // A quorum outage.
        _ => {
            let kinds = [Kind::Kill, Kind::Pause, Kind::CutBetween, Kind::Disk(Fsync::Hung)];
            let kind = kinds[random.random_range(0..kinds.len())];
            let min = if kind == Kind::CutBetween { size } else { size / 2 + 1 };
            (kind, random.random_range(min..=size))
        }
    }
}

fn random_members(random: &mut StdRng, size: usize, count: usize) -> Vec<usize> {
    let mut members: Vec<usize> = (0..size).collect();
    members.shuffle(random);
    members.truncate(count);
    members
}

fn millis(random: &mut StdRng, range: Range<u64>) -> Duration {
    Duration::from_millis(random.random_range(range))
}
