//! Runs the commands of the module guide (docs/modules.md): in Rust from each template, and in C.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tests::cargo::THROWAWAY_BUILD;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, put_op};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::skip::is_installed;
use tonic::Code;

/// A module that wrongly keeps its state in a `static`. Each procedure is idempotent, so calling it
/// twice does not expose the mistake.
const FORGETFUL: &str = r#"//! Remembers.

use std::sync::atomic::{AtomicU64, Ordering};

use instar_sdk::{Module, Moment, Rejection, Served, export, json};

static LAST: AtomicU64 = AtomicU64::new(0);

pub struct Forgetful;

impl Module for Forgetful {
    const NAME: &'static str = "forgetful";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SERVES: Served = Served::CALL;

    fn call(procedure: &str, argument: &[u8], _moment: Moment) -> Result<Vec<u8>, Rejection> {
        match procedure {
            "set" => json(argument, |last: u64| Ok(LAST.store(last, Ordering::Relaxed))),
            _ => json(argument, |_: Option<u64>| Ok(LAST.load(Ordering::Relaxed))),
        }
    }
}

export!(Forgetful);

#[test]
fn it_remembers() {
    let mut host = instar_sdk::testing::Host::granting([]);
    host.call::<Forgetful>("set", "7").unwrap();
    assert_eq!(host.call::<Forgetful>("last", "").unwrap(), b"7");
}
"#;

/// The root of the source tree.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn sdk() -> Result<String> {
    Ok(root().join("sdk").to_str().context("a path")?.to_owned())
}

/// `instarctl module`, connected to the first member.
fn module_command(cluster: &Cluster) -> Result<Ctl> {
    let ctl = Ctl::instarctl()?.at(&cluster.members[0].address).flags("module");
    Ok(THROWAWAY_BUILD.iter().fold(ctl, |ctl, (name, value)| ctl.env(name, value)))
}

async fn value(client: &Client, key: &str) -> Result<Option<String>> {
    let found = client.get(key).await?.kvs.into_iter().next();
    Ok(found.map(|kv| String::from_utf8_lossy(&kv.value).into_owned()))
}

async fn expect_rejected(
    client: &Client,
    key: &str,
    value: &str,
    code: Code,
    reason: &str,
) -> Result<()> {
    match client.put(key, value).await {
        Err(status) if status.code() == code && status.message() == reason => Ok(()),
        other => {
            anyhow::bail!("expected {key} = {value} to be rejected with \"{reason}\": {other:?}")
        }
    }
}

