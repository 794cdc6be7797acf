//! The whole procedure of an upgrade: save a backup, and replace the binaries one at a time.

use std::cell::Cell;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, POLL_INTERVAL};
use tests::ctl::Ctl;
use tests::wait::until;
use tokio::sync::Mutex;

use super::version::Version::{Current, Released};
use super::version::{
    make_leader, must_end_equal, plan, wait_until_complete, wait_until_it_waits_for,
};
use crate::releases::list::pinned_guest;
use crate::safeguards::make_public;

const COUNTER: &str = "/counters/hits";

/// A released cluster that has kept the state machine and a standard module of an earlier release.
async fn outdated_cluster(ctx: &TestContext, members: usize) -> Result<Cluster> {
    let mut cluster = Released.prepare(&plan(ctx, members, "cluster"))?;
    cluster.start_all().await?;
    let ctl = Released.ctl(&cluster.members[0])?.in_directory(&ctx.directory).with_long_timeouts();
    for name in ["kv", "counter"] {
        pinned_guest(name, &ctx.directory).await?;
    }
    ctl.activate_machine(Path::new("kv.wasm")).await?;
    ctl.succeeds("machine finalise").await?;
    ctl.succeeds("module deploy counter.wasm --grant /counters/").await?;
    Ok(cluster)
}

async fn add(client: &Client) -> Result<u64> {
    let added = client.call_json("counter", "add", json!({ "key": COUNTER })).await?;
    added["value"].as_u64().context("no value")
}

/// Restarts a member on the current version, without a flag that allows uploads.
async fn replace(cluster: &mut Cluster, at: usize) -> Result<()> {
    let member = &mut cluster.members[at];
    member.set_flag("auto-finalise-delay", "3s");
    make_public(member);
    Current.restart(member).await
}

pub async fn release_upgrades_itself_under_load(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = outdated_cluster(&ctx, 3).await?;
    let (client, rounds) = (Mutex::new(cluster.client(0)), Cell::new(0));
    let upgrade = async {
        for at in 0..3 {
            let next = (at + 1) % 3;
            *client.lock().await = cluster.client(next);
            make_leader(&cluster, next).await?;
            // A request that was forwarded to the former leader would fail with it.
            let goal = rounds.get() + 20;
            until("the client goes on", async || Ok(rounds.get() >= goal)).await?;
            replace(&mut cluster, at).await?;
        }
        wait_until_complete(&cluster.members[0]).await
    };
    let status = tokio::select! {
        failed = write_and_check(&client, &rounds) => return failed.map(|()| Verdict::Passed),
        status = upgrade => status?,
    };
    ensure!(status["outdated"] == json!([]), "{status}");
    let listed = Current.ctl(&cluster.members[0])?.succeeds("machine list").await?;
    let is_current =
        |line: &str| line.contains(machines::KV_1_0_VERSION) && line.contains("active");
    ensure!(listed.lines().any(is_current), "{listed}");
    ctx.note(format!("{} rounds of requests", rounds.get()));
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Ends only at a failure. It retries nothing.
async fn write_and_check(client: &Mutex<Client>, rounds: &Cell<u64>) -> Result<()> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (client, round) = (client.lock().await, rounds.get() + 1);
        client.grant(round.cast_signed(), 3_600).await?;
        client.put_leased("leased", round.cast_signed()).await?;
        client.revoke(round.cast_signed()).await?;
        ensure!(client.get("leased").await?.count == 0, "the key outlived its lease");
        ensure!(add(&client).await? == round, "a call was lost or repeated");
        rounds.set(round);
    }
}

/// Once the upgrade is complete, the backup from before it is the way back, with either `instarctl`.
pub async fn backup_leads_back_to_the_release(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = outdated_cluster(&ctx, 1).await?;
    let backup = ctx.directory.join("before.db");
    add(&cluster.client(0)).await?;
    Released.ctl(&cluster.members[0])?.save(&backup).await?;
    replace(&mut cluster, 0).await?;
    wait_until_complete(&cluster.members[0]).await?;
    for version in [Released, Current] {
        let mut restored = Released.prepare(&plan(&ctx, 1, &format!("{version:?}")))?;
        Ctl::new(version.instarctl()?).restore(&restored, &backup, &[]).await?;
        restored.start_all().await?;
        ensure!(add(&restored.client(0)).await? == 2, "restored by {version:?}");
        // The release has served in it, so the next upgrade leaves time for a rollback.
        Current.restart(&mut restored.members[0]).await?;
        wait_until_it_waits_for(&restored.members[0], "delay").await?;
    }
    Ok(Verdict::Passed)
}
