//! The `scale` workload: many small keys, written in random order, with history.
//!
//! It times the same requests on a baseline number of keys and at the full size. At the full size, it
//! also times a list, restarts, a compaction and a new member.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb::RangeRequest;

use crate::api_server::calls::{Listing, PAGE_KEYS};
use crate::api_server::objects::{Content, NAME_BYTES, Objects, namespace_of};
use crate::api_server::resource::{Batches, CLIENTS, Resource, scattered};
use crate::api_server::traffic::Traffic;
use crate::cluster::Cluster;
use crate::generator::closed_loop;
use crate::grpc::Api;
use crate::message::{get, prefix_range};
use crate::meter::{Cost, MIB, Meter, Sample};
use crate::options::Config;
use crate::{figure, usage};

pub const QUOTA_BYTES: u64 = 1 << 40;
const PREFIX: &str = "/k/";
/// The namespace that is listed, which has a hundredth of the keys.
const LISTED_PREFIX: &str = "/k/team-00/";
const VALUE_BYTES: usize = 32;
const BASELINE_KEYS: usize = 100_000;
/// One key in this many is updated after the load.
const UPDATED_EVERY: usize = 5;
/// The puts and the gets that are measured at each size.
const REQUESTS: usize = 20_000;
/// The keys that gets read. They fit any cache.
const HOT_KEYS: usize = 1_000;
/// How long a page or a list is repeated.
const REPEAT_TIME: Duration = Duration::from_secs(1);
const QUICK_REPEAT_TIME: Duration = Duration::from_millis(100);
const WRITES_PER_S: f64 = 500.0;

pub async fn run(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let count = (config.scale_keys as usize).max(2);
    let baseline_count = BASELINE_KEYS.min(count / 2);
    let keys = Resource::new(Objects::new(PREFIX, VALUE_BYTES..=VALUE_BYTES, Content::Random));
    let mut sample = Sample { requests: count as u64, ..Sample::default() };

    keys.load_to(baseline_count, &cluster.members(), Batches::LARGEST).await?;
    let requests = REQUESTS.min(baseline_count);
    let baseline_us = costs(cluster, config, &keys, requests).await?;
    let (baseline_bytes, added) = (anonymous_bytes(cluster)?, count - baseline_count);

    let meter = Meter::start(&cluster.pids())?;
    keys.load_to(count, &cluster.members(), Batches::LARGEST).await?;
    let load = meter.cost(&cluster.pids())?;
    sample.add("load, s", load.elapsed.as_secs_f64());
    sample.add("load: CPU per key, µs", load.cpu_us_per(added as u64));
    let bytes_per_key = (anonymous_bytes(cluster)? - baseline_bytes) / added as f64;
    sample.add(figure::INDEX_BYTES, bytes_per_key - (PREFIX.len() + NAME_BYTES) as f64);

    let (meter, updates) = (Meter::start(&cluster.pids())?, count.div_ceil(UPDATED_EVERY));
    keys.update_in_batches(updates, &cluster.members(), Batches::LARGEST).await?;
    let update_us = meter.cost(&cluster.pids())?.cpu_us_per(updates as u64);
    sample.add("history: CPU per updated key, µs", update_us);

    let full_us = costs(cluster, config, &keys, requests).await?;
    let names = [
        ["baseline: CPU per put, µs", "CPU per put, µs", figure::PUT_GROWTH],
        ["baseline: CPU per cached get, µs", "CPU per cached get, µs", figure::GET_GROWTH],
        ["baseline: CPU per cached page, µs", "CPU per cached page, µs", figure::PAGE_GROWTH],
    ];
    for ((names, few), many) in names.into_iter().zip(baseline_us).zip(full_us) {
        names.into_iter().zip([few, many, many / few]).for_each(|(name, it)| sample.add(name, it));
    }
    sample.add(figure::LIST_CPU, list(cluster, config, &keys).await?);
    sample.add_footprint(cluster)?;
    sample.add_restarts(cluster).await?;
    sample
        .add("anonymous memory of a member after a restart, MiB", anonymous_bytes(cluster)? / MIB);
    compact_and_join(&mut sample, cluster, &keys).await?;
    sample.failures.merge(keys.failures.take());
    Ok(sample)
}