/// Follows the guide from an empty directory to a serving module, edits and redeploys it, and then
/// deploys each template unchanged.
pub async fn guide_works_in_rust(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let cli = module_command(&cluster)?.in_directory(&ctx.directory);
    // Share one target directory, so that dependencies are built once.
    let built = ctx.directory.join("target");
    std::fs::create_dir(&built)?;
    deploy_counter(&ctx, &cli, &built).await?;
    deploy_templates(&ctx, &cli, &built).await?;
    check_static_state_is_detected(&ctx, &cli, &built).await?;

    let client = cluster.client(2);
    ensure!(cli.trimmed(&["call", "call", "add", "5"]).await? == "5");
    ensure!(value(&client, "/call/count").await?.as_deref() == Some("5"));
    let status = cli.trimmed(&["query", "call", "get"]).await?;
    ensure!(status == r#"{"count":5,"added_by_you":5}"#, "{status}");
    client.put("/admit/a", "7").await?;
    let reason = "/admit/a takes numbers only";
    expect_rejected(&client, "/admit/a", "seven", Code::FailedPrecondition, reason).await?;
    client.put("/react/a", "1").await?;
    ensure!(value(&client, "/react-before/a").await?.is_none());
    client.put("/react/a", "2").await?;
    ensure!(value(&client, "/react-before/a").await?.as_deref() == Some("1"));
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// Builds the guide's counter without Instar's sources, which a user of the binary does not have.
async fn deploy_counter(ctx: &TestContext, cli: &Ctl, built: &Path) -> Result<()> {
    let started = Instant::now();
    cli.trimmed(&["new", "counter", "--template", "call"]).await?;
    let directory = ctx.directory.join("counter");
    let project = cli.in_directory(&directory);
    std::os::unix::fs::symlink(built, directory.join("target"))?;
    let tested = project.trimmed(&["test"]).await?;
    ensure!(tested.contains("1 passed"), "{tested}");
    let tested = project.trimmed(&["test", "-w", "json"]).await?;
    ensure!(tested == r#"{"passed":true}"#, "{tested}");
    project.trimmed(&["build"]).await?;
    let load =
        ["bench", "--call", "add", "--argument", "1", "--prefix", "/counter/", "--time", "300ms"];
    let measured = project.trimmed(&load).await?;
    ensure!(measured.contains("calls of add") && !measured.contains("failed:"), "{measured}");
    ctx.note(measured);
    project.trimmed(&["put", "counter.wasm", "--grant", "/counter/"]).await?;
    project.trimmed(&["activate", "counter"]).await?;
    ensure!(project.trimmed(&["call", "counter", "add", "2"]).await? == "2");
    ctx.note(format!("first deployment: {:?}", started.elapsed()));

    std::fs::copy(directory.join("counter.wasm"), directory.join("first.wasm"))?;
    let started = Instant::now();
    let source = directory.join("src/lib.rs");
    let edited = std::fs::read_to_string(&source)?.replace("before + by", "before + 10 * by");
    std::fs::write(&source, edited)?;
    project.trimmed(&["build"]).await?;
    project.trimmed(&["put", "counter.wasm"]).await?;
    // The module keeps its grants.
    project.trimmed(&["activate", "counter"]).await?;
    ensure!(project.trimmed(&["call", "counter", "add", "3"]).await? == "32");
    ctx.note(format!("redeployment: {:?}", started.elapsed()));

    // Roll back to the previous version, which is already uploaded.
    project.trimmed(&["put", "first.wasm"]).await?;
    project.trimmed(&["activate", "counter"]).await?;
    ensure!(project.trimmed(&["call", "counter", "add", "1"]).await? == "33");
    Ok(())
}

/// Each template passes its own tests and can be deployed unchanged.
async fn deploy_templates(ctx: &TestContext, cli: &Ctl, built: &Path) -> Result<()> {
    for (template, grants) in [
        ("call", &["--grant", "/call/"][..]),
        ("admit", &["--grant", "/admit/"]),
        ("react", &["--grant", "/react/", "--grant", "/react-before/"]),
    ] {
        let started = Instant::now();
        let new = ["new", template, "--template", template, "--sdk", &sdk()?];
        cli.trimmed(&new).await?;
        let directory = ctx.directory.join(template);
        let project = cli.in_directory(&directory);
        std::os::unix::fs::symlink(built, directory.join("target"))?;
        let tested = project.trimmed(&["test"]).await?;
        ensure!(tested.contains("1 passed"), "{tested}");
        project.trimmed(&["build"]).await?;
        if template == "admit" {
            // The benchmark must put numbers, or it would only measure rejections.
            let load = ["bench", "--prefix", "/admit/", "--time", "100ms", "-w", "json"];
            let measured = project.trimmed(&load).await?;
            let measured: serde_json::Value = serde_json::from_str(&measured)?;
            ensure!(measured["loads"][1]["failures"] == 0, "{measured}");
        }
        project.trimmed(&["put", &format!("{template}.wasm")]).await?;
        project.trimmed(&[&["activate", template], grants].concat()).await?;
        ctx.note(format!(
            "{template}: created, tested, built and deployed in {:?}",
            started.elapsed()
        ));
    }
    Ok(())
}

/// `module test` detects a module that keeps state in a `static`. Native tests share one process,
/// so the value survives between calls there, but not on a cluster.
async fn check_static_state_is_detected(ctx: &TestContext, cli: &Ctl, built: &Path) -> Result<()> {
    cli.trimmed(&["new", "forgetful", "--sdk", &sdk()?]).await?;
    let directory = ctx.directory.join("forgetful");
    let project = cli.in_directory(&directory);
    std::os::unix::fs::symlink(built, directory.join("target"))?;
    std::fs::write(directory.join("src/lib.rs"), FORGETFUL)?;
    let tested = project.trimmed(&["test"]).await;
    let failure = tested.err().context("the module passed its tests")?.to_string();
    let difference = r#"the call behaves differently on a cluster: it returned "0" instead of "7""#;
    ensure!(failure.contains(difference), "{failure}");
    Ok(())
}

/// A module written in C works, because the interface is WIT. Its tests need only `cc`. The
/// component is built if clang is installed; otherwise the checked-in component is used.
pub async fn guide_works_in_c(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let cli = module_command(&cluster)?.in_directory(&ctx.directory);
    let directory = ctx.directory.join("json-shape");
    let project = cli.in_directory(&directory);
    std::fs::create_dir(&directory)?;
    for file in std::fs::read_dir(root().join("examples/json-shape"))? {
        let path = file?.path();
        if path.is_file() {
            std::fs::copy(&path, directory.join(path.file_name().context("a name")?))?;
        }
    }
    let tested = project.trimmed(&["test"]).await?;
    ensure!(tested.contains("0 failed"), "{tested}");
    if has_clang() {
        std::fs::remove_file(directory.join("json-shape.wasm"))?;
        project.trimmed(&["build"]).await?;
        ctx.note("tested with cc, built with clang");
    } else {
        ctx.note("tested with cc; clang not found, using the checked-in json-shape.wasm");
    }
    project.trimmed(&["put", "json-shape.wasm"]).await?;
    project.trimmed(&["activate", "json-shape", "--grant", "/config/"]).await?;

    let client = cluster.client(1);
    client.put("/config/db/main", "anything, as long as there is no shape").await?;
    client
        .put("/config/db/.shape", r#"{"host":"string","port":"integer","tls":"boolean?"}"#)
        .await?;
    client.put("/config/db/main", r#"{"host":"a","port":5432}"#).await?;
    client.put("/config/db/deep/er", r#"{"host":"a","port":5432,"tls":true}"#).await?;
    client.put("/config/other", "no shape here").await?;
    for (key, value, reason) in [
        ("/config/db/main", r#"{"host":"a"}"#, r#"the field "port" is missing"#),
        ("/config/db/x/y", "[]", "it is no JSON object"),
        ("/config/db/.shape", r#"{"a":"txt"}"#, r#"the field "a" has a type that is not known"#),
        ("/config/db/n\u{e9}", "{", "it is no valid JSON"),
    ] {
        // Non-ASCII bytes are reported as question marks.
        let reason = format!("{}: {reason}", key.replace('\u{e9}', "??"));
        expect_rejected(&client, key, value, Code::InvalidArgument, &reason).await?;
    }
    let txn = vec![put_op("/elsewhere", "x"), put_op("/config/db/main", "{}")];
    let status = client.txn_of(txn).await.err().context("an invalid value was accepted")?;
    ensure!(status.message() == r#"/config/db/main: the field "host" is missing"#, "{status}");
    ensure!(value(&client, "/elsewhere").await?.is_none(), "the transaction was partly applied");
    // The nearest shape applies, and a deleted shape no longer does.
    client.put("/config/db/deep/.shape", r#"{"n":"number"}"#).await?;
    client.put("/config/db/deep/er", r#"{"n":1e3}"#).await?;
    client.delete("/config/db/.shape", "").await?;
    client.put("/config/db/main", "anything again").await?;
    check_c_templates(&ctx, &cli, &client).await?;
    cluster.wait_equal().await?;
    if !has_clang() {
        return Ok(Verdict::Skipped("without clang, no C module was built".to_owned()));
    }
    Ok(Verdict::Passed)
}

fn has_clang() -> bool {
    is_installed("clang") && is_installed("wasm-ld")
}

/// Each template passes its own test and, if clang is installed, serves unchanged.
async fn check_c_templates(ctx: &TestContext, cli: &Ctl, client: &Client) -> Result<()> {
    let config = ctx.directory.join("maximum");
    std::fs::write(&config, "10\n")?;
    for (template, flags) in [
        ("call", &["--grant", "/call/", "--config", config.to_str().context("a path")?][..]),
        ("admit", &["--grant", "/admit/"]),
        ("react", &["--grant", "/react/", "--grant", "/react-before/"]),
    ] {
        let new = ["new", template, "--lang", "c", "--template", template];
        cli.trimmed(&new).await?;
        let directory = ctx.directory.join(template);
        let project = cli.in_directory(&directory);
        std::fs::write(directory.join("sdk_test.c"), include_str!("sdk_test.c"))?;
        project.trimmed(&["test"]).await?;
        if has_clang() {
            project.trimmed(&[&["deploy"], flags].concat()).await?;
        }
    }
    if !has_clang() {
        return Ok(());
    }
    ensure!(cli.trimmed(&["call", "call", "add", "7"]).await? == "7");
    let added = cli.trimmed(&["call", "call", "add", "4"]).await;
    let error = added.err().context("the configured maximum was ignored")?.to_string();
    ensure!(error.contains("would exceed the maximum"), "{error}");
    ensure!(cli.trimmed(&["query", "call", "get"]).await? == "7");
    client.put("/admit/a", "7").await?;
    let reason = "this key takes whole numbers only";
    expect_rejected(client, "/admit/a", "seven", Code::FailedPrecondition, reason).await?;
    client.put("/react/a", "1").await?;
    client.put("/react/a", "2").await?;
    ensure!(value(client, "/react-before/a").await?.as_deref() == Some("1"));
    Ok(())
}
