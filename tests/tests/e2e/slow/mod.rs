//! Tests with slow links, slow disks and lost quorums. Members use the default timing flags, which
//! must cope with all of these.

mod disks;
mod links;
mod outages;
mod snapshots;

use std::time::Instant;

use anyhow::{Result, ensure};
use tests::case::{Case, TestContext};
use tests::cluster::{Cluster, ClusterSpec, POLL_INTERVAL, Program, READY_TIMEOUT};
use tokio::task::JoinSet;

use crate::metrics::metric;

pub const CASES: &[Case] = &tests::cases![
    links::high_latency_causes_no_election,
    disks::slow_disks_elect_a_leader,
    disks::leader_with_hung_disk_steps_down,
    disks::hung_follower_does_not_block_log_purge,
    disks::force_new_cluster_accepts_state_ahead_of_log,
    disks::stale_data_directory_is_rejected,
    snapshots::one_snapshot_suffices_on_slow_link: early,
    outages::leases_outlive_a_lost_quorum,
    outages::lease_expires_across_leader_changes,
    outages::cancelled_put_is_not_applied,
    outages::crashed_leader_is_replaced_before_election_timeout,
    outages::forwarded_puts_survive_leader_shutdown: alone,
];

fn plan(ctx: &TestContext) -> ClusterSpec {
    ClusterSpec::new(Program::Instar, 3, &ctx.directory)
        .flag("heartbeat-interval", 100)
        .flag("election-timeout", 1_000)
}

/// Like `plan`, with a log that is purged every thousand entries.
fn with_short_log(ctx: &TestContext) -> ClusterSpec {
    plan(ctx).flag("snapshot-count", 100).flag("snapshot-catchup-entries", 100)
}

/// The leader and the two followers.
async fn roles(cluster: &Cluster) -> Result<[usize; 3]> {
    let leader = cluster.leader().await?;
    Ok([0, 1, 2].map(|offset| (leader + offset) % 3))
}

pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !condition().await? {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn first_log_index(cluster: &Cluster, at: usize) -> Result<u64> {
    Ok(metric(&cluster.members[at].address, "instar_log_first_index").await? as u64)
}

/// Sends a hundred small puts concurrently.
async fn burst(cluster: &Cluster, at: usize) -> Result<()> {
    let client = cluster.client(at);
    let mut puts = JoinSet::new();
    for number in 0..100 {
        let client = client.clone();
        puts.spawn(async move { client.put(&format!("burst/{number}"), "v").await });
    }
    puts.join_all().await.into_iter().try_for_each(|put| put.map(drop))?;
    Ok(())
}

/// Writes until the member has purged the entry at `index`.
async fn write_until_purged(cluster: &Cluster, at: usize, index: u64) -> Result<()> {
    until("the log is purged", async || {
        burst(cluster, at).await?;
        Ok(first_log_index(cluster, at).await? > index)
    })
    .await
}
