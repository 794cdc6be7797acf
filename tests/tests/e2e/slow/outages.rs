//! Tests of periods without a quorum or a leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::Cluster;
use tests::wait::until;
use tokio::task::JoinSet;
use tonic::Status;

use super::{plan, roles};

const TTL: Duration = Duration::from_secs(3);

async fn has_key(cluster: &Cluster, at: usize, key: &str) -> Result<bool> {
    let client = cluster.client(at);
    Ok(cluster.members[at].retry_until_ok(async || client.get(key).await).await?.count == 1)
}

pub async fn leases_outlive_a_lost_quorum(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).start().await?;
    let [leader, first, second] = roles(&cluster).await?;
    let client = cluster.client(leader);
    client.grant(1, TTL.as_secs() as i64).await?;
    client.put_leased("key", 1).await?;
    // Make the lease's deadline pass before the leader steps down.
    tokio::time::sleep(TTL / 2).await;
    // Count first: the leader can log a reset connection before `kill` returns.
    let lines_before = cluster.members[leader].log().lines().count();
    cluster.members[first].kill();
    cluster.members[second].kill();
    tokio::time::sleep(TTL * 2).await;

    let log = cluster.members[leader].log();
    let lines: Vec<&str> = log.lines().skip(lines_before).collect();
    let about_peers = lines.iter().filter(|line| line.contains("the peer does not answer")).count();
    ensure!(about_peers == 2 && lines.len() <= 8, "an outage is logged once: {lines:#?}");
    // The advice is a fixed text.
    let length = |line: &str| line.find(". Start the missing members").unwrap_or(line.len());
    ensure!(lines.iter().all(|line| length(line) < 400), "no debug dumps: {lines:#?}");

    cluster.members[first].spawn()?;
    let renewed =
        cluster.members[leader].retry_until_ok(async || client.keep_alive(1).await).await?;
    ensure!(renewed.ttl > 0 && has_key(&cluster, leader, "key").await?, "the lease is gone");
    until("the lease expires", async || Ok(!has_key(&cluster, leader, "key").await?)).await?;
    Ok(Verdict::Passed)
}

pub async fn lease_expires_across_leader_changes(ctx: TestContext) -> Result<Verdict> {
    let ttl = Duration::from_secs(6);
    let cluster = plan(&ctx).start().await?;
    let granted = Instant::now();
    cluster.client(0).grant(1, ttl.as_secs() as i64).await?;
    cluster.client(0).put_leased("key", 1).await?;
    until("the lease expires", async || {
        let [leader, next, _] = roles(&cluster).await?;
        let next_id = cluster.client(next).status().await?.header.unwrap_or_default().member_id;
        cluster.client(leader).move_leader(next_id).await?;
        let moved = Instant::now();
        while moved.elapsed() < ttl * 2 / 3 {
            if !has_key(&cluster, next, "key").await? {
                return Ok(true);
            }
            tokio::time::sleep(ttl / 60).await;
        }
        Ok(false)
    })
    .await?;
    ensure!(granted.elapsed() >= ttl, "the lease expired early");
    Ok(Verdict::Passed)
}

pub async fn cancelled_put_is_not_applied(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).start().await?;
    let [leader, first, second] = roles(&cluster).await?;
    let client = cluster.client(leader);
    cluster.members[first].pause()?;
    cluster.members[second].pause()?;
    until("the member has no leader", async || Ok(client.status().await?.leader == 0)).await?;
    ensure!(within(Duration::from_millis(300), client.put("abandoned", "v")).await.is_err());
    // This uses the same connection, so the server has seen the cancellation when it responds.
    client.status().await?;
    cluster.members[first].resume()?;
    cluster.members[second].resume()?;
    cluster.members[leader].retry_until_ok(async || client.put("later", "v").await).await?;
    ensure!(!has_key(&cluster, leader, "abandoned").await?, "the abandoned put was applied");
    Ok(Verdict::Passed)
}

/// The election timeout is twice the read's timeout, so the failover cannot rely on it.
pub async fn crashed_leader_is_replaced_before_election_timeout(
    ctx: TestContext,
) -> Result<Verdict> {
    let mut cluster = plan(&ctx).start().await?;
    for member in &mut cluster.members {
        member.terminate().await?;
        member.flags.push("--election-timeout=50000".into());
        member.start().await?;
    }
    let [leader, survivor, _] = roles(&cluster).await?;
    cluster.client(leader).put("key", "before").await?;
    cluster.wait_equal().await?;
    cluster.members[leader].kill();
    let client = cluster.client(survivor);
    let read = within(Duration::from_secs(25), client.get("key")).await?;
    ensure!(read.kvs[0].value == "before");
    Ok(Verdict::Passed)
}

/// During the leadership transfer, forwarded puts reach a leader that rejects them and is about to
/// exit. They must still succeed.
pub async fn forwarded_puts_survive_leader_shutdown(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).start().await?;
    for _ in 0..3 {
        let [leader, follower, _] = roles(&cluster).await?;
        let stop = Arc::new(AtomicBool::new(false));
        let mut writers = JoinSet::new();
        for _ in 0..4 {
            let (client, stop) = (cluster.client(follower), stop.clone());
            client.put("key", "v").await?;
            writers.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.put("key", "v").await?;
                }
                Ok::<_, Status>(())
            });
        }
        cluster.members[leader].terminate().await?;
        stop.store(true, Ordering::Relaxed);
        writers.join_all().await.into_iter().collect::<Result<(), _>>()?;
        cluster.members[leader].start().await?;
    }
    Ok(Verdict::Passed)
}
