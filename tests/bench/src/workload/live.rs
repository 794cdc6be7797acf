//! The `live` workloads: live queries of the standard module `counter`. Each is compared with the same
//! server and module, but with ordinary watches or none.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tokio::time::timeout;

use super::calls::{self, Action, SETTLE_TIME, Target};
use super::module_setup::{self, COUNTER_KEY, COUNTER_PREFIX};
use super::modules::successful_runs;
use super::{HUNDRED, THOUSAND, watches};
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{Client, Group, Load};
use crate::grpc::{Stream, framed};
use crate::message;
use crate::meter::Sample;
use crate::options::Config;

const MOUNT: &str = "/rpc/counter/";
/// The live queries of `live-idle`.
const IDLE_QUERIES: u64 = 10_000;
const FIRST_RESULT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LiveLoad {
    /// The time from a put to its result at one watcher.
    Latency,
    /// The same at 1,000 watchers of one query.
    Fanout,
    /// The cost of puts that affect none of many live queries.
    Idle,
}

/// Without `is_live`, it measures what the workload is compared with.
pub async fn run(
    cluster: &Cluster,
    config: &Config,
    load: LiveLoad,
    is_live: bool,
) -> Result<Sample> {
    module_setup::install(&config.instarctl, cluster.leader(), ("counter", COUNTER_PREFIX), "")?;
    module_setup::mount(&config.instarctl, cluster.leader(), "counter", MOUNT)?;
    // An earlier release accepts the watch, and delivers nothing.
    let mut probe = message::open_watch(&cluster.connect().await?, query_of(COUNTER_KEY)).await?;
    let first = timeout(FIRST_RESULT_TIMEOUT, probe.next::<WatchResponse>()).await;
    first.context("the server has no live queries")??;
    drop(probe);
    match load {
        LiveLoad::Latency => deliveries(cluster, config, Group::ONE, 100, is_live).await,
        LiveLoad::Fanout => deliveries(cluster, config, THOUSAND, 20, is_live).await,
        LiveLoad::Idle => {
            let _stream = if is_live { Some(idle_queries(cluster).await?) } else { None };
            // Each query runs once more when it has been quiet for a second.
            tokio::time::sleep(2 * SETTLE_TIME).await;
            calls::timed(cluster, config, Action::Put, HUNDRED, Target::All).await
        }
    }
}

fn query_of(counter: &str) -> WatchCreateRequest {
    let key = format!(r#"{MOUNT}get?arg={{"key":"{counter}"}}"#).into();
    WatchCreateRequest { key, ..Default::default() }
}

/// Creates live queries of different counters on one stream, and reads their first results.
async fn idle_queries(cluster: &Cluster) -> Result<Stream> {
    let query = |number| query_of(&format!("{COUNTER_PREFIX}{number}"));
    let mut stream = message::open_watch(&cluster.connect().await?, query(0)).await?;
    for number in 1..=IDLE_QUERIES {
        loop {
            let response: WatchResponse = stream.next().await?;
            ensure!(!response.canceled, "a live query has ended: {}", response.cancel_reason);
            if !response.events.is_empty() {
                break;
            }
        }
        if number < IDLE_QUERIES {
            let request_union = Some(RequestUnion::CreateRequest(query(number)));
            stream.send(framed(&WatchRequest { request_union }))?;
        }
    }
    Ok(stream)
}

/// Sets a counter to the time at which each put is due, and measures when the watchers learn of it.
async fn deliveries(
    cluster: &Cluster,
    config: &Config,
    watchers: Group,
    puts_per_s: u64,
    is_live: bool,
) -> Result<Sample> {
    let mut load = Load::new(cluster);
    let ordinary = WatchCreateRequest { key: COUNTER_KEY.into(), ..Default::default() };
    let create = if is_live { query_of(COUNTER_KEY) } else { ordinary };
    for client in load.connect(&cluster.members(), watchers).await? {
        let stream = message::open_watch(&client.api, create.clone()).await?;
        load.spawn_endless(follow(client, stream));
    }
    let api = cluster.connect().await?;
    let (runs, revision) = (successful_runs(cluster, "counter").await?, api.revision().await?);
    let put = |_, due_ns: u64| (Bytes::from(COUNTER_KEY), due_ns.to_string().into_bytes());
    watches::add_custom_puts(&mut load, cluster, config, puts_per_s, put).await?;
    let outcome = load.timed(config, |it| &it.deliveries).await?;
    let mut sample = outcome.sample(&outcome.recorded.deliveries)?;
    if is_live {
        let runs = successful_runs(cluster, "counter").await? - runs;
        let changes = api.revision().await? - revision;
        sample.add(figure::EVALUATIONS, runs as f64 / changes as f64);
    }
    Ok(sample)
}

async fn follow(client: Client, mut stream: Stream) -> Result<()> {
    let mut last_ns = 0;
    loop {
        let response: WatchResponse = stream.next().await?;
        ensure!(!response.canceled, "a watch has ended: {}", response.cancel_reason);
        for event in response.events {
            // The value is the number, and the query's result is JSON around the number.
            let value = event.kv.unwrap_or_default().value;
            let digits = String::from_iter(
                value.iter().filter(|it| it.is_ascii_digit()).map(|it| char::from(*it)),
            );
            let due_ns: u64 =
                digits.parse().with_context(|| format!("a wrong result: {value:?}"))?;
            // Puts that overlap can be applied in either order. The first result is 0.
            if due_ns > last_ns {
                client.record_delivery(due_ns);
                last_ns = due_ns;
            }
        }
    }
}
