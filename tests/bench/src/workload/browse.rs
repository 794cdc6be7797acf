//! The `browse` workload: the requests of the web console on many keys, and what an open console
//! does to the latency of writes.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::instar::v1 as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::{Batches, Resource};
use crate::api_server::traffic::Traffic;
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::in_background;
use crate::grpc::{Api, Endpoint};
use crate::meter::{Histogram, Meter, Sample, ms};
use crate::options::Config;

const LEVEL: &str = "/instar.v1.Browse/Level";
const SEARCH: &str = "/instar.v1.Browse/Search";
const CLUSTER_STATUS: &str = "/instar.v1.Cluster/Status";

const PREFIX: &str = "/registry/pods/";
const VALUE_BYTES: usize = 256;
const LARGE_PREFIX: &str = "/large/";
const LARGE_VALUE_BYTES: usize = 1_000_000;
const LARGE_VALUES: usize = 100;
const QUICK_LARGE_VALUES: usize = 2;
/// No key contains it. As a separator, it makes every key a direct child.
const ABSENT: &str = "Absent text";
/// Each kind of level: its figure, prefix and separator.
const LEVELS: [(&str, &str, &str); 5] = [
    ("level at the root, ms", "/", "/"),
    ("level with 100 prefixes, ms", PREFIX, "/"),
    ("level within one of them, ms", "/registry/pods/team-50/", "/"),
    ("level with all keys as children, ms", PREFIX, ABSENT),
    ("level with 1 MB values, ms", LARGE_PREFIX, ABSENT),
];
/// How often each level is requested. The slowest counts.
const REPEATS: usize = 5;
const WRITES_PER_S: f64 = 1_000.0;
const QUICK_WRITES_PER_S: f64 = 100.0;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TIME: Duration = Duration::from_secs(20);

pub async fn run(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let resource =
        |prefix, bytes| Resource::new(Objects::new(prefix, bytes..=bytes, Content::Random));
    let pods = resource(PREFIX, VALUE_BYTES);
    pods.load_to(config.keys as usize, &cluster.members(), Batches::LARGEST).await?;
    let (address, time) = (cluster.leader(), config.steady.unwrap_or(TIME));
    let (api, large) = (Api::connect(address).await?, resource(LARGE_PREFIX, LARGE_VALUE_BYTES));
    for number in 0..if config.is_quick { QUICK_LARGE_VALUES } else { LARGE_VALUES } {
        large.put(&api, number).await?;
    }
    tokio::time::sleep(config.flush_time).await;

    let rate = if config.is_quick { QUICK_WRITES_PER_S } else { WRITES_PER_S };
    let idle = async {
        tokio::time::sleep(time).await;
        Ok(())
    };
    let ((), quiet) = with_writes(cluster, &pods, rate, idle).await?;
    let open = in_background(address, async move |api| console(&api, address, time).await);
    let (slowest_without_search, polled) = with_writes(cluster, &pods, rate, open).await?;
    let meter = Meter::start(&cluster.pids())?;
    let searching = in_background(address, async move |api| {
        tokio::select! {
            result = console(&api, address, time) => result,
            failed = search_forever(&api) => failed,
        }
    });
    let (slowest_during_writes, busy) = with_writes(cluster, &pods, rate, searching).await?;
    let mut sample = meter.cost(&cluster.pids())?.sample(&busy);

    let mut slowest = slowest_during_writes.max(slowest_without_search);
    for (name, prefix, separator) in LEVELS {
        let mut longest = Duration::ZERO;
        for _ in 0..REPEATS {
            longest = longest.max(level(&api, prefix, separator).await?);
        }
        slowest = slowest.max(longest);
        sample.add(name, ms(longest));
    }
    sample.add("slowest level during writes and a search, ms", ms(slowest_during_writes));
    sample.add(figure::SLOWEST_LEVEL, ms(slowest));
    sample.add(figure::FIRST_MATCH, ms(search(&api, "APP-AB", 1).await?.1));
    let (keys, took) = search(&api, ABSENT, 0).await?;
    ensure!(keys == pods.count() as u64, "a search read {keys} keys");
    sample.add("search of all keys, ms", ms(took));
    sample.add("write p50, ms", quiet.quantile_ms(0.5));
    sample.add("write p50 with a console, ms", polled.quantile_ms(0.5));
    sample.add("write p50 during a search, ms", busy.quantile_ms(0.5));
    sample.add("write p99, ms", quiet.quantile_ms(0.99));
    sample.add("write p99 with a console, ms", polled.quantile_ms(0.99));
    sample.add("write p99 during a search, ms", busy.quantile_ms(0.99));
    sample.add_footprint(cluster)?;
    sample.failures.merge(pods.failures.take());
    Ok(sample)
}

