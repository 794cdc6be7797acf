//! `machine deploy`, `machine test` on real data, `machine repair`, and what an operator is told.

use std::fs;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::CompactionRequest;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::until;

use crate::raw;
use crate::recovery::support::Archive;

/// `instarctl` for the first member, in a directory that has these components as `NAME.wasm`.
fn ctl_with(ctx: &TestContext, cluster: &Cluster, files: &[(&str, &[u8])]) -> Result<Ctl> {
    for (name, component) in files {
        fs::write(ctx.directory.join(format!("{name}.wasm")), component)?;
    }
    Ok(Ctl::instarctl()?.of(&cluster.members[0]).in_directory(&ctx.directory))
}

fn contains(output: &str, parts: &[&str]) -> Result<()> {
    let missing = parts.iter().find(|part| !output.contains(**part));
    missing.map_or(Ok(()), |part| Err(anyhow::anyhow!("no {part:?} in:\n{output}")))
}

async fn has_metric(cluster: &Cluster, line: &str) -> Result<bool> {
    let metrics = raw::http(&cluster.members[0].address, "GET", "/metrics").await?.body;
    Ok(metrics.lines().any(|it| it == line))
}

/// A deploy that is declined changes nothing, and one that is repeated goes on where the last ended.
pub async fn deploy_plans_asks_and_can_be_repeated(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let cluster = archive.unencrypted(1).start().await?;
    let ctl = ctl_with(&ctx, &cluster, &[("next", machines::KV_1_1)])?;
    let client = cluster.client(0);
    archive.wait_for(1).await?;
    client.fill("/many/", 12, 10).await?;
    client.put_concurrently("/keys/", 10, 120).await?;
    archive.put(&client, "/last", "").await?;
    ctl.save(&ctx.directory.join("backup.db")).await?;

    let real = format!("--from-backup=backup.db --from-archive={}", archive.url);
    let declined = ctl
        .with_input("n\n")
        .run(&format!("machine deploy next.wasm --shadow=100ms {real}"))
        .await?;
    contains(&declined.stderr, &["not confirmed, so nothing has changed"])?;
    contains(
        &declined.stdout,
        &[
            "ok     data-migration      2 steps",
            "Plan: replace kv 1.0.8 with kv 1.1.8",
            "dry run covered the whole state; 99",
            "differences: none; the archive, only since ",
            ": 1213 entries and 0 reads compared",
            "differences: writes were not checked; the shadow run",
            "migration: from schema 1 to 2, at `machine finalise`",
            "ok     migrated-requests ",
            "ok     archive-migration ",
            "recent requests ran during the migration",
            "\n  trial: ",
            "rollback: to kv 1.0.8 until `machine finalise`, and never after it",
        ],
    )?;
    ensure!(!client.machines().await?.on_probation);

    let deploy = "machine deploy next.wasm --skip-tests --shadow=0 --yes";
    contains(
        &ctl.succeeds(deploy).await?,
        &["differences: not checked", "Next: instarctl machine finalise"],
    )?;
    ctl.doctor_says("state machine kv 1.1.8 is on probation").await?;
    ensure!(has_metric(&cluster, "instar_machine_on_probation 1").await?);
    contains(&ctl.succeeds(deploy).await?, &["kv 1.1.8 is active already"])?;
    let back = ctl.succeeds("machine deploy --built-in --shadow=0 --yes").await?;
    contains(&back, &["rollback: this deploy is itself a rollback", "previous: none"])?;
    for _ in 0..2 {
        let listed = ctl.json(&format!("{deploy} --finalise -w json")).await?;
        ensure!(listed["schema_version"] == 2 && listed["migration"].is_null(), "{listed}");
    }
    ctl.fails("machine deploy --built-in --yes", "there is no way back").await?;
    Ok(Verdict::Passed)
}

/// The archive has the requests from the state before them, and an empty period is not a pass.
pub async fn archive_shows_what_a_machine_would_have_done(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let cluster = archive.unencrypted(1).start().await?;
    let ctl = ctl_with(&ctx, &cluster, &[("other", &hostile::kv("answer"))])?;
    archive.wait_for(1).await?;
    for key in ["a", "provoke", "b"] {
        archive.put(&cluster.client(0), key, "").await?;
    }
    let test = format!("machine test other.wasm --from-archive={}", archive.url);
    let output = ctl.run(&test).await?;
    contains(
        &output.stdout,
        &["FAILED archive", "compared: 3 entries", "different: 1 entries", "provoke"],
    )?;
    let output = ctl.run(&format!("{test} --since=1ns")).await?;
    contains(&output.stdout, &["FAILED archive             nothing was compared"])?;
    ensure!(output.code == Some(1));
    Ok(Verdict::Passed)
}

