//! The `watch` workloads. Each watcher has one watch on its own stream, and requires consecutive
//! versions of its key, so a lost or duplicate event fails the run.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::THOUSAND;
use super::calls::{self, Action, Target, UNWATCHED};
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{Client, Group, Load, Phase, open_loop};
use crate::grpc::{self, Stream, framed};
use crate::message::{self, VALUE, key};
use crate::meter::{Sample, now_ns};
use crate::options::Config;

/// The clients that put while watchers catch up.
const PUTTERS: Group = Group(16, 1);
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after the run a watcher may take to receive its key's last put.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Measures events. Watchers are spread evenly over `keys` keys, which are put at a fixed rate, so
/// that both servers deliver the same number.
pub async fn live(
    cluster: &Cluster,
    config: &Config,
    group: Group,
    keys: u64,
    puts_per_s: u64,
) -> Result<Sample> {
    let mut load = Load::new(cluster);
    let clients = load.connect(&cluster.members(), group).await?;
    let opening: JoinSet<_> = clients.into_iter().map(|it| Watch::open(it, keys, 0)).collect();
    for watch in timeout(OPEN_TIMEOUT, opening.join_all()).await.context("cannot create watches")? {
        let mut watch = watch?;
        load.spawn_endless(async move { watch.until(i64::MAX, true).await });
    }
    add_puts_at_rate(&mut load, cluster, config, keys, puts_per_s).await?;
    let outcome = load.timed(config, |it| &it.deliveries).await?;
    outcome.sample(&outcome.recorded.deliveries)
}

/// Measures puts, first alone and then while watchers catch up from the first revision. Throughput
/// and cost are those of the puts during the catch-up. Latencies are the watchers'.
pub async fn catch_up(cluster: &Cluster, config: &Config) -> Result<Sample> {
    let keys = THOUSAND.clients();
    let events = config.revisions.div_ceil(keys);
    calls::set_up(cluster, Action::Update { first: 0, keys }, events * keys).await?;
    let alone = calls::timed(cluster, config, UNWATCHED, PUTTERS, Target::All).await?;
    let mut load = Load::new(cluster);
    calls::add_callers(&mut load, &cluster.members(), PUTTERS, UNWATCHED).await?;
    for client in load.connect(&cluster.members(), THOUSAND).await? {
        let shared = client.shared.clone();
        load.spawn(async move {
            shared.reached(Phase::Measure).await;
            let started_ns = now_ns();
            Watch::open(client, keys, 1).await?.until(events as i64, false).await?;
            // Record even after the window, or the slowest watchers would be omitted.
            shared.recorder().deliveries.record_since(started_ns);
            Ok(())
        });
    }
    let during = load.timed(config, |it| &it.calls).await?;
    let mut sample = during.sample(&during.recorded.calls)?;
    sample.set_latencies(&during.recorded.deliveries);
    if let (Some(rate), Some(before)) = (sample.get(figure::RATE), alone.get(figure::RATE)) {
        sample.add(figure::PUTS_KEPT, rate / before);
    }
    Ok(sample)
}

/// Adds a client of the leader that puts `keys` keys round-robin. A value starts with its due time.
pub async fn add_puts_at_rate(
    load: &mut Load,
    cluster: &Cluster,
    config: &Config,
    keys: u64,
    puts_per_s: u64,
) -> Result<()> {
    let put = move |number: u64, due_ns: u64| {
        (key(number % keys), [&due_ns.to_be_bytes(), &VALUE[size_of::<u64>()..]].concat())
    };
    add_custom_puts(load, cluster, config, puts_per_s, put).await
}

