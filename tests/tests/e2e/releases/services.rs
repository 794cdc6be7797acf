//! A release's cluster with a replica, zones, a mount, request IDs, and a plain and an encrypted
//! archive: how it is recorded, and what the current version must do with it.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use instar_config::ARCHITECTURE;
use proto::etcdserverpb::PutRequest;
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, Member};
use tests::ctl::{Ctl, text};
use tests::wait::{eventually, until};
use tests::{needs_instar, needs_program};

use super::list::{Release, SERVICES_ARCHIVE, SERVICES_EXPECTED};
use super::{contents, digest, files, finalise, must_replay};
use crate::upgrades::version::Version::Released;
use crate::upgrades::version::{held, plan, release, wait_until_complete};

/// The data directories in `SERVICES_ARCHIVE`, which also has `ARCHIVES` and `KEY`.
const VOTER: &str = "voter";
const REPLICA: &str = "replica";
const ARCHIVES: [&str; 2] = ["plain", "encrypted"];
/// The identity that decrypts the second archive. It protects nothing else.
const KEY: &str = "archive.key";
const PRIORITY_FLAG: &str = "--leader-priority=2";
const VOTER_FLAGS: [&str; 2] = ["--zone=west", PRIORITY_FLAG];
const REPLICA_ZONE: &str = "east";
/// How many calls with an ID each archive has.
pub const CALLS: u64 = 20;

/// Adds 1 to a counter through the mount, at most once for this ID. Returns the counter after that.
pub async fn add_once(client: &Client, id: u64) -> Result<u64> {
    let key = format!("/rpc/counter/add?id=call-{id}").into();
    let value = json!({ "key": "/counters/hits" }).to_string().into();
    let put = PutRequest { key, value, prev_kv: true, ..PutRequest::default() };
    let result = client.kv.clone().put(put).await?.into_inner().prev_kv.context("no result")?;
    serde_json::from_slice::<Value>(&result.value)?["value"].as_u64().context("no value")
}

/// Each member's zone, priority and whether it is a replica, in the order of the zones.
async fn placement(client: &Client) -> Result<Value> {
    let mut members = client.cluster_status().await?.members;
    members.sort_by(|a, b| a.zone.cmp(&b.zone));
    Ok(members.iter().map(|it| json!([it.zone, it.leader_priority, it.is_replica])).collect())
}

fn url(directory: &Path, archive: &str) -> String {
    format!("file://{}", text(&directory.join(archive)))
}

/// Sets the members' peer URLs, the voter's first, so that the replica gets that entry.
async fn move_members(client: &Client, voter_url: &str, replica_url: &str) -> Result<()> {
    let mut members = client.members().await?;
    members.sort_by_key(|member| member.is_learner);
    for (member, url) in members.iter().zip([voter_url, replica_url]) {
        eventually("the URL is changed", async || {
            Ok(client.member_update(member.id, vec![url.to_owned()]).await?)
        })
        .await?;
    }
    Ok(())
}

pub async fn release_writes_its_services(ctx: TestContext) -> Result<Verdict> {
    let release = release()?;
    if !release.has_services() {
        return Ok(Verdict::Skipped("the release has no archive".to_owned()));
    }
    let mut cluster = Released.prepare(&plan(&ctx, 1, "cluster"))?;
    cluster.members[0].flags.extend(VOTER_FLAGS.map(str::to_owned));
    cluster.start_all().await?;
    let ctl = Released.ctl(&cluster.members[0])?.in_directory(&ctx.directory).with_long_timeouts();
    ctl.succeeds("module install counter --grant /counters/ --mount /rpc/counter/").await?;
    let replica = cluster.add_replica(0, REPLICA_ZONE).await?;
    cluster.members[replica].start().await?;
    // As in `record`, this copy later stands for a state file that a power failure has set back.
    let state = cluster.members[0].data_directory.join("member/state.redb");
    let earlier = ctx.directory.join("earlier.redb");
    cluster.members[0].terminate().await?;
    fs::copy(&state, &earlier)?;

    let recipient =
        format!("--archive-recipient={}", ctl.trimmed(&["archive", "keygen", KEY]).await?);
    let mut expected = json!({ "architecture": ARCHITECTURE });
    let mut calls = 0..;
    for (archive, encryption) in ARCHIVES.into_iter().zip(["--archive-unencrypted", &recipient]) {
        let voter = &mut cluster.members[0];
        voter.flags.retain(|flag| !flag.starts_with("--archive-"));
        voter.flags.push(format!("--archive-url={}", url(&ctx.directory, archive)));
        voter.flags.extend(["--archive-interval=100ms", encryption].map(str::to_owned));
        voter.restart_with(&voter.binary.clone()).await?;
        let status = ["archive", "status", &url(&ctx.directory, archive), "-w", "json"];
        let has_base = async || {
            let status = ctl.json(&status).await?;
            ensure!(status["ranges"][0].is_object(), "{status}");
            Ok(())
        };
        eventually("the archive has a base", has_base).await?;
        for id in calls.by_ref().take(CALLS as usize) {
            ensure!(add_once(&cluster.client(0), id).await? == id + 1);
            cluster.client(0).put(&format!("key/{id}"), archive).await?;
        }
        expected[archive] = contents::keys(&cluster.client(0)).await?;
    }
    let client = cluster.client(0);
    until("both zones are recorded", async || Ok(placement(&client).await?[0][0] == REPLICA_ZONE))
        .await?;
    expected["placement"] = placement(&client).await?;
    cluster.wait_equal().await?;
    // No test listens on these ports, so the recorded members disturb none.
    move_members(&client, "http://127.0.0.1:1", "http://127.0.0.1:2").await?;
    for (member, name) in cluster.members.iter_mut().zip([VOTER, REPLICA]) {
        member.terminate().await?;
        if name == VOTER {
            expected["digest"] = digest(member).await?.into();
            fs::copy(&earlier, &state)?;
        }
        fs::rename(&member.data_directory, ctx.directory.join(name))?;
    }
    let entries = [VOTER, REPLICA, ARCHIVES[0], ARCHIVES[1], KEY];
    release.pack(SERVICES_ARCHIVE, &ctx.directory, &entries).await?;
    fs::write(release.folder().join(SERVICES_EXPECTED), format!("{expected:#}\n"))?;
    Ok(Verdict::Passed)
}

