//! The state is the same after a take-over, etcd's files are fenced, and both rollbacks work.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::alarm_request::AlarmAction;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, Member, Program, READY_TIMEOUT};
use tests::ctl::Ctl;
use tests::etcd::Release;
use tonic::{Code, Status};

use super::access::Sessions;
use super::facts::{Facts, LEASE, alice_must_be_confined, populate, set_alarm, wait_published};
use super::{
    BACKUP, etcd, put, replace_all, replace_and_forward, replace_the_rest, server, without,
    without_etcd,
};
use crate::restore::AS_ROOT;

pub async fn etcd_3_5_is_taken_over_and_put_back(ctx: TestContext) -> Result<Verdict> {
    take_over_and_put_back(&ctx, Release::V3_5, &Release::ALL).await
}

pub async fn etcd_3_6_is_taken_over_and_put_back(ctx: TestContext) -> Result<Verdict> {
    take_over_and_put_back(&ctx, Release::V3_6, &Release::ALL).await
}

pub async fn etcd_3_7_is_taken_over_and_put_back(ctx: TestContext) -> Result<Verdict> {
    take_over_and_put_back(&ctx, Release::V3_7, &[Release::V3_7]).await
}

pub async fn older_etcds_exit_on_the_fenced_files_of_3_7(ctx: TestContext) -> Result<Verdict> {
    take_over_and_put_back(&ctx, Release::V3_7, &Release::OLDER).await
}

