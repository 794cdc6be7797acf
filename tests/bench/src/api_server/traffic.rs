//! The steady traffic of API servers: writes at a fixed rate, watches and revision probes.
//!
//! Writes are open-loop. Each is sent when it is due, whatever is still in flight, and its latency
//! and the delay of its events count from then. A phase ends only when every watcher has received
//! every write.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::resource::{Resource, scattered};
use super::watcher::Watcher;
use crate::cluster::Cluster;
use crate::generator::{Tasks, open_loop, supervise};
use crate::grpc::{Api, Endpoint};
use crate::meter::{Histogram, now_ns};

const API_SERVERS: usize = 3;

/// The writes to one resource.
#[derive(Clone)]
pub struct Flow {
    pub resource: Rc<Resource>,
    pub writes_per_s: f64,
    /// Whether each write creates an object instead of updating one.
    creates: bool,
    /// The next object to create, or the number of updates so far.
    turn: Rc<Cell<usize>>,
}

impl Flow {
    pub fn updates(resource: &Rc<Resource>, writes_per_s: f64) -> Self {
        Self { resource: resource.clone(), writes_per_s, creates: false, turn: Rc::default() }
    }

    pub fn creates(resource: &Rc<Resource>, writes_per_s: f64) -> Self {
        let turn = Rc::new(Cell::new(resource.count()));
        Self { resource: resource.clone(), writes_per_s, creates: true, turn }
    }

    pub fn next_object(&self) -> usize {
        let turn = self.turn.replace(self.turn.get() + 1);
        if self.creates { turn } else { scattered(turn, self.resource.count()) }
    }

    fn write(
        &self,
        api: &Api,
        due_ns: u64,
        latencies: &Rc<Latencies>,
    ) -> impl Future<Output = Result<()>> + use<> {
        let (resource, number) = (self.resource.clone(), self.next_object());
        let (api, latencies) = (api.clone(), latencies.clone());
        async move {
            resource.write(&api, number, due_ns).await?;
            latencies.writes.borrow_mut().record_since(due_ns);
            Ok(())
        }
    }
}

#[derive(Clone)]
pub struct Traffic {
    pub flows: Vec<Flow>,
    /// For each watch that an API server holds on each resource, whether it has `prev_kv`.
    pub watches: &'static [bool],
    /// The pause between an API server's revision probes, which wait for its first watch.
    pub probe_interval: Option<Duration>,
    /// Whether the rate drops if the servers cannot sustain it.
    pub may_skip: bool,
}

#[derive(Default)]
pub struct Latencies {
    pub writes: RefCell<Histogram>,
    pub events: RefCell<Histogram>,
    /// From sending a revision probe until the watch has reached that revision.
    pub probes: RefCell<Histogram>,
}

impl Traffic {
    /// Updates of one resource, without watches.
    pub fn updates(cluster: &Cluster, resource: &Rc<Resource>, writes_per_s: f64) -> Self {
        let flows = vec![Flow::updates(resource, writes_per_s)];
        Self { flows, watches: &[], probe_interval: None, may_skip: cluster.is_host_busy }
    }

    /// Runs the traffic on `members` until `work` has finished.
    pub async fn during<T>(
        &self,
        members: &[Endpoint],
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Rc<Latencies>)> {
        let servers = Api::connect_all(members, API_SERVERS).await?;
        let (latencies, mut endless) = (Rc::<Latencies>::default(), Tasks::new());
        let mut watchers = Vec::new();
        for api in &servers {
            watchers.extend(self.watch(api, &latencies, &mut endless).await?);
        }
        let rates = WeightedIndex::new(self.flows.iter().map(|flow| flow.writes_per_s))?;
        let mut random = SmallRng::seed_from_u64(1);
        let write = |due_ns| {
            let api = &servers[random.random_range(0..servers.len())];
            self.flows[random.sample(&rates)].write(api, due_ns, &latencies)
        };
        let phase = async {
            let result = open_loop(rates.total_weight(), self.may_skip, write, work).await?;
            for watcher in &watchers {
                watcher.check_complete().await?;
            }
            Ok(result)
        };
        Ok((supervise(&mut endless, phase).await?, latencies))
    }

    /// Starts one API server's watchers and probes.
    async fn watch(
        &self,
        api: &Api,
        latencies: &Rc<Latencies>,
        endless: &mut Tasks,
    ) -> Result<Vec<Rc<Watcher>>> {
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

    /// The key and value bytes of all writes so far.
    pub fn put_bytes(&self) -> u64 {
        self.flows.iter().map(|flow| flow.resource.put_bytes.get()).sum()
    }
}

async fn probe(
    api: Api,
    watcher: Rc<Watcher>,
    interval: Duration,
    latencies: Rc<Latencies>,
) -> Result<()> {
    loop {
        tokio::time::sleep(interval).await;
        let started_ns = now_ns();
        watcher.reach(api.revision().await?).await;
        latencies.probes.borrow_mut().record_since(started_ns);
    }
}
