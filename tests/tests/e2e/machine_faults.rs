//! Invalid and faulty state machines. An invalid one is rejected with a clear message. A faulty one
//! is rolled back on all members at the entry that it fails on, and the client sees no error.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use machines::KV_1_0;
use proto::instar::v1 as pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::needs_instar;
use tests::wait::Wait;

const MIB: usize = 1 << 20;

/// Components that are rejected before they reach the log: description, bytes, and a fragment of
/// the expected error.
fn rejected_at_upload() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let import = |from: &str, to: &str| hostile::replaced(KV_1_0, from.as_bytes(), to.as_bytes());
    let mut damaged = KV_1_0.to_vec();
    let middle = damaged.len() / 2;
    damaged[middle..middle + 64].fill(0xff);
    vec![
        ("garbage", b"no component, but a text".to_vec(), "invalid component"),
        ("a truncated file", KV_1_0[..KV_1_0.len() / 2].to_vec(), "invalid component"),
        ("a damaged file", damaged, "invalid component"),
        ("a core module", b"\0asm\x01\0\0\0".to_vec(), "invalid component"),
        (
            "a component without exports",
            b"\0asm\x0d\0\x01\0".to_vec(),
            "does not export `describe`",
        ),
        ("100 MB", vec![0; 100 * MIB], "exceeds the limit of 16777216 bytes"),
        (
            "a foreign import",
            import("instar:machine/log@3.0.0", "wasi:cli/stderr-io@1.0.0"),
            "imports `wasi:cli/stderr-io@1.0.0`",
        ),
        (
            "a future WIT version",
            import("instar:machine/log@3.0.0", "instar:machine/log@9.0.0"),
            "instar:machine@9.0.0",
        ),
        (
            "two WIT versions",
            import("instar:machine/log@3.0.0", "instar:machine/log@1.0.0"),
            "two versions of instar:machine",
        ),
        ("a `describe` that loops", hostile::kv("describe-loop"), "limit on computing"),
        ("control characters", hostile::kv("describe-text"), "its version is"),
    ]
}

/// Components that the members reject when they prepare them.
fn rejected_at_prepare() -> [(&'static str, Vec<u8>, &'static str); 4] {
    [
        ("another name", hostile::kv("describe-name"), "impostor"),
        ("other tables", hostile::kv("describe-tables"), "lacks table"),
        ("other derived rows", hostile::kv("rebuild"), "produces different rows in table current"),
        ("no derived rows", hostile::kv("rebuild-trap"), "`rebuild` fails"),
    ]
}

/// Fault modes that pass all checks and fail only while serving.
const RUNTIME_FAULTS: [&str; 10] = [
    "trap",
    "loop",
    "storm",
    "recursion",
    "rejection",
    "revision",
    "event-foreign",
    "write-hosts",
    "write-empty-key",
    "utf-8",
];

