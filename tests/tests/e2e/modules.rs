//! Tests of modules, the operator's Wasm programs that run inside log entries. They use three
//! members and unmodified etcd clients.

mod activation;
mod guide;
mod leases;
pub mod project;
mod removal;
mod validation;
mod watches;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::instar::v1 as module_pb;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;
use tokio::io::{AsyncBufReadExt, BufReader};
use tonic::{Code, Status};

pub use activation::activation_waits_for_all_voters;
pub use guide::{guide_works_in_c, guide_works_in_rust};
pub use leases::put_on_an_ending_lease_is_dropped_and_logged;
pub use removal::removal_deletes_all_state;
pub use validation::invalid_components_are_rejected;
pub use watches::writes_reach_watchers;

use crate::raw;

async fn activate(
    client: &Client,
    name: &str,
    grants: &[&str],
) -> Result<module_pb::Modules, Status> {
    let request = module_pb::ActivateModuleRequest {
        name: name.to_owned(),
        digest: Bytes::new(),
        grants: grants.iter().map(|grant| Bytes::copy_from_slice(grant.as_bytes())).collect(),
        // `safeguards` tests the other policies.
        failure_policy: module_pb::FailurePolicy::Disable.into(),
        ..Default::default()
    };
    Ok(client.module().activate(request).await?.into_inner())
}

async fn status(client: &Client, name: &str) -> Result<module_pb::ModuleStatus> {
    let listed = client.modules().await?;
    listed.modules.into_iter().find(|it| it.name == name).context("there is no such module")
}

/// `instarctl module`, connected to the second member.
fn module_command(cluster: &Cluster) -> Result<Ctl> {
    Ok(Ctl::instarctl()?.at(&cluster.members[1].address).flags("module"))
}

fn expect(
    result: Result<module_pb::CallModuleResponse, Status>,
    code: Code,
    part: &str,
) -> Result<()> {
    match result {
        Err(status) if status.code() == code && status.message().contains(part) => Ok(()),
        other => bail!("expected {code:?} with {part:?}: {other:?}"),
    }
}

async fn cluster_with(
    ctx: &TestContext,
    component: &'static [u8],
    name: &str,
    grants: &[&str],
) -> Result<(Cluster, Client)> {
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let modules = cluster.client(0);
    modules.put_module(component).await?;
    let activated = activate(&modules, name, grants).await?;
    let is_active = activated.modules.iter().any(|it| it.name == name && it.enabled);
    ensure!(is_active, "the module is not enabled after activation: {activated:?}");
    Ok((cluster, modules))
}

