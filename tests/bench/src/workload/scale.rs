//! The `scale` workload: the same requests on a baseline number of keys and at the full size, then
//! restarts and a new member at the full size.

use std::rc::Rc;

use anyhow::{Result, ensure};
use proto::etcdserverpb::RangeRequest;

use crate::api_server::calls::PAGE_KEYS;
use crate::api_server::objects::{Content, NAME_BYTES, Objects};
use crate::api_server::resource::{CLIENTS, Resource, scattered};
use crate::api_server::traffic::Traffic;
use crate::cluster::Cluster;
use crate::generator::closed_loop;
use crate::grpc::Api;
use crate::message::prefix_range;
use crate::meter::{MIB, Meter, Sample, ms};
use crate::options::Config;
use crate::{figure, usage};

pub const QUOTA_BYTES: u64 = 1 << 40;
const PREFIX: &str = "/registry/pods/";
const VALUE_BYTES: usize = 2_000;
const BASELINE_KEYS: usize = 100_000;
/// The keys that gets read, and the pages that lists read. Both fit any cache.
const HOT_KEYS: usize = 1_000;
const HOT_PAGES: usize = 10;
const WRITES_PER_S_WHILE_JOINING: f64 = 500.0;
/// The free space that a new member needs, as a multiple of the database: its copy, the margin that
/// it asks for, and both logs.
const JOIN_SPACE: f64 = 1.5;

/// The CPU time of a put, a get and a page, in microseconds, and the memory afterwards.
struct Costs {
    cpu_us: [f64; 3],
    anonymous_bytes: f64,
}

pub async fn run(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let keys = (config.scale_keys as usize).max(2);
    let baseline_keys = BASELINE_KEYS.min(keys / 2);
    let pods = Resource::new(Objects::new(PREFIX, VALUE_BYTES..=VALUE_BYTES, Content::Random));
    let mut sample = Sample { requests: keys as u64, ..Sample::default() };
    let per_key =
        |growth: f64| growth / (keys - baseline_keys) as f64 - (PREFIX.len() + NAME_BYTES) as f64;

    pods.load_to(baseline_keys, &cluster.members()).await?;
    let baseline = costs(cluster, &pods, baseline_keys, config).await?;
    let [killed, stopped] = cluster.restart_twice().await?;
    sample.add("baseline: restart after SIGKILL, ms", ms(killed));
    sample.add("baseline: restart after SIGTERM, ms", ms(stopped));
    let restarted_bytes = anonymous_bytes(cluster)?;

    let meter = Meter::start(&cluster.pids())?;
    pods.load_to(keys, &cluster.members()).await?;
    sample.add("load, s", meter.cost(&cluster.pids())?.elapsed.as_secs_f64());
    let full = costs(cluster, &pods, baseline_keys, config).await?;
    let names = [
        ["baseline: CPU per put, µs", "CPU per put, µs", figure::PUT_GROWTH],
        ["baseline: CPU per cached get, µs", "CPU per cached get, µs", figure::GET_GROWTH],
        ["baseline: CPU per cached page, µs", "CPU per cached page, µs", figure::PAGE_GROWTH],
    ];
    for ((names, few), many) in names.into_iter().zip(baseline.cpu_us).zip(full.cpu_us) {
        names.into_iter().zip([few, many, many / few]).for_each(|(name, it)| sample.add(name, it));
    }
    sample.add_footprint(cluster)?;
    sample.add(figure::INDEX_BYTES, per_key(full.anonymous_bytes - baseline.anonymous_bytes));
    sample.add_restarts(cluster).await?;
    let growth = anonymous_bytes(cluster)? - restarted_bytes;
    sample.add("memory per key beyond the key after a restart, bytes", per_key(growth));
    join(&mut sample, cluster, &pods).await?;
    sample.failures.merge(pods.failures.take());
    Ok(sample)
}

