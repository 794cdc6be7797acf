//! The `kubernetes` workloads: the traffic of a Kubernetes 1.38 control plane, with a rollout, a backup and the
//! replacement of a member while it goes on.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::api_server::calls::Listing;
use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::{CLIENTS, Leases, Resource, scattered};
use crate::api_server::traffic::{Flow, Traffic, Watches};
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{closed_loop, in_background};
use crate::grpc::{Api, Endpoint};
use crate::meter::{DiskMeter, MIB, Meter, Sample, ms, now_ns};
use crate::options::Config;

/// The cluster size to which the rates in `KINDS` apply.
const MIX_NODES: f64 = 25_000.0;
/// `--quick` divides the number of objects by this, and keeps the rates.
const QUICK_DIVISOR: usize = 50;
const STEADY_TIME: Duration = Duration::from_secs(20);
/// An assumption, because the rate of GETs depends on the controllers that a cluster runs.
const GETS_PER_S_PER_100_NODES: usize = 6;
/// The measured cycles of `history-cycles`, and the seconds of writes in each.
const CYCLES: usize = 3;
const CYCLE_S: f64 = 300.0;
const CYCLE_CLIENTS: usize = 8;
/// The seconds of the mix at `MIX_NODES` that are written before the steady phase: about 20,000 writes. The
/// Raft log then reuses its segments, as in a cluster that has run for a while, instead of zeroing new ones.
const WRAP_LOG_S: f64 = 7.5;
/// The updates of a new pod: its binding to a node, and its status until it is ready. Each has an event.
const ROLLOUT_UPDATES: usize = 3;

struct Kind {
    prefix: &'static str,
    value_bytes: usize,
    per_node: f64,
    writes_per_s: f64,
    /// Events are never updated, and expire with leases.
    is_event: bool,
}

const fn kind(prefix: &'static str, value_bytes: usize, per_node: f64, writes_per_s: f64) -> Kind {
    Kind { prefix, value_bytes, per_node, writes_per_s, is_event: false }
}

const KINDS: [Kind; 4] = [
    kind("/registry/pods/", 9_600, 30.0, 42.0),
    // By default a kubelet reports its status every five minutes, and renews its lease every 10 s.
    kind("/registry/minions/", 55_000, 1.0, MIX_NODES / 300.0),
    kind("/registry/leases/", 869, 1.0, MIX_NODES / 10.0),
    // The events of one hour, which is their TTL.
    Kind { is_event: true, ..kind("/registry/events/", 1_000, 3.6, 25.0) },
];
const PODS: usize = 0;
const NODES: usize = 1;
const EVENTS: usize = 3;

pub async fn run(
    cluster: &mut Cluster,
    config: &Config,
    nodes: usize,
    content: Content,
    leases: Leases,
) -> Result<Sample> {
    let stored_nodes = if config.is_quick { nodes.div_ceil(QUICK_DIVISOR) } else { nodes };
    let (meter, mut flows) = (Meter::start(&cluster.pids())?, Vec::new());
    for kind in &KINDS {
        let resource = load(cluster, kind, stored_nodes, content, leases).await?;
        let flow = if kind.is_event { Flow::creates } else { Flow::updates };
        flows.push(flow(&resource, kind.writes_per_s * nodes as f64 / MIX_NODES));
    }
    let loading = meter.cost(&cluster.pids())?;
    if !cluster.is_host_busy {
        let resources = Vec::from_iter(flows.iter().map(|flow| flow.resource.clone()));
        write_mix(cluster, &resources, WRAP_LOG_S, 0).await?;
        let api = cluster.connect().await?;
        // The steady phase may compact the current revision.
        api.compact(api.revision().await? - 1).await?;
        tokio::time::sleep(config.flush_time).await;
    }
    let watches = Watches::ForGets(GETS_PER_S_PER_100_NODES * nodes / 100);
    let traffic = Traffic { flows, watches, may_skip: cluster.is_host_busy };
    tokio::time::sleep(config.warm_up).await;
    cluster.wait_until_ready().await?;

    let mut sample = steady(cluster, &traffic, config.steady.unwrap_or(STEADY_TIME)).await?;
    sample.add_footprint(cluster)?;
    let payload: u64 = traffic.flows.iter().map(|flow| flow.resource.live_bytes.get()).sum();
    sample.add(figure::SIZE, cluster.database_bytes()? as f64 / payload as f64);
    sample.add("initial load, s", loading.elapsed.as_secs_f64());
    sample.add("initial load: CPU, s", loading.cpu.as_secs_f64());
    roll_out(&mut sample, cluster, &traffic, stored_nodes).await?;
    back_up(&mut sample, cluster, &traffic).await?;
    replace_member(&mut sample, cluster, &traffic).await?;
    sample.add_restarts(cluster).await?;
    traffic.flows.iter().for_each(|flow| sample.failures.merge(flow.resource.failures.take()));
    Ok(sample)
}

