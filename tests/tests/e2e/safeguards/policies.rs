//! Failure policies and log output of modules, as clients and operators see them.

use anyhow::{Result, ensure};
use instar_config::limits::MODULE_FAILURES;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;

use super::component_file;
use crate::metrics::metric;

const KEY: &str = "/hostile/key";

async fn with_hostile_module(plan: ClusterSpec) -> Result<(Cluster, Ctl)> {
    let module = component_file(&plan.directory, "hostile", ::modules::HOSTILE)?;
    let cluster = plan.start().await?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]);
    ctl.succeeds(&["module", "put", &module, "--grant", "/hostile/"]).await?;
    ctl.succeeds(&["module", "activate", "hostile"]).await?;
    Ok((cluster, ctl))
}

/// Returns the module's `enabled` and `consecutive_failures` gauges.
async fn gauges(cluster: &Cluster) -> Result<(f64, f64)> {
    let address = &cluster.members[0].address;
    let enabled = metric(address, "instar_module_enabled{module=\"hostile\"}").await?;
    Ok((enabled, metric(address, "instar_module_consecutive_failures").await?))
}

pub async fn failing_module_stays_active_and_is_reported(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (mut cluster, ctl) =
        with_hostile_module(ClusterSpec::new(ctx.subject, 1, &ctx.directory)).await?;
    let client = cluster.client(0);
    for _ in 0..=MODULE_FAILURES {
        ensure!(client.put(KEY, "admit:panic").await.is_err(), "the module was bypassed");
    }
    ensure!(gauges(&cluster).await? == (1.0, f64::from(MODULE_FAILURES + 1)));
    ctl.doctor_says("MEND  module hostile has failed 11 times in a row: it panicked").await?;

    let activate = |policy| ["module", "activate", "hostile", "--on-failure", policy];
    ctl.fails(&activate("never"), "expected reject, ignore or disable").await?;
    ctl.fails(&["module", "activate", "hostile", "--grant", ""], "--grant is empty").await?;
    let listed = ctl.succeeds(&activate("ignore")).await?;
    ensure!(listed.contains("on failure: ignore"), "{listed}");
    client.put(KEY, "admit:panic").await?;
    ensure!(gauges(&cluster).await? == (1.0, 1.0));

    ctl.succeeds(&activate("disable")).await?;
    for _ in 0..MODULE_FAILURES {
        ensure!(client.put(KEY, "admit:panic").await.is_err(), "the module was bypassed");
    }
    client.put(KEY, "admit:panic").await?;
    ctl.doctor_says("MEND  module hostile was disabled because it failed 10 times").await?;
    cluster.members[0].terminate().await?;
    cluster.members[0].start().await?;
    cluster.members[0].wait_logged("is disabled because it kept failing: it panicked").await?;
    ensure!(gauges(&cluster).await? == (0.0, f64::from(MODULE_FAILURES)));
    Ok(Verdict::Passed)
}

pub async fn module_cannot_forge_log_lines(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let plan = ClusterSpec::new(ctx.subject, 1, &ctx.directory);
    let plan = plan.flag("log-format", "console").flag("log-level", "debug");
    let (mut cluster, ctl) = with_hostile_module(plan).await?;
    ctl.succeeds(&["module", "call", "hostile", "log", "a\nERROR forged\r\u{1b}[2J"]).await?;
    let escaped = r"a\nERROR forged\r\u{1b}[2J";
    let logs = ctl.run("module logs hostile").await?;
    let is_escaped = logs.stdout == format!("INFO  {escaped}\n") && logs.stderr.is_empty();
    ensure!(logs.succeeded() && is_escaped, "{logs:?}");
    cluster.members[0].wait_logged(escaped).await?;
    Ok(Verdict::Passed)
}
