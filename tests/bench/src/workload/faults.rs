//! The `faults` workloads: how long writes pause when the leader is lost, and what slow links cost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use proto::etcdserverpb as pb;
use tests::cluster::{ClusterSpec, Fault, Proxy, Shape};

use crate::cluster::{Cluster, Setup};
use crate::grpc::{self, Api, Endpoint};
use crate::message::{VALUE, get, key, put};
use crate::meter::{Sample, median_ms, ms};

/// A put that a follower has forwarded to the lost leader may never get a response.
const ATTEMPT_TIME: Duration = Duration::from_millis(50);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Above the heartbeat interval.
const PEER_ROUND_TRIP: Duration = Duration::from_millis(120);
const CLIENT_ROUND_TRIP: Duration = Duration::from_millis(80);
const LARGE_VALUE_BYTES: usize = 1_000_000;
/// Requests of each kind, one after another.
const REQUESTS: u64 = 20;

/// The time from a fault of the leader until a put through a follower succeeds.
pub async fn failover(cluster: &mut Cluster, fault: Fault) -> Result<Sample> {
    let follower = cluster.follower().context("the cluster has no follower")?;
    let (api, request) = (Api::connect(cluster.members()[follower]).await?, put(key(0), ""));
    api.call::<pb::PutResponse>(grpc::PUT, &request).await?;
    let leader = cluster.harness.leader().await?;
    let (started_at, mut attempts) = (Instant::now(), tokio::time::interval(ATTEMPT_TIME));
    cluster.harness.inject_fault(leader, fault)?;
    loop {
        attempts.tick().await;
        let attempt = api.call::<pb::PutResponse>(grpc::PUT, &request);
        match tokio::time::timeout(ATTEMPT_TIME, attempt).await {
            Ok(Ok(_)) => break,
            failure if started_at.elapsed() > FAILOVER_TIMEOUT => bail!("no put: {failure:?}"),
            _ => {}
        }
    }
    let mut sample = Sample { requests: 1, ..Sample::default() };
    sample.add("first put through a follower, ms", ms(started_at.elapsed()));
    Ok(sample)
}

/// Puts and linearizable gets through a follower, with slow links between the members.
pub async fn slow_links(setup: &Setup<'_>) -> Result<Sample> {
    let measure = async |cluster: &mut Cluster| {
        let follower = cluster.follower().context("the cluster has no follower")?;
        let api = Api::connect(cluster.members()[follower]).await?;
        cluster.harness.shape_all(Shape::round_trip(PEER_ROUND_TRIP))?;
        let (write, read) = (put(key(0), &VALUE[..]), get(key(0)));
        let mut sample = Sample { requests: 2 * REQUESTS, ..Sample::default() };
        let send = async || api.call::<pb::PutResponse>(grpc::PUT, &write).await;
        sample.add("put p50, ms", median_ms(REQUESTS, send).await?);
        sample.add("get p50, ms", median_ms(REQUESTS, async || api.range(&read).await).await?);
        Ok(sample)
    };
    setup.prepare_with(ClusterSpec::with_links)?.run(measure).await
}

/// Large puts from a distant client, which take more round trips if the server's window is small.
pub async fn far_client(cluster: &mut Cluster) -> Result<Sample> {
    let leader = cluster.leader();
    let proxy = Proxy::start(&leader.socket.to_string(), Shape::round_trip(CLIENT_ROUND_TRIP))?;
    let api = Api::connect(Endpoint { socket: proxy.address.parse()?, ..leader }).await?;
    let write = put(key(0), vec![0; LARGE_VALUE_BYTES]);
    let send = async || api.call::<pb::PutResponse>(grpc::PUT, &write).await;
    let mut sample = Sample { requests: REQUESTS, ..Sample::default() };
    sample.add("put of 1 MB p50, ms", median_ms(REQUESTS, send).await?);
    Ok(sample)
}
