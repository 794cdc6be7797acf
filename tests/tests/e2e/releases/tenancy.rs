//! A release's member with tenants, a state machine with a table of its own, and deleted rows that
//! are hidden but still in the file: how it is recorded, and what the current version must do with it.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use proto::etcdserverpb::CompactionRequest;
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, everything};
use tests::cluster::{Cluster, Member};
use tests::ctl::{Ctl, ROOT};
use tests::wait::until;
use tests::{needs_instar, needs_program};

use super::list::{BACKUP, DATA, Release, TENANTS_ARCHIVE, TENANTS_EXPECTED};
use super::{contents, digest, files, finalise, must_replay};
use crate::backups::fixture;
use crate::recovery::support::revision;
use crate::tenants::{self, NO_SPACE, PASSWORD, refusal};
use crate::upgrades::own_machine::build_machine;
use crate::upgrades::version::Version::{Current, Released};
use crate::upgrades::version::{Version, held, plan, read_on_disk, release};

/// Compacting this many hundreds of rows takes longer than stopping the member.
const COMPACTED_HUNDREDS: usize = 300;
const COMPACTION_ATTEMPTS: usize = 5;
const BLUE_LEASE: i64 = 7;

pub async fn release_writes_its_tenants(ctx: TestContext) -> Result<Verdict> {
    let release = release()?;
    if !release.has_tenants() {
        return Ok(Verdict::Skipped("the release has no tenants".to_owned()));
    }
    let machine = build_machine(&ctx).await?;
    let mut cluster = Released.prepare(&plan(&ctx, 1, "cluster"))?;
    cluster.start_all().await?;
    let member = &cluster.members[0];
    let ctl = Released.ctl(member)?;
    member.client().fill("/red/", 2, 10).await?;
    ctl.activate_machine(&machine).await?;
    ctl.succeeds("machine finalise").await?;
    let is_migrated = async || Ok(member.client().machines().await?.migration.is_none());
    until("the migration has ended", is_migrated).await?;
    ctl.succeeds(&format!("user add {}:{}", ROOT.0, ROOT.1)).await?;
    ctl.succeeds("auth enable").await?;
    fixture::log_in(&mut cluster).await?;
    let member = &cluster.members[0];
    let ctl = Released.ctl(member)?;
    tenants::create(&ctl, member, "red", "--max-keys 200").await?;
    let blue = tenants::create(&ctl, member, "blue", "--max-bytes 1MiB").await?;
    blue.grant(BLUE_LEASE, 3_600).await?;
    blue.put_leased("/blue/leased", BLUE_LEASE).await?;

    // As in `record`, this copy later stands for a state file that a power failure has set back.
    let state = member.data_directory.join("member/state.redb");
    let earlier = ctx.directory.join("earlier.redb");
    stop_during_a_compaction(&mut cluster).await?;
    fs::copy(&state, &earlier)?;
    start(&mut cluster).await?;
    let member = &mut cluster.members[0];
    compact(&member.client()).await?;
    tenants::create(&ctl, member, "green", "").await?.fill("/green/", 1, 10).await?;
    if release.has_disk_budget() {
        // Such a release also removes the upload of a module that is rejected.
        fs::write(ctx.directory.join("malformed.yaml"), "buckets: x")?;
        let ctl = ctl.clone().in_directory(&ctx.directory);
        let install = "module install rate-limit --config=malformed.yaml";
        ctl.fails(install, "rejects its configuration").await?;
    }
    must_enforce_limits(member).await?;
    let contents = report(member, Released).await?;
    ctl.save(&ctx.directory.join(BACKUP)).await?;
    member.terminate().await?;
    let digest = digest(member).await?;
    let expected = json!({ "digest": digest, "contents": contents });
    fs::copy(&earlier, &state)?;
    fs::rename(&member.data_directory, ctx.directory.join(DATA))?;
    release.pack(TENANTS_ARCHIVE, &ctx.directory, &[DATA, BACKUP]).await?;
    fs::write(release.folder().join(TENANTS_EXPECTED), format!("{expected:#}\n"))?;
    Ok(Verdict::Passed)
}

