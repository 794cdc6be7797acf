//! A catalogue of wrong state machines. For each, it says which steps catch it, and shows that the
//! cluster afterwards serves, compacts, restores and repairs a member.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use instar_config::limits::REPLAYED_ENTRIES;
use proto::etcdserverpb::CompactionRequest;
use tests::case::{TestContext, Verdict};
use tests::client::{everything, put_op};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::{Ctl, text};
use tests::needs_instar;
use tests::wait::until;

use self::Step::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// `machine test`, with the prefix that triggers the fault.
    Test,
    /// `machine test --from-backup`.
    Backup,
    /// The dry run, without a request that triggers the fault.
    DryRun,
    /// An automatic rollback at such a request.
    Probation,
    /// The check of the derived tables after a rollback.
    AfterRollback,
    /// The dry run, with such a request among the last entries.
    Replay,
}

/// Each mode of `hostile::kv`, and the steps that catch it. A machine that its dry run refuses never
/// reaches the later steps.
const CATALOGUE: [(&str, &[Step]); 29] = [
    // Wrong rows.
    ("row-field", &[Test, Probation, Replay]),
    ("index", &[Test, AfterRollback, Replay]),
    ("row-numbers", &[Test, Probation, Replay]),
    ("row-twice", &[Test, Probation, Replay]),
    ("row-user", &[Test, Probation, Replay]),
    ("stray-row", &[Test, Probation, Replay]),
    ("row-migrate", &[Test, Backup, DryRun]),
    // Wrong events.
    ("event-foreign", &[Test, Probation, Replay]),
    ("event-missing", &[Test]),
    // Wrong revisions.
    ("revision", &[Test, Probation, Replay]),
    ("revision-skip", &[Test, Probation, Replay]),
    ("row-future", &[Test, Probation, Replay]),
    // State in memory.
    ("hidden", &[Test, Replay]),
    // The host repeats a failed entry in a fresh instance, so this one is only slow.
    ("third-entry", &[]),
    // Late failures.
    ("late-rebuild", &[Backup, DryRun]),
    ("late-migrate", &[Backup, DryRun]),
    ("late-compact", &[Test, Probation, Replay]),
    // Loops.
    ("loop", &[Test, Probation, Replay]),
    ("endless-rebuild", &[Test, Backup, DryRun]),
    ("endless-migrate", &[Test, Backup, DryRun]),
    // Huge outputs.
    ("response", &[Test, Probation, Replay]),
    ("write-large", &[Test, Probation, Replay]),
    // Faults that need a migration to have begun.
    ("during-trap", &[Test, Backup, DryRun]),
    ("after-trap", &[Test, Backup, DryRun]),
    ("after-compact", &[Test, Backup, DryRun]),
    ("after-check", &[Test, Backup, DryRun]),
    ("after-query", &[Test, Backup, DryRun]),
    ("after-memory", &[Test, Backup, DryRun]),
    ("after-request", &[Test, Backup, Replay]),
];

// Each case takes a part, so that none comes near its timeout.
pub async fn wrong_rows_do_not_outlive_a_rollback(ctx: TestContext) -> Result<Verdict> {
    run(ctx, &CATALOGUE[..2]).await
}

pub async fn wrong_rows_and_events_are_caught(ctx: TestContext) -> Result<Verdict> {
    run(ctx, &CATALOGUE[2..9]).await
}

pub async fn wrong_revisions_memory_and_late_failures_are_caught(
    ctx: TestContext,
) -> Result<Verdict> {
    run(ctx, &CATALOGUE[9..17]).await
}

pub async fn loops_and_huge_outputs_are_caught(ctx: TestContext) -> Result<Verdict> {
    run(ctx, &CATALOGUE[17..22]).await
}

pub async fn faults_during_and_after_a_migration_are_caught(ctx: TestContext) -> Result<Verdict> {
    run(ctx, &CATALOGUE[22..]).await
}

