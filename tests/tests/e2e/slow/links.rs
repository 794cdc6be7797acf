//! Tests with high latency between members.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::Shape;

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
