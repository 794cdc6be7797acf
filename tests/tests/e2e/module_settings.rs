//! Tests of what an operator sets for a module, and of queries, downloads and `module dev`. The
//! module is the probe (`tests/modules/probe`), which runs its argument as a script.

mod dev;
mod permissions;
mod queries;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::case::{Case, TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::until;

use self::dev::dev_reloads_on_save;
use self::permissions::{
    permissions_apply_per_role_and_procedure, queries_respect_read_permissions,
};
use self::queries::queries_are_consistent_and_paged;
use crate::module_settings;

pub const CASES: &[Case] = &tests::cases![
    module_settings::settings_are_validated_and_enforced,
    module_settings::components_can_be_downloaded,
    module_settings::permissions_apply_per_role_and_procedure,
    module_settings::queries_respect_read_permissions,
    module_settings::queries_are_consistent_and_paged,
    module_settings::dev_reloads_on_save: long,
];

/// `instarctl` for one member, in the test's directory.
fn ctl_at(address: &str, ctx: &TestContext) -> Result<Ctl> {
    Ok(Ctl::instarctl()?.at(address).with_long_timeouts().in_directory(&ctx.directory))
}

/// Expects an error with all of these parts, and no other output.
async fn fails(ctl: &Ctl, line: &str, parts: &[&str]) -> Result<()> {
    let output = ctl.fails(line, "").await?;
    let is_explained = parts.iter().all(|part| output.stderr.contains(part));
    ensure!(
        is_explained && output.stdout.trim().is_empty(),
        "{line}: expected {parts:?}: {output:?}"
    );
    Ok(())
}

/// Starts a cluster in which the probe is granted `/p/`.
async fn with_probe(ctx: &TestContext, members: usize, flags: &str) -> Result<(Cluster, Ctl)> {
    let spec = ClusterSpec::new(ctx.subject, members, &ctx.directory).flag("bcrypt-cost", 4);
    let cluster = spec.start().await?;
    let ctl = ctl_at(&cluster.members[0].address, ctx)?;
    std::fs::write(ctx.directory.join("built.wasm"), ::modules::PROBE)?;
    ctl.succeeds(format!("module deploy built.wasm --grant /p/ {flags}").trim_end()).await?;
    Ok((cluster, ctl))
}

pub async fn settings_are_validated_and_enforced(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, ctl) = with_probe(&ctx, 1, "").await?;
    check_invalid_config_changes_nothing(&ctl, &ctx.directory).await?;
    check_warn_only(&ctl).await?;
    check_budgets(&ctl).await?;
    Ok(Verdict::Passed)
}

/// A configuration under which the probe rejects every write.
const STRICT: &str = r#"{"admit":[{"op":"reject","message":"closed today"}]}"#;

