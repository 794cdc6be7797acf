//! The `sessions` workloads: clients that hold a lease with a key, as service discovery and leader
//! election do.
//!
//! Renewals and new sessions are open-loop, and each renewal is a message of its own. A renewal must
//! return its lease's full TTL, and the store must end with exactly the sessions that are open.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::leases::LEASES;
use crate::api_server::resource::CLIENTS;
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{closed_loop, open_loop};
use crate::grpc::{self, Api, Stream, framed};
use crate::message::{KEY_PREFIX, VALUE, key, prefix_range, put};
use crate::meter::{Histogram, Meter, Sample, ms};
use crate::options::Config;

const MEASURED: Duration = Duration::from_secs(12);
/// `sessions-clients` has a connection for each lease.
const OWN_CONNECTIONS: usize = 2_000;
const QUICK_OWN_CONNECTIONS: usize = 100;
const CLIENTS_TTL_S: i64 = 18;
/// The other workloads have many leases on each connection.
const SHARED_CONNECTIONS: usize = 100;
const SHARED_TTL_S: i64 = 60;
/// etcd's client renews a lease after a third of its TTL.
const RENEWALS_PER_TTL: f64 = 3.0;
const QUICK_INTERVAL_S: f64 = 1.0;
const NEW_PER_S: f64 = 1_000.0;
const QUICK_NEW_PER_S: f64 = 100.0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionLoad {
    /// Many connections, which each renew one lease.
    Clients,
    /// Many leases, which share connections.
    Leases,
    /// Sessions that begin, are renewed once, and end.
    New,
}

/// A session with the number `n` has the lease `n + 1` and the key `n`.
struct Sessions {
    ttl_s: i64,
    connections: Vec<Connection>,
    latencies: RefCell<Histogram>,
}

struct Connection {
    api: Api,
    /// The first renewal opens it. One renewal is in flight on it at a time.
    keep_alive: Mutex<Option<Stream>>,
}

pub async fn run(cluster: &Cluster, config: &Config, load: SessionLoad) -> Result<Sample> {
    let own = if config.is_quick { QUICK_OWN_CONNECTIONS } else { OWN_CONNECTIONS };
    let (connections, ttl_s, held) = match load {
        SessionLoad::Clients => (own, CLIENTS_TTL_S, own),
        SessionLoad::Leases => (SHARED_CONNECTIONS, SHARED_TTL_S, config.leases as usize),
        SessionLoad::New => (SHARED_CONNECTIONS, SHARED_TTL_S, 0),
    };
    let sessions = Sessions::connect(cluster, connections, ttl_s).await?;
    let sample = if load == SessionLoad::New {
        come_and_go(cluster, config, &sessions).await?
    } else {
        hold(cluster, config, &sessions, held).await?
    };
    let api = cluster.connect().await?;
    let count = pb::RangeRequest { count_only: true, ..prefix_range(KEY_PREFIX) };
    let keys = api.range(&count).await?.count as usize;
    let listed: pb::LeaseLeasesResponse = api.call(LEASES, &pb::LeaseLeasesRequest {}).await?;
    let leases = listed.leases.len();
    ensure!([keys, leases] == [held; 2], "{held} sessions have {keys} keys and {leases} leases");
    Ok(sample)
}

/// Opens `count` sessions, and renews them in turn. The renewals start first, because opening all
/// sessions can take longer than the TTL.
async fn hold(
    cluster: &Cluster,
    config: &Config,
    sessions: &Rc<Sessions>,
    count: usize,
) -> Result<Sample> {
    let interval_s =
        if config.is_quick { QUICK_INTERVAL_S } else { sessions.ttl_s as f64 / RENEWALS_PER_TTL };
    let (per_s, is_open) = (count as f64 / interval_s, Rc::new(RefCell::new(vec![false; count])));
    let mut turn = 0;
    let renew = |due_ns| {
        let (sessions, number) = (sessions.clone(), turn % count);
        let is_open = is_open.borrow()[number];
        turn += 1;
        async move {
            if is_open {
                sessions.renew(number).await?;
                sessions.latencies.borrow_mut().record_since(due_ns);
            }
            Ok(())
        }
    };
    let work = async {
        let (opening, is_open) = (sessions.clone(), is_open.clone());
        closed_loop(&cluster.members(), CLIENTS, 0..count, async move |api: &Api, number| {
            opening.open(api, number).await?;
            is_open.borrow_mut()[number] = true;
            Ok(())
        })
        .await?;
        // After this time, every connection has its stream.
        sleep(Duration::from_secs_f64(sessions.connections.len().min(count) as f64 / per_s)).await;
        let names = [figure::RENEWAL_CPU, "renewals per s", "renewal p50, ms", "renewal p99, ms"];
        sessions.measure(cluster, config, names).await
    };
    open_loop(per_s, cluster.is_host_busy, renew, work).await
}

