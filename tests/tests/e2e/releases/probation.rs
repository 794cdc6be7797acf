//! A release's member with a history, compressed values, the times of its revisions and a state
//! machine on probation: how it is recorded, and what the current version must do with it.

use std::fs;

use anyhow::{Context, Result, ensure};
use instar_config::{ARCHITECTURE, StateFormat};
use prost::Message;
use proto::instar::log::StoredMembership;
use proto::instar::v1::RevisionTimesRequest;
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::Member;
use tests::ctl::Ctl;
use tests::{needs_instar, needs_program};

use super::list::{DATA, PROBATION_ARCHIVE, PROBATION_EXPECTED, Release};
use super::{LARGE, contents, digest, files, finalise, must_replay};
use crate::upgrades::version::Version::Released;
use crate::upgrades::version::{
    applied_state_on_disk, plan, release, released, wait_until_complete, wait_until_it_waits_for,
};
use crate::{state_file, tenants};

/// Uncompressed, these would be most of the state file.
const VALUES: usize = 300;

/// The runs of revisions that `member/times` has, as `[first, last, time]`.
async fn times(client: &Client) -> Result<Vec<Value>> {
    let times = client.instar_cluster().revision_times(RevisionTimesRequest {}).await?;
    Ok(times.into_inner().times.iter().map(|it| json!([it.first, it.last, it.time_ms])).collect())
}

/// The ID of a stopped member's history.
async fn history(member: &Member) -> Result<String> {
    let applied_state = applied_state_on_disk(member).await?;
    ensure!(applied_state.format >= StateFormat::V3, "the state is not compressed");
    let history = StoredMembership::decode(applied_state.membership)?.history;
    Ok(format!("{:016x}", history.context("the member has no history")?.id))
}

pub async fn release_writes_its_probation(ctx: TestContext) -> Result<Verdict> {
    let release = release()?;
    if !release.has_history() {
        return Ok(Verdict::Skipped("the release has no histories".to_owned()));
    }
    let mut cluster = Released.prepare(&plan(&ctx, 1, "cluster"))?;
    cluster.start_all().await?;
    let member = &mut cluster.members[0];
    let first = contents::components(&member.client()).await?;
    let payload_bytes =
        state_file::put_large(&member.client(), LARGE, VALUES, state_file::repeated).await?;
    Released.ctl(member)?.activate_machine(&released()?.join("kv-1.1.0.wasm")).await?;
    let times = times(&member.client()).await?;
    // As in `record`, this copy later stands for a state file that a power failure has set back.
    let state = member.data_directory.join("member/state.redb");
    let earlier = ctx.directory.join("earlier.redb");
    member.terminate().await?;
    let file_bytes = state_file::file_bytes(member)?;
    ensure!(file_bytes < payload_bytes / 2, "{file_bytes} bytes for {payload_bytes}");
    fs::copy(&state, &earlier)?;

    member.start().await?;
    let client = member.client();
    for number in 0..50 {
        client.put(&format!("dir/{}", number % 20), "on probation").await?;
    }
    client.delete("dir/1", "dir/2").await?;
    let mut expected = json!({
        "architecture": ARCHITECTURE,
        "first_components": first,
        "components": contents::components(&client).await?,
        "keys": contents::keys(&client).await?,
        "times": times,
    });
    member.terminate().await?;
    expected["digest"] = digest(member).await?.into();
    expected["history"] = history(member).await?.into();
    fs::copy(&earlier, &state)?;
    fs::rename(&member.data_directory, ctx.directory.join(DATA))?;
    release.pack(PROBATION_ARCHIVE, &ctx.directory, &[DATA]).await?;
    fs::write(release.folder().join(PROBATION_EXPECTED), format!("{expected}\n"))?;
    Ok(Verdict::Passed)
}

pub async fn probation_history_and_times_of_a_release_are_kept(
    ctx: TestContext,
) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    let mut releases = Release::all()?;
    releases.retain(Release::has_history);
    ensure!(!releases.is_empty(), "no release has a history");
    for release in releases {
        let expected = release.expected(PROBATION_EXPECTED)?;
        if expected["architecture"] != ARCHITECTURE {
            return Ok(Verdict::Skipped(format!("the data is for {}", expected["architecture"])));
        }
        let mut cluster = plan(&ctx, 1, release.name()).prepare()?;
        let member = &mut cluster.members[0];
        release.unpack(PROBATION_ARCHIVE, files(member)).await?;
        fs::rename(files(member).join(DATA), &member.data_directory)?;
        must_roll_back(member, &expected).await.with_context(|| release.name().to_owned())?;
        if !release.has_tenants() {
            member.start().await?;
            must_gain_tenants(member).await.with_context(|| release.name().to_owned())?;
        }
    }
    Ok(Verdict::Passed)
}

/// The probation outlasts the upgrade of the binary, and the rollback loses nothing.
async fn must_roll_back(member: &mut Member, expected: &Value) -> Result<()> {
    must_replay(member, expected).await?;
    member.start().await?;
    let client = member.client();
    ensure!(contents::keys(&client).await? == expected["keys"]);
    ensure!(contents::components(&client).await? == expected["components"]);
    ensure!(client.machines().await?.on_probation, "the probation has ended");
    // These revisions are in the state file, so only `member/times` has their times.
    let recorded = expected["times"].as_array().context("no times")?;
    let times = times(&client).await?;
    ensure!(!recorded.is_empty() && times.starts_with(recorded), "the times are {times:?}");

    wait_until_it_waits_for(member, "operator").await?;
    Ctl::instarctl()?.of(member).succeeds("machine rollback").await?;
    let machine = contents::components(&client).await?["machine"].clone();
    ensure!(machine == expected["first_components"]["machine"], "{machine} is active");
    finalise(member).await?;
    ensure!(contents::keys(&client).await? == expected["keys"]);
    state_file::must_hold(&client, LARGE, VALUES, state_file::repeated).await?;
    member.terminate().await?;
    ensure!(history(member).await? == expected["history"], "the history has changed");
    Ok(())
}

/// Tenants arrive with the upgrade of the state machine, and adopt the release's keys.
async fn must_gain_tenants(member: &Member) -> Result<()> {
    wait_until_complete(member).await?;
    let ctl = tenants::enable_auth(member).await?;
    let create = format!("tenant create large --prefix {LARGE}");
    ctl.succeeds(&create).await?;
    let tenants = tenants::list(&ctl).await?;
    ensure!(tenants[0]["usage"]["keys"] == VALUES, "{tenants}");
    Ok(())
}
