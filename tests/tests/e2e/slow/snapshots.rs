//! Tests of slow snapshot transfers.

use anyhow::{Result, ensure};
use rand::distr::{Alphanumeric, SampleString};
use tests::case::{TestContext, Verdict};
use tests::client::within;
use tests::cluster::{Cluster, POLL_INTERVAL, Shape};
use tests::wait::until;

use super::{burst, roles, with_short_log, write_until_purged};
use crate::metrics::metric;

const STATE_MEGABYTES: usize = 6;
/// Slow enough that a ping queues behind the data for several election timeouts.
const LINK_BYTES_PER_SECOND: u64 = 800_000;

/// A cluster with a stopped follower that needs a snapshot. Returns the leader, that follower and
/// the other one.
async fn with_member_behind(ctx: &TestContext) -> Result<(Cluster, [usize; 3])> {
    let mut cluster = with_short_log(ctx).with_links().start().await?;
    let [leader, behind, other] = roles(&cluster).await?;
    cluster.members[behind].kill();
    let client = cluster.client(leader);
    for number in 0..STATE_MEGABYTES {
        let value = Alphanumeric.sample_string(&mut rand::rng(), 1_000_000);
        client.put(&format!("large/{number}"), &value).await?;
    }
    write_until_purged(&cluster, leader, client.status().await?.raft_index).await?;
    Ok((cluster, [leader, behind, other]))
}

/// The leader is tried first, and would need ten minutes.
pub async fn slow_source_is_replaced(ctx: TestContext) -> Result<Verdict> {
    let (mut cluster, [leader, behind, other]) = with_member_behind(&ctx).await?;
    cluster.shape_link(leader, behind, Shape::throttled(10_000))?;
    cluster.members[behind].spawn()?;
    cluster.members[leader].wait_logged("sending a snapshot").await?;
    cluster.members[other].wait_logged("finished sending the snapshot").await?;
    cluster.shape_link(leader, behind, Shape::default())?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// It publishes its name as soon as it knows the leader's address, which the snapshot tells it.
pub async fn new_member_receives_one_snapshot(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = with_short_log(&ctx).start().await?;
    let leader = cluster.leader().await?;
    let client = cluster.client(leader);
    client.fill("key/", 200, 100).await?;
    write_until_purged(&cluster, leader, client.status().await?.raft_index).await?;
    let added = cluster.grow(leader, false).await?;
    cluster.wait_equal().await?;
    let transfers = cluster.members[added].log().matches("finished receiving the snapshot").count();
    ensure!(transfers == 1, "{transfers} transfers");
    Ok(Verdict::Passed)
}

pub async fn one_snapshot_suffices_on_slow_link(ctx: TestContext) -> Result<Verdict> {
    let (mut cluster, [leader, behind, other]) = with_member_behind(&ctx).await?;
    let client = cluster.client(leader);
    cluster.shape_link(leader, behind, Shape::throttled(LINK_BYTES_PER_SECOND))?;
    // The other source cannot be reached, so that all bytes come from one.
    cluster.set_cut(behind, other, true)?;
    cluster.members[behind].spawn()?;
    let (sender, receiver) = (&cluster.members[leader], &cluster.members[behind]);
    until("the transfer begins", async || Ok(receiver.log().contains("receiving a snapshot")))
        .await?;
    // Enough for several purges.
    for _ in 0..40 {
        burst(&cluster, leader).await?;
    }
    let reader = receiver.client();
    until("the receiver serves reads", async || {
        client.put("key", "v").await?;
        Ok(within(POLL_INTERVAL * 50, reader.get("key")).await.is_ok())
    })
    .await?;

    let sent = |name: &'static str| metric(&sender.address, name);
    ensure!(
        sent("etcd_network_snapshot_send_success{").await? == 1.0,
        "expected exactly one snapshot"
    );
    ensure!(sent("etcd_network_snapshot_send_inflights_total{").await? == 0.0);
    let received = metric(&receiver.address, "instar_snapshot_receive_bytes_total{").await?;
    ensure!(received > STATE_MEGABYTES as f64 * 1e6);
    ensure!(received == sent("instar_snapshot_send_bytes_total{").await?);
    ensure!(sender.log().contains("finished sending the snapshot"));
    // The leader resumes purging its log.
    write_until_purged(&cluster, leader, client.status().await?.raft_index).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