/// Updates keys until `work` has finished. Also returns the latencies of those writes.
async fn with_writes<T>(
    cluster: &Cluster,
    pods: &Rc<Resource>,
    writes_per_s: f64,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, Histogram)> {
    let traffic = Traffic::updates(cluster, pods, writes_per_s);
    let (result, latencies) = traffic.during(&cluster.members(), work).await?;
    Ok((result, latencies.writes.take()))
}

/// Polls as a console does, and opens one level each time. Returns the time of the slowest level.
async fn console(api: &Api, address: Endpoint, time: Duration) -> Result<Duration> {
    let (started_at, mut slowest) = (Instant::now(), Duration::ZERO);
    let (mut ticks, mut turn) = (tokio::time::interval(POLL_INTERVAL), 0);
    while started_at.elapsed() < time {
        ticks.tick().await;
        api.call::<pb::ClusterStatus>(CLUSTER_STATUS, &pb::ClusterStatusRequest {}).await?;
        scrape(address.socket).await?;
        let (_, prefix, separator) = LEVELS[turn % LEVELS.len()];
        slowest = slowest.max(level(api, prefix, separator).await?);
        turn += 1;
    }
    Ok(slowest)
}

async fn search_forever<T>(api: &Api) -> Result<T> {
    loop {
        search(api, ABSENT, 0).await?;
    }
}

async fn scrape(address: SocketAddr) -> Result<()> {
    let mut response = String::new();
    let get = async {
        let mut stream = TcpStream::connect(address).await?;
        let head = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        stream.read_to_string(&mut response).await
    };
    get.await.context("cannot read /metrics")?;
    ensure!(response.contains("instar_request_duration_seconds_bucket"), "/metrics is incomplete");
    Ok(())
}

/// Returns the time of a level's first page.
async fn level(api: &Api, prefix: &'static str, separator: &'static str) -> Result<Duration> {
    let (prefix, separator) = (prefix.into(), separator.into());
    let (request, started_at) =
        (pb::LevelRequest { prefix, separator, ..Default::default() }, Instant::now());
    let page: pb::LevelResponse = api.call(LEVEL, &request).await?;
    let listed: u64 = page.entries.iter().map(|entry| entry.keys).sum();
    let is_right = listed <= page.keys && (listed == page.keys) == page.next.is_empty();
    ensure!(is_right, "{request:?} lists {listed} of {} keys", page.keys);
    Ok(started_at.elapsed())
}

/// Searches the pods until `limit` matches. Returns the number of keys searched, and the time.
async fn search(api: &Api, text: &'static str, limit: u32) -> Result<(u64, Duration)> {
    let (prefix, text) = (PREFIX.into(), text.into());
    let request =
        pb::SearchRequest { prefix, text, ignore_case: true, limit, ..Default::default() };
    let (started_at, mut keys, mut matches) = (Instant::now(), 0, 0);
    let mut stream = api.open(SEARCH, &request).await?;
    while let Some(response) = stream.next_or_end::<pb::SearchResponse>().await? {
        (keys, matches) = (response.searched_keys, matches + response.matches.len());
    }
    ensure!(matches == limit as usize, "{request:?} has {matches} matches");
    Ok((keys, started_at.elapsed()))
}
