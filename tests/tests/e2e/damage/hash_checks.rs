//! etcd's corruption checks detect rows that differ between members but have valid checksums. No
//! client writes those keys, so the state digests stay equal.

use std::fs;

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::wait::until;

use super::{KEY, VALUE, alarms, check_healthy, expect_exit_with, file};
use crate::maintenance::corrupt;

/// Returns a cluster with a stopped follower whose rows were altered, and that follower's index and
/// ID. With `compacts`, the members have recorded equal hashes for the current revision.
async fn with_wrong_rows(plan: ClusterSpec, compacts: bool) -> Result<(Cluster, usize, u64)> {
    let mut cluster = plan.start().await?;
    let leader = cluster.leader().await?;
    let mut client = cluster.client(leader);
    let revision = client.put(KEY, VALUE).await?.header.unwrap_or_default().revision;
    if compacts {
        client.kv.compact(pb::CompactionRequest { revision, physical: true }).await?;
    }
    check_healthy(&cluster).await?;
    let wrong = (leader + 1) % 3;
    let id = cluster.id(leader, wrong).await?;
    cluster.members[wrong].terminate().await?;
    corrupt(&cluster.members[wrong].data_directory)?;
    Ok((cluster, wrong, id))
}

/// Applies the fix that the error messages recommend.
async fn replace_state(cluster: &mut Cluster, at: usize) -> Result<()> {
    cluster.members[at].kill();
    fs::remove_file(file(&cluster.members[at], "state.redb"))?;
    cluster.members[at].start().await
}

async fn wait_for_alarm(cluster: &Cluster, wrong: usize, member_id: u64) -> Result<()> {
    let expected = [pb::AlarmMember { member_id, alarm: pb::AlarmType::Corrupt.into() }];
    let other = &cluster.members[(wrong + 1) % 3];
    until("the alarm is raised", async || Ok(alarms(other).await? == expected)).await
}

pub async fn initial_check_stops_diverged_member(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory);
    let (mut cluster, wrong, _) =
        with_wrong_rows(plan.flag("feature-gates", "InitialCorruptCheck=true"), false).await?;
    cluster.members[wrong].spawn()?;
    expect_exit_with(&mut cluster.members[wrong], &["found data inconsistency with peers"]).await?;
    ensure!(!cluster.members[wrong].log().contains("ready to serve"), "the member served clients");
    replace_state(&mut cluster, wrong).await?;
    ensure!(cluster.members[wrong].log().contains("initial corruption checking passed"));
    check_healthy(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn periodic_check_raises_alarm(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("corrupt-check-time", "200ms");
    let (mut cluster, wrong, id) = with_wrong_rows(plan, true).await?;
    cluster.members[wrong].start().await?;
    wait_for_alarm(&cluster, wrong, id).await?;
    Ok(Verdict::Passed)
}

pub async fn compact_hash_check_raises_alarm(ctx: TestContext) -> Result<Verdict> {
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory)
        .flag("feature-gates", "CompactHashCheck=true")
        .flag("compact-hash-check-time", "200ms");
    let (mut cluster, wrong, id) = with_wrong_rows(plan, false).await?;
    cluster.members[wrong].start().await?;
    let mut client = cluster.client((wrong + 1) % 3);
    client.put("another", "v").await?;
    ensure!(alarms(&cluster.members[wrong]).await?.is_empty(), "alarm before any compaction");
    // Below the altered rows: a compaction that hashed them would change the state digest.
    client.kv.compact(pb::CompactionRequest { revision: 1, physical: false }).await?;
    wait_for_alarm(&cluster, wrong, id).await?;
    Ok(Verdict::Passed)
}
