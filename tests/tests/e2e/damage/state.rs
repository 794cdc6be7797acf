//! A flipped bit in `state.redb`.

use std::fs;

use anyhow::{Result, ensure};
use instar_storage::{State, files};
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Member};
use tests::wait::until;

use super::{
    KEY, REPAIRED, VALUE, check_healthy, check_value, expect_exit_with, file, flip, flip_value,
    value_offsets,
};
use crate::raw;

const STATE: &str = "state.redb";

/// Starts a cluster with a short log. Every state file holds the value, on a page that later writes
/// do not touch.
async fn filled(ctx: &TestContext, members: usize) -> Result<Cluster> {
    let plan = ClusterSpec::new(ctx.subject, members, &ctx.directory);
    let cluster = plan.flag("snapshot-count", 20).start().await?;
    let client = cluster.client(0);
    client.put(KEY, VALUE).await?;
    for number in 0..60 {
        // Short enough to be stored in its row, so that the rows fill several pages.
        let value = if number < 59 { "x".repeat(400) } else { "the last filler".to_owned() };
        client.put(&format!("filler/{number}"), &value).await?;
    }
    for member in &cluster.members {
        let path = file(member, STATE);
        let has_all = async || {
            let is_last = |found: &[u8]| found == b"the last filler";
            Ok(fs::read(&path)?.windows(15).any(is_last) && !value_offsets(&path)?.is_empty())
        };
        until("the state file has the keys", has_all).await?;
    }
    Ok(cluster)
}

async fn check_repair_metrics(member: &Member, repairs: u32) -> Result<()> {
    let page = raw::http(&member.address, "GET", "/metrics").await?.body;
    for line in [
        format!("instar_state_damage_detected_total {repairs}"),
        format!("instar_state_repairs_total {repairs}"),
        "instar_state_damaged 0".to_owned(),
    ] {
        ensure!(page.lines().any(|found| found == line), "{} lacks the metric {line}", member.name);
    }
    Ok(())
}

/// No request reads the damaged page from disk. The other members accept writes throughout.
pub async fn scrub_detects_damage_and_leader_is_repaired(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = filled(&ctx, 3).await?;
    let leader = cluster.leader().await?;
    let (damaged, healthy) = (&cluster.members[leader], &cluster.members[(leader + 1) % 3]);
    flip_value(&file(damaged, STATE))?;
    let (client, mut written) = (healthy.client(), 0);
    until("the member is repaired", async || {
        written += 1;
        let key = format!("written/{written}");
        healthy.retry_until_ok(async || client.put(&key, "v").await).await?;
        Ok(damaged.log().contains(REPAIRED))
    })
    .await?;
    ensure!(damaged.log().contains("state.redb is damaged: the page at byte"), "{}", damaged.log());
    check_healthy(&cluster).await?;
    check_repair_metrics(damaged, 1).await?;
    check_repair_metrics(healthy, 0).await?;
    cluster.members[leader].kill();
    cluster.members[leader].start().await?;
    check_healthy(&cluster).await?;
    check_repair_metrics(&cluster.members[leader], 0).await?;
    Ok(Verdict::Passed)
}

/// Returns whether the member sends a complete backup. Fails if that backup lacks the correct
/// value.
async fn sends_a_backup(member: &Member) -> Result<bool> {
    let mut backup = Vec::new();
    let Ok(stream) = member.client().maintenance.snapshot(pb::SnapshotRequest {}).await else {
        return Ok(false);
    };
    let mut stream = stream.into_inner();
    loop {
        match stream.message().await {
            Ok(Some(message)) => backup.extend_from_slice(&message.blob),
            Ok(None) => break,
            Err(_) => return Ok(false),
        }
    }
    ensure!(backup.windows(VALUE.len()).any(|found| found == VALUE.as_bytes()), "corrupt backup");
    Ok(true)
}

