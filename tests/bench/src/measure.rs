//! One benchmark run: starts a fresh cluster, loads the workload's data, runs the load and measures
//! its cost.

mod module_runs;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use sha2::{Digest, Sha256};

use super::client::Role;
use super::cluster::{Cluster, Subject};
use super::error::BenchError;
use super::generator::{self, Bound, Load, Outcome, Part};
use super::grpc::{self, CallError};
use super::histogram::Histogram;
use super::message;
use super::operator::Operator;
use super::workload::{
    Action, ClientGroup, DATASET_KEYS, EndCondition, LONG_TTL_S, Shape, Target, Workload,
    check_listing,
};
use super::{process, scenario};

/// The clients that load a workload's initial data.
const SETUP_CLIENTS: ClientGroup = ClientGroup { connections: 16, streams: 16 };
/// A single client.
const ONE: ClientGroup = ClientGroup { connections: 1, streams: 1 };
/// The clients that put while watchers catch up, and their keys, which are not watched.
const PUTTERS: ClientGroup = ClientGroup { connections: 16, streams: 1 };
const UNWATCHED: Action = Action::Update { first: 1_000_000, keys: 10_000 };
/// The clients that run during state machine switches, 1,000 in total, and the TTL of the leases
/// that they keep alive.
const SWITCHED_PUTTERS: ClientGroup = ClientGroup { connections: 40, streams: 10 };
const SWITCHED_OTHERS: ClientGroup = ClientGroup { connections: 20, streams: 10 };
const SWITCHED_PUTS_PER_S: u64 = 1_000;
const SWITCHED_TTL_S: i64 = 10;
/// The clients that let their leases expire during switches.
const SWITCHED_LEASES: ClientGroup = ClientGroup { connections: 3, streams: 7 };
const SWITCHED_SHORT_TTL_S: u64 = 3;
/// The TTL of leases that should expire is the longest that granting them all may take, plus a
/// margin.
const GRANTS_PER_S_MIN: u64 = 4_000;
const TTL_S_MIN: u64 = 5;
/// How long a server gets to finish background work after a bulk load, before its memory is read.
/// Peak memory includes this period.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The duration and size of a run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    pub warm_up: Duration,
    pub measured: Duration,
    /// The number of keys in bulk-load workloads.
    pub keys: u64,
    /// The number of revisions that watchers catch up on.
    pub revisions: u64,
    /// The number of leases in bulk-grant workloads.
    pub leases: u64,
    /// The total number of state machine activations and rollbacks.
    pub switches: u64,
    /// The number of values that `search` filters.
    pub values: u64,
    /// The length of a scenario's steady phase, or `None` for its default.
    pub steady: Option<Duration>,
    /// The number of pods in the `pods` workloads, and of keys in `scale`.
    pub pods: usize,
    pub scale_keys: u64,
    /// Whether scenarios store only a small part of their data, and fixed-rate puts slow down for a
    /// server that is behind.
    pub is_quick: bool,
    /// Whether the load adapts to a host that has other work, so that overload fails no request.
    pub is_host_busy: bool,
    /// The number of generator threads.
    pub threads: usize,
    /// The program that installs the standard modules.
    pub instarctl: PathBuf,
}

/// The results of one run.
#[derive(Clone, Default, Debug)]
pub struct Sample {
    pub requests: u64,
    pub requests_per_s: f64,
    pub mean_ms: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// User and system CPU time per request, summed over all members.
    pub cpu_us: f64,
    pub memory: process::Memory,
    /// Put throughput while watchers catch up, as a fraction of the throughput before.
    pub puts_kept: Option<f64>,
    pub pauses: Option<Pauses>,
    /// The mean duration of the filters that ran during the puts.
    pub filter_ms: Option<f64>,
    /// The generator's CPU time per request.
    pub generator_us: f64,
    /// The fraction (0 to 1) of the host's CPU used by processes other than the servers and the
    /// generator.
    pub others_share: f64,
    pub failures: u64,
    pub first_failure: Option<String>,
    /// A scenario's results by name, in the order in which they are printed.
    pub figures: Vec<(&'static str, f64)>,
}

/// The longest gaps between responses in intervals of equal length, with and without a state
/// machine switch.
#[derive(Clone, Copy, Default, Debug)]
pub struct Pauses {
    pub switched: Spread,
    pub quiet: Spread,
}

/// A summary of a latency distribution.
#[derive(Clone, Copy, Default, Debug)]
pub struct Spread {
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
}

impl Spread {
    fn of(histogram: &Histogram) -> Self {
        let ms = |share| histogram.percentile_ns(share) as f64 / 1e6;
        Self { p50_ms: ms(0.5), p99_ms: ms(0.99), max_ms: ms(1.0) }
    }
}

/// Measures one workload once, on a fresh cluster.
pub fn measure(
    subject: &Subject,
    workload: &Workload,
    members: usize,
    config: &RunConfig,
    directory: &Path,
) -> Result<Sample, BenchError> {
    if let Shape::Scenario(scenario) = workload.shape {
        return scenario::measure(scenario, subject, members, config, directory);
    }
    let cluster = Cluster::start(subject, members, directory)?;
    let run = Run { cluster: &cluster, target: workload.target, config, pids: cluster.pids() };
    run.measure(workload, subject.has_modules).map_err(|error| BenchError::Member {
        label: subject.label.clone(),
        what: format!("could not be measured: {error}"),
        log: cluster.log_tails(),
    })
}

/// One run on one cluster.
struct Run<'a> {
    cluster: &'a Cluster,
    target: Target,
    config: &'a RunConfig,
    pids: Vec<u32>,
}

