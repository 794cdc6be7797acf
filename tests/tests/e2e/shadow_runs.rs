//! Tests of shadow runs (`instarctl machine prepare --shadow`): a candidate state machine runs in
//! parallel with the active one, and the differences are reported.

use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;
use tokio::process::Command;
use tokio::task::JoinHandle;

use super::machines::{Timings, twin, write};

const WRITERS: usize = 6;

/// Clients that write to all members until stopped.
struct Load {
    stop: Arc<AtomicBool>,
    writers: Vec<JoinHandle<Result<u64>>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let writer = |writer| {
            let client = cluster.client(writer % cluster.members.len());
            tokio::spawn(write(client, writer, stop.clone(), Timings::default()))
        };
        let writers = (0..WRITERS).map(writer).collect();
        Self { stop, writers }
    }

    /// Stops the writers and returns the number of writes. Fails if any request failed.
    async fn end(self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let mut writes = 0;
        for writer in self.writers {
            writes += writer.await??;
        }
        Ok(writes)
    }
}

/// Builds the `instarctl machine prepare --shadow` command for one member.
fn shadow_command(cluster: &Cluster, at: usize, digest: &[u8], time: &str) -> Result<Command> {
    let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    let ctl = Ctl::instarctl()?.at(&cluster.members[at].address);
    Ok(ctl.command(&format!("-w json machine prepare sha256:{hex} --shadow {time}")))
}

fn report(output: &Output) -> Result<Value> {
    let error = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).with_context(|| format!("no report: {error}"))
}

/// Repeats a successful shadow run for longer until it has compared more than 100 entries, which
/// depends on how busy the CPUs are.
async fn report_of_enough_entries(cluster: &Cluster, at: usize, digest: &[u8]) -> Result<Value> {
    for time in ["2s", "8s", "30s"] {
        let output = shadow_command(cluster, at, digest, time)?.output().await?;
        ensure!(output.status.success(), "the equivalent machine was rejected: {output:?}");
        let report = report(&output)?;
        if report["entries"].as_u64() > Some(100) {
            return Ok(report);
        }
    }
    bail!("too few entries were compared")
}

/// An equivalent state machine shows no differences, on the leader or a follower, and no client
/// request fails.
pub async fn equivalent_machine_shows_no_differences(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let digest = cluster.client(0).put_machine(&twin()).await?.digest;
    let load = Load::start(&cluster);
    let (leader, mut compared) = (cluster.leader().await?, 0);
    for at in [leader, (leader + 1) % 3] {
        let report = report_of_enough_entries(&cluster, at, &digest).await?;
        ensure!(report["differing_entries"] == 0, "outcomes differ: {report}");
        ensure!(report["differing_batches"] == 0, "writes differ: {report}");
        ensure!(report["differing_queries"] == 0, "reads differ: {report}");
        for side in ["active", "shadow"] {
            ensure!(report[side]["fuel"].as_u64() > Some(0), "{side} used no fuel: {report}");
            ensure!(report[side]["time_us"].as_u64() > Some(0), "{side} took no time: {report}");
        }
        // Fuel differs slightly, because the two sides recreate their instances at different
        // entries.
        let fuel = |side: &str| report[side]["fuel"].as_f64().unwrap_or_default();
        let ratio = fuel("shadow") / fuel("active");
        ensure!((0.99..1.01).contains(&ratio), "fuel differs: {report}");
        compared += report["entries"].as_u64().unwrap_or_default();
    }
    let writes = load.end().await?;
    cluster.wait_equal().await?;
    ctx.note(format!("{writes} writes, {compared} entries compared, no difference"));
    Ok(Verdict::Passed)
}

