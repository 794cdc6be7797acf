//! The `machine` workloads: preparing a state machine, and switching to it under load.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use prost::Message;
use proto::instar::v1 as pb;
use tokio::time::sleep;

use super::calls::{self, Action, SETTLE_TIME, UNWATCHED};
use super::leases::{self, LONG_TTL_S};
use super::watches::{self, Watch};
use crate::cluster::Cluster;
use crate::figure;
use crate::generator::{Group, Load, Shared};
use crate::grpc::{Api, framed};
use crate::meter::{Histogram, Meter, Sample, now_ns};
use crate::options::Config;

const PUT: &str = "/instar.v1.Machine/Put";
const PREPARE: &str = "/instar.v1.Machine/Prepare";
const ACTIVATE: &str = "/instar.v1.Machine/Activate";
const ROLLBACK: &str = "/instar.v1.Machine/Rollback";
const CHUNK_BYTES: usize = 256 << 10;

/// The puts of watched keys during switches, and the TTL of the leases that are kept alive.
const PUTS_PER_S: u64 = 1_000;
const TTL_S: i64 = 10;
const WARM_UP: Duration = Duration::from_secs(1);
/// How long pauses are still attributed to a switch after its response.
const AFTER_SWITCH: Duration = Duration::from_millis(100);

/// Uploads a component. State machines and modules use the same request.
pub async fn upload<T: Message + Default>(api: &Api, path: &str, component: &[u8]) -> Result<T> {
    let frame = |chunk| framed(&pb::PutRequest { data: Bytes::copy_from_slice(chunk) });
    let frames: Vec<Bytes> = component.chunks(CHUNK_BYTES).map(frame).collect();
    Ok(T::decode(api.method(path)?.call(frames.concat().into()).await?)?)
}

/// Uploads a state machine with a newer schema, and waits until every member can run it. Returns
/// its digest.
async fn upload_and_prepare(api: &Api) -> Result<Bytes> {
    let pb::PutResponse { digest, .. } = upload(api, PUT, machines::KV_1_1).await?;
    api.call::<pb::Machines>(
        PREPARE,
        &pb::PrepareRequest { digest: digest.clone(), ..Default::default() },
    )
    .await?;
    Ok(digest)
}

/// Measures one upload and preparation on members that hold many keys.
pub async fn prepare(cluster: &Cluster, keys: u64) -> Result<Sample> {
    calls::set_up(cluster, Action::Put, keys).await?;
    sleep(SETTLE_TIME).await;
    let (meter, started_ns) = (Meter::start(&cluster.pids())?, now_ns());
    upload_and_prepare(&cluster.connect().await?).await?;
    let mut taken = Histogram::default();
    taken.record_since(started_ns);
    Ok(meter.cost(&cluster.pids())?.sample(&taken))
}

/// Measures activations and rollbacks under 1,000 clients. The latencies are the longest gaps
/// between a member's responses during each switch. The clients check that no watch closes, misses
/// or repeats an event, and that no lease expires early.
pub async fn switches(cluster: &Cluster, config: &Config) -> Result<Sample> {
    let (api, members) = (cluster.connect().await?, cluster.members());
    let machine = upload_and_prepare(&api).await?;
    // On probation each entry is slow, so on a busy host the requests of 1,000 could time out.
    let (streams, ttl_s) = if config.is_host_busy { (1, LONG_TTL_S) } else { (10, TTL_S) };
    let (mut load, others) = (Load::new(cluster), Group(20, streams));
    calls::add_callers(&mut load, &members, Group(40, streams), UNWATCHED).await?;
    calls::add_callers(&mut load, &members, others, Action::Transaction).await?;
    for client in load.connect(&members, others).await? {
        load.spawn(Watch::open(client, others.clients(), 0).await?.follow_to_the_end());
    }
    watches::add_puts_at_rate(&mut load, cluster, config, others.clients(), PUTS_PER_S).await?;
    for client in load.connect(&members, Group(3, 7)).await? {
        load.spawn(leases::let_expire(client));
    }
    leases::add_keep_alives(&mut load, cluster, others, ttl_s).await?;

    let shared = load.shared.clone();
    let switching = switch(&api, machine, config.switches, &shared);
    let ([switched, quiet], outcome) = load.during(WARM_UP, switching).await?;
    cluster.harness.wait_equal().await?;
    let mut sample = outcome.sample(&outcome.recorded.calls)?;
    sample.set_latencies(&switched);
    sample.add("maximum ms", switched.quantile_ms(1.0));
    sample.add("p50 ms without a switch", quiet.quantile_ms(0.5));
    sample.add(figure::QUIET_PAUSE, quiet.quantile_ms(0.99));
    sample.add("maximum ms without a switch", quiet.quantile_ms(1.0));
    Ok(sample)
}

/// Alternates activation and rollback. Returns the longest gap between responses during each
/// switch, and in an equally long interval after it.
async fn switch(api: &Api, digest: Bytes, switches: u64, load: &Shared) -> Result<[Histogram; 2]> {
    let activate = pb::ActivateRequest { digest, ..Default::default() };
    let (mut switched, mut quiet) = (Histogram::default(), Histogram::default());
    load.take_longest_pause_ns();
    for number in 0..switches {
        let (started_at, is_activation) = (Instant::now(), number % 2 == 0);
        let machines: pb::Machines = if is_activation {
            api.call(ACTIVATE, &activate).await?
        } else {
            api.call(ROLLBACK, &pb::RollbackRequest::default()).await?
        };
        let is_right = (machines.active == activate.digest) == is_activation;
        ensure!(is_right, "the wrong state machine is active after switch {number}");
        sleep(AFTER_SWITCH).await;
        switched.record(load.take_longest_pause_ns());
        sleep(started_at.elapsed()).await;
        quiet.record(load.take_longest_pause_ns());
    }
    Ok([switched, quiet])
}
