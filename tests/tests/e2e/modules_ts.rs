//! Tests of modules in TypeScript: the guide (docs/modules-typescript.md), the example, the
//! JavaScript runtime, and the SDK's bindings.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::ctl::Ctl;
use tests::guests_ts;

use crate::modules::project::Project;

/// Replaces the project's module with the one in a directory of this repository.
fn copy_module(user: &Project, directory: &str) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    user.write("src/index.ts", std::fs::read(root.join(directory).join("src/index.ts"))?)
}

fn reason_to_skip(ctx: &TestContext) -> Option<Verdict> {
    if ctx.is_instar() {
        guests_ts::find_node().err().map(|error| Verdict::Skipped(error.to_string()))
    } else {
        Some(Verdict::Skipped("etcd has no modules".to_owned()))
    }
}

/// Follows the guide from an empty directory to a serving module. The example and the runtime are
/// then tested in the same project, so that its packages are installed only once.
pub async fn guide_and_example_work(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = reason_to_skip(&ctx) {
        return Ok(skipped);
    }
    let started = Instant::now();
    let mut user = Project::start(&ctx, "guide").await?;
    user.run("module new counter --lang ts").await?;
    user.directory.push("counter");
    check_missing_program(&user, "npm").await?;
    user.expect("module test -w json", r#"{"passed":true}"#).await?;
    check_missing_program(&user, "node").await?;
    user.run("module build").await?;
    ensure!(user.directory.join("counter.wasm").is_file());
    user.run("module deploy --grant /counter/").await?;
    user.expect("module call counter add 2", "2").await?;
    user.expect("module query counter get", "2").await?;
    user.expect_error("module call counter add [", "invalid JSON").await?;
    user.expect_error("module call counter toString", "there is no procedure").await?;
    ctx.note(format!("first deployment: {:?}", started.elapsed()));

    check_build_errors(&user).await?;
    check_example(&user).await.context("the example")?;
    check_runtime(&user).await.context("the runtime")?;
    Ok(Verdict::Passed)
}

async fn check_missing_program(user: &Project, program: &str) -> Result<()> {
    let build = Ctl::instarctl()?.in_directory(&user.directory).env("PATH", &user.directory);
    let error = build.run("module build").await?.stderr;
    let expected = format!("Error: {program} is not installed: install Node.js 26 or later");
    ensure!(error.starts_with(&expected) && error.lines().count() == 1, "{error}");
    Ok(())
}

async fn check_build_errors(user: &Project) -> Result<()> {
    let source = std::fs::read_to_string(user.directory.join("src/index.ts"))?;
    user.write("src/index.ts", source.replace("count() + by", "count() - by"))?;
    user.expect_error("module test", "a test failed").await?;
    for (source, error) in [
        ("export default Buffer.alloc(1);", "Node's APIs are not available"),
        ("export const module = 1;", "a module must `export default defineModule"),
    ] {
        user.write("src/index.ts", source)?;
        user.expect_error("module build", error).await?;
    }
    Ok(())
}

async fn check_example(user: &Project) -> Result<()> {
    copy_module(user, "examples/rollout-ts")?;
    user.write("config.json", r#"{"step": 40}"#)?;
    user.run("module deploy --grant /flags/ --config config.json").await?;
    user.write("config.json", r#"{"step": 0}"#)?;
    user.expect_error("module configure rollout --config config.json", "step must be").await?;

    user.expect_error("put /flags/a many", "/flags/a must be an integer from 0 to 100").await?;
    user.run("put /flags/a 50").await?;
    user.wait_for("module logs rollout", |it| it.contains("/flags/a jumps from 0% to 50%")).await?;
    user.run("put /flags/a 0").await?;
    user.run(r#"module call rollout start {"flag":"b","everyMs":10}"#).await?;
    user.wait_for("module logs rollout", |it| it.contains("the rollout of /flags/b ended at 2"))
        .await?;
    // The key was created at 0, and raised to 40, 80 and 100.
    user.wait_for("get /flags/b -w json", |it| it.contains(r#""version":4"#)).await?;
    user.expect("module query rollout enabled alice", r#"["b"]"#).await
}

async fn check_runtime(user: &Project) -> Result<()> {
    copy_module(user, "tests/modules/runtime-ts")?;
    user.run("module deploy").await?;
    user.expect("module call runtime clock", "true").await?;
    let mut numbers = Vec::new();
    for _ in 0..2 {
        let drawn = user.run("module call runtime random").await?;
        numbers.extend(serde_json::from_str::<[f64; 3]>(&drawn)?);
    }
    ensure!(numbers.iter().all(|number| (0.0..1.0).contains(number)), "{numbers:?}");
    // Only the number that was drawn during initialisation appears twice.
    numbers.sort_by(f64::total_cmp);
    numbers.dedup();
    ensure!(numbers.len() == 5, "{numbers:?}");

    let converted = json!(["é€😀", [0xef, 0xbf, 0xbd], "a\u{fffd}", "TypeError"]);
    user.expect("module call runtime text é€😀", &converted.to_string()).await?;
    user.expect("module call runtime recurse", "RangeError Rejection RangeError").await?;
    let error = user.error("module call runtime reject").await?;
    ensure!(error.contains(&"€".repeat(1365)) && !error.contains(&"€".repeat(1366)), "{error}");
    user.expect_error("module call runtime fail", "runtime").await?;
    user.wait_for("module logs runtime", |it| it.contains(r#"about to fail {"times":1}"#)).await?;
    let source = include_str!("../../modules/runtime-ts/src/index.ts");
    let line = source.lines().take_while(|line| !line.contains("on demand")).count() + 1;
    let stack = &format!("uncaught TypeError: on demand at fail (src/index.ts:{line})");
    user.wait_for("module logs runtime", |it| it.contains(stack)).await?;
    user.run("module call runtime fill").await?;
    user.expect("module query runtime collect", "128").await
}

/// The TypeScript SDK's bindings are written by hand, and the Rust SDK's are generated. The same
/// module gives the same results with both, through every import and export.
pub async fn bindings_match_rust(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = reason_to_skip(&ctx) {
        return Ok(skipped);
    }
    let probe = tokio::task::spawn_blocking(guests_ts::probe_ts).await??;
    let (rust, ts) = (Project::start(&ctx, "rust").await?, Project::start(&ctx, "ts").await?);
    let (expected, actual) =
        tokio::try_join!(transcript(&rust, ::modules::PROBE), transcript(&ts, probe))?;
    for (expected, actual) in expected.iter().zip(&actual) {
        ensure!(expected == actual, "Rust:       {expected}\nTypeScript: {actual}");
    }
    Ok(Verdict::Passed)
}

/// Deploys a probe, and returns the output of commands that reach each of its hooks.
async fn transcript(user: &Project, module: &[u8]) -> Result<Vec<String>> {
    let report = json!([{"op": "caller"}, {"op": "input"}, {"op": "put", "key": "/p/fired"}]);
    user.write("probe.wasm", module)?;
    user.write("config", r#"{"react": [{"op": "caller"}], "record": "seen"}"#)?;
    user.run("module deploy probe.wasm --grant /p/ --config config").await?;
    let call = |script: Value| format!("module call probe run {script}");
    let query = |script: Value| format!("module query probe run {script}");
    user.run(&call(json!([{"op": "timer_set", "name": "t", "payload": report}]))).await?;
    user.wait_for("get /p/fired", |it| it.contains("timer")).await?;

    let seen = query(json!([{"op": "row_get", "key": "seen"}]));
    let pages = query(json!([{"op": "page", "of": 3}, {"op": "input"}, {"op": "grant", "ttl": 5}]));
    let (write, read) = (call(data_steps()), query(data_steps()));
    let mut lines = Vec::new();
    for command in [&write, &write, &read, &pages, "put /p/a new", &seen, "del /p/a /p/c", &seen] {
        lines.push(user.run(command).await?);
    }

    let leased = json!([
        {"op": "grant", "ttl": 600}, {"op": "put", "key": "/p/l", "value": "", "lease": "granted"},
        {"op": "get", "key": "/p/l"}, {"op": "moment"}, {"op": "fuel_left"},
    ]);
    let results: Value = serde_json::from_str(&user.run(&call(leased)).await?)?;
    let lease = results[0].as_i64().context("a lease ID")?;
    ensure!(results[2]["lease"] == lease, "{results}");
    ensure!((Some(1)..Some(2_000_000_000)).contains(&results[4].as_u64()), "{results}");
    lines.push(results[3]["revision"].to_string());

    user.write("config", r#"{"admit": [{"op": "input"}, {"op": "reject"}]}"#)?;
    user.run("module configure probe --config config").await?;
    let put = format!("put /p/a v --lease {lease:x}");
    for command in [&put, "del /p/a", "del /p/a /p/c", "del --from-key /p/a"] {
        let error = user.error(command).await?;
        let shown = error.lines().find(|line| line.starts_with("Error")).context(error.clone())?;
        lines.push(shown.replace(&format!(r#""lease":{lease},"#), "LEASE"));
    }
    lines.push(user.run(&call(json!([{"op": "revoke", "lease": lease}]))).await?);
    user.expect("get /p/l", "").await?;

    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        user.run(command).await?;
    }
    lines.push(user.run(&format!("--user root:secret {}", call(json!([{"op": "caller"}])))).await?);
    Ok(lines)
}

/// Steps whose results do not depend on the cluster, including each refusal that is cheap to cause.
fn data_steps() -> Value {
    json!([
        {"op": "add", "key": "/p/a"}, {"op": "put", "key": "/p/b", "value": "é"},
        {"op": "put", "key": "/p/c", "value": ""}, {"op": "put", "key": "/p/d", "value": "4"},
        {"op": "delete", "key": "/p/d"}, {"op": "get", "key": "/p/d"},
        {"op": "get", "key": "/p/fired"}, {"op": "range", "start": "/p/", "end": "/p0"},
        {"op": "range", "start": "/p/b", "end": "/p0", "limit": 2, "keys_only": true},
        {"op": "delete_range", "start": "/p/b", "end": "/p0", "limit": 1},
        {"op": "get", "key": "/q"}, {"op": "range", "start": "/p/"}, {"op": "delete", "key": "/q"},
        {"op": "delete_range", "start": "/"}, {"op": "put", "key": "", "value": ""},
        {"op": "row_put", "key": "a", "value": ""}, {"op": "row_put", "key": "b", "value": "2"},
        {"op": "row_put", "key": "c", "value": "3"}, {"op": "row_scan", "limit": 2},
        {"op": "row_delete", "key": "b"}, {"op": "row_delete_range", "start": "b", "end": "d"},
        {"op": "row_get", "key": "a"}, {"op": "row_get", "key": "b"},
        {"op": "timer_set", "name": "t", "after_ms": 1_u64 << 32, "every_ms": 10, "payload": "x"},
        {"op": "timer_cancel", "name": "t"}, {"op": "timer_set", "name": "n".repeat(4097)},
        {"op": "revoke", "lease": 7}, {"op": "caller"}, {"op": "count"}, {"op": "config"},
    ])
}