/// The CPU time of a put of a random key, of a cached get and of a cached page, in microseconds.
async fn costs(
    cluster: &Cluster,
    config: &Config,
    keys: &Rc<Resource>,
    requests: usize,
) -> Result<[f64; 3]> {
    let (count, leader) = (keys.count(), [cluster.leader()]);
    tokio::time::sleep(config.flush_time).await;
    let (meter, written) = (Meter::start(&cluster.pids())?, keys.clone());
    // Counting down reaches keys that the updates before have not.
    let put = async move |api: &Api, turn| written.put(api, scattered(count - turn, count)).await;
    closed_loop(&cluster.members(), CLIENTS, 0..requests, put).await?;
    tokio::time::sleep(config.flush_time).await;
    let put_us = meter.cost(&cluster.pids())?.cpu_us_per(requests as u64);

    let read = keys.clone();
    let read = async move |api: &Api, turn| {
        let number = scattered(turn % HOT_KEYS, count);
        let response = api.range(&get(read.objects.key(number))).await?;
        read.check_row(number, &response, read.last_revision.get())
    };
    closed_loop(&leader, CLIENTS, 0..HOT_KEYS.min(requests), read.clone()).await?;
    let meter = Meter::start(&cluster.pids())?;
    closed_loop(&leader, CLIENTS, 0..requests, read).await?;
    let get_us = meter.cost(&cluster.pids())?.cpu_us_per(requests as u64);

    // The first page has all keys left to count.
    let api = cluster.connect().await?;
    let request = RangeRequest { limit: PAGE_KEYS, ..prefix_range(PREFIX) };
    let page = async || {
        let response = api.range(&request).await?;
        let found = [response.count, response.kvs.len() as i64];
        let expected = [count as i64, PAGE_KEYS.min(count as i64)];
        ensure!(found == expected, "a page has the count and the keys {found:?}");
        Ok(())
    };
    page().await?;
    let (cost, pages) = repeat(cluster, config, page).await?;
    Ok([put_us, get_us, cost.cpu_us_per(pages)])
}

/// Lists one namespace in pages. Returns the CPU time per key, in microseconds.
async fn list(cluster: &Cluster, config: &Config, keys: &Resource) -> Result<f64> {
    let listed = (0..keys.count()).filter(|&number| namespace_of(number) == 0).count();
    let payload_bytes = listed as u64 * keys.objects.payload_bytes(0);
    let listing = Listing { prefix: LISTED_PREFIX, keys: listed, payload_bytes };
    let api = cluster.connect().await?;
    let (cost, lists) =
        repeat(cluster, config, async || api.list_in_pages(listing, 0).await).await?;
    Ok(cost.cpu_us_per(lists * listed as u64))
}

/// Repeats a request for a fixed time, because the servers' speeds differ by orders of magnitude.
/// Returns the cost and the number of requests.
async fn repeat(
    cluster: &Cluster,
    config: &Config,
    request: impl AsyncFn() -> Result<()>,
) -> Result<(Cost, u64)> {
    let time = if config.is_quick { QUICK_REPEAT_TIME } else { REPEAT_TIME };
    let (meter, started_at, mut requests) = (Meter::start(&cluster.pids())?, Instant::now(), 0);
    while requests == 0 || started_at.elapsed() < time {
        request().await?;
        requests += 1;
    }
    Ok((meter.cost(&cluster.pids())?, requests))
}

fn anonymous_bytes(cluster: &Cluster) -> Result<f64> {
    let pids = cluster.pids();
    Ok(usage::memory_of(&pids)?.anonymous * MIB / pids.len() as f64)
}

/// Compacts the history, and then adds a member, while keys are updated.
async fn compact_and_join(
    sample: &mut Sample,
    cluster: &mut Cluster,
    keys: &Rc<Resource>,
) -> Result<()> {
    let (traffic, old) = (Traffic::updates(cluster, keys, WRITES_PER_S), cluster.members());
    let api = cluster.connect().await?;
    let (revision, meter) = (api.revision().await?, Meter::start(&cluster.pids())?);
    let ((), latencies) = traffic.during(&old, api.compact(revision)).await?;
    let cost = meter.cost(&cluster.pids())?;
    api.check_compacted(revision).await?;
    sample.add("compaction, s", cost.elapsed.as_secs_f64());
    sample.add("compaction: CPU, s", cost.cpu.as_secs_f64());
    sample.add("compaction: write p99, ms", latencies.writes.take().quantile_ms(0.99));

    let meter = Meter::start(&cluster.pids())?;
    let (new, latencies) = traffic.during(&old, cluster.add_member()).await?;
    let cost = meter.cost(&cluster.pids())?;
    sample.add(figure::NEW_MEMBER, cost.elapsed.as_secs_f64());
    sample.add("new member: CPU, s", cost.cpu.as_secs_f64());
    sample.add("new member: write p99, ms", latencies.writes.take().quantile_ms(0.99));
    keys.check_on(&Api::connect(cluster.members()[new]).await?, keys.last_revision.get()).await
}