pub async fn replica_mounts_and_archives_of_a_release_work(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("xz");
    for release in Release::all()?.iter().filter(|release| release.has_services()) {
        let expected = release.expected(SERVICES_EXPECTED)?;
        if expected["architecture"] != ARCHITECTURE {
            return Ok(Verdict::Skipped(format!("the data is for {}", expected["architecture"])));
        }
        let mut cluster = plan(&ctx, 2, release.name()).prepare()?;
        let directory = files(&cluster.members[0]).to_owned();
        release.unpack(SERVICES_ARCHIVE, &directory).await?;
        for (member, name) in cluster.members.iter().zip([VOTER, REPLICA]) {
            fs::rename(directory.join(name), &member.data_directory)?;
        }
        must_serve(&mut cluster, &expected).await.with_context(|| release.name().to_owned())?;
        for archive in ARCHIVES {
            let name = format!("{}-{archive}", release.name());
            let restored = held(&ctx, 1, &name)?;
            must_name_history(release, &directory, archive).await.context(name.clone())?;
            must_restore(restored, &directory, archive, &expected).await.context(name)?;
        }
    }
    Ok(Verdict::Passed)
}

async fn must_serve(cluster: &mut Cluster, expected: &Value) -> Result<()> {
    // A member with other flags than it had would publish them.
    cluster.members[1].flags.extend([format!("--zone={REPLICA_ZONE}"), PRIORITY_FLAG.to_owned()]);
    let voter = &mut cluster.members[0];
    voter.flags.extend(VOTER_FLAGS.map(str::to_owned));
    must_replay(voter, expected).await?;
    voter.start().await?;
    let urls: Vec<String> = cluster.members.iter().map(Member::peer_url).collect();
    move_members(&cluster.client(0), &urls[0], &urls[1]).await?;
    cluster.members[1].start().await?;

    let replica = cluster.client(1);
    ensure!(placement(&replica).await? == expected["placement"]);
    ensure!(contents::keys(&replica).await? == expected["encrypted"]);
    ensure!(add_once(&replica, 3).await? == 4, "a request ID was forgotten");
    finalise(&cluster.members[0]).await?;
    let status = wait_until_complete(&cluster.members[1]).await?;
    ensure!(status["outdated"] == json!([]), "{status}");
    ensure!(add_once(&replica, 5).await? == 6, "the upgrade made it forget a request ID");
    ensure!(add_once(&replica, 2 * CALLS).await? == 2 * CALLS + 1);
    cluster.wait_equal().await.map(drop)
}

/// In archive format 2, the names of objects have the cluster's history.
async fn must_name_history(release: &Release, directory: &Path, archive: &str) -> Result<()> {
    let status = ["archive", "status", &url(directory, archive), "-w", "json"];
    let status = Ctl::instarctl()?.json(&status).await?;
    ensure!(status["histories"][0]["history"].is_string() == release.has_history(), "{status}");
    Ok(())
}

async fn must_restore(
    mut cluster: Cluster,
    directory: &Path,
    archive: &str,
    expected: &Value,
) -> Result<()> {
    let ctl = Ctl::instarctl()?.in_directory(directory);
    let url = url(directory, archive);
    let backup = format!("{archive}.db");
    ctl.succeeds(&["archive", "verify", &url, "--identity", KEY]).await?;
    ctl.succeeds(&["archive", "export", &url, &backup, "--identity", KEY]).await?;
    ctl.restore_exactly(&cluster, &directory.join(backup)).await?;
    cluster.start_all().await?;
    ensure!(contents::keys(&cluster.client(0)).await? == expected[archive]);
    ensure!(add_once(&cluster.client(0), 3).await? == 4, "a request ID was forgotten");
    Ok(())
}
