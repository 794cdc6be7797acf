//! Smoke tests: the benchmark's streaming and multi-phase workloads run to completion.
//!
//! The measurements are not checked, because the host may be busy. The benchmark itself checks that
//! no event is lost or duplicated. With `--busy-host` its clients do not overload a member, so no
//! request of a streaming workload may fail.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Program, instarctl};
use tokio::process::Command;

const WORKLOADS: [&str; 7] = [
    "sessions-clients",
    "watch-latency",
    "watch-fanout",
    "watch-distinct",
    "watch-catchup",
    "lease-keepalive",
    "lease-expiry",
];

/// Workloads for Instar's own features. Those whose modules take long to compile are left out.
const INSTAR_ONLY: [&str; 5] =
    ["machine-switch", "machine-prepare", "modules-5", "module-react", "module-counter"];

pub async fn workloads_run_to_completion(ctx: TestContext) -> Result<Verdict> {
    let own = if ctx.is_instar() { &INSTAR_ONLY[..] } else { &[] };
    let workloads = [&WORKLOADS[..], own].concat();
    let runs = run(&ctx, &workloads, &["--members", "3", "--keys", "10000"]).await?;
    for (run, name) in runs.iter().zip(workloads) {
        ensure!(run["failures"] == 0, "{name}: {run}");
        let has_share = run["puts kept"].as_f64().is_some_and(|share| share > 0.0);
        ensure!(has_share == (name == "watch-catchup"), "{name}: {run}");
        let has_pauses = run["p99 ms without a switch"].as_f64().is_some_and(|pause| pause > 0.0);
        ensure!(has_pauses == (name == "machine-switch"), "{name}: {run}");
    }
    Ok(Verdict::Passed)
}

pub async fn scenarios_run_to_completion(ctx: TestContext) -> Result<Verdict> {
    // Each workload, with the figure of one of its last phases.
    let mut expected = vec![
        ("kubernetes-500-leases", "member replacement, s"),
        ("pods-random", "restart after SIGKILL, ms"),
    ];
    expected.extend(ctx.is_instar().then_some(("scale", "new member, s")));
    expected.push(("large-1", "restore: time, s"));
    expected.extend(ctx.is_instar().then_some(("browse", "write p99 with a console, ms")));
    let workloads: Vec<&str> = expected.iter().map(|(name, _)| *name).collect();
    let sizes = ["--pods", "600", "--keys", "1000", "--gigabytes", "0.002"];
    let runs = run(&ctx, &workloads, &sizes).await?;
    for (run, (name, figure)) in runs.iter().zip(expected) {
        for figure in [figure, "database, MiB"] {
            ensure!(run[figure].as_f64().is_some_and(|value| value > 0.0), "{name}: {run}");
        }
    }
    Ok(Verdict::Passed)
}

pub async fn neighbours_run_to_completion(ctx: TestContext) -> Result<Verdict> {
    let aggressors =
        ["lists", "burst", "puts", "lease", "delete-same-user", "compaction", "backup", "watchers"];
    let aggressors = aggressors.into_iter().chain(ctx.is_instar().then_some("module"));
    let workloads: Vec<String> = aggressors.map(|name| format!("neighbours-{name}")).collect();
    let workloads: Vec<&str> = workloads.iter().map(String::as_str).collect();
    for run in run(&ctx, &workloads, &["--members", "1", "--keys", "10000"]).await? {
        ensure!(run["victim's p99, ms"].as_f64().is_some_and(|p99| p99 > 0.0), "{run}");
    }
    Ok(Verdict::Passed)
}

pub async fn tenants_run_to_completion(ctx: TestContext) -> Result<Verdict> {
    let run = &run(&ctx, &["tenants"], &["--keys", "100000"]).await?[0];
    let harm = [&run["victim's lost leases"], &run["victim's failed requests"]];
    ensure!(harm.iter().all(|count| **count == 0.0) == ctx.is_instar(), "{run}");
    Ok(Verdict::Passed)
}

pub async fn faults_run_to_completion(ctx: TestContext) -> Result<Verdict> {
    // Each workload, with its figure and the least that the delays of its links allow.
    let expected = [
        ("faults-crash", "first put through a follower, ms", 0.0),
        ("faults-freeze", "first put through a follower, ms", 0.0),
        ("faults-slow-links", "put p50, ms", 200.0),
        ("faults-far-client", "put of 1 MB p50, ms", 70.0),
    ];
    let runs = run(&ctx, &expected.map(|(name, ..)| name), &[]).await?;
    for (run, (name, figure, least)) in runs.iter().zip(expected) {
        ensure!(run[figure].as_f64().is_some_and(|value| value > least), "{name}: {run}");
    }
    Ok(Verdict::Passed)
}

/// Runs each workload once, and returns the results of those runs.
async fn run(ctx: &TestContext, workloads: &[&str], options: &[&str]) -> Result<Vec<Value>> {
    let (instar, instarctl) = (Program::Instar.binary()?, instarctl()?);
    let output = Command::new(tests::cargo::profile_directory()?.join("bench"))
        .args(["--quick", "--busy-host", "--json"])
        .args(["--program", if ctx.is_instar() { "instar" } else { "etcd" }])
        .args(["--workloads", &workloads.join(",")])
        .args(options)
        .arg("--instar")
        .arg(instar)
        .arg("--instarctl")
        .arg(instarctl)
        .kill_on_drop(true)
        .output()
        .await
        .context("bench")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{error}");
    let report: Value = serde_json::from_slice(&output.stdout).context("parse the report")?;
    let comparisons = report["comparisons"].as_array().context("comparisons")?;
    ensure!(comparisons.len() == workloads.len(), "{report}");
    let mut runs = Vec::new();
    for (comparison, name) in comparisons.iter().zip(workloads) {
        let run = &comparison["programs"][0]["runs"][0];
        ensure!(
            comparison["workload"] == *name && run["requests"].as_u64() > Some(0),
            "{comparison}"
        );
        runs.push(run.clone());
    }
    Ok(runs)
}