/// Measures `requests` puts of random keys, as many gets, and a page for every hundred.
async fn costs(
    cluster: &Cluster,
    pods: &Rc<Resource>,
    requests: usize,
    config: &Config,
) -> Result<Costs> {
    let (keys, flush_time) = (pods.count(), config.flush_time);
    tokio::time::sleep(flush_time).await;
    let (meter, written) = (Meter::start(&cluster.pids())?, pods.clone());
    let put = async move |api: &Api, turn| written.put(api, scattered(turn, keys)).await;
    closed_loop(&cluster.members(), CLIENTS, 0..requests, put).await?;
    tokio::time::sleep(flush_time).await;
    let put_us = meter.cost(&cluster.pids())?.cpu_us_per(requests as u64);

    let key = |turn| pods.objects.key(scattered(turn, keys));
    let get = |turn| RangeRequest { key: key(turn), ..Default::default() };
    let gets = (0..HOT_KEYS).map(get).collect();
    // Pages start in the first namespaces, so that each has nearly all keys left to count.
    let page = |namespace| RangeRequest {
        key: format!("{PREFIX}team-{namespace:02}/").into(),
        limit: PAGE_KEYS,
        ..prefix_range(PREFIX)
    };
    let pages = (0..HOT_PAGES).map(page).collect();
    let get_us = read_cached(cluster, gets, CLIENTS, requests).await?;
    let page_us = read_cached(cluster, pages, 1, requests.div_ceil(100)).await?;
    Ok(Costs { cpu_us: [put_us, get_us, page_us], anonymous_bytes: anonymous_bytes(cluster)? })
}

/// Sends each of `reads` once, then `count` of them in turn. Returns the CPU time of one of those,
/// in microseconds.
async fn read_cached(
    cluster: &Cluster,
    reads: Rc<[RangeRequest]>,
    clients: usize,
    count: usize,
) -> Result<f64> {
    let distinct = reads.len();
    let read = async move |api: &Api, turn: usize| {
        let request = &reads[turn % distinct];
        let response = api.range(request).await?;
        let (keys, count) = (response.kvs.len() as i64, response.count);
        ensure!(count > 0 && keys == count.min(PAGE_KEYS), "{request:?} returned {keys} keys");
        Ok(())
    };
    closed_loop(&[cluster.leader()], clients, 0..distinct, read.clone()).await?;
    let meter = Meter::start(&cluster.pids())?;
    closed_loop(&[cluster.leader()], clients, 0..count, read).await?;
    Ok(meter.cost(&cluster.pids())?.cpu_us_per(count as u64))
}

fn anonymous_bytes(cluster: &Cluster) -> Result<f64> {
    let pids = cluster.pids();
    Ok(usage::memory_of(&pids)?.anonymous * MIB / pids.len() as f64)
}

async fn join(sample: &mut Sample, cluster: &mut Cluster, pods: &Rc<Resource>) -> Result<()> {
    let needed = (cluster.database_bytes()? as f64 * JOIN_SPACE) as u64;
    let free = usage::free_bytes(cluster.directory())?;
    if free < needed {
        let (needed, free) = (needed >> 20, free >> 20);
        eprintln!("the new member is skipped: it needs {needed} MiB of disk, and {free} are free");
        return Ok(());
    }
    let traffic = Traffic::updates(cluster, pods, WRITES_PER_S_WHILE_JOINING);
    let (meter, old) = (Meter::start(&cluster.pids())?, cluster.members());
    let (new, latencies) = traffic.during(&old, cluster.add_member()).await?;
    sample.add(figure::NEW_MEMBER, meter.cost(&cluster.pids())?.elapsed.as_secs_f64());
    sample.add("new member: write p99, ms", latencies.writes.take().quantile_ms(0.99));
    let count = RangeRequest { count_only: true, ..prefix_range(PREFIX) };
    let found = Api::connect(cluster.members()[new]).await?.range(&count).await?.count;
    ensure!(found == pods.count() as i64, "the new member has {found} keys");
    Ok(())
}