/// The result to compare with is the one that the cluster committed, not that of the failed attempt.
pub async fn archive_has_the_entry_that_caused_a_rollback(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let cluster = archive.unencrypted(1).start().await?;
    let ctl = ctl_with(
        &ctx,
        &cluster,
        &[("trap", &hostile::kv("trap")), ("fixed", &hostile::kv("none"))],
    )?;
    archive.wait_for(1).await?;
    ctl.succeeds("machine deploy trap.wasm --skip-tests --shadow=0 --yes").await?;
    archive.put(&cluster.client(0), "provoke", "").await?;
    let test = |name| format!("machine test {name}.wasm --from-archive={}", archive.url);
    contains(&ctl.run(&test("trap")).await?.stdout, &["FAILED archive", "different: 1 entries"])?;
    contains(&ctl.succeeds(&test("fixed")).await?, &["ok     archive", "compared: 1 entries"])?;
    Ok(Verdict::Passed)
}

/// The log of a restored cluster has fewer entries than a dry run replays.
pub async fn restored_cluster_replays_the_entries_that_it_has(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let spec = |name| ClusterSpec::new(ctx.subject, 1, &ctx.directory.join(name));
    let (original, backup) = (spec("original").start().await?, ctx.directory.join("backup.db"));
    Ctl::instarctl()?.of(&original.members[0]).save(&backup).await?;
    let mut cluster = spec("restored").prepare()?;
    Ctl::instarctl()?.restore(&cluster, &backup, &[]).await?;
    cluster.start_all().await?;
    cluster.client(0).put("provoke", "").await?;
    let ctl = ctl_with(&ctx, &cluster, &[("trap", &hostile::kv("trap"))])?;
    let deploy = "machine deploy trap.wasm --skip-tests --shadow=0 --yes";
    ctl.fails(deploy, "it fails on a recent request").await.map(|_| Verdict::Passed)
}

/// An automatic rollback shows everywhere, until the operator has decided.
pub async fn automatic_rollback_is_reported(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let ctl = ctl_with(&ctx, &cluster, &[("trap", &hostile::kv("trap"))])?;
    let deploy = "machine deploy trap.wasm --skip-tests --shadow=0 --yes";
    ctl.succeeds(deploy).await?;
    cluster.client(0).put("provoke", "").await?;
    let reason = "was rolled back automatically at entry";
    contains(&ctl.succeeds("machine list").await?, &[reason, ": it panicked\n"])?;
    ctl.doctor_says(reason).await?;
    ensure!(has_metric(&cluster, "instar_machine_rolled_back 1").await?);
    ctl.fails("machine finalise", reason).await?;
    ctl.fails(deploy, "it fails on a recent request").await?;
    let listed = ctl.json("machine list -w json").await?;
    let active = listed["active"].as_str().context("no digest")?;
    ctl.succeeds(&format!("machine finalise --expect {active}")).await?;
    ensure!(has_metric(&cluster, "instar_machine_rolled_back 0").await?);
    Ok(Verdict::Passed)
}

/// A finalised machine has written an invalid row. The cluster says so, and finds its way out.
pub async fn invalid_row_is_reported_and_repaired(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let ctl = ctl_with(&ctx, &cluster, &[("wrong", &hostile::kv("row-field"))])?;
    ctl.succeeds("machine deploy wrong.wasm --skip-tests --shadow=0 --yes --finalise").await?;
    let mut client = cluster.client(0);
    client.put("provoke", "value").await?;
    let revision = client.put("later", "").await?.header.unwrap_or_default().revision;
    let deployed = ctl.succeeds("machine deploy --built-in --drop-rules --shadow=0 --yes").await?;
    contains(&deployed, &["dry run incomplete: the finalised state machine fails `rebuild`"])?;
    ctl.fails("machine repair --yes", "roll it back or finalise it first").await?;
    ctl.succeeds("machine finalise").await?;

    // A compaction decodes no row.
    client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    ctl.succeeds("snapshot save bad.db").await?;
    ctl.fails("snapshot status bad.db", "invalid key-value encoding").await?;

    ctl.fails("machine repair", "nothing was written").await?;
    contains(
        &ctl.succeeds("machine repair --yes").await?,
        &["would refuse: 1\n  rewrite as key ", "Repaired."],
    )?;
    ensure!(client.get("provoke").await?.kvs[0].value == "value");
    let revision = client.put("later", "").await?.header.unwrap_or_default().revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    ctl.succeeds("snapshot save good.db").await?;
    ctl.succeeds("snapshot status good.db").await.map(|_| Verdict::Passed)
}

