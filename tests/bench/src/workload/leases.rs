//! The `lease` workloads: keep-alives and expiry.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tokio::time::{MissedTickBehavior, sleep};

use super::THOUSAND;
use super::calls::{self, Action};
use crate::cluster::Cluster;
use crate::generator::{Client, Group, Load};
use crate::grpc::{self, Stream, framed};
use crate::meter::{Sample, now_ns};
use crate::options::Config;

const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
pub const LEASES: &str = "/etcdserverpb.Lease/LeaseLeases";

/// The TTL of leases that must not expire during a run.
pub const LONG_TTL_S: i64 = 3_600;
const SHORT_TTL_S: i64 = 3;
/// The TTL of leases that should expire is the longest that granting them all may take, plus a
/// margin.
const GRANTS_PER_S_MIN: u64 = 4_000;
const TTL_S_MIN: u64 = 5;
/// Listing the leases is infrequent, because it also loads the server.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
const TTL_INTERVAL: Duration = Duration::from_millis(200);

pub async fn keep_alive(cluster: &Cluster, config: &Config) -> Result<Sample> {
    let mut load = Load::new(cluster);
    add_keep_alives(&mut load, cluster, THOUSAND, LONG_TTL_S).await?;
    let outcome = load.timed(config, |it| &it.deliveries).await?;
    outcome.sample(&outcome.recorded.deliveries)
}

/// Adds clients that each keep a lease of their own alive, with one message in flight.
pub async fn add_keep_alives(
    load: &mut Load,
    cluster: &Cluster,
    group: Group,
    ttl_s: i64,
) -> Result<()> {
    calls::set_up(cluster, Action::Grant(ttl_s), group.clients()).await?;
    for client in load.connect(&cluster.members(), group).await? {
        let request = pb::LeaseKeepAliveRequest { id: client.number as i64 + 1 };
        let (mut stream, frame) =
            (client.api.open(grpc::KEEP_ALIVE, &request).await?, framed(&request));
        kept_alive(&mut stream).await?;
        load.spawn(async move {
            while !client.shared.is_stopped() {
                let started_ns = now_ns();
                stream.send(frame.clone())?;
                kept_alive(&mut stream).await?;
                client.record_delivery(started_ns);
            }
            Ok(())
        });
    }
    Ok(())
}

async fn kept_alive(stream: &mut Stream) -> Result<()> {
    let pb::LeaseKeepAliveResponse { ttl, .. } = stream.next().await?;
    ensure!(ttl > 0, "a keep-alive returned the TTL {ttl}");
    Ok(())
}

/// Measures from the moment that the first lease is due to expire until none is left.
pub async fn expiry(cluster: &Cluster, leases: u64) -> Result<Sample> {
    let (ttl_s, granting_at) = (TTL_S_MIN + leases / GRANTS_PER_S_MIN, Instant::now());
    calls::set_up(cluster, Action::Grant(ttl_s as i64), leases).await?;
    match Duration::from_secs(ttl_s).checked_sub(granting_at.elapsed()) {
        Some(due) => sleep(due).await,
        None => eprintln!("granting took over {ttl_s} s, so lease-expiry misses the first ones"),
    }
    let mut load = Load::new(cluster);
    for client in load.connect(&[cluster.leader()], Group::ONE).await? {
        load.spawn(await_expiry(client, leases as usize));
    }
    let outcome = load.counted(0).await?;
    outcome.sample(&outcome.recorded.deliveries)
}

/// Records, for each lease, when it was first seen to have expired.
async fn await_expiry(client: Client, mut left: usize) -> Result<()> {
    let (started_ns, mut due) = (now_ns(), tokio::time::interval(LIST_INTERVAL));
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while left > 0 {
        due.tick().await;
        let list = client.api.call(LEASES, &pb::LeaseLeasesRequest {}).await;
        let Some(pb::LeaseLeasesResponse { header, leases }) = client.tolerate(list)? else {
            continue;
        };
        ensure!(header.is_some() && leases.len() <= left, "a wrong list of {left} leases");
        (leases.len()..left).for_each(|_| client.record_delivery(started_ns));
        left = leases.len();
    }
    Ok(())
}

/// Grants leases one at a time and waits for each to expire, which must not happen early.
pub async fn let_expire(client: Client) -> Result<()> {
    // The IDs are above those of the leases that other clients keep alive.
    let mut id = (1 + client.number as i64) << 32;
    while !client.shared.is_stopped() {
        id += 1;
        let (started_at, grant) = (Instant::now(), pb::LeaseGrantRequest { ttl: SHORT_TTL_S, id });
        let granted = client.api.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await;
        let mut exists = client.tolerate(granted)?.is_some();
        while exists && !client.shared.is_stopped() {
            sleep(TTL_INTERVAL).await;
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            let response = client.tolerate(client.api.call(TIME_TO_LIVE, &request).await)?;
            exists = !matches!(response, Some(pb::LeaseTimeToLiveResponse { ttl: -1, .. }));
            let lived = started_at.elapsed();
            let is_due = lived.as_secs() >= SHORT_TTL_S as u64;
            ensure!(exists || is_due, "a lease of {SHORT_TTL_S} s expired after {lived:?}");
        }
    }
    Ok(())
}
