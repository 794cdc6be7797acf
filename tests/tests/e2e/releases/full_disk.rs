//! A release's member whose disk was full, with holes in its state file and a tenant's rows in a
//! module: how it is recorded, and what the current version must do with it.
//!
//! The entries that only the log holds include a module call that ran while the disk was full.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, Member};
use tests::ctl::{Ctl, ROOT, text};
use tests::volume::Volume;
use tests::wait::until;
use tests::{needs_instar, needs_program};

use super::list::{DATA, FULL_DISK_ARCHIVE, FULL_DISK_EXPECTED, Release};
use super::{contents, digest, files, finalise, must_replay};
use crate::backups::fixture;
use crate::full_disks::{delete_and_compact, is_refusal, put_batch};
use crate::metrics::metric;
use crate::tenants::{self, PASSWORD, refusal};
use crate::upgrades::version::Version::{Current, Released};
use crate::upgrades::version::{Version, plan, release};

const STATE: &str = "member/state.redb";
const VOLUME_MIB: u64 = 64;
/// Each has 200 kB, of which the member later frees half.
const BATCHES: u64 = 30;
/// This many jobs fit in the tenant's limit.
const JOBS: usize = 4;

pub async fn release_writes_on_a_full_disk(ctx: TestContext) -> Result<Verdict> {
    let release = release()?;
    if !release.has_disk_budget() {
        return Ok(Verdict::Skipped("the release exits on a full disk".to_owned()));
    }
    let mut cluster = Released.prepare(&plan(&ctx, 1, "cluster"))?;
    let volume = Volume::mount(&cluster.members[0].data_directory, VOLUME_MIB)?;
    cluster.start_all().await?;
    let ctl = Released.ctl(&cluster.members[0])?;
    ctl.succeeds(&format!("user add {}:{}", ROOT.0, ROOT.1)).await?;
    ctl.succeeds("auth enable").await?;
    fixture::log_in(&mut cluster).await?;
    let member = &cluster.members[0];
    let ctl = Released.ctl(member)?;
    let red = tenants::create(&ctl, member, "red", "--max-bytes 50KiB").await?;
    ctl.succeeds("module install queue --mount /red/jobs/ --allow-role red").await?;
    for _ in 0..JOBS {
        red.put("/red/jobs/push/red", &job()).await?;
    }
    red.put("/red/jobs/push/other", r#"{"body":""}"#).await?;
    free_pages(&member.client()).await?;
    if !release.has_fixed_log() {
        punch_holes(member, &volume).await?;
    }
    fill_up(member, &volume).await?;

    let client = member.client();
    let added = client.call("queue", "push/other", &job()).await;
    ensure!(added.as_ref().is_err_and(is_refusal), "{added:?}");
    // As in `record`, this copy later stands for a state file that a power failure has set back. A full
    // member soon purges its log, so only a few entries may follow.
    let earlier = ctx.directory.join("earlier.redb");
    copy(&member.data_directory.join(STATE), &earlier).await?;
    client.call("queue", "purge/other", "{}").await?;
    let contents = report(member, Released).await?;

    let member = &mut cluster.members[0];
    member.terminate().await?;
    volume.free()?;
    let expected = json!({ "digest": digest(member).await?, "contents": contents });
    copy(&member.data_directory, &ctx.directory.join(DATA)).await?;
    copy(&earlier, &ctx.directory.join(DATA).join(STATE)).await?;
    release.pack(FULL_DISK_ARCHIVE, &ctx.directory, &[DATA]).await?;
    fs::write(release.folder().join(FULL_DISK_EXPECTED), format!("{expected:#}\n"))?;
    Ok(Verdict::Passed)
}

fn job() -> String {
    format!(r#"{{"body":"{}"}}"#, "v".repeat(12_000))
}

/// Keeps the holes.
async fn copy(from: &Path, to: &Path) -> Result<()> {
    Ctl::new("cp").succeeds(&["--archive", &text(from), &text(to)]).await.map(drop)
}

async fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.start_all().await?;
    fixture::log_in(cluster).await
}

async fn free_pages(client: &Client) -> Result<()> {
    for number in 0..BATCHES {
        put_batch(client, number).await?;
    }
    delete_and_compact(client, "0/").await?;
    delete_and_compact(client, "1/1").await
}

/// Fills the volume until the member gives the space of the state file's free pages to its log.
async fn punch_holes(member: &Member, volume: &Volume) -> Result<()> {
    let client = member.client();
    let state = member.data_directory.join(STATE);
    let mut most_blocks = 0;
    until("the state file has holes", async || {
        let before = fs::metadata(&state)?;
        most_blocks = before.blocks().max(most_blocks);
        volume.fill()?;
        // Only the log grows.
        client.delete(&"k".repeat(100_000), "").await?;
        Ok(fs::metadata(&state)?.blocks() < most_blocks)
    })
    .await
}

/// Uses up the free pages that still have their space.
async fn fill_up(member: &Member, volume: &Volume) -> Result<()> {
    let mut number = BATCHES;
    until("the member refuses writes", async || {
        volume.fill()?;
        number += 1;
        match put_batch(&member.client(), number).await {
            Err(status) if is_refusal(&status) => {}
            put => put?,
        }
        Ok(metric(&member.address, "instar_disk_refuses_writes").await? == 1.0)
    })
    .await
}

async fn report(member: &Member, version: Version) -> Result<Value> {
    let client = member.client();
    let tenants = tenants::list(&version.ctl(member)?).await?;
    Ok(json!({
        "keys": contents::keys(&client).await?,
        "components": contents::components(&client).await?,
        "tenant_in_modules": tenants[0]["modules"],
    }))
}

pub async fn holes_and_module_limits_of_a_release_are_kept(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut releases = Release::all()?;
    releases.retain(Release::has_disk_budget);
    ensure!(!releases.is_empty(), "no release has a disk budget");
    for release in releases {
        must_open(&ctx, &release).await.with_context(|| release.name().to_owned())?;
    }
    Ok(Verdict::Passed)
}

async fn must_open(ctx: &TestContext, release: &Release) -> Result<()> {
    let expected = release.expected(FULL_DISK_EXPECTED)?;
    let mut cluster = plan(ctx, 1, release.name()).prepare()?;
    let member = &mut cluster.members[0];
    release.unpack(FULL_DISK_ARCHIVE, files(member)).await?;
    fs::rename(files(member).join(DATA), &member.data_directory)?;
    must_replay(member, &expected).await?;
    start(&mut cluster).await?;
    let member = &cluster.members[0];
    let contents = report(member, Current).await?;
    ensure!(contents == expected["contents"], "the member has {contents}");
    let red = member.client().as_user("red", PASSWORD).await?;
    must_be_at_its_limit(&red).await?;
    finalise(member).await?;
    must_be_at_its_limit(&red).await?;
    // These rows go where the holes are.
    for number in 0..BATCHES {
        put_batch(&member.client(), number).await?;
    }
    let keys = contents::keys(&member.client()).await?;
    cluster.members[0].terminate().await?;
    start(&mut cluster).await?;
    ensure!(contents::keys(&cluster.client(0)).await? == keys, "a restart has changed the keys");
    Ok(())
}

async fn must_be_at_its_limit(tenant: &Client) -> Result<()> {
    let refused = refusal(tenant.put("/red/jobs/push/red", &job()).await);
    ensure!(refused.contains("--max-bytes"), "{refused}");
    Ok(())
}