pub async fn invalid_machines_are_rejected(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let client = cluster.client(0);
    let before = client.machines().await?;
    for (what, component, fragment) in rejected_at_upload() {
        let status = client.put_machine(&component).await.err();
        let status = status.with_context(|| format!("{what} was accepted"))?;
        ensure!(status.message().contains(fragment), "{what}: {status}");
        cluster.client(1).put("faults/still", what).await?;
    }
    let after = client.machines().await?;
    ensure!(after == before, "a rejected upload changed the state: {after:?}");
    for (what, component, fragment) in rejected_at_prepare() {
        let digest = client.put_machine(&component).await?.digest;
        let prepared = client.prepare_machine(&digest).await;
        let status = prepared.err().with_context(|| format!("{what} was prepared"))?;
        ensure!(status.message().contains(fragment), "{what}: {status}");
        let status = client.activate_machine(&digest, None).await.err();
        let status = status.with_context(|| format!("{what} was activated"))?;
        // The error names the first voter that cannot run the state machine or has not yet reported
        // on it.
        ensure!(status.message().contains("this machine"), "{what}: {status}");
    }
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

pub async fn apply_fault_triggers_rollback(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    // The put that triggers a fault takes seconds of CPU time, and cannot be repeated. A request
    // times out after 5 s plus two election timeouts, so its member gets the longest that is
    // allowed. The other two can elect a leader without it.
    let spec = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("election-timeout", 5_000);
    let mut cluster = spec.prepare()?;
    cluster.members[2].flags.push("--election-timeout=50000".into());
    cluster.start_all().await?;
    let mut longest = Duration::ZERO;
    for (number, mode) in RUNTIME_FAULTS.iter().enumerate() {
        // Otherwise the dry run would replay the last round's trigger, and refuse the state machine.
        cluster.client(0).put_concurrently("faults/filler/", 20, 50).await?;
        let (_, before) = activate(&cluster, number % 3, mode).await?;
        cluster.client(1).put("faults/honest", mode).await.context("a normal put")?;
        let started = Instant::now();
        cluster
            .client(2)
            .put("faults/provoke", mode)
            .await
            .context("the put that triggers the fault")?;
        longest = longest.max(started.elapsed());
        for (at, member) in cluster.members.iter().enumerate() {
            // The other members may still be running the faulty entry.
            let client = member.client();
            let value = member.retry_until_ok(async || client.get("faults/provoke").await).await?;
            let value = value.kvs.into_iter().next().map(|kv| kv.value);
            ensure!(value.as_deref() == Some(mode.as_bytes()), "{mode}: {at} has {value:?}");
            let listed = cluster.client(at).machines().await?;
            ensure!(listed.active == before, "{mode}: still active on member {at}");
            ensure!(!listed.on_probation && listed.previous.is_empty(), "{mode}: {listed:?}");
            ensure!(listed.automatic_rollback().is_some(), "{mode}: {listed:?}");
        }
    }
    let revision = cluster.wait_equal().await?;
    ctx.note(format!("{} machines rolled back, equal at {revision}", RUNTIME_FAULTS.len()));
    ctx.note(format!("longest latency of a put that triggered a rollback: {longest:?}"));
    Ok(Verdict::Passed)
}

/// Uploads and activates a state machine with this fault mode. Returns its digest and the previous
/// digest.
async fn activate(cluster: &Cluster, at: usize, mode: &str) -> Result<(Bytes, Bytes)> {
    let client = cluster.client(at);
    let response = client.put_machine(&hostile::kv(mode)).await?;
    let (digest, before) = (response.digest, response.machines.context("machines")?.active);
    client.prepare_machine(&digest).await?;
    let active = client.activate_machine(&digest, Some(&before)).await?.active;
    ensure!(active == digest, "{mode}: not active");
    Ok((digest, before))
}

/// If a state machine fails on a query, the read still succeeds and all members soon roll the state
/// machine back.
pub async fn query_fault_triggers_rollback(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    for (at, mode) in ["query", "query-loop"].into_iter().enumerate() {
        cluster.client(0).put("faults/provoke", mode).await?;
        let (_, before) = activate(&cluster, at, mode).await?;
        let mut listed = pb::Machines::default();
        let wait = Wait::new(&format!("{mode} is rolled back")).at_most(Duration::from_secs(20));
        while listed.active != before {
            wait.pause(&format!("{listed:?}")).await?;
            let value = cluster.client(at + 1).get("faults/provoke").await.context("a read")?;
            let value = value.kvs.into_iter().next().map(|kv| kv.value);
            ensure!(value.as_deref() == Some(mode.as_bytes()), "{mode}: {value:?}");
            listed = cluster.client(2).machines().await?;
        }
        ensure!(!listed.on_probation && listed.previous.is_empty(), "{mode}: {listed:?}");
        ensure!(
            listed.automatic_rollback().is_some_and(|it| it.ends_with("on a read")),
            "{listed:?}"
        );
    }
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