/// Writes five minutes of the mix as fast as the cluster takes it, and compacts the five minutes before
/// those, as an API server does. The first cycle has nothing to remove, and is not measured.
pub async fn cycles(cluster: &mut Cluster, config: &Config, nodes: usize) -> Result<Sample> {
    let nodes = if config.is_quick { nodes.div_ceil(QUICK_DIVISOR) } else { nodes };
    let mut resources = Vec::new();
    for kind in &KINDS {
        resources.push(load(cluster, kind, nodes, Content::Realistic, Leases::Shared).await?);
    }
    let api = cluster.connect().await?;
    let put_bytes = || resources.iter().map(|it| it.put_bytes.get()).sum::<u64>();
    let (mut start, mut writes, mut compacting) = (None, 0, Duration::ZERO);
    let mut compaction_disk = 0.0;
    for cycle in 0..=CYCLES {
        if cycle == 1 {
            start = Some((DiskMeter::start(cluster)?, Meter::start(&cluster.pids())?, put_bytes()));
            (writes, compacting, compaction_disk) = (0, Duration::ZERO, 0.0);
        }
        let (revision, bytes_before) = (api.revision().await?, put_bytes());
        writes += write_mix(cluster, &resources, CYCLE_S * nodes as f64 / MIX_NODES, cycle).await?;
        tokio::time::sleep(config.flush_time).await;
        let (disk, began) = (DiskMeter::start(cluster)?, Instant::now());
        api.compact(revision).await?;
        compacting += began.elapsed();
        tokio::time::sleep(config.flush_time).await;
        compaction_disk += disk.per_byte(cluster, put_bytes() - bytes_before)?;
    }
    let (disk, meter, bytes_before) = start.context("there is no measured cycle")?;
    let mut sample = Sample { requests: writes, ..Sample::default() };
    sample.add(figure::UPDATE_CPU, meter.cost(&cluster.pids())?.cpu_us_per(writes));
    sample.add(figure::UPDATE_DISK, disk.per_byte(cluster, put_bytes() - bytes_before)?);
    sample.add("a compaction: time, s", compacting.as_secs_f64() / CYCLES as f64);
    sample.add("a compaction: disk bytes per byte put", compaction_disk / CYCLES as f64);
    sample.add_footprint(cluster)?;
    resources.iter().for_each(|resource| sample.failures.merge(resource.failures.take()));
    Ok(sample)
}

/// Writes what `MIX_NODES` nodes write in some seconds, as fast as the cluster takes it. Each cycle continues
/// with the objects after those of the last. Returns the number of writes.
async fn write_mix(
    cluster: &Cluster,
    resources: &[Rc<Resource>],
    seconds: f64,
    cycle: usize,
) -> Result<u64> {
    let mut writes = 0;
    for (kind, resource) in KINDS.iter().zip(resources) {
        let count = (kind.writes_per_s * seconds) as usize;
        writes += count as u64;
        if kind.is_event {
            resource.grow_to(resource.count() + count, &cluster.members()).await?;
            continue;
        }
        let resource = resource.clone();
        let update = async move |api: &Api, turn| {
            resource.write(api, scattered(turn, resource.count()), now_ns()).await
        };
        let turns = cycle * count..(cycle + 1) * count;
        closed_loop(&cluster.members(), CYCLE_CLIENTS, turns, update).await?;
    }
    Ok(writes)
}

