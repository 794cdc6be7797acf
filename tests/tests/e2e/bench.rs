//! Smoke test: the benchmark's streaming and multi-phase workloads run to completion on three
//! members.
//!
//! The measurements are not checked, because the host may be busy. The benchmark itself checks that
//! no event is lost or duplicated, and that no request fails during a state machine switch.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::case::{TestContext, Verdict};
use tests::cluster::instarctl;
use tokio::process::Command;

const WORKLOADS: [&str; 7] = [
    "watch-latency",
    "watch-fanout",
    "watch-distinct",
    "watch-catchup",
    "lease-keepalive",
    "lease-grant",
    "lease-expiry",
];

/// Workloads for Instar's own features. Those whose modules take long to compile are left out.
const INSTAR_ONLY: [&str; 5] =
    ["machine-switch", "machine-prepare", "modules-5", "module-react", "module-counter"];

pub async fn workloads_run_to_completion(ctx: TestContext) -> Result<Verdict> {
    let (program, own) =
        if ctx.is_instar() { ("instar", &INSTAR_ONLY[..]) } else { ("etcd", &[][..]) };
    let workloads = [&WORKLOADS[..], own].concat();
    let output = Command::new(env!("CARGO_BIN_EXE_bench"))
        .args(["--quick", "--json", "--members", "3", "--program", program])
        .args(["--workloads", &workloads.join(",")])
        .arg("--instarctl")
        .arg(instarctl()?)
        .kill_on_drop(true)
        .output()
        .await
        .context("bench")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{error}");
    let report: Value = serde_json::from_slice(&output.stdout).context("parse the report")?;
    let comparisons = report["comparisons"].as_array().context("comparisons")?;
    ensure!(comparisons.len() == workloads.len(), "{report}");
    for (comparison, name) in comparisons.iter().zip(&workloads) {
        ensure!(comparison["workload"] == *name, "{comparison}");
        let run = &comparison["programs"][0]["runs"][0];
        ensure!(run["failures"] == 0 && run["requests"].as_u64() > Some(0), "{comparison}");
        let has_share = run["puts kept"].as_f64().is_some_and(|share| share > 0.0);
        ensure!(has_share == (*name == "watch-catchup"), "{comparison}");
        let has_pauses = run["p99 ms without a switch"].as_f64().is_some_and(|pause| pause > 0.0);
        ensure!(has_pauses == (*name == "machine-switch"), "{comparison}");
    }
    Ok(Verdict::Passed)
}
