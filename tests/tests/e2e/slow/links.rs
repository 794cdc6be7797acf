//! Tests with high latency between members.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::LeaseKeepAliveRequest;
use tests::case::{TestContext, Verdict};
use tests::cluster::Shape;
use tokio::task::JoinSet;
use tonic::codegen::tokio_stream;

use super::{plan, roles};

/// The first exceeds the heartbeat interval, the second half of the election timeout.
const ROUND_TRIPS_MS: [u64; 2] = [120, 600];

pub async fn high_latency_causes_no_election(ctx: TestContext) -> Result<Verdict> {
    let cluster = plan(&ctx).with_links().start().await?;
    let [leader, follower, _] = roles(&cluster).await?;
    let term = cluster.client(leader).status().await?.raft_term;
    let (leader, follower) = (cluster.client(leader), cluster.client(follower));
    leader.grant(1, 600).await?;
    for round_trip_ms in ROUND_TRIPS_MS {
        cluster.shape_all(Shape::round_trip(Duration::from_millis(round_trip_ms)))?;
        let at = |what: &str| format!("{what} at a round trip of {round_trip_ms} ms");
        for (writer, reader) in [(&leader, &follower), (&follower, &leader)] {
            let written = writer.put("key", "value").await.with_context(|| at("put"))?;
            let read = reader.get("key").await.with_context(|| at("get"))?;
            ensure!(read.kvs[0].mod_revision == written.header.unwrap_or_default().revision);
            ensure!(reader.keep_alive(1).await.with_context(|| at("keep-alive"))?.ttl == 600);
        }
    }
    ensure!(follower.status().await?.raft_term == term, "the latency caused an election");
    Ok(Verdict::Passed)
}

/// With a quorum check for each renewal, the last leases would expire before their turn.
pub async fn one_stream_renews_many_leases(ctx: TestContext) -> Result<Verdict> {
    const LEASES: i64 = 1_000;
    const TTL_S: i64 = 60;
    let cluster = plan(&ctx).with_links().start().await?;
    let [leader, follower, _] = roles(&cluster).await?;
    let client = cluster.client(leader);
    let grant = |id| {
        let client = client.clone();
        async move { client.grant(id, TTL_S).await.map(drop) }
    };
    let grants: JoinSet<_> = (1..=LEASES).map(grant).collect();
    grants.join_all().await.into_iter().collect::<Result<(), _>>()?;
    cluster.shape_all(Shape::round_trip(Duration::from_millis(ROUND_TRIPS_MS[0])))?;
    // Every tenth request names a lease that does not exist.
    let ids = || (1..=LEASES).map(|id| if id % 10 == 0 { -id } else { id });
    for at in [leader, follower] {
        let requests = tokio_stream::iter(ids().map(|id| LeaseKeepAliveRequest { id }));
        let mut responses = cluster.client(at).lease.lease_keep_alive(requests).await?.into_inner();
        for id in ids() {
            let response = responses.message().await?.context("the stream ended early")?;
            let expected = (id, if id > 0 { TTL_S } else { 0 });
            ensure!((response.id, response.ttl) == expected, "{response:?} for lease {id}");
        }
        ensure!(responses.message().await?.is_none(), "a response without a request");
    }
    Ok(Verdict::Passed)
}
