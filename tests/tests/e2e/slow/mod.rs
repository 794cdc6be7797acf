//! Tests with slow links, slow disks and lost quorums. Members use the default timing flags, which
//! must cope with all of these.

mod disks;
mod links;
mod outages;
mod resumed_snapshots;
mod shutdown;
mod snapshots;

use std::time::Duration;

use anyhow::Result;
use tests::case::{Case, TestContext};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::wait::Wait;

use crate::metrics::metric;

pub const CASES: &[Case] = &tests::cases![
    links::high_latency_causes_no_election,
    links::one_stream_renews_many_leases,
    shutdown::follower_and_leader_answer_their_puts,
    shutdown::member_without_a_quorum_answers_and_exits,
    shutdown::single_member_answers_puts_lists_and_waiters: long,
    disks::slow_disks_elect_a_leader,
    disks::leader_with_hung_disk_steps_down,
    disks::hung_follower_does_not_block_log_purge,
    disks::force_new_cluster_accepts_state_ahead_of_log,
    disks::stale_data_directory_is_rejected,
    snapshots::one_snapshot_suffices_on_slow_link: early slow,
    snapshots::slow_source_is_replaced: long,
    snapshots::new_member_receives_one_snapshot,
    resumed_snapshots::cut_connection_repeats_little: long,
    resumed_snapshots::killed_receiver_repeats_little: long,
    resumed_snapshots::transfer_ends_although_the_log_grows_quickly: slow,
    resumed_snapshots::receiver_that_cannot_dial_repeats_little: slow,
    resumed_snapshots::lost_source_is_replaced: slow,
    outages::leases_outlive_a_lost_quorum: long,
    outages::lease_expires_across_leader_changes: long,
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

async fn first_log_index(cluster: &Cluster, at: usize) -> Result<u64> {
    Ok(metric(&cluster.members[at].address, "instar_log_first_index").await? as u64)
}

/// Sends a hundred small puts concurrently.
async fn burst(cluster: &Cluster, at: usize) -> Result<()> {
    Ok(cluster.client(at).put_concurrently("burst/", 100, 1).await?)
}

/// Writes until the member has purged the entry at `index`.
pub async fn write_until_purged(cluster: &Cluster, at: usize, index: u64) -> Result<()> {
    Wait::new("the log is purged")
        .every(Duration::ZERO)
        .until(async || {
            burst(cluster, at).await?;
            Ok(first_log_index(cluster, at).await? > index)
        })
        .await
}
