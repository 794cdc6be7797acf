//! Three replicas of one log with random faults: they crash, lag, and install snapshots.

use std::sync::Arc;

use instar_runtime::ComponentRegistry;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::fake_log::Log;
use super::{Replica, machines};
use crate::host_table::MachineDigest;

pub const MEMBERS: u64 = 3;

pub struct Members {
    pub random: StdRng,
    pub log: Log,
    pub replicas: [Replica; 3],
    pub kills: u64,
    pub snapshots: u64,
    /// How often a replica stalled.
    pub stalls: u64,
}

/// One component registry per member, shared between runs.
pub fn registries() -> [Arc<ComponentRegistry>; 3] {
    [(); 3].map(|()| machines())
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Runs a randomised test `runs` times. `run` returns its number of crashes and snapshots.
/// `INSTAR_SEED` repeats a run, and `INSTAR_CAMPAIGN` multiplies the number of runs.
pub fn run_seeds(runs: u64, run: impl Fn(u64) -> (u64, u64)) {
    let seed = number("INSTAR_SEED").unwrap_or_else(|| rand::rng().random());
    let runs = runs * number("INSTAR_CAMPAIGN").unwrap_or(1).max(1);
    let (mut kills, mut snapshots) = (0, 0);
    for number in 0..runs {
        let seed = seed.wrapping_add(number);
        // To repeat a failed run, use the last seed that was printed.
        println!("INSTAR_SEED={seed}");
        let (killed, sent) = run(seed);
        kills += killed;
        snapshots += sent;
    }
    println!("{runs} runs, {kills} members killed, {snapshots} snapshots");
    assert!(kills > runs && snapshots > runs / 4, "too few faults were injected");
}

impl Members {
    pub fn new(seed: u64, machines: &[Arc<ComponentRegistry>; 3]) -> Self {
        let mut ids = 1..=MEMBERS;
        let replica = |machines: &Arc<ComponentRegistry>| {
            Replica::new(ids.next().expect("three of them"), machines.clone())
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            log: Log::new(),
            replicas: machines.each_ref().map(replica),
            kills: 0,
            snapshots: 0,
            stalls: 0,
        }
    }

    /// Crashes a random member before it applies the entry, right after, or after persisting it.
    pub fn kill_at(&mut self, index: u64) {
        let before = self.random.random_bool(0.3);
        let is_durable = self.random.random_bool(0.4);
        let replica = &mut self.replicas[self.random.random_range(0..MEMBERS as usize)];
        replica.apply_to(&self.log, index - u64::from(before));
        if is_durable {
            replica.persist();
        }
        replica.crash();
        self.kills += 1;
    }

    /// Lets each member take a random step: apply some entries, persist, crash, or install a
    /// snapshot.
    pub fn disturb(&mut self) {
        for at in 0..self.replicas.len() {
            let last = self.log.last_index();
            match self.random.random_range(0..100) {
                0..40 => {
                    let from = self.replicas[at].applied_index();
                    let index = self.random.random_range(from.min(last)..=last);
                    self.replicas[at].apply_to(&self.log, index);
                }
                40..44 => self.replicas[at].persist(),
                44..46 => {
                    self.replicas[at].crash();
                    self.kills += 1;
                }
                46..48 => self.send_snapshot(at),
                _ => {}
            }
        }
    }

    /// Sends a random member a snapshot at `index`, which it must not have applied yet.
    pub fn snapshot_at(&mut self, index: u64) {
        let to = self.random.random_range(0..self.replicas.len());
        self.replicas[(to + 1) % MEMBERS as usize].apply_to(&self.log, index);
        self.send_snapshot(to);
    }

    fn send_snapshot(&mut self, to: usize) {
        let from = (to + 1) % self.replicas.len();
        if self.replicas[from].applied_index() > self.replicas[to].applied_index() {
            let [first, second, third] = &mut self.replicas;
            let (to, from) = match to {
                0 => (first, second),
                1 => (second, third),
                _ => (third, first),
            };
            to.install(from);
            self.snapshots += 1;
        }
    }

    /// Makes a machine unavailable to a random member, or lets that member recover.
    pub fn stall_or_recover(&mut self, machine: MachineDigest) {
        let replica = &mut self.replicas[self.random.random_range(0..MEMBERS as usize)];
        if self.random.random_bool(0.5) {
            replica.forbid(machine)
        } else {
            self.stalls += u64::from(replica.recover())
        }
    }

    /// Lets all members apply the rest of the log.
    pub fn catch_up(&mut self) {
        let last = self.log.last_index();
        for replica in &mut self.replicas {
            self.stalls += u64::from(replica.recover());
            while replica.applied_index() < last {
                let index = replica.applied_index() + self.random.random_range(1..20);
                replica.apply_to(&self.log, index);
            }
        }
    }
}
