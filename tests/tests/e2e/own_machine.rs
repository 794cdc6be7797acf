//! Tests of `instarctl machine new`, `test` and `build`, as docs/machines.md describes them.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::cargo::THROWAWAY_BUILD;
use tests::case::{TestContext, Verdict};
use tests::cluster::{ClusterSpec, instarctl};
use tokio::process::Command;

fn skipped() -> Result<Verdict> {
    Ok(Verdict::Skipped("etcd has no replaceable state machine".to_owned()))
}

/// Runs `instarctl machine`. Returns its exit code, its output and its errors.
async fn machine(directory: &Path, arguments: &[&str]) -> Result<(Option<i32>, String, String)> {
    let mut command = Command::new("nice");
    command.arg(instarctl()?).arg("machine").args(arguments).current_dir(directory);
    // The workspace's build has downloaded every dependency. Full optimisation is slow.
    command.env("CARGO_NET_OFFLINE", "true").env_remove("CARGO_TARGET_DIR");
    command.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1").env("CARGO_PROFILE_RELEASE_LTO", "off");
    command.envs(THROWAWAY_BUILD);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((output.status.code(), text(&output.stdout), text(&output.stderr)))
}

async fn succeeding(directory: &Path, arguments: &[&str]) -> Result<String> {
    let (code, output, errors) = machine(directory, arguments).await?;
    ensure!(code == Some(0), "{arguments:?} failed: {output}{errors}");
    ensure!(!errors.contains("warning"), "{arguments:?} warned: {errors}");
    Ok(output)
}

/// A new project passes its tests. Once it is active its rule applies, until it is rolled back.
pub async fn new_project_is_tested_built_and_activated(ctx: TestContext) -> Result<Verdict> {
    if !ctx.is_instar() {
        return skipped();
    }
    // Outside the checkout, so that the project cannot depend on it.
    let outside = tempfile::tempdir()?;
    succeeding(outside.path(), &["new", "mine"]).await?;
    let project = outside.path().join("mine");
    let tested = succeeding(&project, &["test", "--prefix", "/once/"]).await?;
    for expected in ["test result: ok. 1 passed", "kv 0.1.0+mine", "checks passed."] {
        ensure!(tested.contains(expected), "no {expected:?} in {tested}");
    }
    succeeding(&project, &["build"]).await?;

    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let endpoint = format!("--endpoints={}", cluster.members[0].address);
    let put = succeeding(&project, &["put", "mine.wasm", &endpoint]).await?;
    let digest =
        put.split_whitespace().rfind(|it| it.starts_with("sha256:")).context("a digest")?;
    succeeding(&project, &["prepare", digest, &endpoint]).await?;
    let activated = succeeding(&project, &["activate", digest, &endpoint]).await?;
    ensure!(activated.contains("0.1.0+mine"), "{activated}");
    let client = cluster.client(0);
    client.put("/once/id", "first").await?;
    let rejected = client.put("/once/id", "second").await.err().context("the put succeeded")?;
    ensure!(rejected.message() == "mine: this key cannot be overwritten", "{rejected}");

    succeeding(&project, &["rollback", &endpoint]).await?;
    ensure!(client.get("/once/id").await?.kvs[0].value == "first", "the key is lost");
    client.put("/once/id", "second").await?;
    Ok(Verdict::Passed)
}

/// A faulty component fails the check for its fault, and bad arguments are explained.
pub async fn faulty_machine_fails_its_check(ctx: TestContext) -> Result<Verdict> {
    if !ctx.is_instar() {
        return skipped();
    }
    let directory = &ctx.directory;
    fs::create_dir_all(directory)?;
    fs::write(directory.join("hidden.wasm"), hostile::kv("hidden"))?;
    let arguments = ["test", "hidden.wasm", "--prefix", "/provoke/", "-w", "json"];
    let (code, output, errors) = machine(directory, &arguments).await?;
    ensure!(code == Some(1) && errors.contains("Error: 1 of "), "{code:?}: {output}{errors}");
    let report: Value = serde_json::from_str(&output)?;
    let mut checks = report["checks"].as_array().context("checks")?.iter();
    let failed = checks.find(|check| check["passed"] == false).context("a failed check")?;
    ensure!(report["passed"] == false && failed["name"] == "batching", "{report}");
    ensure!(
        failed["detail"].as_str().is_some_and(|it| it.contains("key: \"/provoke/")),
        "{failed}"
    );

    for (arguments, expected) in [
        (&["test"][..], "no state machine project"),
        (&["build"], "no state machine project"),
        (&["test", "missing.wasm"], "cannot read missing.wasm"),
        (&["test", "hidden.wasm", "--server", "true"], "true cannot run the checks"),
        (&["new", "Mine"], "invalid name"),
    ] {
        let (code, _, errors) = machine(directory, arguments).await?;
        ensure!(code != Some(0) && errors.contains(expected), "{arguments:?}: {errors}");
    }
    Ok(Verdict::Passed)
}
