//! The simulated world: the hosts of the members and of the clients, and the network between them.
//!
//! turmoil gives each host a Tokio runtime with a paused clock, and runs the hosts in turn for one
//! tick each. This module adds what an operating system provides beyond that: threads, disks, and
//! processes that start and die. A member is `host::server::run`, as in the binary.
//!
//! Invariants:
//! - Everything runs on one thread, and a process simulates only one world.
//! - All randomness derives from the seed, and nothing reads the real clock.
//!
//! Threads are coroutines that the seed schedules. The simulator replaces libc's `clock_gettime` and `getrandom`. Its
//! hooks need the Cargo feature `simulation`, which only builds of the whole workspace enable. The server's code must
//! keep three rules:
//!
//! - It starts and blocks threads only through `instar-env`.
//! - It holds no contended lock while it waits, or the run hangs.
//! - A task calls `preemption_point` where its runtime could fall behind Raft's, because a simulated member has only
//!   one.

mod bucket;
mod disk;
mod environment;
mod heap;
pub mod libc_calls;
mod link;
mod member;
mod messages;
mod names;
mod network;
mod stalls;
mod threads;
pub mod trace;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use instar_env::{Bug, RarePath};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::Notify;

use self::bucket::Bucket;
pub use self::bucket::BucketFault;
pub use self::disk::DataFile;
pub use self::member::{Data, Death, Member};
use self::network::Network;
pub use self::network::{CLIENT_PORT, PEER_PORT, connect};
pub use self::stalls::SMALL_WRITE_BYTES;
use self::trace::Trace;
pub use crate::plan::MEMBER_HOSTS;
use crate::plan::Plan;

/// The index of the clients' host.
pub const CLIENTS: usize = MEMBER_HOSTS;
const HOSTS: usize = MEMBER_HOSTS + 1;
pub const HOST_NAMES: [&str; HOSTS] = ["m1", "m2", "m3", "m4", "m5", "m6", "client"];
/// So large that HTTP/2's flow control acts first. turmoil loses a FIN that finds its queue full.
const TCP_SEGMENTS: usize = 1 << 16;
/// A killed process keeps its memory mappings. They reserve over 1 TiB, of 128 TiB in all.
const PROCESS_STARTS: u32 = 100;

/// Counts the ticks, so that another thread can see that the simulation is stuck.
pub static TICKS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static WORLD: Cell<Option<&'static World>> = const { Cell::new(None) };
}

/// The world of this thread.
pub fn world() -> &'static World {
    WORLD.get().expect("only the simulation's thread uses the world")
}

pub struct World {
    pub plan: Plan,
    pub members: [Member; MEMBER_HOSTS],
    pub network: Network,
    pub bucket: Bucket,
    pub trace: Trace,
    /// The first check that failed. It ends the run.
    violation: RefCell<Option<String>>,
    pub reached: RefCell<BTreeSet<RarePath>>,
    /// How often each fault was injected, and each kind of work succeeded.
    pub counts: RefCell<BTreeMap<String, u64>>,
    /// When a member last started, found damage or handed over. Each can follow a fault late.
    pub last_disturbance: Cell<Duration>,
    /// How often a leader has reported that it has given a member its vote.
    pub new_voters: Cell<u32>,
    /// The log line with which a member last began to lead. It names that member and the term.
    pub last_leadership: RefCell<String>,
    /// Whether the operator has made one leader write two different entries in one term and at one index.
    pub may_diverge: Cell<bool>,
    /// Notified when so many processes have started that the faults must end.
    pub too_many_starts: Notify,
    starts: Cell<u32>,
    bug: Option<Bug>,
    now: Cell<Duration>,
    /// For scheduling and disks. Each fault injector and client has its own generator.
    random: RefCell<StdRng>,
    /// What only turmoil can do, and only between two ticks.
    between_ticks: RefCell<Vec<Box<dyn FnOnce(&mut turmoil::Sim<'_>)>>>,
}

impl World {
    /// Makes the calling thread the simulation's. It must not have used randomness yet.
    pub fn create(plan: Plan, bug: Option<Bug>, trace: Trace) -> &'static Self {
        libc_calls::simulate_entropy(plan.seed);
        libc_calls::simulate_clocks();
        let world = Box::leak(Box::new(Self {
            members: std::array::from_fn(Member::new),
            network: Network::default(),
            bucket: Bucket::default(),
            trace,
            violation: RefCell::default(),
            reached: RefCell::default(),
            counts: RefCell::default(),
            new_voters: Cell::default(),
            last_leadership: RefCell::default(),
            may_diverge: Cell::default(),
            too_many_starts: Notify::new(),
            starts: Cell::default(),
            bug,
            now: Cell::default(),
            last_disturbance: Cell::default(),
            random: RefCell::new(StdRng::seed_from_u64(!plan.seed)),
            between_ticks: RefCell::default(),
            plan,
        }));
        WORLD.set(Some(world));
        instar_env::simulator::install(world);
        trace::install();
        world
    }