async fn run(ctx: TestContext, catalogue: &[(&str, &[Step])]) -> Result<Verdict> {
    needs_instar!(ctx);
    // A put that loops takes seconds, and a request times out after two election timeouts more than 5 s.
    let spec = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("election-timeout", 5_000);
    let mut cluster = spec.start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts();
    cluster.client(0).fill("keys/", 25, 10).await?;
    let backup = ctx.directory.join("backup.db");
    ctl.save(&backup).await?;
    let mut wrong = Vec::new();
    for (mode, expected) in catalogue {
        let file = ctx.directory.join("wrong.wasm");
        fs::write(&file, hostile::kv(mode))?;
        let mut caught = offline(&ctl, &file, &backup).await.context(mode.to_string())?;
        caught.extend(in_cluster(&cluster, &ctl, mode).await.context(mode.to_string())?);
        if caught != *expected {
            wrong.push(format!("{mode} is caught by {caught:?}"));
        }
        let restored = ctx.directory.join(format!("restored-{mode}"));
        check_health(&mut cluster, &ctl, &backup, &restored).await.context(mode.to_string())?;
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(Verdict::Passed)
}

async fn offline(ctl: &Ctl, file: &Path, backup: &Path) -> Result<Vec<Step>> {
    let (file, backup) = (text(file), text(backup));
    let words =
        ["machine", "test", &file, "--prefix=/provoke/", "--from-backup", &backup, "-w=json"];
    let report: serde_json::Value = serde_json::from_str(&ctl.run(&words).await?.stdout)?;
    let checks = report["checks"].as_array().context("no checks")?;
    let first_on_data = checks.iter().position(|it| it["name"] == "data").context("no data")?;
    let (conformance, data) = checks.split_at(first_on_data);
    let has_failed =
        |(_, checks): &(Step, &[serde_json::Value])| checks.iter().any(|it| it["passed"] == false);
    Ok([(Test, conformance), (Backup, data)]
        .into_iter()
        .filter(has_failed)
        .map(|it| it.0)
        .collect())
}

/// Uploads a machine. Returns `None` if its dry run refuses it.
async fn prepare(cluster: &Cluster, mode: &str) -> Result<Option<Bytes>> {
    let client = cluster.client(0);
    let digest = client.put_machine(&hostile::kv(mode)).await?.digest;
    match client.prepare_machine(&digest).await {
        Err(status) if status.message().contains("cannot run this machine") => Ok(None),
        prepared => Ok(prepared.map(|_| Some(digest))?),
    }
}

async fn in_cluster(cluster: &Cluster, ctl: &Ctl, mode: &str) -> Result<Vec<Step>> {
    let client = cluster.client(0);
    // These take the place of the last machine's triggers among the replayed entries.
    client.put_concurrently("keys/", 20, REPLAYED_ENTRIES as usize / 20).await?;
    let Some(digest) = prepare(cluster, mode).await? else { return Ok(vec![DryRun]) };
    client.activate_machine(&digest, None).await?;
    let rebuilds = || cluster.members[0].log().matches("rebuilt the derived tables").count();
    let rebuilds_before = rebuilds();
    client.txn_of(vec![put_op("provoke/1", mode), put_op("provoke/2", mode)]).await?;
    if mode == "late-compact" {
        compact(cluster).await?;
    }
    let mut caught = Vec::new();
    if client.machines().await?.automatic_rollback().is_some() {
        caught.push(Probation);
    } else {
        client.roll_back_machine(Some(&digest)).await?;
    }
    until("the state is whole", async || {
        Ok(ctl.succeeds("machine repair --dry-run").await?.contains("nothing to repair"))
    })
    .await?;
    ensure!(client.get("provoke/1").await?.kvs.first().is_some_and(|it| it.value == mode));
    caught.extend((rebuilds() > rebuilds_before).then_some(AfterRollback));
    caught.extend(prepare(cluster, mode).await?.is_none().then_some(Replay));
    Ok(caught)
}

/// Returns once the rows are removed.
async fn compact(cluster: &Cluster) -> Result<()> {
    let mut client = cluster.client(0);
    let revision = client.put("compacted", "").await?.header.unwrap_or_default().revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    Ok(())
}

async fn check_health(
    cluster: &mut Cluster,
    ctl: &Ctl,
    backup: &Path,
    restored: &Path,
) -> Result<()> {
    compact(cluster).await?;
    let keys = cluster.client(0).range(everything()).await?.kvs;

    ctl.save(backup).await?;
    let mut copy = ClusterSpec::new(tests::cluster::Program::Instar, 1, restored).prepare()?;
    Ctl::instarctl()?.restore(&copy, backup, &[]).await?;
    copy.start_all().await?;
    ensure!(copy.client(0).range(everything()).await?.kvs == keys, "the restore has other keys");
    copy.kill_all();
    fs::remove_dir_all(restored)?;

    let follower = if cluster.leader().await? == 1 { 2 } else { 1 };
    let member = &mut cluster.members[follower];
    member.kill();
    fs::remove_file(member.data_directory.join("member/state.redb"))?;
    member.start().await?;
    ensure!(member.client().range(everything()).await?.kvs == keys, "the repair has other keys");
    cluster.wait_equal().await.map(drop)
}