impl Run<'_> {
    fn measure(&self, workload: &Workload, has_modules: bool) -> Result<Sample, BenchError> {
        if workload.reads_dataset() {
            self.set_up(Action::Put, DATASET_KEYS)?;
        }
        match workload.shape {
            Shape::Calls { action, group, end } => self.calls(action, group, end),
            Shape::Watch { group, keys, puts_per_s } => {
                let puts = self.puts_at_rate(keys, puts_per_s);
                let parts = vec![self.part(Role::Watch { keys }, group), self.leader_part(puts)];
                let outcome = self.load(parts, self.timed())?;
                sample(&outcome, &outcome.deliveries)
            }
            Shape::KeepAlive { group } => {
                self.set_up(Action::Grant { ttl_s: LONG_TTL_S }, group.clients())?;
                let parts = vec![self.part(Role::KeepAlive, group)];
                let outcome = self.load(parts, self.timed())?;
                sample(&outcome, &outcome.deliveries)
            }
            Shape::Expiry => self.expiry(),
            Shape::CatchUp { group } => self.catch_up(group),
            Shape::Switches => self.switches(),
            Shape::Prepare => self.prepare(),
            Shape::WithModules { group, modules } => self.with_modules(group, modules),
            Shape::Module(load) => self.module(load, has_modules),
            Shape::Scenario(_) => unreachable!("a scenario starts its own clusters"),
        }
    }

    fn calls(
        &self,
        action: Action,
        group: ClientGroup,
        end: EndCondition,
    ) -> Result<Sample, BenchError> {
        if action == Action::List {
            check_first_listing(self.cluster.leader())?;
        }
        let bound = match end {
            EndCondition::Time => self.timed(),
            EndCondition::Keys => Bound::Requests(self.config.keys),
            EndCondition::Leases => Bound::Requests(self.config.leases),
        };
        let mut outcome = self.load(vec![self.part(Role::Call(action), group)], bound)?;
        if end != EndCondition::Time {
            std::thread::sleep(SETTLE_TIME);
            outcome.memory = process::memory_of(&self.pids)?;
        }
        sample(&outcome, &outcome.calls)
    }

    /// Measures from the moment that the first lease is due to expire.
    fn expiry(&self) -> Result<Sample, BenchError> {
        let leases = self.config.leases;
        let ttl_s = TTL_S_MIN + leases / GRANTS_PER_S_MIN;
        let granting = Instant::now();
        self.set_up(Action::Grant { ttl_s: ttl_s as i64 }, leases)?;
        match Duration::from_secs(ttl_s).checked_sub(granting.elapsed()) {
            Some(due) => std::thread::sleep(due),
            None => {
                eprintln!("granting took over {ttl_s} s, so lease-expiry misses the first expiries")
            }
        }
        let parts = vec![self.leader_part(Role::AwaitExpiry { leases })];
        let outcome = self.load(parts, Bound::Requests(0))?;
        sample(&outcome, &outcome.deliveries)
    }

    /// Throughput and cost are those of the puts during the catch-up. Latencies are the watchers'.
    fn catch_up(&self, group: ClientGroup) -> Result<Sample, BenchError> {
        let keys = group.clients();
        let events = self.config.revisions.div_ceil(keys);
        self.set_up(Action::Update { first: 0, keys }, events * keys)?;
        let puts = || self.part(Role::Call(UNWATCHED), PUTTERS);
        let alone = self.load(vec![puts()], self.timed())?;
        let watchers = self.part(Role::CatchUp { keys, events }, group);
        let during = self.load(vec![puts(), watchers], self.timed())?;
        if during.deliveries.count() != keys {
            let caught_up = during.deliveries.count();
            return Err(BenchError::Load(format!("{caught_up} of {keys} watchers caught up")));
        }
        let rate = |outcome: &Outcome| outcome.calls.count() as f64 / outcome.elapsed.as_secs_f64();
        let puts_kept = Some(rate(&during) / rate(&alone)).filter(|share| share.is_finite());
        let mut sample = Sample { puts_kept, ..sample(&during, &during.calls)? };
        sample.set_latencies(&during.deliveries);
        Ok(sample)
    }

    /// The latencies are the longest gaps during each switch. The clients count failed requests,
    /// and check that no watch closes, misses or repeats an event, and that no lease expires early.
    fn switches(&self) -> Result<Sample, BenchError> {
        let leader = self.cluster.leader();
        block_on_call(async { Operator::connect(leader).await?.prepare(machines::KV_1_1).await })?;
        // On probation each entry is slow, so the requests of 1,000 clients could time out.
        let fewer = |group| ClientGroup { streams: 1, ..group };
        let (putters, others, ttl_s) = match self.config.is_host_busy {
            true => (fewer(SWITCHED_PUTTERS), fewer(SWITCHED_OTHERS), LONG_TTL_S),
            false => (SWITCHED_PUTTERS, SWITCHED_OTHERS, SWITCHED_TTL_S),
        };
        let keys = others.clients();
        self.set_up(Action::Grant { ttl_s }, keys)?;
        let machine = Sha256::digest(machines::KV_1_1).into();
        let parts = vec![
            self.part(Role::Call(UNWATCHED), putters),
            self.part(Role::Call(Action::Transaction), others),
            self.part(Role::WatchToTheEnd { keys }, others),
            self.part(Role::KeepAlive, others),
            self.part(Role::LetExpire { ttl_s: SWITCHED_SHORT_TTL_S }, SWITCHED_LEASES),
            self.leader_part(self.puts_at_rate(keys, SWITCHED_PUTS_PER_S)),
            self.leader_part(Role::Switch { machine, switches: self.config.switches }),
        ];
        // The last switch ends the load.
        let outcome = self.load(parts, Bound::Requests(u64::MAX))?;
        self.check_equal()?;
        let (switched, quiet) = (Spread::of(&outcome.switched), Spread::of(&outcome.quiet));
        let pauses = Some(Pauses { switched, quiet });
        let mut sample = Sample { pauses, ..sample(&outcome, &outcome.calls)? };
        sample.set_latencies(&outcome.switched);
        Ok(sample)
    }

    /// Checks that all members have the same revision and HashKV.
    fn check_equal(&self) -> Result<(), BenchError> {
        let hashes = block_on_call(async {
            let mut hashes = BTreeSet::new();
            for member in self.cluster.members() {
                hashes.insert(Operator::connect(member).await?.hash().await?);
            }
            Ok::<_, CallError>(hashes)
        })?;
        if hashes.len() == 1 {
            return Ok(());
        }
        Err(BenchError::Load(format!("members differ in their revision or HashKV: {hashes:?}")))
    }

    /// Measures one operation: from the start of a state machine upload until all members are ready
    /// to run it.
    fn prepare(&self) -> Result<Sample, BenchError> {
        self.set_up(Action::Put, self.config.keys)?;
        std::thread::sleep(SETTLE_TIME);
        let (started_at, cpu_before) = (Instant::now(), process::cpu_of(&self.pids)?);
        let leader = self.cluster.leader();
        block_on_call(async { Operator::connect(leader).await?.prepare(machines::KV_1_1).await })?;
        let elapsed = started_at.elapsed();
        let cpu = process::cpu_of(&self.pids)?.saturating_sub(cpu_before);
        let mut taken = Histogram::default();
        taken.record(elapsed.as_nanos() as u64);
        let mut sample = Sample {
            requests: taken.count(),
            requests_per_s: 1.0 / elapsed.as_secs_f64(),
            cpu_us: cpu.as_secs_f64() * 1e6,
            memory: process::memory_of(&self.pids)?,
            ..Sample::default()
        };
        sample.set_latencies(&taken);
        Ok(sample)
    }

    fn with_modules(&self, group: ClientGroup, count: usize) -> Result<Sample, BenchError> {
        let leader = self.cluster.leader();
        block_on_call(async {
            let mut operator = Operator::connect(leader).await?;
            for number in 0..count {
                let (name, component) = modules::bystander(number);
                operator.add_module(&name, &component, message::KEY_PREFIX).await?;
            }
            Ok::<_, CallError>(())
        })?;
        self.calls(Action::Put, group, EndCondition::Time)
    }

    /// Sends `requests` requests before the measurement starts.
    fn set_up(&self, action: Action, requests: u64) -> Result<(), BenchError> {
        let members = self.cluster.members();
        let parts = vec![Part::new(Role::Call(action), &members, SETUP_CLIENTS)];
        self.load(parts, Bound::Requests(requests)).map(|_| ())
    }

    fn load(&self, parts: Vec<Part>, bound: Bound) -> Result<Outcome, BenchError> {
        let connections = parts.iter().map(|part| part.connections.len()).max().unwrap_or(1);
        let threads = self.config.threads.min(connections);
        let is_paced = self.config.is_host_busy;
        generator::run(&Load { parts, threads, bound, is_paced, pids: &self.pids })
    }

    fn puts_at_rate(&self, keys: u64, puts_per_s: u64) -> Role {
        let may_skip = self.config.is_quick || self.config.is_host_busy;
        Role::PutAtRate { keys, puts_per_s, may_skip }
    }

    fn timed(&self) -> Bound {
        Bound::Time { warm_up: self.config.warm_up, measured: self.config.measured }
    }

    fn part(&self, role: Role, group: ClientGroup) -> Part {
        Part::new(role, &targets(self.cluster, self.target), group)
    }

    fn leader_part(&self, role: Role) -> Part {
        Part::new(role, &[self.cluster.leader()], ONE)
    }
}

