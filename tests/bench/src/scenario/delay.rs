//! The `delay` workload, after etcd's `TestWatchDelayForEvent`: one connection carries a watch, the
//! puts that it observes, and clients that read the whole store again and again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::task::JoinSet;

use super::api::{Api, decode, joined, prefix_range};
use super::figure;
use super::meter::{MIB, Meter, quantile_ms};
use super::objects::{Content, Objects};
use super::resource::Resource;
use super::watcher::open_watch;
use crate::cluster::Cluster;
use crate::error::BenchError;
use crate::grpc;
use crate::histogram::Histogram;
use crate::measure::{RunConfig, Sample};

const KEYS: usize = 100;
const VALUE_BYTES: usize = 50_000;
const LISTERS: usize = 10;
const WATCHED_KEY: &str = "/watched";
const PUT_INTERVAL: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_millis(150);
const TIME: Duration = Duration::from_secs(5);

pub async fn run(cluster: &mut Cluster, config: &RunConfig) -> Result<Sample, BenchError> {
    let objects = Objects::new("/registry/pods/", VALUE_BYTES..=VALUE_BYTES, Content::Random);
    let resource = Resource::new(objects);
    resource.grow_to(KEYS, &cluster.members()).await?;
    let api = Api::connect(cluster.leader()).await?;
    let (meter, listed_bytes) = (Meter::start(cluster)?, Rc::new(Cell::new(0)));
    let mut listers = JoinSet::new();
    for _ in 0..LISTERS {
        listers.spawn_local(list(api.clone(), resource.clone(), listed_bytes.clone()));
    }
    let (delays, delayed) = tokio::select! {
        result = put_and_watch(&api, config.steady.unwrap_or(TIME)) => result?,
        Some(ended) = listers.join_next() => return joined(ended),
    };
    let cost = meter.cost(cluster)?;
    let mut sample = cost.sample(&delays);
    sample.add("events", delays.count() as f64);
    sample.add(figure::DELAYED, delayed as f64);
    sample.add("delay p50, ms", quantile_ms(&delays, 0.5));
    sample.add("longest delay, ms", quantile_ms(&delays, 1.0));
    sample.add("lists, MiB per s", listed_bytes.get() as f64 / MIB / cost.elapsed.as_secs_f64());
    Ok(sample)
}

/// Returns only errors.
async fn list(
    api: Api,
    resource: Rc<Resource>,
    listed_bytes: Rc<Cell<u64>>,
) -> Result<Sample, BenchError> {
    loop {
        let bytes = api.range_bytes(&prefix_range(resource.objects.prefix)).await?;
        if bytes < resource.live_bytes.get() {
            return Err(BenchError::Load(format!("a list has only {bytes} bytes")));
        }
        listed_bytes.set(listed_bytes.get() + bytes);
    }
}

/// Returns the times from sending a put until its event, and how many exceeded `DELAY_MAX`.
async fn put_and_watch(api: &Api, time: Duration) -> Result<(Histogram, u64), BenchError> {
    let create = pb::WatchCreateRequest { key: WATCHED_KEY.into(), ..Default::default() };
    let mut stream = open_watch(api, RequestUnion::CreateRequest(create)).await?;
    let put = pb::PutRequest { key: WATCHED_KEY.into(), ..Default::default() };
    let (mut delays, mut delayed, started_at) = (Histogram::default(), 0, Instant::now());
    while delays.count() == 0 || started_at.elapsed() < time {
        tokio::time::sleep(PUT_INTERVAL).await;
        let sent_at = Instant::now();
        let event = async { Ok((decode(stream.next().await?)?, sent_at.elapsed())) };
        let (done, (response, delay)): (pb::PutResponse, (pb::WatchResponse, _)) =
            tokio::try_join!(api.call(grpc::PUT, &put), event)?;
        let revisions = response.events.iter().flat_map(|it| &it.kv).map(|row| row.mod_revision);
        if !revisions.eq(done.header.map(|header| header.revision)) {
            return Err(BenchError::Load(format!("a put has the wrong event: {response:?}")));
        }
        delays.record(delay.as_nanos() as u64);
        delayed += u64::from(delay > DELAY_MAX);
    }
    Ok((delays, delayed))
}
