//! `instarctl machine`, step by step as an operator uses it. Each command prints the resulting
//! state, or says what to do instead.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::until;

use super::{Timings, write};

/// The limit on the wall-clock time of the whole command.
const MAX_ROLLBACK_TIME: Duration = Duration::from_secs(1);
const ROLLBACKS: usize = 3;
/// A component with a foreign import: `(component (import "evil" (func)))`.
const FOREIGN: &[u8] = b"\0asm\x0d\0\x01\0\x07\x05\x01\x40\0\x01\0\x0a\x09\x01\0\x04evil\x01\0";

/// Goes from `list` to `finalise`, after which rollback is impossible, while a client writes.
pub async fn upgrade_with_instarctl(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let machine = Ctl::instarctl()?.at(&cluster.members[1].address).flags("machine");
    let value = machine.json(&["list", "-w", "json"]).await?;
    let old = value["active"].as_str().context("no machine is active")?;
    let output = machine.succeeds(&["list"]).await?;
    ensure!(output == format!("kv 1.0.8  {old}  active on 3 of 3\nprevious: none\n"), "{output}");
    check_errors(&machine, &ctx.directory).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(write(cluster.client(0), 0, stop.clone(), Timings::default()));
    let new = put_and_prepare(&machine, &ctx.directory, old).await?;
    let fastest = activate_and_roll_back(&machine, old, &new).await?;
    ctx.note(format!("the fastest of {ROLLBACKS} rollbacks took {fastest:?}"));
    // Use the fastest rollback: other tests run in parallel, so a slow one may have waited for a
    // CPU.
    ensure!(fastest < MAX_ROLLBACK_TIME, "no rollback was faster than {fastest:?}");

    machine.succeeds(&["activate", &new]).await?;
    let value = machine.json(&["finalise", "-w", "json"]).await?;
    ensure!(value["schema_version"] == 2 && value["previous"].is_null(), "{value}");
    let output = machine.succeeds(&["finalise", "--wait"]).await?;
    ensure!(output.ends_with("previous: none\nschema: 2\n"), "{output}");
    // A state machine that can never run again is removed from the state.
    let is_removed = async || Ok(!machine.succeeds(&["list"]).await?.contains(old));
    until("the old machine is removed", is_removed).await?;
    let advice = "`instarctl machine activate` takes any whose schema is that of the rows";
    machine.fails(&["rollback"], advice).await?;
    stop.store(true, Ordering::Relaxed);
    writer.await??;
    cluster.wait_equal().await?;

    let leader = cluster.leader().await?;
    cluster.members[if leader == 0 { 2 } else { 0 }].kill();
    let output = machine.succeeds(&["list"]).await?;
    let status = format!("kv 1.1.8  {new}  active on 2 of 3\n");
    ensure!(output.starts_with(&status) && output.contains(": it does not answer\n"), "{output}");
    Ok(Verdict::Passed)
}

/// Checks the errors for invalid components, unknown digests, and commands given out of order.
async fn check_errors(machine: &Ctl, directory: &Path) -> Result<()> {
    let file = |name: &str, content: &[u8]| -> Result<String> {
        let path = directory.join(name);
        fs::write(&path, content)?;
        Ok(path.to_str().context("non-UTF-8 path")?.to_owned())
    };
    let (text, foreign) = (file("text.wasm", b"text")?, file("foreign.wasm", FOREIGN)?);
    let unknown = format!("sha256:{}", "07".repeat(32));
    machine.fails(&["put", &text], "is not a WebAssembly component").await?;
    // A core module, which compilers emit, gets its own message instead of wasmtime's.
    let core = file("core.wasm", b"\0asm\x01\0\0\0")?;
    machine.fails(&["put", &core], "is a core module, not a component").await?;
    machine.fails(&["put", &foreign], "`evil`").await?;
    machine.fails(&["prepare", &unknown], "put it first").await?;
    machine.fails(&["activate", &unknown], "put it first").await?;
    machine.fails(&["activate"], "`machine put` and `machine list` print the digest").await?;
    machine.fails(&["rollback"], "there is no previous machine").await?;
    machine.fails(&["finalise"], "no machine was activated").await.map(drop)
}

/// Uploads the next state machine, prepares it and does a shadow run. Returns its digest in the
/// form that the commands accept.
async fn put_and_prepare(machine: &Ctl, directory: &Path, old: &str) -> Result<String> {
    let file = directory.join("kv-1.1.8.wasm");
    fs::write(&file, machines::KV_1_1)?;
    let file = file.to_str().context("non-UTF-8 path")?;
    // The built-in state machine is active, so the output must not suggest `prepare`, which would
    // be rejected.
    let output = machine.succeeds(&["put", "--built-in"]).await?;
    let expected = format!("{old}\nThis state machine is already active: nothing to do.\n");
    ensure!(output == expected, "{output}");
    let output = machine.succeeds(&["put", file]).await?;
    let new = output.lines().next().context("no digest in the output")?;
    ensure!(output == format!("{new}\nNext: instarctl machine prepare {new}\n"), "{output}");
    // The upload is idempotent.
    let value = machine.json(&["put", file, "-w", "json"]).await?;
    ensure!(value["digest"] == new, "{value}");

    let value = machine.json(&["prepare", new, "-w", "json"]).await?;
    let mut components = value["components"].as_array().into_iter().flatten();
    let is_ready = components.any(|it| it["digest"] == new && it["state"] == "ready");
    ensure!(is_ready, "{value}");
    let output = machine.succeeds(&["prepare", new]).await?;
    ensure!(output.contains(&format!("kv 1.1.8  {new}  ready on 3 of 3\n")), "{output}");
    let next = format!("\nNext: instarctl machine activate {new} --expect {old}\n");
    ensure!(output.ends_with(&next), "{output}");
    let output = machine.succeeds(&["prepare", new, "--shadow", "500ms"]).await?;
    ensure!(output.contains("different: 0 entries, and the rows of 0 batches\n"), "{output}");
    ensure!(output.ends_with(&next), "{output}");
    Ok(new.to_owned())
}

/// Activates the new state machine and rolls it back several times. Returns the time of the fastest
/// rollback.
async fn activate_and_roll_back(machine: &Ctl, old: &str, new: &str) -> Result<Duration> {
    let mut fastest = Duration::MAX;
    for _ in 0..ROLLBACKS {
        let output = machine.succeeds(&["activate", new]).await?;
        ensure!(output.contains(&format!("kv 1.1.8  {new}  active on 3 of 3\n")), "{output}");
        let next = format!("Next: instarctl machine finalise --expect {new}  # ");
        ensure!(output.contains(&format!("previous: {old}\nschema: 1\n{next}")), "{output}");
        let started = Instant::now();
        let output = machine.succeeds(&["rollback"]).await?;
        fastest = fastest.min(started.elapsed());
        ensure!(output.contains(&format!("kv 1.0.8  {old}  active on 3 of 3\n")), "{output}");
        let end =
            format!("previous: none\nschema: 1\nRolled back: kv 1.0.8 ({old}) is active now.\n");
        ensure!(output.ends_with(&end), "{output}");
    }
    let value = machine.json(&["activate", new, "--expect", old, "-w", "json"]).await?;
    ensure!(value["active"] == new && value["previous"] == old, "{value}");
    machine.fails(&["rollback", "--expect", old], "list them, and decide again").await?;
    let value = machine.json(&["rollback", "--expect", new, "-w", "json"]).await?;
    ensure!(value["active"] == old && value["previous"].is_null(), "{value}");
    Ok(fastest)
}