async fn load(
    cluster: &Cluster,
    kind: &Kind,
    nodes: usize,
    content: Content,
    leases: Leases,
) -> Result<Rc<Resource>> {
    // The mix gives mean sizes.
    let sizes = kind.value_bytes * 3 / 4..=kind.value_bytes * 5 / 4;
    let resource = Resource::new(Objects::new(kind.prefix, sizes, content));
    let count = (kind.per_node * nodes as f64) as usize;
    if kind.is_event {
        resource.use_leases(&cluster.connect().await?, leases, count).await?;
    }
    resource.grow_to(count, &cluster.members()).await?;
    Ok(resource)
}

async fn steady(cluster: &Cluster, traffic: &Traffic, time: Duration) -> Result<Sample> {
    let listed = [PODS, NODES].map(|flow| traffic.flows[flow].resource.listing());
    let (disk, put_before) = (DiskMeter::start(cluster)?, traffic.put_bytes());
    let (meter, chores) =
        (Meter::start(&cluster.pids())?, list_and_compact(cluster.leader(), listed, time));
    let ([paged, streamed], latencies) = traffic.during(&cluster.members(), chores).await?;
    let cost = meter.cost(&cluster.pids())?;
    let (writes, events) = (latencies.writes.take(), latencies.events.take());
    let mut sample = cost.sample(&writes);
    sample.add("writes per s", cost.per_s(writes.count()));
    sample.add(figure::STEADY_CPU, ms(cost.cpu) / cost.elapsed.as_secs_f64());
    sample.add(figure::WRITE_P50, writes.quantile_ms(0.5));
    sample.add("write p99, ms", writes.quantile_ms(0.99));
    sample.add("write p99.9, ms", writes.quantile_ms(0.999));
    sample.add(figure::EVENT_P50, events.quantile_ms(0.5));
    sample.add("put to event p99, ms", events.quantile_ms(0.99));
    let (reads, gets) = (latencies.revision_reads.take(), latencies.gets.take());
    sample.add("GETs per s", cost.per_s(gets.count()));
    sample.add("GET p50, ms", gets.quantile_ms(0.5));
    sample.add("GET p99, ms", gets.quantile_ms(0.99));
    sample.add("GET's read of the revision p50, ms", reads.quantile_ms(0.5));
    sample.add("GET's read of the revision p99, ms", reads.quantile_ms(0.99));
    sample.add("list in pages, ms", ms(paged));
    sample.add(figure::STREAMED_LIST, ms(streamed));
    sample
        .add("disk bytes per byte put", disk.per_byte(cluster, traffic.put_bytes() - put_before)?);
    Ok(sample)
}

/// Two rounds in `time`. Each lists at a past revision and then compacts that revision. The first
/// lists in pages and the second by RangeStream. Returns how long the lists took.
async fn list_and_compact(
    member: Endpoint,
    listed: [Listing; 2],
    time: Duration,
) -> Result<[Duration; 2]> {
    let (api, started_at) = (Api::connect(member).await?, tokio::time::Instant::now());
    let eighth = |count: u32| tokio::time::sleep_until(started_at + time * count / 8);
    let (mut times, mut compacted) = ([Duration::ZERO; 2], 0);
    for round in 0..2 {
        let revision = api.revision().await?;
        eighth(4 * round + 1).await;
        let listing_at = Instant::now();
        in_background(member, async move |api| {
            for listing in listed {
                match round {
                    0 => api.list_in_pages(listing, revision).await?,
                    _ => api.list_as_stream(listing, revision).await?,
                }
            }
            Ok(())
        })
        .await?;
        times[round as usize] = listing_at.elapsed();
        eighth(4 * round + 2).await;
        // A very short round may have had no write.
        if revision > compacted {
            api.compact(revision).await?;
            compacted = revision;
        }
        eighth(4 * round + 4).await;
    }
    Ok(times)
}

