//! An author follows the manual from a release to this version: the binaries, the project, and the machine.

use std::cell::Cell;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{Cluster, POLL_INTERVAL};
use tests::ctl::Ctl;
use tests::wait::{eventually, until};
use tokio::sync::Mutex;

use super::version::Version::{Current, Released};
use super::version::{make_leader, must_end_equal, plan};

const KEYS: usize = 100;

/// Builds `tests/releases/machine.rs` on the release's library, in the project `totals`.
pub async fn build_machine(ctx: &TestContext) -> Result<PathBuf> {
    let ctl = Ctl::new(Released.instarctl()?);
    ctl.in_directory(&ctx.directory).succeeds("machine new totals").await?;
    let project = ctx.directory.join("totals");
    fs::write(project.join("src/lib.rs"), include_str!("../../../releases/machine.rs"))?;
    ctl.in_directory(&project).succeeds("machine build").await?;
    Ok(project.join("totals.wasm"))
}

pub async fn own_machine_follows_the_release(ctx: TestContext) -> Result<Verdict> {
    let machine = build_machine(&ctx).await?;
    let mut cluster = Released.prepare(&plan(&ctx, 3, "cluster"))?;
    cluster.start_all().await?;
    let ctl = Released.ctl(&cluster.members[0])?.with_long_timeouts();
    ctl.activate_machine(&machine).await?;
    ctl.succeeds("machine finalise --wait").await?;
    let (client, rounds) = (Mutex::new(cluster.client(0)), Cell::new(0));
    tokio::select! {
        failed = write_and_check(&client, &rounds) => failed?,
        upgraded = upgrade(&ctx, &mut cluster, &client, &rounds) => upgraded?,
    }
    ctx.note(format!(
        "{} writes, each followed by a check of the rule and the table",
        rounds.get()
    ));
    must_end_equal(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Ends only at a failure. It retries nothing.
async fn write_and_check(client: &Mutex<Client>, rounds: &Cell<usize>) -> Result<()> {
    let mut sizes = [0; KEYS];
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (client, round) = (client.lock().await, rounds.get());
        sizes[round % KEYS] = round % 37;
        client.put(&format!("/key/{}", round % KEYS), &"v".repeat(round % 37)).await?;
        let total = client.put("/total", "").await.err().context("the rule is gone")?;
        let expected: usize = sizes.iter().sum();
        ensure!(
            total.message() == expected.to_string(),
            "the values have {expected} bytes: {total}"
        );
        rounds.set(round + 1);
    }
}

async fn upgrade(
    ctx: &TestContext,
    cluster: &mut Cluster,
    client: &Mutex<Client>,
    rounds: &Cell<usize>,
) -> Result<()> {
    let progress = async || {
        let goal = rounds.get() + 20;
        until("the client goes on", async || Ok(rounds.get() >= goal)).await
    };
    let library =
        format!("active on 3 of 3\n  built on the library {}\n", machines::KV_1_0_VERSION);
    let listed = Released.ctl(&cluster.members[0])?.succeeds("machine list").await?;
    let has_newest_library = listed.contains(&library);
    for at in 0..3 {
        *client.lock().await = cluster.client((at + 1) % 3);
        make_leader(cluster, (at + 1) % 3).await?;
        // A request that was forwarded to the former leader would fail with it.
        progress().await?;
        Current.restart(&mut cluster.members[at]).await?;
    }
    let ctl = Current.ctl(&cluster.members[0])?.in_directory(&ctx.directory.join("totals"));
    let is_outdated = ctl.succeeds("machine list").await?.contains("newer ones bring");
    ensure!(is_outdated != has_newest_library, "the release has listed {listed}");
    if is_outdated {
        ctl.doctor_says("run `instarctl machine update`").await?;
        ensure!(ctl.run("machine build").await?.stderr.contains("Run `instarctl machine update`"));
    }
    ctl.succeeds("machine update").await?;
    eventually("the upgrade is finalised", async || ctl.succeeds("upgrade finalise").await).await?;
    ctl.fails("machine deploy --built-in --yes", "add --drop-rules").await?;
    if is_outdated {
        let deployed = ctl.succeeds("machine deploy --yes").await?;
        ensure!(deployed.contains("differences: none"), "{deployed}");
        progress().await?;
        ctl.succeeds("machine finalise").await?;
    }
    let listed = ctl.succeeds("machine list").await?;
    ensure!(listed.contains(&library), "{listed}");
    progress().await
}
