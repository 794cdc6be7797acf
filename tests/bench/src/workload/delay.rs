//! The `delay` workload, after etcd's `TestWatchDelayForEvent`: one connection carries a watch, the
//! puts that it observes, and clients that read the whole store again and again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;

use crate::api_server::objects::{Content, Objects};
use crate::api_server::resource::Resource;
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{Tasks, supervise};
use crate::grpc::{self, Api, framed};
use crate::message::{open_watch, prefix_range};
use crate::meter::{Histogram, MIB, Meter, Sample};
use crate::options::Config;

const KEYS: usize = 100;
const VALUE_BYTES: usize = 50_000;
const LISTERS: usize = 10;
const WATCHED_KEY: &str = "/watched";
const PUT_INTERVAL: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_millis(150);
const TIME: Duration = Duration::from_secs(5);

pub async fn run(cluster: &mut Cluster, config: &Config) -> Result<Sample> {
    let objects = Objects::new("/registry/pods/", VALUE_BYTES..=VALUE_BYTES, Content::Random);
    let resource = Resource::new(objects);
    resource.grow_to(KEYS, &cluster.members()).await?;
    let api = cluster.connect().await?;
    let (meter, listed_bytes) = (Meter::start(&cluster.pids())?, Rc::new(Cell::new(0)));
    let mut listers = Tasks::new();
    for _ in 0..LISTERS {
        listers.spawn_local(list(api.clone(), resource.clone(), listed_bytes.clone()));
    }
    let watching = put_and_watch(&api, config.steady.unwrap_or(TIME));
    let (delays, delayed) = supervise(&mut listers, watching).await?;
    let cost = meter.cost(&cluster.pids())?;
    let mut sample = cost.sample(&delays);
    sample.add("events", delays.count() as f64);
    sample.add(figure::DELAYED, delayed as f64);
    sample.add("delay p50, ms", delays.quantile_ms(0.5));
    sample.add("longest delay, ms", delays.quantile_ms(1.0));
    sample.add("lists, MiB per s", cost.per_s(listed_bytes.get()) / MIB);
    Ok(sample)
}

/// Returns only errors.
async fn list(api: Api, resource: Rc<Resource>, listed_bytes: Rc<Cell<u64>>) -> Result<()> {
    let (mut range, all) = (api.method(grpc::RANGE)?, prefix_range(resource.objects.prefix));
    loop {
        let bytes = range.call_and_discard(framed(&all)).await?;
        ensure!(bytes >= resource.live_bytes.get(), "a list has only {bytes} bytes");
        listed_bytes.set(listed_bytes.get() + bytes);
    }
}

/// Returns the times from sending a put until its event, and how many exceeded `DELAY_MAX`.
async fn put_and_watch(api: &Api, time: Duration) -> Result<(Histogram, u64)> {
    let create = pb::WatchCreateRequest { key: WATCHED_KEY.into(), ..Default::default() };
    let mut stream = open_watch(api, create).await?;
    let put = pb::PutRequest { key: WATCHED_KEY.into(), ..Default::default() };
    let (mut delays, mut delayed, started_at) = (Histogram::default(), 0, Instant::now());
    while delays.count() == 0 || started_at.elapsed() < time {
        tokio::time::sleep(PUT_INTERVAL).await;
        let sent_at = Instant::now();
        let event = async { Ok((stream.next().await?, sent_at.elapsed())) };
        let (done, (response, delay)): (pb::PutResponse, (pb::WatchResponse, _)) =
            tokio::try_join!(api.call(grpc::PUT, &put), event)?;
        let revisions = response.events.iter().flat_map(|it| &it.kv).map(|row| row.mod_revision);
        let is_right = revisions.eq(done.header.map(|header| header.revision));
        ensure!(is_right, "a put has the wrong event: {response:?}");
        delays.record(delay.as_nanos() as u64);
        delayed += u64::from(delay > DELAY_MAX);
    }
    Ok((delays, delayed))
}
