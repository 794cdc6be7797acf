//! What an operator needs of a standby: checks at the start, monitoring, a second process, and a last step that ends.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::{ClusterSpec, Program, free_port};
use tests::ctl::Ctl;
use tests::wait::{eventually, until};
use tests::{needs_etcd, needs_instar};

use super::process::Migration;
use super::promotion::{PROMOTED, Pair};
use crate::raw::http;

const ALERTS: &str = include_str!("../../../../compose/standby-alerts.yaml");
const TTL_S: i64 = 8;

pub async fn last_step_ends_while_leases_expire(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let pair = Pair::start(&ctx).await?;
    let old = pair.old.client(0);
    for lease in 1..=400 {
        old.grant(lease, 600).await?;
        old.put_leased(&format!("session/{lease}"), lease).await?;
    }
    // A revocation makes the same revision as an expiry, and a test can time it.
    let pause = async || tokio::time::sleep(std::time::Duration::from_millis(40)).await;
    let delete_keys = async {
        for lease in (201..=400).cycle() {
            old.delete(&format!("session/{lease}"), "").await?;
            pause().await;
        }
        anyhow::Ok(())
    };
    let mut migration = pair.follow(&[]).await?;
    let refused = async {
        migration.interrupt()?;
        migration.expect_line("still receiving writes").await
    };
    tokio::select! {
        result = delete_keys => result?,
        result = refused => result?,
    }
    let end_leases = async {
        for lease in 1..=200 {
            old.revoke(lease).await?;
            pause().await;
        }
        std::future::pending::<Result<()>>().await
    };
    tokio::select! {
        result = end_leases => result?,
        result = migration.finish() => result?,
    }
    Ok(Verdict::Passed)
}

pub async fn modules_stay_behind_only_with_consent(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let old = ClusterSpec::new(Program::Instar, 1, &ctx.directory.join("old")).start().await?;
    let ctl = Ctl::instarctl()?.with_long_timeouts();
    ctl.of(&old.members[0]).succeeds("module install counter --grant=/n/ --mount=/rpc/").await?;
    let pair = Pair::copy(&ctx, old, Program::Instar).await?;
    pair.migrate()?.fails(&[""; 0], "has enabled modules (counter)").await?;
    ctl.of(&pair.new.members[0]).succeeds("module disable counter").await?;
    pair.migrate()?.fails("--until-level", "its mount /rpc/").await?;
    pair.migrate()?.succeeds("--until-level --allow-mounts").await?;

    let pair = Pair::copy(&ctx, pair.old, Program::Etcd).await?;
    let mut migration = pair.follow(&[]).await?;
    ctl.of(&pair.old.members[0]).succeeds("module install counter --as late --grant=/l/").await?;
    migration.expect_log("the module late").await?;
    migration.interrupt()?;
    migration.expect_line("Nothing is promoted").await?;
    pair.old.client(0).put("still", "copied").await?;
    pair.wait_level().await?;
    let promote = ctl.flags(&["promote", &pair.new.members[0].address]);
    promote.fails(&[""; 0], "--allow-mounts").await?;
    promote.succeeds("--allow-mounts").await?;
    migration.must_fail(PROMOTED, "is promoted").await?;
    Ok(Verdict::Passed)
}

pub async fn early_interrupt_is_a_failure(_: TestContext) -> Result<Verdict> {
    let [old, new, metrics] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let flags = ["migrate", &new, "--keep-waiting", "--listen-metrics", &metrics];
    let migration = Migration::start(&Ctl::instarctl()?.at(&old).flags(&flags))?;
    wait_for(&metrics, "/health", &["503"]).await?;
    migration.interrupt()?;
    migration.must_fail(5, "nothing is promoted").await?;
    Ok(Verdict::Passed)
}

/// Waits until the status and the body of the response have all of `parts`, and returns it.
async fn wait_for(address: &str, path: &str, parts: &[&str]) -> Result<String> {
    eventually(&format!("{path} has {parts:?}"), async || {
        let response = http(address, "GET", path).await?;
        let response = format!("{} {}", response.status, response.body);
        ensure!(parts.iter().all(|part| response.contains(part)), "{response}");
        Ok(response)
    })
    .await
}

/// Waits until a lease that is granted now, and that nothing renews, has expired.
async fn outlast_a_ttl(client: &Client) -> Result<()> {
    let id = client.grant(0, TTL_S + 1).await?.id;
    until("a lease expires", async || Ok(client.time_to_live(id).await?.ttl < 0)).await
}

pub async fn standby_is_monitored_and_outlives_its_command(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    needs_instar!(ctx);
    let mut pair = Pair::start(&ctx).await?;
    let clock = ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join("clock")).start().await?;
    let (old, new) = (pair.old.client(0), pair.new.client(0));
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let flags = ["--keep-waiting", &format!("--listen-metrics={first}")];
    let mut migration = pair.follow(&flags).await?;
    let renew_only = pair.migrate()?.flags(&format!("--renew-only --listen-metrics={second}"));
    let mut renewer = Migration::start(&renew_only)?;
    old.grant(1, TTL_S).await?;
    old.put_leased("held", 1).await?;
    pair.wait_level().await?;
    wait_for(&first, "/health", &["200 ", r#""health":"true""#]).await?;
    let level = ["revision{side=\"new\"} 2\n", "lag_seconds 0\n"];
    let metrics = wait_for(&first, "/metrics", &level).await?;
    for name in ALERTS.split([' ', '(', ')']).filter(|it| it.starts_with("instar_standby_")) {
        ensure!(metrics.contains(&format!("# TYPE {name} gauge")), "no {name} in {metrics}");
    }

    // The first host reboots, and the old cluster goes on for a moment.
    migration.child.kill().await?;
    old.put("missed", "").await?;
    eventually("the second process reports a lag", async || {
        let metrics = wait_for(&second, "/metrics", &["lag_seconds "]).await?;
        let lag = metrics.lines().find_map(|it| it.strip_prefix("instar_standby_lag_seconds "));
        ensure!(lag.context("no lag")?.parse::<f64>()? > 0.0, "{metrics}");
        Ok(())
    })
    .await?;
    pair.old.kill_all();
    wait_for(&second, "/health", &["503 ", "the old cluster does not respond"]).await?;
    outlast_a_ttl(&clock.client(0)).await?;
    let outage = format!("the old cluster at {} has not responded", pair.old.members[0].address);
    renewer.expect_log(&outage).await?;
    renewer.expect_log(&outage).await?;

    // Then the second host reboots, during the outage.
    let mut migration = Migration::start(&pair.migrate()?.flags(&flags))?;
    wait_for(&first, "/metrics", &["reachable{side=\"old\"} 0", "reachable{side=\"new\"} 1"])
        .await?;
    renewer.child.kill().await?;
    outlast_a_ttl(&clock.client(0)).await?;
    ensure!(new.get("held").await?.count == 1, "the standby's lease has expired");
    let renewer = Migration::start(&renew_only)?;
    pair.old.members[0].start().await?;
    migration.expect_line("To switch over").await?;
    migration.finish().await?;
    ensure!(new.get("missed").await?.count == 1, "a write is missing");
    renewer.must_fail(PROMOTED, "is promoted").await?;
    Ok(Verdict::Passed)
}
