//! The random choices of one round.

use rand::RngExt;
use rand::rngs::StdRng;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    None,
    /// The links of a follower that no client uses are throttled.
    SlowFollower,
    FrozenFollower,
    /// The clients begin once another member leads.
    FrozenLeader,
    /// A follower returns and needs a snapshot, while the links of the other are throttled.
    Return,
}

/// What one client sends. All requests of a `count` are sent at once.
#[derive(Debug, Clone, Copy)]
pub enum Load {
    Puts {
        count: usize,
        bytes: usize,
    },
    Lists {
        count: usize,
    },
    Pages {
        count: usize,
    },
    ReadingTransactions {
        count: usize,
    },
    /// Gets and puts one key in turn, as in a leader election.
    Election {
        renewals: usize,
    },
}

#[derive(Debug)]
pub struct Round {
    pub round_trip_ms: u64,
    pub fault: Fault,
    /// Connections that read a huge list slowly, at the first or the second member in use.
    pub slow_readers: usize,
    pub slow_readers_at: usize,
    /// Each at the first or the second member in use.
    pub clients: Vec<(usize, Load)>,
}

fn one_of<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

impl Round {
    pub fn random(random: &mut StdRng) -> Round {
        use Fault::*;
        let clients = random.random_range(2..=4);
        Round {
            round_trip_ms: one_of(random, &[0, 20, 100, 300]),
            fault: one_of(
                random,
                &[None, None, SlowFollower, FrozenFollower, FrozenLeader, Return],
            ),
            slow_readers: one_of(random, &[0, 0, 1, 2]),
            slow_readers_at: random.random_range(0..2),
            clients: (0..clients).map(|_| (random.random_range(0..2), load(random))).collect(),
        }
    }
}

fn load(random: &mut StdRng) -> Load {
    match random.random_range(0..7) {
        0..3 => {
            let bytes = one_of(random, &[100, 4_000, 30_000, 250_000, 1_400_000]);
            let most = (30_000_000 / bytes).min(4_000);
            Load::Puts { count: random.random_range(most / 4..=most), bytes }
        }
        3 => Load::Lists { count: random.random_range(1..=3) },
        4 => Load::Pages { count: random.random_range(1..=40) },
        5 => Load::ReadingTransactions { count: random.random_range(1..=10) },
        _ => Load::Election { renewals: 4 },
    }
}
