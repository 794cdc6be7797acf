//! Slow links, slow disks and lost quorums. Members run with the default timing flags, since that is what has to work.

mod disks;
mod links;
mod outages;
mod snapshots;

use std::time::Instant;

use anyhow::{Result, ensure};
use tests::case::{Case, Scene};
use tests::cluster::{Cluster, POLL_EVERY, Plan, Program, READY_WITHIN};
use tokio::task::JoinSet;

use crate::metrics::metric;

pub const CASES: &[Case] = &tests::cases![
    links::a_long_round_trip_is_served,
    disks::slow_disks_elect_a_leader,
    disks::a_leader_with_a_hung_disk_steps_aside,
    disks::a_hung_follower_does_not_hold_the_log,
    disks::a_state_ahead_of_its_log_can_be_forced,
    disks::an_older_copy_of_a_disk_is_refused,
    snapshots::one_is_enough_on_a_slow_link_under_writes: early,
    outages::leases_outlive_a_lost_quorum,
    outages::an_unrenewed_lease_expires_while_leaders_change,
    outages::an_abandoned_put_is_not_applied,
    outages::a_crashed_leader_is_replaced_without_a_timeout,
    outages::a_leader_that_stops_passes_forwarded_puts_on: alone,
];

fn plan(scene: &Scene) -> Plan {
    Plan::new(Program::Instar, 3, &scene.directory)
        .flag("heartbeat-interval", 100)
        .flag("election-timeout", 1_000)
}

/// The same with a log that is purged every thousand entries.
fn with_short_log(scene: &Scene) -> Plan {
    plan(scene).flag("snapshot-count", 100).flag("snapshot-catchup-entries", 100)
}

/// The leader and the two followers.
async fn roles(cluster: &Cluster) -> Result<[usize; 3]> {
    let leader = cluster.leader().await?;
    Ok([0, 1, 2].map(|offset| (leader + offset) % 3))
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + READY_WITHIN;
    while !condition().await? {
        ensure!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(())
}

async fn first_log_index(cluster: &Cluster, at: usize) -> Result<u64> {
    Ok(metric(&cluster.members[at].address, "instar_log_first_index").await? as u64)
}

/// A hundred small puts at once.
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

/// Writes until a member's log no longer has this entry.
async fn write_until_purged(cluster: &Cluster, at: usize, index: u64) -> Result<()> {
    until("the log is purged", async || {
        burst(cluster, at).await?;
        Ok(first_log_index(cluster, at).await? > index)
    })
    .await
}
