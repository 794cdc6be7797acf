//! The `sites` workloads: the latencies of a layout of zones, and what replicas and their watchers
//! cost the voters.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tests::cluster::{ClusterSpec, Shape};
use tests::wait::until;

use crate::cluster::{Cluster, Setup};
use crate::figure;
use crate::generator::{Tasks, open_loop, supervise};
use crate::grpc::{self, Api, Endpoint, framed};
use crate::message::{VALUE, get, key, open_watch, put};
use crate::meter::{Meter, Sample, median_ms};
use crate::options::Config;

const ROUND_TRIP: Duration = Duration::from_millis(30);
/// Requests of each kind, one after another.
const REQUESTS: u64 = 40;
const NEAR: [&str; 3] =
    ["at the leader: put, ms", "at the leader: get, ms", "at the leader: serializable get, ms"];
const FAR: [&str; 3] = ["far site: put, ms", "far site: get, ms", "far site: serializable get, ms"];

/// Each stream has one watcher of each key, so each put causes an event on every stream.
const STREAMS: usize = 100;
const KEYS: u64 = 100;
const PUTS_PER_S: f64 = 200.0;
const PHASE_TIME: Duration = Duration::from_secs(5);

/// The first member leads, and the last is in another zone.
pub async fn layout(setup: &Setup<'_>, voters: &[&str], replicas: &[&str]) -> Result<Sample> {
    let mut cluster = setup.prepare_with(ClusterSpec::with_links)?;
    for (member, zone) in cluster.harness.members.iter_mut().zip(voters) {
        member.flags.push(format!("--zone={zone}"));
    }
    let measure = async |cluster: &mut Cluster| {
        cluster.connect().await?.call::<pb::PutResponse>(grpc::PUT, &put(key(0), "")).await?;
        let (harness, first) = (&cluster.harness, cluster.harness.id(0, 0).await?);
        harness.client(harness.leader().await?).move_leader(first).await?;
        for zone in replicas {
            cluster.add_replica(zone).await?;
        }
        let zones = [voters, replicas].concat();
        cluster.harness.shape_between(&zones, Shape::round_trip(ROUND_TRIP))?;
        let mut sample = Sample { requests: 6 * REQUESTS, ..Sample::default() };
        for (at, names) in [(0, NEAR), (zones.len() - 1, FAR)] {
            let medians = medians_ms(cluster.members()[at]).await?;
            names.into_iter().zip(medians).for_each(|(name, ms)| sample.add(name, ms));
        }
        Ok(sample)
    };
    cluster.run(measure).await
}

/// The median latencies of a put, a linearizable get and a serializable one.
async fn medians_ms(member: Endpoint) -> Result<[f64; 3]> {
    let (api, write, read) = (Api::connect(member).await?, put(key(0), &VALUE[..]), get(key(0)));
    let local_read = pb::RangeRequest { serializable: true, ..get(key(0)) };
    Ok([
        median_ms(REQUESTS, async || api.call::<pb::PutResponse>(grpc::PUT, &write).await).await?,
        median_ms(REQUESTS, async || api.range(&read).await).await?,
        median_ms(REQUESTS, async || api.range(&local_read).await).await?,
    ])
}

pub async fn watchers(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let (voters, time) = (cluster.pids(), config.steady.unwrap_or(PHASE_TIME));
    let (alone_us, _) = cpu_per_put(cluster, &voters, time).await?;
    for _ in 0..2 {
        cluster.add_replica("").await?;
    }
    let (idle_us, _) = cpu_per_put(cluster, &voters, time).await?;

    let (mut readers, events) = (Tasks::new(), Rc::new(Cell::new(0)));
    for api in Api::connect_all(&cluster.members()[voters.len()..], STREAMS).await? {
        let create = |number| pb::WatchCreateRequest { key: key(number), ..Default::default() };
        let (mut stream, events) = (open_watch(&api, create(0)).await?, events.clone());
        for number in 1..KEYS {
            let request_union = Some(RequestUnion::CreateRequest(create(number)));
            stream.send(framed(&pb::WatchRequest { request_union }))?;
        }
        for _ in 1..KEYS {
            stream.next::<pb::WatchResponse>().await?;
        }
        readers.spawn_local(async move {
            loop {
                let count = stream.next::<pb::WatchResponse>().await?.events.len() as u64;
                events.update(|events| events + count);
            }
        });
    }
    let watched = async {
        let (cpu_us, puts) = cpu_per_put(cluster, &voters, time).await?;
        until("all events arrive", async || Ok(events.get() == puts * STREAMS as u64)).await?;
        Ok((cpu_us, puts))
    };
    let (watched_us, requests) = supervise(&mut readers, watched).await?;
    let mut sample = Sample { requests, ..Sample::default() };
    sample.add("voters' CPU per put: no replicas, µs", alone_us);
    sample.add("voters' CPU per put: two replicas, µs", idle_us);
    sample.add("voters' CPU per put: with 10,000 watchers, µs", watched_us);
    sample.add(figure::WATCHERS_COST, watched_us / idle_us);
    Ok(sample)
}

/// Puts at a steady rate. Returns the voters' CPU time per put in microseconds, and the puts.
async fn cpu_per_put(cluster: &Cluster, voters: &[u32], time: Duration) -> Result<(f64, u64)> {
    let (api, meter, mut puts) = (cluster.connect().await?, Meter::start(voters)?, 0);
    let request = |_| {
        let (api, request) = (api.clone(), put(key(puts % KEYS), &VALUE[..]));
        puts += 1;
        async move { api.call::<pb::PutResponse>(grpc::PUT, &request).await.map(drop) }
    };
    let wait = async {
        tokio::time::sleep(time).await;
        Ok(())
    };
    open_loop(PUTS_PER_S, cluster.is_host_busy, request, wait).await?;
    Ok((meter.cost(voters)?.cpu_us_per(puts), puts))
}