    /// Runs `scenario` on the clients' host until it ends or a check fails.
    pub fn run(&'static self, scenario: impl Future<Output = ()> + 'static) -> Result<(), String> {
        let mut sim = turmoil::Builder::new()
            .rng_seed(self.plan.seed)
            .enable_random_order()
            .tick_duration(self.plan.tick)
            .max_message_latency(self.plan.network_latency)
            .tcp_capacity(TCP_SEGMENTS)
            .simulation_duration(self.plan.faulty_time + Duration::from_secs(1_000))
            .build();
        for member in &self.members {
            sim.host(member.name(), || member.run());
            sim.crash(member.name());
        }
        sim.client(HOST_NAMES[CLIENTS], async {
            scenario.await;
            Ok(())
        });
        let result = self.tick_until_done(&mut sim);
        // Dropping the members' tasks would run code that expects their world.
        std::mem::forget(sim);
        result
    }

    fn tick_until_done(&'static self, sim: &mut turmoil::Sim<'_>) -> Result<(), String> {
        loop {
            let is_done = sim.step().map_err(|error| format!("the run did not end: {error}"));
            TICKS.fetch_add(1, Ordering::Relaxed);
            self.now.set(sim.elapsed());
            libc_calls::set_wall_time(sim.elapsed());
            self.members.iter().for_each(Member::supervise);
            self.network.wake_readers();
            self.between_ticks.take().into_iter().for_each(|action| action(sim));
            if let Some(violation) = self.violation.take() {
                return Err(violation);
            }
            if is_done? {
                return Ok(());
            }
        }
    }

    /// The time since the start, at the beginning of this tick.
    pub fn now(&self) -> Duration {
        self.now.get()
    }

    /// Records that a check failed.
    pub fn violate(&self, what: impl std::fmt::Display) {
        if self.violation.borrow().is_none() {
            self.trace.note(format_args!("VIOLATION: {what}"));
            self.violation.replace(Some(what.to_string()));
        }
    }

    pub fn count(&self, what: &str, times: u64) {
        *self.counts.borrow_mut().entry(what.to_owned()).or_default() += times;
    }

    /// Whether enough processes may still start for another period of faults.
    pub fn has_spare_starts(&self) -> bool {
        self.starts.get() < PROCESS_STARTS * 2 / 3
    }

    fn count_start(&self) {
        self.starts.update(|starts| starts + 1);
        if self.starts.get() == PROCESS_STARTS {
            self.too_many_starts.notify_one();
        }
    }

    /// The member whose code is running.
    fn current_member(&self) -> Option<&Member> {
        self.members.get(libc_calls::current_host()?)
    }

    fn between_ticks(&self, action: impl FnOnce(&mut turmoil::Sim<'_>) + 'static) {
        self.between_ticks.borrow_mut().push(Box::new(action));
    }
}

/// A value that holds until a point in time, such as the severity of a fault.
#[derive(Default)]
pub struct Until<T: Copy>(Cell<(T, Duration)>);

impl<T: Copy> Until<T> {
    /// Replaces the value. An earlier one that lasts longer keeps its end.
    pub fn set(&self, value: T, duration: Duration) {
        self.0.set((value, self.0.get().1.max(world().now() + duration)));
    }

    pub fn get(&self) -> Option<T> {
        let (value, end) = self.0.get();
        (world().now() < end).then_some(value)
    }

    /// How long the value still holds.
    pub fn left(&self) -> Duration {
        self.0.get().1.saturating_sub(world().now())
    }

    pub fn clear(&self) {
        self.0.set((self.0.get().0, Duration::ZERO));
    }
}