async fn check_invalid_config_changes_nothing(ctl: &Ctl, directory: &Path) -> Result<()> {
    let trapping = r#"{"init":[{"op":"trap"}]}"#;
    for (file, text) in [("strict", STRICT), ("invalid", r#"{"amdit":[]}"#), ("trapping", trapping)]
    {
        std::fs::write(directory.join(file), text)?;
    }
    let listed = ctl.succeeds("module configure probe --config strict").await?;
    ensure!(listed.contains("config of 52 bytes") && !listed.contains("closed"), "{listed}");
    let index = async || {
        let status = ctl.json("endpoint status -w json").await?;
        status[0]["Status"]["raftIndex"].as_u64().context("a Raft index")
    };
    let before = index().await?;
    fails(ctl, "module configure probe --config invalid --warn-only", &["amdit"]).await?;
    fails(ctl, "module activate probe --config invalid", &["amdit"]).await?;
    fails(ctl, "module configure probe --config trapping", &["probe"]).await?;
    ensure!(index().await? == before, "an invalid configuration entered the log");
    fails(ctl, "module configure other --warn-only", &["NotFound", "other"]).await?;
    ensure!(ctl.trimmed("module get probe --print-config").await? == STRICT);
    let listed = ctl.json("module list -w json").await?;
    let version = listed["modules"][0]["settings_version"].as_str().unwrap_or_default();
    let unchanged = format!("module configure probe --if-settings-version={version}");
    ctl.succeeds(&format!("{unchanged} --fuel=900000000")).await?;
    fails(ctl, &format!("{unchanged} --warn-only"), &["the module has changed since"]).await?;
    // Another activation keeps the settings.
    ctl.succeeds("module deploy built.wasm").await?;
    fails(ctl, "put /p/a 1", &["closed today"]).await
}

async fn check_warn_only(ctl: &Ctl) -> Result<()> {
    ctl.succeeds("module configure probe --warn-only").await?;
    ctl.succeeds("put /p/a 1").await?;
    let is_warning = |line: &str| line.starts_with("WARN") && line.contains("closed today");
    let has_warning = async || Ok(ctl.succeeds("module logs probe").await?.lines().any(is_warning));
    until("the module's log has a warning", has_warning).await?;
    ctl.succeeds("module configure probe --warn-only=false").await?;
    fails(ctl, "put /p/a 2", &["closed today"]).await?;
    ctl.succeeds("module configure probe --config /dev/null").await?;
    ctl.succeeds("put /p/a 3").await.map(drop)
}

/// A refusal names the limit and the flag that raises it.
async fn check_budgets(ctl: &Ctl) -> Result<()> {
    let budgets = "--fuel 3000000 --query-fuel 4000000 --memory 8MiB";
    let listed = ctl.json(&format!("module configure probe {budgets} -w json")).await?;
    let settings = &listed["modules"][0]["settings"];
    let found = json!([settings["fuel"], settings["query_fuel"], settings["memory_bytes"]]);
    ensure!(found == json!([3_000_000, 4_000_000, 8 << 20]), "{listed}");
    fails(ctl, r#"module call probe run [{"op":"spin"}]"#, &["3000000", "--fuel"]).await?;
    fails(ctl, r#"module query probe run [{"op":"spin"}]"#, &["4000000", "--query-fuel"]).await?;
    ctl.succeeds("module configure probe --fuel 0").await?;
    let grow = r#"module call probe run [{"op":"grow","mib":9}]"#;
    fails(ctl, grow, &["8 MiB", "--memory"]).await?;
    ctl.succeeds("module configure probe --memory 16MiB").await?;
    ctl.succeeds(grow).await?;
    fails(ctl, "module configure probe --fuel 999999999999", &["InvalidArgument", "fuel"]).await?;
    fails(ctl, "module configure probe --memory 2GiB", &["InvalidArgument", "memory"]).await
}

pub async fn components_can_be_downloaded(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (_cluster, ctl) = with_probe(&ctx, 1, "").await?;
    let read = |file: &str| std::fs::read(ctx.directory.join(file));
    let module = ctl.json("module get probe -w json").await?;
    ensure!(read("probe.wasm")? == ::modules::PROBE, "the download differs");
    fails(&ctl, "module get probe", &["probe.wasm already exists"]).await?;
    // The state of a new cluster does not hold its state machine.
    let machine = ctl.json("machine get -w json").await?;
    ensure!(read("machine.wasm")? == machines::KV_1_0, "the download differs");

    let digest = |saved: &Value| saved["digest"].as_str().map(str::to_owned).context("a digest");
    let (module, machine) = (digest(&module)?, digest(&machine)?);
    ctl.succeeds(&format!("module get probe --digest {module} -o machine.wasm")).await?;
    ensure!(read("machine.wasm")? == ::modules::PROBE, "the named file was not overwritten");
    ctl.succeeds(&format!("machine get {machine} -o machine.wasm")).await?;
    for missing in [
        "module get other".to_owned(),
        format!("module get other --digest {module}"),
        format!("module get probe --digest {machine}"),
        format!("machine get {module}"),
    ] {
        fails(&ctl, &missing, &["NotFound"]).await?;
    }
    Ok(Verdict::Passed)
}