/// A state machine that responds differently to one request is detected. The report shows the entry
/// and both responses.
pub async fn different_machine_is_reported(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let before = client.put_machine(&twin()).await?.machines.context("machines")?.active;
    let digest = client.put_machine(&hostile::kv("answer")).await?.digest;
    let trap = client.put_machine(&hostile::kv("trap")).await?.digest;
    // This one writes to a table of its new schema before finalisation, so it would fail once
    // active.
    let early = client.put_machine(&hostile::kv("early")).await?.digest;
    let failed = "failed on this request";
    for (digest, side) in [(&digest, "answered"), (&trap, failed), (&early, failed)] {
        let load = Load::start(&cluster);
        let child = shadow_command(&cluster, 1, digest, "2s")?.spawn()?;
        // Keep sending the trigger, because the start time of the shadow run is unknown.
        let mut triggers = 0;
        let mut ended = std::pin::pin!(child.wait_with_output());
        let output = loop {
            tokio::select! {
                output = &mut ended => break output?,
                () = tokio::time::sleep(std::time::Duration::from_millis(50)) => {}
            }
            triggers += 1;
            cluster.client(0).put("machines/provoke", &triggers.to_string()).await?;
        };
        load.end().await?;
        let report = report(&output)?;
        ensure!(
            output.status.code() == Some(1),
            "the machine was not rejected: {:?}",
            output.status
        );
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(error.contains("behaves differently from the active state machine"), "{error}");
        let differing = report["differing_entries"].as_u64().unwrap_or_default();
        ensure!((1..=triggers).contains(&differing), "{triggers} of {report}");
        let entries = report["entries"].as_u64().unwrap_or_default();
        ensure!(entries > differing, "only the trigger entries were compared: {report}");
        let first = &report["differences"][0];
        ensure!(first["part"] == "response", "unexpected part: {first}");
        let put = r#"put {key: "machines/provoke", value: ""#;
        ensure!(first["command"].as_str().is_some_and(|it| it.starts_with(put)), "{first}");
        ensure!(first["active"].as_str().is_some_and(|it| it.starts_with("answered")), "{first}");
        ensure!(first["shadow"].as_str().is_some_and(|it| it.contains(side)), "{first}");
    }
    let listed = client.machines().await?;
    ensure!(listed.active == before, "the shadow run changed the active machine");
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// Reads are compared too. One that differs is reported decoded, and its client gets the response
/// of the active state machine.
pub async fn different_read_is_reported(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    client.put("provoke", "value").await?;
    let digest = client.put_machine(&hostile::kv("query-memory")).await?.digest;
    // The start time of the run is unknown, so a run may end before it has seen the reads.
    let (output, report) = loop {
        let child = shadow_command(&cluster, 0, &digest, "1s")?.spawn()?;
        let mut ended = std::pin::pin!(child.wait_with_output());
        let output = loop {
            tokio::select! {
                output = &mut ended => break output?,
                () = tokio::time::sleep(std::time::Duration::from_millis(20)) => {}
            }
            client.get("other").await?;
            ensure!(!client.get("provoke").await?.more, "the shadow machine answered a client");
        };
        let report = report(&output)?;
        if report["queries"].as_u64().context("a count")? >= 8 {
            break (output, report);
        }
    };
    ensure!(output.status.code() == Some(1), "the machine was not rejected: {report}");
    let differing = report["differing_queries"].as_u64();
    ensure!(differing > Some(0) && differing < report["queries"].as_u64(), "{report}");
    let first = &report["differences"][0];
    let kvs =
        r#"[{key: "provoke", create_revision: 2, mod_revision: 2, version: 1, value: "value"}]"#;
    ensure!(first["part"] == "query" && first["command"] == r#"range {key: "provoke"}"#, "{first}");
    for (side, more) in [("active", ""), ("shadow", "more: true, ")] {
        let expected = format!("answered {{kvs: {kvs}, {more}count: 1}} at revision 2");
        ensure!(first[side] == expected, "{first}");
    }
    Ok(Verdict::Passed)
}

/// Only one shadow run is allowed at a time, and it ends when its caller disconnects.
pub async fn run_is_exclusive_and_ends_with_caller(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let response = client.put_machine(&twin()).await?;
    let (digest, active) = (response.digest, response.machines.context("machines")?.active);
    let output = shadow_command(&cluster, 0, &active, "1s")?.output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(error.contains("is active already"), "the active machine was shadowed: {error}");

    let request = proto::instar::v1::ShadowRequest { digest: digest.clone(), duration_ms: 600_000 };
    client.prepare_machine(&digest).await?;
    let mut reports = client.machine().shadow(request.clone()).await?.into_inner();
    reports.message().await?.context("a report")?;
    let output = shadow_command(&cluster, 0, &digest, "1s")?.output().await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        error.contains("another shadow run is in progress"),
        "a second shadow run started: {error}"
    );

    drop(reports);
    let member = &cluster.members[0];
    let again =
        member.retry_until_ok(async || cluster.client(0).machine().shadow(request.clone()).await);
    let mut reports = again.await?.into_inner();

    // Activation aborts the shadow run, and the last report says why.
    client.activate_machine(&digest, None).await?;
    let last = loop {
        let report = reports.message().await?.context("the last report")?;
        if report.finished {
            break report;
        }
    };
    ensure!(last.aborted.contains("another machine became active"), "{last:?}");
    Ok(Verdict::Passed)
}
