//! The steady traffic of API servers: writes at a fixed rate, watches and GETs.
//!
//! Writes are open-loop. Each is sent when it is due, whatever is still in flight, and its latency
//! and the delay of its events count from then. A phase ends only when every watcher has received
//! every write.
//!
//! A GET is that of Kubernetes 1.38, which answers it from the watch cache: it reads the store's
//! revision, and waits until the resource's watch has reached that revision.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use anyhow::Result;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::resource::{Resource, scattered};
use super::watcher::Watcher;
use crate::cluster::Cluster;
use crate::generator::{Tasks, open_loop, supervise};
use crate::grpc::{Api, Endpoint, Rejected};
use crate::meter::Histogram;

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

/// The watch that each API server holds on each resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Watches {
    None,
    /// As before Kubernetes 1.38.
    WithPrevKv,
    /// As in Kubernetes 1.38, with this many GETs per second from all API servers together.
    ForGets(usize),
}

#[derive(Clone)]
pub struct Traffic {
    pub flows: Vec<Flow>,
    pub watches: Watches,
    /// Whether the rate drops if the servers cannot sustain it.
    pub may_skip: bool,
}

#[derive(Default)]
pub struct Latencies {
    pub writes: RefCell<Histogram>,
    pub events: RefCell<Histogram>,
    /// The reads of the revision with which GETs begin.
    pub revision_reads: RefCell<Histogram>,
    /// Whole GETs: that read, and the wait for the watch.
    pub gets: RefCell<Histogram>,
}

/// One API server's watch cache of one resource.
#[derive(Clone)]
struct Cache {
    api: Api,
    flow: Flow,
    watcher: Rc<Watcher>,
}

impl Cache {
    /// A GET whose read is rejected counts as a failed request, and has no latency.
    async fn get(self, due_ns: u64, latencies: Rc<Latencies>) -> Result<()> {
        match self.watcher.read_revision(&self.api).await {
            Ok(revision) => {
                latencies.revision_reads.borrow_mut().record_since(due_ns);
                self.watcher.reach(revision).await?;
                latencies.gets.borrow_mut().record_since(due_ns);
            }
            Err(error) if error.is::<Rejected>() => {
                self.flow.resource.failures.borrow_mut().record(&error);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Traffic {
    /// Updates of one resource, without watches.
    pub fn updates(cluster: &Cluster, resource: &Rc<Resource>, writes_per_s: f64) -> Self {
        let flows = vec![Flow::updates(resource, writes_per_s)];
        Self { flows, watches: Watches::None, may_skip: cluster.is_host_busy }
    }

    /// Runs the traffic on `members` until `work` has finished.
    pub async fn during<T>(
        &self,
        members: &[Endpoint],
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Rc<Latencies>)> {
        let servers = Api::connect_all(members, API_SERVERS).await?;
        let (latencies, mut endless) = (Rc::<Latencies>::default(), Tasks::new());
        let mut caches = Vec::new();
        for api in &servers {
            caches.extend(self.watch(api, &latencies, &mut endless).await?);
        }
        let rates = WeightedIndex::new(self.flows.iter().map(|flow| flow.writes_per_s))?;
        let mut random = SmallRng::seed_from_u64(1);
        let write = |due_ns| {
            let api = &servers[random.random_range(0..servers.len())];
            self.flows[random.sample(&rates)].write(api, due_ns, &latencies)
        };
        let phase = async {
            let work = self.with_gets(&caches, &latencies, work);
            let result = open_loop(rates.total_weight(), self.may_skip, write, work).await?;
            for cache in &caches {
                cache.watcher.check_complete().await?;
            }
            Ok(result)
        };
        Ok((supervise(&mut endless, phase).await?, latencies))
    }

    /// Spreads the GETs evenly over the API servers and the resources that are updated.
    async fn with_gets<T>(
        &self,
        caches: &[Cache],
        latencies: &Rc<Latencies>,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Watches::ForGets(per_s) = self.watches else { return work.await };
        let caches = Vec::from_iter(caches.iter().filter(|cache| !cache.flow.creates));
        let mut random = SmallRng::seed_from_u64(2);
        let get = |due_ns| {
            caches[random.random_range(0..caches.len())].clone().get(due_ns, latencies.clone())
        };
        open_loop(per_s as f64, self.may_skip, get, work).await
    }

    /// Starts one API server's watchers.
    async fn watch(
        &self,
        api: &Api,
        latencies: &Rc<Latencies>,
        endless: &mut Tasks,
    ) -> Result<Vec<Cache>> {
        let has_prev_kv = match self.watches {
            Watches::None => return Ok(Vec::new()),
            Watches::WithPrevKv => true,
            Watches::ForGets(_) => false,
        };
        let (revision, mut caches) = (api.revision().await?, Vec::new());
        for flow in &self.flows {
            let (watcher, stream) =
                Watcher::open(api, &flow.resource, has_prev_kv, revision).await?;
            caches.push(Cache { api: api.clone(), flow: flow.clone(), watcher: watcher.clone() });
            let latencies = latencies.clone();
            endless.spawn_local(async move { watcher.run(stream, &latencies.events).await });
        }
        Ok(caches)
    }

    /// The key and value bytes of all writes so far.
    pub fn put_bytes(&self) -> u64 {
        self.flows.iter().map(|flow| flow.resource.put_bytes.get()).sum()
    }
}