/// Defragmentation empties the member's page cache, which simulates a state too large to cache.
pub async fn damage_is_not_served_applied_or_backed_up(ctx: TestContext) -> Result<Verdict> {
    let cluster = filled(&ctx, 3).await?;
    let (damaged, healthy) = (&cluster.members[0], &cluster.members[1]);
    for (repairs, reader) in (1..).zip(["a client", "a backup", "an entry"]) {
        damaged.client().maintenance.defragment(pb::DefragmentRequest {}).await?;
        flip_value(&file(damaged, STATE))?;
        match reader {
            "a client" => check_value(damaged).await?,
            "a backup" => {
                until("there is a backup", async || sends_a_backup(damaged).await).await?
            }
            _ => {
                // This put copies the stored value. The following puts make Raft request a snapshot
                // during the repair.
                let again =
                    pb::PutRequest { key: KEY.into(), ignore_value: true, ..Default::default() };
                let client = healthy.client();
                healthy.retry_until_ok(async || client.kv.clone().put(again.clone()).await).await?;
                for _ in 0..50 {
                    healthy.retry_until_ok(async || client.put("meanwhile", "v").await).await?;
                }
            }
        }
        let is_repaired = async || Ok(damaged.log().matches(REPAIRED).count() == repairs as usize);
        until(&format!("the damage found by {reader} is repaired"), is_repaired).await?;
        check_healthy(&cluster).await?;
        check_repair_metrics(damaged, repairs).await?;
    }
    Ok(Verdict::Passed)
}

/// The log is purged, so only the state file or the flags name the peers. The cluster keeps writing
/// while the member is down.
pub async fn damage_at_startup_is_repaired_from_peer(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = filled(&ctx, 3).await?;
    let flags = cluster.members[0].flags.clone();
    for (number, damage) in ["a row", "the header", "no file"].into_iter().enumerate() {
        let member = &mut cluster.members[0];
        member.terminate().await?;
        member.flags.clone_from(&flags);
        let path = file(member, STATE);
        match damage {
            "a row" => {
                member.flags.retain(|flag| !flag.starts_with("--initial-cluster="));
                // A writer without the key index discards the saved one. The start then reads
                // all rows.
                State::open(&file(member, ""), &files(), &[])?.persist()?;
                flip_value(&path)?;
            }
            "the header" => {
                [64 + 20, 192 + 20].into_iter().try_for_each(|at| flip(&path, at, 1))?
            }
            _ => fs::remove_file(&path)?,
        }
        let (other, client) = (&cluster.members[1], cluster.client(1));
        for _ in 0..number * 10 {
            other.retry_until_ok(async || client.put("meanwhile", damage).await).await?;
        }
        cluster.members[0].start().await?;
        check_healthy(&cluster).await?;
        ensure!(cluster.members[0].log().contains(REPAIRED), "{damage} was not repaired");
        check_repair_metrics(&cluster.members[0], 1).await?;
    }
    // The repaired member counts towards the quorum again.
    cluster.members[1].kill();
    let client = cluster.client(0);
    cluster.members[0].retry_until_ok(async || client.put("afterwards", "v").await).await?;
    Ok(Verdict::Passed)
}

pub async fn two_damaged_members_are_repaired_from_third(ctx: TestContext) -> Result<Verdict> {
    let cluster = filled(&ctx, 3).await?;
    let leader = cluster.leader().await?;
    let damaged = [&cluster.members[leader], &cluster.members[(leader + 1) % 3]];
    damaged.iter().try_for_each(|member| flip_value(&file(member, STATE)))?;
    let are_repaired = async || Ok(damaged.iter().all(|member| member.log().contains(REPAIRED)));
    until("both are repaired", are_repaired).await?;
    check_healthy(&cluster).await?;
    Ok(Verdict::Passed)
}

pub async fn single_member_exits_with_recovery_advice(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = filled(&ctx, 1).await?;
    let member = &mut cluster.members[0];
    flip_value(&file(member, STATE))?;
    let fragments = ["state.redb is damaged", "restore a backup"];
    expect_exit_with(member, &fragments).await?;
    member.spawn()?;
    expect_exit_with(member, &fragments).await?;
    Ok(Verdict::Passed)
}