/// A rate limiter can be called through every member. Its state is the same on all of them and
/// survives a restart.
pub async fn calls_are_replicated_and_durable(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let grants = ["/limits/"];
    let (mut cluster, modules) =
        cluster_with(&ctx, ::modules::RATE_LIMIT, "rate-limit", &grants).await?;
    let take = r#"{"key":"api","n":1}"#;
    expect(modules.call("rate-limit", "take", take).await, Code::NotFound, "no bucket")?;
    // Configure it with a plain etcd client.
    let put = cluster.client(1).put("/limits/api", r#"{"capacity":3,"per_second":0}"#).await?;
    let revision = put.header.context("a header")?.revision;
    for (at, left) in [(0, 2), (1, 1), (2, 0)] {
        let taken = cluster.client(at).call("rate-limit", "take", take).await?;
        let expected = format!(r#"{{"allowed":true,"left":{left},"retry_after_ms":0}}"#);
        ensure!(taken.result == expected, "{:?}", taken.result);
        ensure!(taken.revision == revision, "a write to private state created a revision");
    }
    let empty = r#"{"allowed":false,"left":0,"retry_after_ms":null}"#;
    ensure!(modules.call("rate-limit", "take", take).await?.result == empty);
    // A procedure that writes keys creates one revision, and the keys are ordinary keys.
    let configured = r#"{"key":"web","capacity":1,"per_second":1}"#;
    let called = modules.call("rate-limit", "configure", configured).await?;
    ensure!(called.revision == revision + 1, "{} after {revision}", called.revision);
    let got = cluster.client(2).get("/limits/web").await?;
    ensure!(got.kvs[0].mod_revision == called.revision, "{got:?}");
    ensure!(got.kvs[0].value == r#"{"capacity":1,"per_second":1}"#, "{got:?}");
    cluster.wait_equal().await?;

    cluster.kill_all();
    cluster.start_all().await?;
    for at in 0..3 {
        let taken = cluster.client(at).call("rate-limit", "take", take).await?;
        ensure!(taken.result == empty, "member {at} lost the state: {:?}", taken.result);
    }
    let started = Instant::now();
    const CALLS: u32 = 500;
    let modules = cluster.client(0);
    for _ in 0..CALLS {
        modules.call("rate-limit", "take", take).await?;
    }
    ctx.note(format!("sequential calls took {:?} on average", started.elapsed() / CALLS));
    Ok(Verdict::Passed)
}

/// A module failure affects only its own request, identically on every member. Repeated failures
/// disable the module.
pub async fn failing_calls_are_isolated(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let grants = ["/hostile/"];
    let (cluster, modules) = cluster_with(&ctx, ::modules::HOSTILE, "hostile", &grants).await?;
    let mut longest = Duration::ZERO;
    for (procedure, code, part) in [
        ("loop", Code::Internal, "limit on computing; parsing and writing JSON"),
        ("panic", Code::Internal, "it panicked"),
        ("recurse", Code::Internal, "out of bounds"),
        ("memory", Code::Internal, "more memory"),
        ("huge-answer", Code::Internal, "longer than"),
        ("huge-rejection", Code::Internal, "longer than"),
        ("storm", Code::Internal, "limit on computing"),
        ("flood-keys", Code::ResourceExhausted, "so much"),
        ("flood-rows", Code::ResourceExhausted, "so much"),
        ("flood-bytes", Code::ResourceExhausted, "so much"),
        ("foreign-read", Code::PermissionDenied, "not granted"),
        ("foreign-write", Code::PermissionDenied, "not granted"),
        ("foreign-range", Code::PermissionDenied, "not granted"),
        ("write-and-panic", Code::Internal, "it panicked"),
        ("write-and-reject", Code::FailedPrecondition, "after writing"),
    ] {
        let started = Instant::now();
        let result = modules.call("hostile", procedure, "").await;
        longest = longest.max(started.elapsed());
        expect(result, code, part).with_context(|| procedure.to_owned())?;
        let at = longest.subsec_nanos() as usize % 3;
        cluster.client(at).put("/elsewhere", procedure).await.context("an unrelated put")?;
        // A successful call resets the failure count.
        let half = cluster.client(at).call("hostile", "half", "").await?;
        ensure!(half.result == "nothing", "{procedure} left something behind");
        ensure!(cluster.client(at).get("/hostile/half").await?.kvs.is_empty(), "{procedure}");
        ensure!(cluster.client(at).get("/foreign").await?.kvs.is_empty(), "{procedure}");
    }
    for at in 0..3 {
        let remembered = cluster.client(at).call("hostile", "remember", "").await?;
        ensure!(remembered.result == "0", "an instance outlived its call");
    }
    ctx.note(format!("the longest of them took {longest:?}"));
    ensure!(
        status(&modules, "hostile").await?.failures == 0,
        "a successful call did not reset the failure count"
    );
    for _ in 0..10 {
        expect(modules.call("hostile", "panic", "").await, Code::Internal, "it panicked")?;
    }
    for at in 0..3 {
        let modules = cluster.client(at);
        let rejected = modules.call("hostile", "echo", "").await;
        expect(rejected, Code::FailedPrecondition, "failed 10 times in a row: it panicked")?;
        ensure!(!status(&modules, "hostile").await?.enabled, "the module is still enabled");
    }
    // Writes to its prefix no longer run the module.
    cluster.client(1).put("/hostile/key", "admit:panic").await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

async fn keys(client: &Client, below: &str) -> Result<Vec<(String, i64)>> {
    let kvs = client.range(prefix(below)).await?.kvs;
    Ok(kvs
        .iter()
        .map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision))
        .collect())
}

/// An admission module enforces a quota on unmodified etcd clients.
pub async fn admit_hook_enforces_quota(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let grants = ["/tenants/"];
    let (cluster, modules) =
        cluster_with(&ctx, ::modules::PREFIX_QUOTA, "prefix-quota", &grants).await?;
    let client = cluster.client(1);
    client.put("/tenants/a/.quota", "2").await?;
    // Concurrent puts through all members must not exceed the quota, however they are batched.
    let mut puts = tokio::task::JoinSet::new();
    for number in 0..30 {
        let client = cluster.client(number % 3);
        puts.spawn(async move { client.put(&format!("/tenants/a/{number}"), "x").await });
    }
    let mut admitted = 0;
    while let Some(result) = puts.join_next().await {
        match result? {
            Ok(_) => admitted += 1,
            Err(status) => {
                let is_quota = status.message() == "/tenants/a/ has 2 keys, of 2 that it may have";
                ensure!(status.code() == Code::FailedPrecondition && is_quota, "{status}");
            }
        }
    }
    ensure!(admitted == 2, "{admitted} keys were admitted with a quota of 2");
    let two = vec![put_op("/elsewhere", "x"), put_op("/tenants/a/txn", "x")];
    ensure!(client.txn_of(two).await.is_err(), "a transaction bypassed the quota");
    ensure!(client.get("/elsewhere").await?.kvs.is_empty(), "the transaction was partly applied");
    Ctl::etcdctl()?
        .at(&cluster.members[2].address)
        .fails("put /tenants/a/more x", "has 2 keys, of 2")
        .await?;
    ensure!(client.delete("/tenants/a/0", "/tenants/a/:").await?.deleted == 2);
    client.put("/tenants/a/again", "x").await?;
    ensure!(status(&modules, "prefix-quota").await?.failures == 0);
    let disable = module_pb::DisableModuleRequest { name: "prefix-quota".to_owned() };
    modules.module().disable(disable).await?;
    for number in 0..5 {
        client.put(&format!("/tenants/a/{number}"), "x").await?;
    }
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A reacting module updates an index in the same revision as the client's write, on every member.
pub async fn react_hook_maintains_index(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let grants = ["/users/", "/users-by-email/"];
    let (cluster, _modules) =
        cluster_with(&ctx, ::modules::SECONDARY_INDEX, "secondary-index", &grants).await?;
    let client = cluster.client(2);
    let put = client.put("/users/7", r#"{"email":"a@b"}"#).await?;
    let revision = put.header.context("a header")?.revision;
    ensure!(
        keys(&client, "/users-by-email/").await?
            == [("/users-by-email/a@b/7".to_owned(), revision)]
    );
    let moved =
        vec![put_op("/users/7", r#"{"email":"c@d"}"#), put_op("/users/8", r#"{"email":"c@d"}"#)];
    let moved = client.txn_of(moved).await?;
    ensure!(moved.responses.len() == 2, "the response includes the module's writes: {moved:?}");
    let revision = revision + 1;
    let indexed = |id| (format!("/users-by-email/c@d/{id}"), revision);
    ensure!(keys(&cluster.client(0), "/users-by-email/").await? == [indexed(7), indexed(8)]);
    ensure!(client.delete("/users/7", "").await?.deleted == 1);
    ensure!(keys(&client, "/users-by-email/").await? == [indexed(8)]);
    // A key that is deleted with its lease is removed from the index too.
    let lease = client.grant(0, 60).await?.id;
    let value = Bytes::from_static(br#"{"email":"e@f"}"#);
    let leased = pb::PutRequest { key: "/users/9".into(), value, lease, ..Default::default() };
    client.kv.clone().put(leased).await?;
    ensure!(keys(&client, "/users-by-email/e").await?.len() == 1);
    client.revoke(lease).await?;
    ensure!(keys(&client, "/users/9").await?.is_empty());
    ensure!(
        keys(&client, "/users-by-email/e").await?.is_empty(),
        "the index entry outlived the lease"
    );
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A failing `admit` or `react` hook rejects each request until the module is disabled. The rules
/// for writes also apply to reactions.
pub async fn failing_hooks_reject_requests(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let grants = ["/hostile/"];
    let (cluster, modules) = cluster_with(&ctx, ::modules::HOSTILE, "hostile", &grants).await?;
    for (value, part) in [
        ("admit:panic", "it panicked"),
        ("admit:loop", "limit on computing"),
        ("admit:flood-keys", "only reads"),
        ("react:panic", "it panicked"),
        ("react:loop", "limit on computing"),
        ("react:write-and-panic", "it panicked"),
        ("react:same-key", "the entry itself writes"),
        ("react:lease", "lease not found"),
    ] {
        let client = cluster.client(value.len() % 3);
        let status = client.put("/hostile/key", value).await.err().context("the put succeeded")?;
        ensure!(status.message().contains(part), "{value}: {status}");
        ensure!(client.get("/hostile/key").await?.kvs.is_empty(), "{value} was applied");
        ensure!(client.get("/hostile/half").await?.kvs.is_empty(), "{value} was partly applied");
        client.put("/elsewhere", value).await?;
        client.put("/hostile/other", "good").await?;
    }
    for _ in 0..10 {
        let rejected = cluster.client(0).put("/hostile/key", "admit:panic").await;
        ensure!(rejected.is_err(), "the put succeeded although the module panics");
    }
    ensure!(!status(&modules, "hostile").await?.enabled, "the module is still enabled");
    cluster.client(1).put("/hostile/key", "admit:panic").await?;
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}

/// A queue module can be used through `instarctl` and HTTP.
pub async fn calls_work_via_cli_and_http(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let file = ctx.directory.join("fenced-queue.wasm");
    std::fs::write(&file, ::modules::FENCED_QUEUE)?;
    let module = module_command(&cluster)?;
    let file = file.to_str().context("a path")?;
    let digest = module.trimmed(&["put", file, "--grant", "/queue/"]).await?;
    ensure!(digest.starts_with("sha256:"), "{digest}");
    ensure!(digest.ends_with("\nNext: instarctl module activate fenced-queue"), "{digest}");
    module.fails("call fenced-queue take {}", "`instarctl module activate fenced-queue`").await?;
    let output = module.succeeds("activate fenced-queue").await?;
    ensure!(output.contains("active, granted /queue/"), "{output}");
    // The upload is idempotent, and its JSON output contains the digest.
    let again = module.json(&["put", file, "-w", "json"]).await?;
    ensure!(again["digest"].as_str() == digest.lines().next(), "{again} does not match {digest}");
    let output = module.succeeds("activate fenced-queue").await?;
    ensure!(output.contains("active, granted /queue/"), "{output}");

    let pushed = module.trimmed(r#"call fenced-queue push {"queue":"q","item":"work"}"#).await?;
    ensure!(pushed == r#"{"id":"00000000000000000001"}"#, "{pushed:?}");
    let taken =
        module.trimmed(r#"call fenced-queue take {"queue":"empty","for_ms":1} -w json"#).await?;
    ensure!(taken == "null", "a JSON result must be printed unchanged: {taken:?}");
    let listed = module.json("list -w json").await?;
    ensure!(listed["modules"][0]["name"] == "fenced-queue", "{listed}");
    module.fails("call fenced-queue nothing {}", "there is no procedure").await?;
    // Following the logs of an unknown module must fail rather than hang.
    module.fails("logs -f fenced-queu", "there is no module \"fenced-queu\"").await?;

    let address = &cluster.members[2].address;
    let post = async |procedure: &str, body: &str| {
        let path = format!("/instar/v1/modules/fenced-queue/{procedure}");
        raw::http_with(address, "POST", &path, &[], body).await
    };
    let taken = post("take", r#"{"queue":"q","for_ms":60000}"#).await?;
    ensure!(taken.status == "200" && taken.body.contains(r#""item":"work""#), "{}", taken.body);
    let taken: serde_json::Value = serde_json::from_str(&taken.body)?;
    let token = taken["token"].as_u64().context("a token")?;
    let finish = |token| format!(r#"{{"queue":"q","id":"00000000000000000001","token":{token}}}"#);
    let late = post("finish", &finish(token - 1)).await?;
    ensure!(late.status == "409" && late.body.contains("does not hold"), "{}", late.body);
    // Clients may percent-encode any character of the path.
    let finished = post("f%69nish", &finish(token)).await?;
    ensure!(finished.status == "200", "{}", finished.body);
    ensure!(cluster.client(0).get("/queue/q/00000000000000000001").await?.kvs.is_empty());
    let output = module.succeeds("disable fenced-queue").await?;
    ensure!(output.contains("disabled"), "{output}");
    let rejected = post("take", "{}").await?;
    ensure!(rejected.status == "400" && rejected.body.contains("is disabled"), "{}", rejected.body);
    Ok(Verdict::Passed)
}

/// A module's logs and resource usage are available on every member.
pub async fn logs_and_statistics_are_available(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (cluster, modules) =
        cluster_with(&ctx, ::modules::HOSTILE, "hostile", &["/hostile/"]).await?;
    modules.call("hostile", "log", "before").await?;
    let module = module_command(&cluster)?;
    let mut following = module.spawn("logs -f hostile")?;
    let mut lines = BufReader::new(following.stdout.take().context("its output")?).lines();
    ensure!(lines.next_line().await?.as_deref() == Some("INFO  before"), "the earlier line");
    modules.call("hostile", "log", "after").await?;
    ensure!(lines.next_line().await?.as_deref() == Some("INFO  after"), "the new line");
    // The number of log lines per call is limited.
    modules.call("hostile", "flood-log", "").await?;
    modules.call("hostile", "log", "end").await?;
    let mut flood = 0;
    while lines.next_line().await?.context("more lines")? != "INFO  end" {
        flood += 1;
    }
    ensure!(flood == 16, "{flood} lines of one call");
    following.kill().await?;
    let last = module.succeeds("logs hostile --tail 2 -w json").await?;
    let texts: Result<Vec<_>> = last
        .lines()
        .map(|line| Ok(serde_json::from_str::<serde_json::Value>(line)?["text"].to_string()))
        .collect();
    ensure!(texts? == [r#""flood 15""#, r#""end""#], "{last}");

    // Every member executes every call.
    let statistics = modules.module().statistics(module_pb::ModuleStatisticsRequest {}).await?;
    let [work] = &statistics.get_ref().works[..] else { bail!("{statistics:?}") };
    ensure!((work.export.as_str(), work.runs, work.failures) == ("call", 4, 0), "{work:?}");
    ensure!(work.fuel > 0 && work.time_us > 0, "{work:?}");
    let shown = module.succeeds("top --count 1 --interval 100ms").await?;
    ensure!(shown.contains("FUEL/RUN") && shown.contains("hostile"), "{shown}");
    let metrics = raw::http(&cluster.members[2].address, "GET", "/metrics").await?.body;
    let expected = r#"instar_module_runs_total{export="call",module="hostile"} 4"#;
    ensure!(metrics.contains(expected), "{metrics}");
    Ok(Verdict::Passed)
}
