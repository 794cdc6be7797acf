//! The `pods` workloads: the cost of each thing that an API server does with pods, measured one
//! after another on the same data. `cold-store` measures updates that leave most pods alone.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;

use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::Resource;
use crate::api_server::traffic::{Flow, Traffic, Watches};
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::in_background;
use crate::meter::{DiskMeter, Meter, Sample};
use crate::options::Config;

/// Divided by the number of members, which share the host. A watcher that falls behind a compaction
/// gets no previous values from etcd.
const UPDATES_PER_S: f64 = 1_000.0;
const UPDATE_TIME: Duration = Duration::from_secs(10);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(5);
/// A short run compacts more often, to have this many.
const LEAST_COMPACTIONS: u32 = 2;
/// Low enough that the writes are a small part of the CPU time of a list.
const UPDATES_PER_S_WHILE_LISTING: f64 = 100.0;
/// Each measurement of lists reads this many times as many keys as there are pods in the end.
const LISTS: usize = 2;
/// `cold-store` has this many pods for each lease, and updates both at these rates. Twice as much would
/// saturate two slow cores.
const PODS_PER_LEASE: usize = 30;
const COLD_PODS_PER_S: f64 = 75.0;
const COLD_LEASES_PER_S: f64 = 175.0;
const COLD_TIME: Duration = Duration::from_secs(20);

pub async fn run(cluster: &mut Cluster, config: &Config, content: Content) -> Result<Sample> {
    let pods = Resource::new(Objects::new("/registry/pods/", 2_000..=9_000, content));
    let (all, disk) = (config.pods, DiskMeter::start(cluster)?);
    let mut creating = create(cluster, config, &pods, all.div_ceil(4)).await?;
    let quarter_us = list(cluster, &pods, LISTS * all).await?;
    creating += create(cluster, config, &pods, all).await?;
    let created_disk = disk.per_byte(cluster, pods.put_bytes.get())?;
    let size = cluster.database_bytes()? as f64 / pods.live_bytes.get() as f64;

    let flows = vec![Flow::updates(&pods, UPDATES_PER_S / cluster.members().len() as f64)];
    let mut sample = update(cluster, flows, config.steady.unwrap_or(UPDATE_TIME)).await?;
    sample.add(figure::CREATE_CPU, creating.as_secs_f64() * 1e6 / all as f64);
    sample.add(figure::CREATE_DISK, created_disk);
    sample.add(figure::SIZE, size);
    // The updates have moved pods out of the order in which they were created.
    tokio::time::sleep(config.flush_time).await;
    let all_us = list(cluster, &pods, LISTS * all).await?;
    sample.add("CPU per listed key, a quarter of the pods, µs", quarter_us);
    sample.add(figure::LIST_CPU, all_us);
    sample.add(figure::LIST_GROWTH, all_us / quarter_us);
    let traffic = Traffic::updates(cluster, &pods, UPDATES_PER_S_WHILE_LISTING);
    let (list_us, _) =
        traffic.during(&cluster.members(), list(cluster, &pods, LISTS * all)).await?;
    sample.add(figure::LIST_CPU_WITH_WRITES, list_us);
    sample.add_footprint(cluster)?;
    sample.add_restarts(cluster).await?;
    sample.failures.merge(pods.failures.take());
    Ok(sample)
}

pub async fn cold_store(cluster: &Cluster, config: &Config) -> Result<Sample> {
    let pods = Resource::new(Objects::new("/registry/pods/", 2_000..=9_000, Content::Realistic));
    let leases = Resource::new(Objects::new("/registry/leases/", 400..=600, Content::Realistic));
    pods.grow_to(config.cold_pods, &cluster.members()).await?;
    leases.grow_to(config.cold_pods.div_ceil(PODS_PER_LEASE), &cluster.members()).await?;
    tokio::time::sleep(config.flush_time).await;
    let flows =
        vec![Flow::updates(&pods, COLD_PODS_PER_S), Flow::updates(&leases, COLD_LEASES_PER_S)];
    let mut sample = update(cluster, flows, config.steady.unwrap_or(COLD_TIME)).await?;
    sample.add_footprint(cluster)?;
    sample.failures.merge(pods.failures.take());
    sample.failures.merge(leases.failures.take());
    Ok(sample)
}

/// Creates pods until there are `count`. Returns the CPU time.
async fn create(
    cluster: &Cluster,
    config: &Config,
    pods: &Rc<Resource>,
    count: usize,
) -> Result<Duration> {
    let meter = Meter::start(&cluster.pids())?;
    pods.grow_to(count, &cluster.members()).await?;
    tokio::time::sleep(config.flush_time).await;
    Ok(meter.cost(&cluster.pids())?.cpu)
}

/// Lists all pods repeatedly, until about `keys` keys have been read. Returns the CPU time per key,
/// in microseconds.
async fn list(cluster: &Cluster, pods: &Resource, keys: usize) -> Result<f64> {
    let (listing, meter) = (pods.listing(), Meter::start(&cluster.pids())?);
    let lists = keys.div_ceil(listing.keys);
    in_background(cluster.leader(), async move |api| {
        for _ in 0..lists {
            api.list_in_pages(listing, 0).await?;
        }
        Ok(())
    })
    .await?;
    Ok(meter.cost(&cluster.pids())?.cpu_us_per((lists * listing.keys) as u64))
}

async fn update(cluster: &Cluster, flows: Vec<Flow>, time: Duration) -> Result<Sample> {
    let may_skip = cluster.is_host_busy;
    let traffic = Traffic { flows, watches: Watches::WithPrevKv, may_skip };
    let rounds = LEAST_COMPACTIONS.max(time.div_duration_f64(COMPACTION_INTERVAL) as u32);
    let api = cluster.connect().await?;
    let (disk, put_before) = (DiskMeter::start(cluster)?, traffic.put_bytes());
    let (meter, started_at) = (Meter::start(&cluster.pids())?, tokio::time::Instant::now());
    let compactions = async {
        let part = |count| tokio::time::sleep_until(started_at + time * count / (2 * rounds));
        let mut compacted = 0;
        for round in 0..rounds {
            // Like an API server, compact an earlier revision, which watchers have passed.
            part(2 * round).await;
            let revision = api.revision().await?;
            part(2 * round + 1).await;
            if revision > compacted {
                api.compact(revision).await?;
                compacted = revision;
            }
        }
        part(2 * rounds).await;
        Ok(())
    };
    let ((), latencies) = traffic.during(&cluster.members(), compactions).await?;
    let writes = latencies.writes.take();
    let cost = meter.cost(&cluster.pids())?;
    let mut sample = cost.sample(&writes);
    sample.add(figure::UPDATE_CPU, cost.cpu_us_per(writes.count()));
    sample.add("update p99, ms", writes.quantile_ms(0.99));
    sample.add(figure::UPDATE_DISK, disk.per_byte(cluster, traffic.put_bytes() - put_before)?);
    Ok(sample)
}
