//! Tests of `instarctl machine new`, `test` and `build`, as docs/machines.md describes them.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::cargo::THROWAWAY_BUILD;
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::ctl::{Ctl, Output};
use tests::needs_instar;

/// `instarctl machine`, in a directory.
fn machine(directory: &Path) -> Result<Ctl> {
    let ctl = Ctl::instarctl()?.nice().flags("machine").in_directory(directory);
    // The workspace's build has downloaded every dependency. Full optimisation is slow.
    let ctl = ctl.env("CARGO_NET_OFFLINE", "true").env_remove("CARGO_TARGET_DIR");
    let ctl =
        ctl.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1").env("CARGO_PROFILE_RELEASE_LTO", "off");
    Ok(THROWAWAY_BUILD.iter().fold(ctl, |ctl, (name, value)| ctl.env(name, value)))
}

async fn succeeding(directory: &Path, arguments: &[&str]) -> Result<String> {
    let Output { code, stdout: output, stderr: errors } =
        machine(directory)?.run(arguments).await?;
    ensure!(code == Some(0), "{arguments:?} failed: {output}{errors}");
    ensure!(!errors.contains("warning"), "{arguments:?} warned: {errors}");
    Ok(output)
}

/// A new project passes its tests. Once it is active its rule applies, until it is rolled back.
pub async fn new_project_is_tested_built_and_activated(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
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
    needs_instar!(ctx);
    let directory = &ctx.directory;
    fs::create_dir_all(directory)?;
    fs::write(directory.join("hidden.wasm"), hostile::kv("hidden"))?;
    let arguments = ["test", "hidden.wasm", "--prefix", "/provoke/", "-w", "json"];
    let Output { code, stdout: output, stderr: errors } =
        machine(directory)?.run(&arguments).await?;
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
        machine(directory)?.fails(arguments, expected).await?;
    }
    Ok(Verdict::Passed)
}