/// The same for any keys and values. `key_value` gets the number of a put and its due time.
pub async fn add_custom_puts(
    load: &mut Load,
    cluster: &Cluster,
    config: &Config,
    puts_per_s: u64,
    key_value: impl Fn(u64, u64) -> (Bytes, Vec<u8>) + Copy + 'static,
) -> Result<()> {
    let may_skip = config.is_quick || config.is_host_busy;
    for client in load.connect(&[cluster.leader()], Group::ONE).await? {
        let (shared, method, mut sent) = (client.shared.clone(), client.api.method(grpc::PUT)?, 0);
        let put = move |due_ns: u64| {
            let (key, value) = key_value(sent, due_ns);
            let request = framed(&message::put(key, value));
            let (client, mut method) = (client.clone(), method.clone());
            sent += 1;
            async move {
                if !client.must_wait() && client.tolerate(method.call(request).await)?.is_some() {
                    client.record_response(due_ns);
                }
                Ok(())
            }
        };
        let stopped = async move {
            shared.reached(Phase::Stop).await;
            Ok(())
        };
        load.spawn_local(open_loop(puts_per_s as f64, may_skip, put, stopped));
    }
    Ok(())
}

/// A watch on one key, starting before the key's first put.
pub struct Watch {
    client: Client,
    key: u64,
    stream: Stream,
    version: i64,
}

impl Watch {
    /// Watches the client's one of `keys` keys. A `start_revision` of 0 is the next revision.
    pub async fn open(client: Client, keys: u64, start_revision: i64) -> Result<Self> {
        let number = client.number % keys;
        let create = WatchCreateRequest { key: key(number), start_revision, ..Default::default() };
        let stream = message::open_watch(&client.api, create).await?;
        Ok(Self { client, key: number, stream, version: 0 })
    }

    /// Receives events up to a version. With `is_timed`, it records their delays.
    async fn until(&mut self, version: i64, is_timed: bool) -> Result<()> {
        while self.version < version {
            for due_ns in accept(&mut self.version, self.stream.next().await?) {
                let due_ns = due_ns?;
                if is_timed {
                    self.client.record_delivery(due_ns);
                }
            }
        }
        Ok(())
    }

    /// Watches until the load stops, then until the key's last put has been delivered.
    pub async fn follow_to_the_end(mut self) -> Result<()> {
        let shared = self.client.shared.clone();
        tokio::select! {
            () = shared.reached(Phase::Stop) => {}
            failed = self.until(i64::MAX, true) => failed?,
        }
        let read = self.client.api.range(&message::get(key(self.key))).await?;
        let version = read.kvs.first().map_or(0, |row| row.version);
        let rest = timeout(DELIVERY_TIMEOUT, self.until(version, false));
        rest.await.with_context(|| format!("a watch did not receive all {version} puts"))?
    }
}

/// Checks that a response continues after `version`, and yields the due time of each event's put.
fn accept(version: &mut i64, response: WatchResponse) -> impl Iterator<Item = Result<u64>> {
    let cancelled = response.canceled.then(|| Err(anyhow::anyhow!("a watch was cancelled")));
    cancelled.into_iter().chain(response.events.into_iter().map(move |event| {
        let row = event.kv.unwrap_or_default();
        *version += 1;
        ensure!(row.version == *version, "a watch got version {}, not {version}", row.version);
        Ok(u64::from_be_bytes(*row.value.first_chunk().context("an event has a short value")?))
    }))
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::{Event, KeyValue};

    use super::*;

    #[test]
    fn consecutive_puts_are_accepted_and_other_responses_rejected() {
        let puts = |versions: &[i64], value: &'static [u8]| {
            let row = |&version| KeyValue { version, value: value.into(), ..Default::default() };
            let event = |row| Event { kv: Some(row), ..Default::default() };
            let events = versions.iter().map(row).map(event).collect();
            WatchResponse { events, ..Default::default() }
        };
        let read = |response| accept(&mut 1, response).collect::<Result<Vec<_>>>().ok();
        let value = b"\0\0\0\0\0\0\0\x05 and more";
        assert_eq!(read(puts(&[2, 3], value)), Some(vec![5, 5]));
        assert_eq!(read(puts(&[2, 2], value)), None);
        assert_eq!(read(puts(&[3], value)), None);
        assert_eq!(read(puts(&[2], b"")), None);
        assert_eq!(read(WatchResponse { canceled: true, ..Default::default() }), None);
    }
}