async fn stop_during_a_compaction(cluster: &mut Cluster) -> Result<()> {
    for _ in 0..COMPACTION_ATTEMPTS {
        let member = &mut cluster.members[0];
        let client = member.client();
        client.fill("/old/", COMPACTED_HUNDREDS, 0).await?;
        client.delete("/old/", "/old0").await?;
        let revision = revision(client.put("/last", "").await?.header);
        client.kv.clone().compact(CompactionRequest { revision, physical: false }).await?;
        // The first steps are applied between these writes.
        client.put_concurrently("/during/", 1, 20).await?;
        member.terminate().await?;
        if has_hidden_rows(member).await? {
            return Ok(());
        }
        start(cluster).await?;
    }
    bail!("the member never stopped during a compaction")
}

async fn has_hidden_rows(member: &Member) -> Result<bool> {
    read_on_disk(member, |view| !view.has_freed(u64::MAX)).await
}

async fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.start_all().await?;
    fixture::log_in(cluster).await
}

/// Returns once all deleted rows have left the file.
async fn compact(client: &Client) -> Result<()> {
    let revision = revision(client.put("/last", "").await?.header);
    Ok(client.compact(revision).await?)
}

async fn report(member: &Member, version: Version) -> Result<Value> {
    let client = member.client();
    let tenants = tenants::list(&version.ctl(member)?).await?;
    let tenants = tenants.as_array().context("no tenants")?.iter();
    let stored = |it: &Value| json!([it["name"], it["prefix"], it["limits"], it["usage"]]);
    Ok(json!({
        "keys": contents::keys(&client).await?,
        "components": contents::components(&client).await?,
        "tenants": Vec::from_iter(tenants.map(stored)),
    }))
}

/// Also checks that the state machine's own table follows the writes.
async fn must_enforce_limits(member: &Member) -> Result<()> {
    let root = member.client();
    let red = root.as_user("red", PASSWORD).await?;
    let blue = root.as_user("blue", PASSWORD).await?;
    ensure!(refusal(red.put("/red/another", "").await) == NO_SPACE);
    ensure!(refusal(red.put("/blue/key", "").await) == "etcdserver: permission denied");
    ensure!(red.leases().await?.is_empty() && blue.leases().await? == [BLUE_LEASE]);
    let revision = revision(red.put("/red/00000", "changed").await?.header);
    blue.put(&format!("/blue/{revision}"), "new").await?;
    let bytes: usize = root.range(everything()).await?.kvs.iter().map(|it| it.value.len()).sum();
    let total = refusal(root.put("/total", "").await);
    ensure!(
        total == bytes.to_string(),
        "the values have {bytes} bytes, but the table says {total}"
    );
    Ok(())
}

pub async fn tenants_own_tables_and_hidden_rows_of_a_release_are_kept(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut releases = Release::all()?;
    releases.retain(Release::has_tenants);
    ensure!(!releases.is_empty(), "no release has tenants");
    for release in releases {
        must_open(&ctx, &release).await.with_context(|| release.name().to_owned())?;
    }
    Ok(Verdict::Passed)
}

async fn must_open(ctx: &TestContext, release: &Release) -> Result<()> {
    let expected = release.expected(TENANTS_EXPECTED)?;
    let mut original = plan(ctx, 1, release.name()).prepare()?;
    let member = &mut original.members[0];
    release.unpack(TENANTS_ARCHIVE, files(member)).await?;
    fs::rename(files(member).join(DATA), &member.data_directory)?;
    ensure!(has_hidden_rows(member).await?, "the recorded state has no hidden rows");
    must_replay(member, &expected).await?;
    let restored = held(ctx, 1, &format!("{}-restored", release.name()))?;
    Ctl::instarctl()?.restore_exactly(&restored, &files(member).join(BACKUP)).await?;

    for mut cluster in [original, restored] {
        start(&mut cluster).await?;
        let member = &mut cluster.members[0];
        let contents = report(member, Current).await?;
        ensure!(contents == expected["contents"], "the member has {contents}");
        must_enforce_limits(member).await?;
        finalise(member).await?;
        must_enforce_limits(member).await?;
        compact(&member.client()).await?;
        member.terminate().await?;
        ensure!(!has_hidden_rows(member).await?, "deleted rows are still in the file");
    }
    Ok(())
}
