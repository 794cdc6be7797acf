//! Tests of modules in Go: the guide (docs/modules-go.md), the example, and the SDK's bindings.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::ctl::Ctl;
use tests::guests;

use crate::modules::project::Project;

fn reason_to_skip(ctx: &TestContext) -> Option<Verdict> {
    if ctx.is_instar() {
        guests::find_go().err().map(|error| Verdict::Skipped(error.to_string()))
    } else {
        Some(Verdict::Skipped("etcd has no modules".to_owned()))
    }
}

/// Follows the guide from an empty directory to a serving module.
pub async fn guide_works(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = reason_to_skip(&ctx) {
        return Ok(skipped);
    }
    let mut cli = Project::start(&ctx, "guide").await?;
    cli.run("module new limiter --lang go").await?;
    cli.directory.push("limiter");
    cli.expect("module test -w json", r#"{"passed":true}"#).await?;
    cli.run("module build").await?;
    let built = std::fs::read(cli.directory.join("limiter.wasm"))?;

    let moved = cli.directory.with_file_name("moved");
    std::fs::rename(&cli.directory, &moved)?;
    cli.directory = moved;
    std::fs::remove_file(cli.directory.join("limiter.wasm"))?;
    cli.run("module deploy --grant /limits/ --allow-role apps").await?;
    let rebuilt = std::fs::read(cli.directory.join("limiter.wasm"))?;
    ensure!(built == rebuilt, "the build depends on its directory");

    let (take, peek) =
        (r#"module call limiter take {"key":"api"}"#, r#"module query limiter peek {"key":"new"}"#);
    cli.expect(take, r#"{"allowed":true,"left":9}"#).await?;
    cli.expect(peek, r#"{"allowed":true,"left":10}"#).await?;
    ensure!(cli.run("get /limits/api").await?.contains(r#""used":1"#));
    cli.expect_error("module call limiter take [", "not the expected JSON").await?;
    cli.expect_error("module call limiter peek", "use `module query`").await?;
    check_toolchain_errors(&ctx, &cli.directory).await?;
    Ok(Verdict::Passed)
}

/// Without a usable toolchain, the error is one line that says what to install.
async fn check_toolchain_errors(ctx: &TestContext, project: &Path) -> Result<()> {
    let path = ctx.directory.join("path");
    std::fs::create_dir(&path)?;
    for problem in ["go is not installed", "Go 1.21 is too old"] {
        let build = Ctl::instarctl()?.in_directory(project).env("PATH", &path);
        let error = build.run("module build").await?.stderr;
        let advice = "install Go 1.27 or later from https://go.dev/dl/";
        ensure!(error == format!("Error: {problem}: {advice}\n"), "{error}");
        // Another process writes the script: one that this process has open cannot be run.
        let write = "printf '#!/bin/sh\\necho go version go1.21.13 linux/amd64\\n' > go";
        Ctl::new("sh").in_directory(&path).succeeds(&["-c", write]).await?;
        std::fs::set_permissions(path.join("go"), std::fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// The example takes a configuration, limits requests, lists its buckets, and deletes them.
pub async fn example_works(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = reason_to_skip(&ctx) {
        return Ok(skipped);
    }
    let mut cli = Project::start(&ctx, "example").await?;
    cli.run("module new limiter-go --lang go").await?;
    cli.directory.push("limiter-go");
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/limiter-go");
    for file in ["main.go", "config.json"] {
        std::fs::copy(example.join(file), cli.directory.join(file))?;
    }
    for (file, config) in [
        ("slow.json", json!({"capacity": 2, "per_second": 0.0001})),
        ("invalid.json", json!({"capacity": 0})),
    ] {
        cli.write(file, config.to_string())?;
    }
    let take = r#"module call limiter-go take {"key":"api"}"#;
    cli.run("module deploy --grant /limits/ --config config.json").await?;
    cli.expect(take, r#"{"allowed":true,"left":99}"#).await?;
    cli.wait_for("get /limits/api", str::is_empty).await?;

    cli.run("module configure limiter-go --config slow.json").await?;
    let invalid = "module configure limiter-go --config invalid.json";
    cli.expect_error(invalid, "capacity and per_second must be positive").await?;
    cli.expect(take, r#"{"allowed":true,"left":1}"#).await?;
    cli.expect(r#"module query limiter-go list {"prefix":"a"}"#, r#"{"api":1}"#).await?;
    cli.expect(take, r#"{"allowed":true,"left":0}"#).await?;
    let refused: Value = serde_json::from_str(&cli.run(take).await?)?;
    ensure!(refused["allowed"] == false && refused["retry_after_ms"].is_u64(), "{refused}");
    Ok(Verdict::Passed)
}

/// The Go SDK's bindings are written by hand, and the Rust SDK's are generated. The same module
/// gives the same results with both, through every import and export.
pub async fn bindings_match_rust(ctx: TestContext) -> Result<Verdict> {
    if let Some(skipped) = reason_to_skip(&ctx) {
        return Ok(skipped);
    }
    let go = tokio::task::spawn_blocking(guests::probe_go).await??;
    let (rust_cli, go_cli) =
        (Project::start(&ctx, "rust").await?, Project::start(&ctx, "go").await?);
    let (expected, actual) =
        tokio::try_join!(transcript(&rust_cli, ::modules::PROBE), transcript(&go_cli, go))?;
    for (expected, actual) in expected.iter().zip(&actual) {
        ensure!(expected == actual, "Rust: {expected}\nGo:   {actual}");
    }
    check_runtime(&go_cli).await?;
    Ok(Verdict::Passed)
}

fn call(script: &Value) -> String {
    format!("module call probe run {script}")
}

fn query(script: &Value) -> String {
    format!("module query probe run {script}")
}

/// Steps that use every import whose result does not depend on the cluster, with every refusal.
fn data_steps() -> Value {
    json!([
        {"op": "put", "key": "/p/a", "value": "é"}, {"op": "put", "key": "/p/b", "value": ""},
        {"op": "add", "key": "/p/n"}, {"op": "get", "key": "/p/a"}, {"op": "get", "key": "/p/none"},
        {"op": "get", "key": "/other"}, {"op": "put", "key": "", "value": ""},
        {"op": "range", "start": "/p/", "end": "/p0"}, {"op": "range", "start": "/p/"},
        {"op": "range", "start": "/p/", "end": "/p0", "limit": 1, "keys_only": true},
        {"op": "put", "key": "/p/c", "value": "1"}, {"op": "put", "key": "/p/d", "value": "1"},
        {"op": "delete", "key": "/p/c"}, {"op": "delete", "key": "/other"},
        {"op": "delete_range", "start": "/p/c", "end": "/p/e"},
        {"op": "delete_range", "start": "/"},
        {"op": "row_put", "key": "a", "value": "1"}, {"op": "row_put", "key": "b", "value": ""},
        {"op": "row_put", "key": "c", "value": "3"}, {"op": "row_scan", "end": "d"},
        {"op": "row_get", "key": "a"}, {"op": "row_get", "key": "b"}, {"op": "row_get", "key": "z"},
        {"op": "row_delete", "key": "b"}, {"op": "row_delete_range", "start": "c", "end": "d"},
        {"op": "revoke", "lease": 7}, {"op": "timer_set", "name": "n".repeat(4097)},
        {"op": "timer_set", "name": "t", "after_ms": 3_600_000},
        {"op": "timer_cancel", "name": "t"},
        {"op": "caller"}, {"op": "count"}, {"op": "config"}, {"op": "init_results"},
    ])
}

/// Deploys a probe, and returns the output of commands that reach each of its hooks.
async fn transcript(cli: &Project, module: &[u8]) -> Result<Vec<String>> {
    let config = json!({"init": [{"op": "log", "message": "init"}], "record": "seen"});
    cli.write("probe.wasm", module)?;
    cli.write("config.json", config.to_string())?;
    cli.run("module deploy probe.wasm --grant /p/ --config config.json").await?;
    let on_timer = json!([{"op": "caller"}, {"op": "input"}, {"op": "put", "key": "/p/fired"}]);
    cli.run(&call(&json!([{"op": "timer_set", "name": "t", "payload": on_timer}]))).await?;
    cli.wait_for("get /p/fired", |found| !found.is_empty()).await?;

    let seen = query(&json!([{"op": "row_get", "key": "seen"}]));
    let mut lines = Vec::new();
    for command in [
        &call(&data_steps()),
        &call(&data_steps()),
        &query(&data_steps()),
        &query(&json!([{"op": "page", "of": 3}, {"op": "input"}, {"op": "grant", "ttl": 5}])),
        "put /p/a new",
        &seen,
        "del /p/a /p/c",
        &seen,
    ] {
        lines.push(cli.run(command).await?);
    }
    let report = json!({"admit": [{"op": "input"}, {"op": "reject"}]});
    lines.push(cli.error(&format!("put /p/a steps:{report}")).await?);

    let leased = json!([
        {"op": "grant", "ttl": 600}, {"op": "put", "key": "/p/l", "lease": "granted"},
        {"op": "get", "key": "/p/l"}, {"op": "moment"}, {"op": "wall_time"}, {"op": "fuel_left"},
        {"op": "random", "length": 8}, {"op": "random", "length": 8},
    ]);
    let results: Value = serde_json::from_str(&cli.run(&call(&leased)).await?)?;
    ensure!(results[0].is_i64() && results[0] == results[2]["lease"], "{results}");
    let (time, fuel) = (results[4].as_u64(), results[5].as_u64());
    ensure!(time > Some(1 << 40) && (Some(1)..Some(2_000_000_000)).contains(&fuel), "{results}");
    let has_length = results[6].as_str().is_some_and(|hexadecimal| hexadecimal.len() == 16);
    ensure!(has_length && results[6] != results[7], "{results}");
    lines.push(results[3]["revision"].to_string());
    lines.push(cli.run(&call(&json!([{"op": "revoke", "lease": results[0]}]))).await?);
    cli.expect("get /p/l", "").await?;

    cli.write("config.json", report.to_string())?;
    cli.run("module configure probe --config config.json").await?;
    for command in ["del /p/a", "del /p/a /p/c", "del --from-key /p/a"] {
        lines.push(cli.error(command).await?);
    }
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        cli.run(command).await?;
    }
    let caller =
        cli.run(&format!("--user root:secret {}", call(&json!([{"op": "caller"}])))).await?;
    ensure!(caller.contains(r#""roles":["root"]"#), "{caller}");
    lines.push(caller);
    cli.run("--user root:secret auth disable").await?;
    Ok(lines)
}

/// Checks what depends on Go's runtime: garbage collection inside imports, and panics.
async fn check_runtime(cli: &Project) -> Result<()> {
    let value = "v".repeat(50_000);
    let put = json!({"op": "row_put", "key": "large/{i}", "value": value});
    cli.run(&call(&json!([{"op": "repeat", "times": 4, "steps": [put]}]))).await?;
    // 200 MB in total, of which the 64 MiB of memory hold a third.
    let scan = json!({"op": "row_scan", "start": "large/", "end": "large0"});
    let read = cli.run(&query(&json!([{"op": "repeat", "times": 500, "steps": [scan]}]))).await?;
    let rows: Vec<_> = (0..4).map(|i| json!([format!("large/{i:08}"), value])).collect();
    ensure!(serde_json::from_str::<Value>(&read)? == json!([[rows]]), "the rows are damaged");

    cli.expect_error(&call(&json!([{"op": "trap"}])), "probe").await?;
    let place = "panic: on demand, in main.(*script).otherStep (script.go:";
    cli.wait_for("module logs probe", |log| log.contains(place)).await?;
    cli.expect(&call(&json!([{"op": "count"}])), "[[1,1]]").await
}