/// Replaces pods as fast as the cluster takes it. The latencies are those of the other traffic.
async fn roll_out(
    sample: &mut Sample,
    cluster: &Cluster,
    traffic: &Traffic,
    count: usize,
) -> Result<()> {
    let mut traffic = traffic.clone();
    traffic.flows[PODS].writes_per_s = 0.0;
    let (pods, events) = (traffic.flows[PODS].resource.clone(), traffic.flows[EVENTS].clone());
    let replace = async move |api: &Api, turn| {
        let pod = scattered(turn, pods.count());
        // The old pod is first marked as terminating.
        pods.write(api, pod, now_ns()).await?;
        pods.replace(api, pod).await?;
        for _ in 0..ROLLOUT_UPDATES {
            pods.write(api, pod, now_ns()).await?;
            events.resource.write(api, events.next_object(), now_ns()).await?;
        }
        Ok(())
    };
    let (members, meter) = (cluster.members(), Meter::start(&cluster.pids())?);
    let rollout = closed_loop(&members, CLIENTS, 0..count, replace);
    let ((), latencies) = traffic.during(&members, rollout).await?;
    let cost = meter.cost(&cluster.pids())?;
    sample.add("rollout, s", cost.elapsed.as_secs_f64());
    sample.add("rollout: CPU, s", cost.cpu.as_secs_f64());
    sample.add("rollout: other writes' p99, ms", latencies.writes.take().quantile_ms(0.99));
    Ok(())
}

async fn back_up(sample: &mut Sample, cluster: &Cluster, traffic: &Traffic) -> Result<()> {
    let meter = Meter::start(&cluster.pids())?;
    let backup = in_background(cluster.leader(), async |api| api.back_up(None).await);
    let (bytes, latencies) = traffic.during(&cluster.members(), backup).await?;
    let cost = meter.cost(&cluster.pids())?;
    sample.add("backup, MiB", bytes as f64 / MIB);
    sample.add("backup, s", cost.elapsed.as_secs_f64());
    sample.add("backup: CPU, s", cost.cpu.as_secs_f64());
    let writes = latencies.writes.take();
    sample.add("backup: writes", writes.count() as f64);
    sample.add("backup: write p50, ms", writes.quantile_ms(0.5));
    sample.add(figure::BACKUP_P99, writes.quantile_ms(0.99));
    Ok(())
}

/// Replaces a follower, whose API server has moved to another member. A single member has none, so
/// a second member joins and leaves again.
async fn replace_member(
    sample: &mut Sample,
    cluster: &mut Cluster,
    traffic: &Traffic,
) -> Result<()> {
    cluster.wait_until_ready().await?;
    let (old, mut staying) = (cluster.follower(), cluster.members());
    if let Some(old) = old {
        staying.remove(old);
    }
    let replace = async {
        if let Some(old) = old {
            cluster.remove_member(old).await?;
        }
        let meter = Meter::start(&cluster.pids())?;
        let new = cluster.add_member().await?;
        Ok((new, meter.cost(&cluster.pids())?))
    };
    let ((new, cost), latencies) = traffic.during(&staying, replace).await?;
    sample.add("member replacement, s", cost.elapsed.as_secs_f64());
    sample.add("member replacement: CPU, s", cost.cpu.as_secs_f64());
    sample.add("member replacement: write p99, ms", latencies.writes.take().quantile_ms(0.99));
    let api = Api::connect(cluster.members()[new]).await?;
    for flow in &traffic.flows {
        api.list_as_stream(flow.resource.listing(), api.revision().await?).await?;
    }
    if old.is_none() {
        cluster.remove_member(new).await?;
    }
    Ok(())
}