pub async fn failing_compaction_is_reported_until_a_fix_is_deployed(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let ctl = ctl_with(&ctx, &cluster, &[("wrong", &hostile::kv("late-compact"))])?;
    ctl.succeeds("machine deploy wrong.wasm --skip-tests --shadow=0 --yes --finalise").await?;
    let mut client = cluster.client(0);
    let revision = client.put("key", "").await?.header.unwrap_or_default().revision;
    client.kv.compact(CompactionRequest { revision, physical: false }).await?;
    let is_counted =
        async || Ok(!has_metric(&cluster, "instar_machine_maintenance_failures_total 0").await?);
    until("the failure is counted", is_counted).await?;
    ctl.doctor_says("fails on a maintenance step: compaction_step").await?;

    ctl.succeeds("machine deploy --built-in --drop-rules --shadow=0 --yes --finalise").await?;
    let revision = client.put("key", "").await?.header.unwrap_or_default().revision;
    client.kv.compact(CompactionRequest { revision, physical: true }).await?;
    ensure!(client.machines().await?.maintenance_failure.is_empty());
    Ok(Verdict::Passed)
}

/// The fault shows only after the activation, so that only `finalise` can stop it.
pub async fn migration_needs_a_dry_run_that_has_passed(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let ctl = ctl_with(&ctx, &cluster, &[("late", &hostile::kv("late-migrate"))])?;
    ctl.succeeds("machine deploy late.wasm --skip-tests --shadow=0 --yes").await?;
    cluster.client(0).fill("/keys/", 21, 10).await?;
    ctl.fails("machine finalise", "Roll it back, or finalise with --force").await?;
    ctl.doctor_says("the dry run of state machine").await?;
    ctl.fails("machine finalise --force --wait", "the migration has stopped: the last key").await?;
    ctl.doctor_says("the schema migration has stopped at step 1").await?;
    ensure!(has_metric(&cluster, "instar_machine_migration_stopped 1").await?);
    Ok(Verdict::Passed)
}

/// A finalised machine traps on writes while a voter is down.
pub async fn failing_machine_is_reported_and_replaced_without_a_voter(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let ctl = ctl_with(
        &ctx,
        &cluster,
        &[("trap", &hostile::kv("trap")), ("fixed", &hostile::kv("none"))],
    )?;
    let deploy = "machine deploy --skip-tests --shadow=0 --yes --finalise";
    ctl.succeeds(&format!("{deploy} trap.wasm")).await?;
    let client = cluster.client(0);
    ensure!(client.put("provoke", "").await.is_err());
    let fault = r#"it panicked; the request: put {key: "provoke"}"#;
    ctl.doctor_says(fault).await?;
    contains(&ctl.succeeds("machine list").await?, &[fault])?;
    ensure!(has_metric(&cluster, "instar_machine_failures_total 1").await?);

    let down = if cluster.leader().await? == 1 { 2 } else { 1 };
    cluster.members[down].kill();
    let without = |names: &str| format!("{deploy} fixed.wasm --without-member={names}");
    ctl.fails(&without("nobody"), "does not name one voter").await?;
    ctl.fails(&without("m1,m2"), "a quorum must prepare").await?;
    contains(&ctl.succeeds(&without(&cluster.members[down].name)).await?, &["is left out"])?;
    client.put("provoke", "").await?;
    ensure!(client.machines().await?.request_failure.is_empty());
    cluster.members[down].start().await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

pub async fn machine_without_tenants_is_refused_without_authentication(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let root = crate::tenants::enable_auth(&cluster.members[0]).await?;
    root.succeeds("tenant create red").await?;
    root.succeeds("auth disable").await?;
    let client = cluster.client(0);
    let digest = client.put_machine(machines::ONE_ENTRY_A_CALL).await?.digest;
    for refused in [
        client.prepare_machine(&digest).await.err(),
        client.activate_machine(&digest, None).await.err(),
    ] {
        contains(refused.context("it was accepted")?.message(), &["does not support tenants"])?;
    }
    Ok(Verdict::Passed)
}

/// No machine of a later schema could have been active during that migration.
pub async fn archive_skips_an_earlier_migration(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let archive = Archive::new(&ctx)?;
    let cluster = archive.unencrypted(1).start().await?;
    let [late, fixed, next] = ["late-migrate", "schema-2", "schema-3"].map(hostile::kv);
    let ctl = ctl_with(&ctx, &cluster, &[("late", &late), ("fixed", &fixed), ("next", &next)])?;
    archive.wait_for(1).await?;
    let client = cluster.client(0);
    ctl.succeeds("machine deploy late.wasm --skip-tests --shadow=0 --yes").await?;
    client.fill("/keys/", 21, 10).await?;
    ctl.fails("machine finalise --force --wait", "the migration has stopped").await?;
    client.put("during", "").await?;
    ctl.succeeds("machine deploy fixed.wasm --skip-tests --shadow=0 --yes --finalise").await?;
    archive.put(&client, "after", "").await?;
    let tested =
        ctl.succeeds(&format!("machine test next.wasm --from-archive={}", archive.url)).await?;
    contains(&tested, &["compared: 22 entries", "22 recent requests ran during"])?;
    Ok(Verdict::Passed)
}