/// Three members with authentication and an alarm. The second has a `--wal-dir`. Each release in
/// `fenced_out` is started on the fenced files.
async fn take_over_and_put_back(
    ctx: &TestContext,
    release: Release,
    fenced_out: &[Release],
) -> Result<Verdict> {
    if let Some(skipped) = fenced_out.iter().copied().chain([release]).find_map(without) {
        return Ok(skipped);
    }
    // etcd takes snapshots, so the WAL does not have to be read from its start.
    let mut cluster = etcd(release, 3, &ctx.directory)?.flag("snapshot-count", 25).prepare()?;
    let wal = ctx.directory.join("wal");
    cluster.members[1].flags.push(format!("--wal-dir={}", wal.display()));
    cluster.start_all().await?;
    // With slow lookups, etcd begins at version 3.0.
    cluster.members[0].wait_logged(&format!(r#""cluster-version":"3.{}"#, release.minor())).await?;
    populate(&cluster.client(0)).await?;
    let alarmed = cluster.id(0, 2).await?;
    let _sessions = Sessions::enable(&mut cluster).await?;

    cluster.members[0].terminate().await?;
    replace_and_forward(&mut cluster.members[0]).await?;
    alice_must_be_confined(&cluster.members[0]).await?;
    set_alarm(&cluster.client(1), AlarmAction::Activate, alarmed).await?;
    let before = Facts::of(&mut cluster.members[1]).await?;
    ensure!(before.alarms.len() == 1, "the alarm is not raised");
    before.must_be_on(&mut cluster.members[2]).await?;
    replace_the_rest(&mut cluster).await?;
    before.must_be_in(&mut cluster).await?;

    let client = cluster.client(2);
    let rejected = client.put("new", "").await;
    ensure!(rejected.is_err_and(|it| it.code() == Code::ResourceExhausted), "the alarm is inert");
    set_alarm(&client, AlarmAction::Deactivate, alarmed).await?;
    alice_must_be_confined(&cluster.members[2]).await?;
    client.revoke(LEASE).await?;
    ensure!(client.get("leased").await?.kvs.is_empty(), "a key outlived its lease");
    let after = Facts::of(&mut cluster.members[2]).await?;

    cluster.kill_all();
    for member in &mut cluster.members[..2] {
        etcd_must_exit(member, fenced_out).await?;
    }
    cluster.start_all().await?;
    after.must_be_in(&mut cluster).await.context("after etcd was started on fenced files")?;

    for member in &mut cluster.members {
        member.kill();
        put_back(&member.data_directory.join("member"))?;
        member.binary = server(release)?;
    }
    put_back(&wal)?;
    cluster.start_all().await?;
    before.must_be_in(&mut cluster).await.context("after the rollback")?;
    Ok(Verdict::Passed)
}

/// Starts each of these releases of etcd on the files of a stopped member.
async fn etcd_must_exit(member: &mut Member, releases: &[Release]) -> Result<()> {
    for &release in releases {
        member.binary = server(release)?;
        member.spawn()?;
        let status = member.wait_exit(READY_TIMEOUT).await?.status;
        let log = member.log();
        ensure!(!status.success(), "{release:?} exited successfully on {}", member.name);
        ensure!(log.contains("starting an etcd server"), "{release:?} failed for another reason");
        ensure!(!log.contains("became follower"), "{release:?} started Raft on {}", member.name);
    }
    member.binary = Program::Instar.binary()?;
    Ok(())
}

/// Replaces a directory with the backup inside it.
fn put_back(directory: &Path) -> Result<()> {
    let discarded = directory.with_extension("instar");
    fs::rename(directory, &discarded)?;
    fs::rename(discarded.join(BACKUP), directory).context("no backup of etcd's files")?;
    Ok(fs::remove_dir_all(discarded)?)
}

/// Goes back to etcd with the writes made under Instar, through `instarctl snapshot save` and
/// `etcdutl snapshot restore`. Instar also takes over such directories before etcd has run on them.
pub async fn restored_directories_are_taken_over(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = without_etcd() {
        return Ok(skipped);
    }
    let (backup, saved) = take_over_and_save(&ctx).await?;
    for size in [1, 3] {
        let mut cluster =
            etcd(Release::V3_7, size, &ctx.directory.join(size.to_string()))?.prepare()?;
        let _sessions = Sessions::start(&mut cluster);
        restore(&mut cluster, &backup).await?;
        cluster.start_all().await?;
        wait_published(&cluster).await?;
        let on_etcd = Facts::of(&mut cluster.members[0]).await?;
        on_etcd.data_must_equal(&saved).context("restored into etcd")?;

        // The same flags give the same IDs.
        restore(&mut cluster, &backup).await?;
        replace_all(&mut cluster).await?;
        wait_published(&cluster).await?;
        on_etcd.must_be_in(&mut cluster).await.with_context(|| format!("{size} members"))?;
        alice_must_be_confined(&cluster.members[0]).await?;
    }
    Ok(Verdict::Passed)
}

/// Takes over a single member, on which a lease of etcd then expires, and saves a snapshot.
async fn take_over_and_save(ctx: &TestContext) -> Result<(PathBuf, Facts)> {
    let mut cluster = etcd(Release::V3_7, 1, &ctx.directory)?.start().await?;
    populate(&cluster.client(0)).await?;
    let _sessions = Sessions::enable(&mut cluster).await?;
    let client = cluster.client(0);
    // On a busy host, the lease may expire before the put.
    let put_brief = async || client.put_leased("brief", client.grant(0, 2).await?.id).await;
    cluster.members[0].retry_until_ok(put_brief).await?;
    replace_all(&mut cluster).await?;
    let member = &mut cluster.members[0];
    put(member, "new", "written by Instar").await?;
    let expired = async || match client.get("brief").await?.count {
        0 => Ok(()),
        _ => Err(Status::unknown("the lease has not expired")),
    };
    member.retry_until_ok(expired).await?;
    let backup = ctx.directory.join("backup.db");
    Ctl::instarctl()?.at(&member.address).flags(AS_ROOT).save(&backup).await?;
    Ok((backup, Facts::of(member).await?))
}

/// Stops the members, and replaces their directories by those of etcd's own `etcdutl`.
async fn restore(cluster: &mut Cluster, backup: &Path) -> Result<()> {
    for member in &mut cluster.members {
        member.kill();
        if member.data_directory.exists() {
            fs::remove_dir_all(&member.data_directory)?;
        }
    }
    Ctl::etcdutl()?.restore(cluster, backup, &[]).await.map(drop)
}
