//! Backups contain all replicated state.

mod age;
pub mod fixture;
mod lost_writes;
mod skips;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program, instarctl};
use tests::ctl::{Ctl, EXACT_COPY, restore_arguments, text};
use tests::{needs_etcd, needs_instar};
use tonic::Code;

use self::fixture::{CLAIM_MS, Contents, OVER_QUOTA, Populated, QUEUE};
use crate::backups;
use crate::restore::{Content, restored};

pub const CASES: &[Case] = &tests::cases![
    backups::restored_cluster_behaves_like_the_original: main,
    backups::log_index_and_time_continue_after_restore,
    backups::etcd_preserves_extra_buckets: long,
    backups::restore_keeps_active_and_previous_machine,
    skips::restore_reuses_no_revision_index_or_term,
    skips::forced_cluster_reuses_no_revision,
    skips::etcd_restores_the_skipped_revision,
    lost_writes::stopped_member_saves_what_the_cluster_lost,
    lost_writes::crashed_member_saves_what_the_cluster_lost,
    lost_writes::member_that_needs_a_snapshot_saves_what_the_cluster_lost,
    age::cluster_reports_two_days_without_a_backup,
];

fn plan(ctx: &TestContext, members: usize, name: &str) -> ClusterSpec {
    let plan = ClusterSpec::new(Program::Instar, members, &ctx.directory.join(name));
    // These tests wait only for the first election and do not retry after a later one, so a long
    // timeout is safer.
    plan.flag("bcrypt-cost", 4).flag("election-timeout", 2000)
}

/// Writes this build's components to files and returns their directory.
pub fn components(ctx: &TestContext) -> Result<&Path> {
    for (name, component) in [
        ("kv-1.1.0", machines::KV_1_1),
        ("prefix-quota", ::modules::PREFIX_QUOTA),
        (QUEUE, ::modules::FENCED_QUEUE),
    ] {
        fs::write(ctx.directory.join(format!("{name}.wasm")), component)?;
    }
    Ok(&ctx.directory)
}

async fn save(ctx: &TestContext, cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let backup = ctx.directory.join(format!("{name}.db"));
    Ctl::instarctl()?.of(&cluster.members[0]).save(&backup).await?;
    Ok(backup)
}

/// Starts and populates a single-member cluster, and saves a backup of it.
async fn original(ctx: &TestContext) -> Result<(Cluster, Populated, PathBuf)> {
    let mut cluster = plan(ctx, 1, "original").start().await?;
    let populated = fixture::populate(&mut cluster, &instarctl()?, components(ctx)?).await?;
    let backup = save(ctx, &cluster, "original").await?;
    Ok((cluster, populated, backup))
}

/// Restores and starts a cluster. Also returns the log of the restore.
async fn restore(plan: ClusterSpec, backup: &Path, flags: &[&str]) -> Result<(Cluster, String)> {
    let mut cluster = plan.prepare()?;
    let log = Ctl::instarctl()?.restore(&cluster, backup, &[&[EXACT_COPY], flags].concat()).await?;
    cluster.start_all().await?;
    Ok((cluster, log))
}

async fn listing(backup: &Path) -> Result<serde_json::Value> {
    let args = ["snapshot", "status", &text(backup), "--list-extra-buckets", "-w", "json"];
    Ctl::instarctl()?.json(&args).await
}