fn targets(cluster: &Cluster, target: Target) -> Vec<SocketAddr> {
    let leader = cluster.leader();
    let all = cluster.members();
    match target {
        Target::All => all,
        Target::Leader => vec![leader],
        Target::Follower => all.into_iter().filter(|&member| member != leader).take(1).collect(),
    }
}

fn check_first_listing(address: SocketAddr) -> Result<(), BenchError> {
    let listing = block_on_call(async {
        let mut sender = grpc::connect(address).await?;
        let head = grpc::head(address, grpc::RANGE)?;
        grpc::call(&mut sender, &head, message::list(), usize::MAX).await
    })?;
    check_listing(listing.message).map_err(BenchError::Load)
}

/// Runs a request that is not part of a load.
fn block_on_call<T>(future: impl Future<Output = Result<T, CallError>>) -> Result<T, BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(BenchError::io("start a runtime"))?;
    runtime.block_on(future).map_err(|error| BenchError::Load(error.to_string()))
}

impl Sample {
    /// Adds a figure, unless it is a ratio of times too short to measure.
    pub fn add(&mut self, name: &'static str, value: f64) {
        if value.is_finite() {
            self.figures.push((name, value));
        }
    }

    pub fn set_latencies(&mut self, latencies: &Histogram) {
        let ms = |ns: f64| ns / 1e6;
        self.mean_ms = ms(latencies.mean_ns());
        self.p50_ms = ms(latencies.percentile_ns(0.50) as f64);
        self.p99_ms = ms(latencies.percentile_ns(0.99) as f64);
    }
}

/// Computes a window's results per entry of `counted`.
fn sample(outcome: &Outcome, counted: &Histogram) -> Result<Sample, BenchError> {
    let requests = counted.count();
    if requests == 0 {
        let why = outcome.first_failure.as_deref().unwrap_or("no errors either");
        return Err(BenchError::Load(format!("no request succeeded: {why}")));
    }
    let us_per_request = |time: Duration| time.as_secs_f64() * 1e6 / requests as f64;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let total_cpu_s = outcome.elapsed.as_secs_f64() * cpus as f64;
    let mut sample = Sample {
        requests,
        requests_per_s: requests as f64 / outcome.elapsed.as_secs_f64(),
        cpu_us: us_per_request(outcome.servers_cpu),
        memory: outcome.memory,
        generator_us: us_per_request(outcome.generator_cpu),
        others_share: outcome.others_cpu.as_secs_f64() / total_cpu_s,
        failures: outcome.failures,
        first_failure: outcome.first_failure.clone(),
        ..Sample::default()
    };
    sample.set_latencies(counted);
    Ok(sample)
}
