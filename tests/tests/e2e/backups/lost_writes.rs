//! A member on an old copy of its directory helps to elect a leader that lacks an acknowledged write.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use proto::AlarmKind;
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, Program};
use tests::ctl::{Ctl, text};
use tests::wait::{eventually, until};
use tests::{needs_etcd, needs_instar};

use crate::raw;

#[derive(Clone, Copy, PartialEq)]
enum Absence {
    Stop,
    Crash,
    /// The others purge their logs meanwhile.
    Long,
}

pub async fn stopped_member_saves_what_the_cluster_lost(ctx: TestContext) -> Result<Verdict> {
    run(ctx, Absence::Stop).await
}

pub async fn crashed_member_saves_what_the_cluster_lost(ctx: TestContext) -> Result<Verdict> {
    run(ctx, Absence::Crash).await
}

pub async fn member_that_needs_a_snapshot_saves_what_the_cluster_lost(
    ctx: TestContext,
) -> Result<Verdict> {
    run(ctx, Absence::Long).await
}

async fn run(ctx: TestContext, absence: Absence) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let spec = ClusterSpec::new(Program::Instar, 3, &ctx.directory);
    let mut cluster =
        spec.flag("snapshot-count", 50).flag("snapshot-catchup-entries", 10).start().await?;
    // If the members that later form the quorum had no history yet, they would start another.
    for member in &mut cluster.members {
        member.wait_logged("the cluster has history ").await?;
    }
    let holder = cluster.leader().await?;
    let [copied, down] = [1, 2].map(|step| (holder + step) % 3);
    let (directory, copy) =
        (cluster.members[copied].data_directory.clone(), ctx.directory.join("copy"));
    cluster.members[copied].terminate().await?;
    Ctl::new("cp").succeeds(&["-a", &text(&directory), &text(&copy)]).await?;
    cluster.members[copied].start().await?;
    cluster.members[down].terminate().await?;
    let commit_file = cluster.members[holder].data_directory.join("member/committed");
    eventually("a write", async || Ok(cluster.client(holder).put("/paid", "yes").await?)).await?;
    let index = cluster.client(holder).status().await?.raft_index;
    until("the commit is recorded", async || {
        Ok(fs::read(&commit_file)?.ends_with(&index.to_le_bytes()))
    })
    .await?;
    cluster.members[copied].kill();
    if absence == Absence::Crash {
        cluster.members[holder].kill();
    } else {
        cluster.members[holder].terminate().await?;
    }
    fs::remove_dir_all(&directory)?;
    fs::rename(&copy, &directory)?;
    cluster.members[down].spawn()?;
    cluster.members[copied].start().await?;
    let client = cluster.client(down);
    for _ in 0..if absence == Absence::Long { 300 } else { 1 } {
        eventually("a later write", async || Ok(client.put("/later", "").await?)).await?;
    }
    ensure!(client.get("/paid").await?.kvs.is_empty(), "the write was not lost");

    cluster.members[holder].start().await?;
    let is_raised = async || {
        Ok(client.alarms().await?.iter().map(|it| it.alarm).eq([AlarmKind::LostWrites.number()]))
    };
    until("only LOST_WRITES is raised", is_raised).await?;
    client.put("/during", "the alarm").await?;
    cluster.wait_equal().await?;
    let member = &cluster.members[holder];
    ensure!(raw::http(&member.address, "GET", "/health").await?.status == "200");
    let ctl = Ctl::instarctl()?.of(member);
    for probe in [&ctl, &Ctl::etcdctl()?.of(member)] {
        probe.succeeds("endpoint health").await?;
    }
    ctl.doctor_says("--from-backup").await?;

    let files = fs::read_dir(member.data_directory.join("member/replaced"))?;
    let files: Vec<PathBuf> = files.map(|file| Ok(file?.path())).collect::<Result<_>>()?;
    let backup = files.iter().find(|it| it.extension().is_some()).context("no backup")?;
    let undo = ctl.flags(&["undo", "--from-backup", &text(backup)]);
    ensure!(undo.succeeds("--prefix / --dry-run").await?.contains("restore  /paid"));
    undo.succeeds("--only-key /paid --yes").await?;
    ensure!(
        client.get("/paid").await?.kvs.len() == 1 && client.get("/later").await?.kvs.len() == 1
    );
    ctl.succeeds("alarm disarm").await?;
    cluster.members[holder].terminate().await?;
    cluster.members[holder].start().await?;
    ensure!(client.alarms().await?.is_empty() && backup.exists());
    Ok(Verdict::Passed)
}
