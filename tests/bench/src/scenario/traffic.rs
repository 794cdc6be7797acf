//! The steady traffic of API servers: writes at a fixed rate, watches and revision probes.
//!
//! Writes are open-loop. Each is sent when it is due, whatever is still in flight, and its latency
//! and the delay of its events count from then. A phase ends only when every watcher has received
//! every write.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::api::{Api, joined};
use super::resource::{Resource, now_ns, scattered};
use super::watcher::Watcher;
use crate::error::BenchError;
use crate::histogram::Histogram;

const API_SERVERS: usize = 3;
/// A server that falls this many writes behind cannot sustain the rate.
const IN_FLIGHT_MAX: usize = 20_000;
/// With `may_skip`, the number of writes in flight from which further ones are skipped.
const SKIPPING_FROM_WRITES: usize = 32;

/// The writes to one resource.
pub struct Flow {
    pub resource: Rc<Resource>,
    writes_per_s: f64,
    /// Whether each write creates an object instead of updating one.
    creates: bool,
    /// The next object to create, or the number of updates so far.
    turn: Cell<usize>,
}

impl Flow {
    pub fn updates(resource: &Rc<Resource>, writes_per_s: f64) -> Self {
        Self { resource: resource.clone(), writes_per_s, creates: false, turn: Cell::new(0) }
    }

    pub fn creates(resource: &Rc<Resource>, writes_per_s: f64) -> Self {
        let turn = Cell::new(resource.count());
        Self { resource: resource.clone(), writes_per_s, creates: true, turn }
    }

    fn next_object(&self) -> usize {
        let turn = self.turn.replace(self.turn.get() + 1);
        if self.creates { turn } else { scattered(turn, self.resource.count()) }
    }

    fn write(
        &self,
        api: &Api,
        due_ns: u64,
        latencies: &Rc<Latencies>,
    ) -> impl Future<Output = Result<(), BenchError>> + use<> {
        let (resource, number) = (self.resource.clone(), self.next_object());
        let (api, latencies) = (api.clone(), latencies.clone());
        async move {
            resource.write(&api, number, due_ns).await?;
            latencies.writes.borrow_mut().record(now_ns().saturating_sub(due_ns));
            Ok(())
        }
    }
}

pub struct Traffic {
    pub flows: Vec<Flow>,
    /// For each watch that an API server holds on each resource, whether it has `prev_kv`.
    pub watches: &'static [bool],
    /// The pause between an API server's revision probes, which wait for its first watch.
    pub probe_interval: Option<Duration>,
    /// Whether the rate drops if the servers cannot sustain it. Otherwise the backlog grows until
    /// requests time out.
    pub may_skip: bool,
}

#[derive(Default)]
pub struct Latencies {
    pub writes: RefCell<Histogram>,
    pub events: RefCell<Histogram>,
    /// From sending a revision probe until the watch has reached that revision.
    pub probes: RefCell<Histogram>,
}

type Tasks = JoinSet<Result<(), BenchError>>;

impl Traffic {
    /// Runs the traffic on `members` until `work` has finished.
    pub async fn during<T>(
        &self,
        members: &[SocketAddr],
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<(T, Rc<Latencies>), BenchError> {
        let servers = Api::connect_all(members, API_SERVERS).await?;
        let (latencies, mut endless) = (Rc::<Latencies>::default(), Tasks::new());
        let mut watchers = Vec::new();
        for api in &servers {
            watchers.extend(self.watch(api, &latencies, &mut endless).await?);
        }
        let phase = async {
            let result = self.write_during(&servers, &latencies, work).await?;
            for watcher in &watchers {
                watcher.check_complete().await?;
            }
            Ok::<_, BenchError>(result)
        };
        let result = tokio::select! {
            result = phase => result?,
            Some(ended) = endless.join_next() => {
                joined(ended)?;
                return Err(BenchError::Load("a watcher stopped early".into()));
            }
        };
        Ok((result, latencies))
    }

    /// Starts one API server's watchers and probes.
    async fn watch(
        &self,
        api: &Api,
        latencies: &Rc<Latencies>,
        endless: &mut Tasks,
    ) -> Result<Vec<Rc<Watcher>>, BenchError> {
        let (revision, mut watchers) = (api.revision().await?, Vec::new());
        for flow in &self.flows {
            for &has_prev_kv in self.watches {
                let (watcher, stream) =
                    Watcher::open(api, &flow.resource, has_prev_kv, revision).await?;
                watchers.push(watcher.clone());
                let latencies = latencies.clone();
                endless.spawn_local(async move { watcher.run(stream, &latencies.events).await });
            }
        }
        if let (Some(interval), Some(watcher)) = (self.probe_interval, watchers.first()) {
            endless.spawn_local(probe(api.clone(), watcher.clone(), interval, latencies.clone()));
        }
        Ok(watchers)
    }

    async fn write_during<T>(
        &self,
        servers: &[Api],
        latencies: &Rc<Latencies>,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<T, BenchError> {
        let rates = WeightedIndex::new(self.flows.iter().map(|flow| flow.writes_per_s));
        let rates = rates.map_err(|error| BenchError::Load(format!("invalid rates: {error}")))?;
        let (mut schedule, mut random) =
            (schedule(rates.total_weight()), SmallRng::seed_from_u64(1));
        let (mut work, mut in_flight) = (pin!(work), Tasks::new());
        // The first write precedes the work, so that no phase is empty.
        in_flight.spawn_local(self.flows[0].write(&servers[0], now_ns(), latencies));
        let result = loop {
            tokio::select! {
                result = &mut work => break result?,
                Some(ended) = in_flight.join_next() => joined(ended)?,
                Some(due_ns) = schedule.recv() => {
                    if self.may_skip && in_flight.len() >= SKIPPING_FROM_WRITES {
                        continue;
                    }
                    let api = &servers[random.random_range(0..servers.len())];
                    let flow = &self.flows[random.sample(&rates)];
                    in_flight.spawn_local(flow.write(api, due_ns, latencies));
                }
            }
            if in_flight.len() > IN_FLIGHT_MAX {
                return Err(BenchError::Load(format!("{IN_FLIGHT_MAX} writes are in flight")));
            }
        };
        while let Some(ended) = in_flight.join_next().await {
            joined(ended)?;
        }
        Ok(result)
    }

    /// The key and value bytes of all writes so far.
    pub fn put_bytes(&self) -> u64 {
        self.flows.iter().map(|flow| flow.resource.put_bytes.get()).sum()
    }
}

/// Yields each write's due time when it has come, until the receiver is dropped. It uses a thread
/// because tokio's timers would add a millisecond to every latency.
fn schedule(per_s: f64) -> mpsc::Receiver<u64> {
    let (sender, receiver) = mpsc::channel(IN_FLIGHT_MAX);
    let (mut due_ns, interval_ns) = (now_ns(), (1e9 / per_s) as u64);
    std::thread::spawn(move || {
        loop {
            due_ns += interval_ns;
            std::thread::sleep(Duration::from_nanos(due_ns.saturating_sub(now_ns())));
            if sender.blocking_send(due_ns).is_err() {
                break;
            }
        }
    });
    receiver
}

async fn probe(
    api: Api,
    watcher: Rc<Watcher>,
    interval: Duration,
    latencies: Rc<Latencies>,
) -> Result<(), BenchError> {
    loop {
        tokio::time::sleep(interval).await;
        let started_ns = now_ns();
        watcher.reach(api.revision().await?).await;
        latencies.probes.borrow_mut().record(now_ns() - started_ns);
    }
}
