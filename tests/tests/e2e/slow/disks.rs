//! Tests with disks that are slow, hang, or revert to an older state.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Fsync, READY_TIMEOUT};
use tests::wait::until;
use tonic::Code;

use super::{plan, roles, with_short_log, write_until_purged};
use crate::metrics::metric;
use crate::raw::http;

pub async fn slow_disks_elect_a_leader(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).with_disks().start().await?;
    let [leader, survivor, _] = roles(&cluster).await?;
    let client = cluster.client(survivor);
    let term = client.status().await?.raft_term;
    for member in &cluster.members {
        // Longer than the election timeout.
        member.set_fsync(Fsync::Slow(Duration::from_millis(1_200)))?;
    }
    tokio::try_join!(client.put("before", "v"), client.get("before"))?;
    ensure!(client.status().await?.raft_term == term, "slow disks caused an election");

    cluster.members[leader].kill();
    cluster.leader().await?;
    cluster.members[survivor].retry_until_ok(async || client.get("before").await).await?;
    client.put("after", "v").await?;
    Ok(Verdict::Passed)
}

pub async fn leader_with_hung_disk_steps_down(ctx: TestContext) -> Result<Verdict> {
    let cluster = plan(&ctx).with_disks().start().await?;
    let [hung, other, _] = roles(&cluster).await?;
    let (member, client) = (&cluster.members[hung], cluster.client(other));
    let hung_id = client.status().await?.leader;
    member.set_fsync(Fsync::Hung)?;
    until("another member is leader", async || {
        client.put("key", "v").await.context("a put failed during the stall")?;
        Ok(![0, hung_id].contains(&client.status().await?.leader))
    })
    .await?;
    client.put("key", "last").await?;

    until("the member logs the stall", async || {
        Ok(member.log().contains("disk is stalled: a write"))
    })
    .await?;
    for path in ["/readyz", "/health"] {
        let response = http(&member.address, "GET", path).await?;
        ensure!(response.status.contains("503"), "{path}: {} {}", response.status, response.body);
    }
    ensure!(metric(&member.address, "instar_disk_stalled").await? == 1.0);
    let rejected = member.client().put("key", "lost").await.err().context("the put succeeded")?;
    ensure!(
        rejected.code() == Code::Unavailable && rejected.message().contains("disk"),
        "{rejected}"
    );

    member.set_fsync(Fsync::Normal)?;
    let read = member.retry_until_ok(async || member.client().get("key").await).await?;
    ensure!(read.kvs[0].value == "last");
    ensure!(http(&member.address, "GET", "/readyz").await?.status.contains("200"));
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

pub async fn hung_follower_does_not_block_log_purge(ctx: TestContext) -> Result<Verdict> {
    let cluster = with_short_log(&ctx).with_disks().start().await?;
    let [leader, hung, _] = roles(&cluster).await?;
    // After a fast write, the Raft thread would do the next one itself. If that one hangs, the
    // member cannot report it in a heartbeat, and the leader notices only after a timeout.
    cluster.members[hung].set_fsync(Fsync::Slow(Duration::from_millis(10)))?;
    cluster.client(hung).put("slow", "").await?;
    cluster.members[hung].set_fsync(Fsync::Hung)?;
    let index = cluster.client(leader).status().await?.raft_index;
    write_until_purged(&cluster, leader, index + 3_000).await?;
    let log = cluster.members[leader].log();
    ensure!(!log.contains("sending a snapshot"), "the stalled member was sent a snapshot");
    cluster.members[hung].set_fsync(Fsync::Normal)?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A leader can commit on its followers' fsyncs alone, so after a crash its state may be ahead of
/// its own log.
pub async fn force_new_cluster_accepts_state_ahead_of_log(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).start().await?;
    let log = cluster.members[0].data_directory.join("member/log.wal");
    let earlier_log = ctx.directory.join("log.wal");
    cluster.members[0].terminate().await?;
    std::fs::copy(&log, &earlier_log)?;
    cluster.members[0].start().await?;
    cluster.client(0).put("key", "acknowledged").await?;
    cluster.members[0].terminate().await?;
    cluster.kill_all();
    std::fs::copy(&earlier_log, &log)?;

    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.members[0].start().await?;
    ensure!(cluster.client(0).get("key").await?.kvs[0].value == "acknowledged");
    cluster.client(0).put("key", "alone").await?;
    Ok(Verdict::Passed)
}

pub async fn stale_data_directory_is_rejected(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).start().await?;
    let [leader, follower, other] = roles(&cluster).await?;
    let (data, copy) =
        (cluster.members[follower].data_directory.clone(), ctx.directory.join("copy"));
    cluster.members[follower].terminate().await?;
    ensure!(Command::new("cp").arg("-a").arg(&data).arg(&copy).status()?.success());
    cluster.members[follower].start().await?;
    // Without the third member, the put needs this follower's acknowledgement.
    cluster.members[other].kill();
    cluster.client(leader).put("key", "v").await?;
    cluster.members[other].start().await?;

    let member = &mut cluster.members[follower];
    member.kill();
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&copy, &data)?;
    member.spawn()?;
    ensure!(!member.wait_exit(READY_TIMEOUT).await?.status.success());
    let log = member.log();
    ensure!(log.contains("older copy") && log.contains("replace this member"), "{log}");
    cluster.client(other).put("key", "later").await?;
    Ok(Verdict::Passed)
}