/// Each session is a grant, a put, a renewal and a revocation, one after another.
async fn come_and_go(
    cluster: &Cluster,
    config: &Config,
    sessions: &Rc<Sessions>,
) -> Result<Sample> {
    let mut next = 0;
    let session = |due_ns| {
        let (sessions, number) = (sessions.clone(), next);
        next += 1;
        async move {
            let api = &sessions.connection(number).api;
            sessions.open(api, number).await?;
            sessions.renew(number).await?;
            let revoke = pb::LeaseRevokeRequest { id: lease_id(number) };
            api.call::<pb::LeaseRevokeResponse>(grpc::LEASE_REVOKE, &revoke).await?;
            sessions.latencies.borrow_mut().record_since(due_ns);
            Ok(())
        }
    };
    let names = ["CPU per session, µs", "sessions per s", "session p50, ms", "session p99, ms"];
    let per_s = if config.is_quick { QUICK_NEW_PER_S } else { NEW_PER_S };
    open_loop(per_s, cluster.is_host_busy, session, sessions.measure(cluster, config, names)).await
}

fn lease_id(number: usize) -> i64 {
    number as i64 + 1
}

impl Sessions {
    async fn connect(cluster: &Cluster, count: usize, ttl_s: i64) -> Result<Rc<Self>> {
        // The usual soft limit of 1,024 open files is too low.
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
            .context("cannot raise the limit on open files")?;
        let all = Api::connect_all(&cluster.members(), count).await?;
        let connection = |api| Connection { api, keep_alive: Mutex::default() };
        let connections = all.into_iter().map(connection).collect();
        Ok(Rc::new(Self { ttl_s, connections, latencies: RefCell::default() }))
    }

    fn connection(&self, number: usize) -> &Connection {
        &self.connections[number % self.connections.len()]
    }

    async fn open(&self, api: &Api, number: usize) -> Result<()> {
        let (id, ttl) = (lease_id(number), self.ttl_s);
        let grant = pb::LeaseGrantRequest { id, ttl };
        let granted: pb::LeaseGrantResponse = api.call(grpc::LEASE_GRANT, &grant).await?;
        ensure!(granted.id == id && granted.ttl == ttl, "{grant:?} returned {granted:?}");
        let request = pb::PutRequest { lease: id, ..put(key(number as u64), &VALUE[..]) };
        let written: pb::PutResponse = api.call(grpc::PUT, &request).await?;
        ensure!(written.header.is_some_and(|it| it.revision > 1), "a put returned no revision");
        Ok(())
    }

    async fn renew(&self, number: usize) -> Result<()> {
        let (connection, id) = (self.connection(number), lease_id(number));
        let request = pb::LeaseKeepAliveRequest { id };
        let mut slot = connection.keep_alive.lock().await;
        let stream = match &mut *slot {
            Some(stream) => {
                stream.send(framed(&request))?;
                stream
            }
            none => none.insert(connection.api.open(grpc::KEEP_ALIVE, &request).await?),
        };
        let renewed: pb::LeaseKeepAliveResponse = stream.next().await?;
        ensure!(renewed.id == id && renewed.ttl == self.ttl_s, "{request:?} returned {renewed:?}");
        Ok(())
    }

    /// Warms up, and then measures the requests that finish. `names` are those of their figures.
    async fn measure(
        &self,
        cluster: &Cluster,
        config: &Config,
        [cpu, rate, p50, p99]: [&'static str; 4],
    ) -> Result<Sample> {
        sleep(config.warm_up).await;
        self.latencies.take();
        let meter = Meter::start(&cluster.pids())?;
        sleep(config.steady.unwrap_or(MEASURED)).await;
        let (cost, latencies) = (meter.cost(&cluster.pids())?, self.latencies.take());
        let mut sample = cost.sample(&latencies);
        sample.add(rate, cost.per_s(latencies.count()));
        sample.add(figure::STEADY_CPU, ms(cost.cpu) / cost.elapsed.as_secs_f64());
        sample.add(cpu, cost.cpu_us_per(latencies.count()));
        sample.add(p50, latencies.quantile_ms(0.5));
        sample.add(p99, latencies.quantile_ms(0.99));
        sample.add_footprint(cluster)?;
        Ok(sample)
    }
}