/// Three restored members and a fourth that joins have the modules, rows and state machine. Old
/// tokens are invalid.
async fn restored_cluster_behaves_like_the_original(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (mut original, populated, backup) = original(&ctx).await?;
    let expected = Contents::of(&original.members[0]).await?;
    let old_token = original.members[0].token.clone().context("no token")?;
    original.members[0].terminate().await?;
    let key = crate::state_file::token_key(&original.members[0])?;
    ensure!(!fs::read(&backup)?.windows(key.len()).any(|it| it == key), "the key is in the backup");

    let (mut cluster, log) = restore(plan(&ctx, 3, "restored"), &backup, &[]).await?;
    ensure!(log.contains("fenced-queue,prefix-quota") && !log.contains("warn"), "{log}");
    fixture::log_in(&mut cluster).await?;
    let with_old_token = cluster.client(0).with_token(&old_token).get("leased").await;
    fixture::must_fail(with_old_token, Code::Unauthenticated)?;
    // The new member receives a snapshot, which must include the state machine's own table.
    let joined = cluster.grow(0, false).await?;
    expected.must_be_in(&cluster).await?;
    fixture::must_behave(&cluster.members[joined], populated).await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// An expired claim stays expired and a live claim stays live. A revision bump skips past every
/// token issued after the backup, and only a time bump ends a claim.
async fn log_index_and_time_continue_after_restore(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let original = plan(&ctx, 1, "original").start().await?;
    let ctl = Ctl::instarctl()?.of(&original.members[0]);
    ctl.activate_module(components(&ctx)?, QUEUE, "/queue/").await?;
    let client = original.client(0);
    for item in ["held", "expired"] {
        client.call_json(QUEUE, "push", json!({ "queue": "q", "item": item })).await?;
    }
    fixture::take(&client, "q").await?;
    // Restore once with a bump, so that the time in the next backup is far from a new cluster's
    // start time.
    let first = save(&ctx, &original, "first").await?;
    let half = format!("--bump-revision={}", CLAIM_MS / 2);
    let time = format!("--bump-time={}ms", CLAIM_MS / 2);
    let both = [&half, "--mark-compacted", &time];
    let (second, _) = restore(plan(&ctx, 1, "second"), &first, &both).await?;
    let client = second.client(0);
    let taken = client.call_json(QUEUE, "take", json!({ "queue": "q", "for_ms": 1 })).await?;
    let token = taken["token"].as_u64().context("no token")?;
    ensure!(taken["item"] == "expired" && token > CLAIM_MS / 2, "after a bump: {taken}");
    tokio::time::sleep(Duration::from_millis(10)).await;
    second.client(0).put("later", "").await?;
    let backup = save(&ctx, &second, "second").await?;

    let (same, _) = restore(plan(&ctx, 1, "same"), &backup, &both[..2]).await?;
    let (id, next) = fixture::take(&same.client(0), "q").await?;
    ensure!(id == 2 && next > token, "item {id} with token {next} after token {token}");
    let (bumped, _) = restore(plan(&ctx, 1, "bumped"), &backup, &both).await?;
    let (id, next) = fixture::take(&bumped.client(0), "q").await?;
    ensure!(id == 1 && next > token + CLAIM_MS / 2, "item {id} with token {next} after {token}");
    Ok(Verdict::Passed)
}

/// etcd restores the file and keeps the extra buckets. They become stale once etcd changes a key,
/// and are then restored only with `--extra-buckets`.
async fn etcd_preserves_extra_buckets(ctx: TestContext) -> Result<Verdict> {
    let programs = needs_etcd!();
    needs_instar!(ctx);
    let (original, populated, backup) = original(&ctx).await?;
    let expected = Contents::of(&original.members[0]).await?;
    let status = ["snapshot", "status", &text(&backup), "-w", "json"];
    let (ours, etcds) = (Ctl::instarctl()?, Ctl::new(&programs.etcdutl));
    ensure!(ours.json(&status).await? == etcds.json(&status).await?, "the statuses differ");
    let listed = listing(&backup).await?;
    let tables: Vec<_> = (0..4).map(|at| listed["buckets"][at]["table"].clone()).collect();
    ensure!(tables == ["meta", "lease_grant", "directory", "instar-machines"], "{listed}");
    ensure!(listed["stale"] == false && listed["modules"][0]["name"] == QUEUE, "{listed}");

    let mut etcd = restored(Program::Etcd, 1, &ctx.directory.join("etcd"), &backup, &[]).await?;
    fixture::log_in(&mut etcd).await?;
    Content::of(&etcd.client(0), fixture::PAST).await?.must_equal(&expected.keys)?;
    Ctl::new(&programs.etcdctl).of(&etcd.members[0]).succeeds(&["defrag"]).await?;
    let untouched = save(&ctx, &etcd, "untouched").await?;
    let (mut back, _) = restore(plan(&ctx, 1, "back"), &untouched, &[]).await?;
    fixture::log_in(&mut back).await?;
    expected.must_be_in(&back).await?;
    fixture::must_behave(&back.members[0], populated).await?;

    etcd.client(0).put("written by etcd", "").await?;
    let stale = save(&ctx, &etcd, "stale").await?;
    let output =
        ours.succeeds(&["snapshot", "status", &text(&stale), "--list-extra-buckets"]).await?;
    ensure!(
        output.contains("stale: the keys are at") && output.contains("module fenced-queue"),
        "{output}"
    );
    stale_buckets_need_a_flag(&ctx, &stale, &expected, populated).await?;
    Ok(Verdict::Passed)
}

async fn stale_buckets_need_a_flag(
    ctx: &TestContext,
    stale: &Path,
    saved: &Contents,
    populated: Populated,
) -> Result<()> {
    let unchosen = plan(ctx, 1, "unchosen").prepare()?;
    let arguments = restore_arguments(&unchosen.members[0], stale, &[]);
    Ctl::instarctl()?.fails(&arguments, "the module fenced-queue and").await?;
    ensure!(!unchosen.members[0].data_directory.join("member").exists());
    for (wanted, has_modules, has_machine, warning) in [
        ("current", false, false, "--extra-buckets=modules or --extra-buckets=all"),
        ("none", false, false, "the extra buckets are left out"),
        ("modules", true, false, "restored only the modules"),
        ("all", true, true, "restored stale modules and machines"),
    ] {
        let flag = format!("--extra-buckets={wanted}");
        let (mut cluster, log) = restore(plan(ctx, 1, wanted), stale, &[&flag]).await?;
        ensure!(log.contains(warning), "{wanted}: {log}");
        fixture::log_in(&mut cluster).await?;
        let found = Contents::of(&cluster.members[0]).await?;
        ensure!(found.keys.revision == saved.keys.revision + 1, "{wanted}: etcd's write is lost");
        let has = (found.modules == saved.modules, found.machines == saved.machines);
        ensure!(has == (has_modules, has_machine), "{wanted}: modules and machine are {has:?}");
        if has_modules {
            fixture::must_behave(&cluster.members[0], populated).await.context(wanted)?
        } else {
            drop(cluster.client(0).put(OVER_QUOTA, "").await?)
        }
    }
    Ok(())
}

/// A restore keeps the cluster's first state machine even if the server has a different built-in
/// one. A state machine on probation can still be rolled back.
async fn restore_keeps_active_and_previous_machine(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let machines = async |cluster: &Cluster| {
        let machines = cluster.client(0).machines().await?;
        anyhow::Ok((machines.active, machines.previous, machines.on_probation))
    };
    let mut original = plan(&ctx, 1, "original").start().await?;
    original.client(0).put("dir/key", "").await?;
    let built_in = machines(&original).await?.0;
    let ctl = Ctl::instarctl()?.of(&original.members[0]);
    ctl.activate_machine(&components(&ctx)?.join("kv-1.1.0.wasm")).await?;
    let on_probation = machines(&original).await?;
    let backup = save(&ctx, &original, "on-probation").await?;
    let (cluster, _) = restore(plan(&ctx, 1, "on-probation"), &backup, &[]).await?;
    ensure!(on_probation.2 && machines(&cluster).await? == on_probation, "wrong slots");
    Ctl::instarctl()?.of(&cluster.members[0]).succeeds(&["machine", "rollback"]).await?;
    ensure!(machines(&cluster).await?.0 == built_in, "wrong machine after rollback");
    ensure!(cluster.client(0).get("dir/key").await?.count == 1, "the key is lost");

    // Re-create the member's data directory as a server with a different built-in state machine
    // would.
    let member = &mut original.members[0];
    member.terminate().await?;
    let placeholder =
        instar_storage::Identity { cluster_id: 0, member_id: 0, incarnation: [0; 16] };
    let identity = *instar_storage::DataDir::open(&member.data_directory, placeholder)?.identity();
    fs::remove_dir_all(&member.data_directory)?;
    drop(instar_storage::DataDir::begin(&member.data_directory, identity, machines::KV_WIT_V1)?);
    member.start().await?;
    original.client(0).put("key", "").await?;
    let first = machines(&original).await?.0;
    let backup = save(&ctx, &original, "first").await?;
    let (cluster, _) = restore(plan(&ctx, 1, "first"), &backup, &[]).await?;
    cluster.client(0).put("key", "again").await?;
    ensure!(first != built_in && machines(&cluster).await?.0 == first, "wrong active machine");
    Ok(Verdict::Passed)
}
