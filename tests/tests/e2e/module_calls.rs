//! Tests of modules as applications use them: through etcd's API, waiting, and with retries.

mod guide;
mod visible;
mod waiting;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use tests::case::{Case, TestContext, Verdict};
use tests::client::{Client, prefix};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::{Ctl, ROOT, text};
use tests::wait::{eventually, until};
use tests::{needs_etcd, needs_instar, needs_program};
use tonic::Status;

use self::guide::workers_do_each_job_once;
use self::visible::usage_is_shown_in_every_tool;
use self::waiting::waiting_calls_cost_no_entries_and_are_woken;
use crate::module_calls;

pub const CASES: &[Case] = &tests::cases![
    module_calls::etcdctl_calls_and_queries_mounted_modules,
    module_calls::waiting_calls_cost_no_entries_and_are_woken: long,
    module_calls::usage_is_shown_in_every_tool,
    module_calls::activation_hook_runs_once_for_each_version,
    module_calls::workers_do_each_job_once: compiling slow,
];

/// Starts a cluster with `queue` at /rpc/queue/.
async fn cluster_with_queue(ctx: &TestContext, members: usize) -> Result<(Cluster, Ctl)> {
    let spec = ClusterSpec::new(ctx.subject, members, &ctx.directory).flag("bcrypt-cost", 4);
    let cluster = spec.start().await?;
    let ctl = Ctl::instarctl()?.at(&cluster.addresses().join(",")).with_long_timeouts();
    // A busy host can cause an election at any time.
    let install = async || ctl.succeeds("module install queue --mount /rpc/queue/").await;
    eventually("the module is active", install).await?;
    Ok((cluster, ctl))
}

/// Deploys the probe at /rpc/probe/, with the grant /p/.
async fn deploy_probe(ctx: &TestContext, ctl: &Ctl) -> Result<()> {
    let file = ctx.directory.join("probe.wasm");
    std::fs::write(&file, modules::PROBE)?;
    let deploy = ctl.flags("module deploy --grant /p/ --mount /rpc/probe/");
    eventually("the probe is active", async || deploy.succeeds(&[text(&file)]).await)
        .await
        .map(drop)
}

/// Calls through a mount, and returns the result, or null if that is not JSON.
async fn call(client: &Client, key: &str, argument: Value) -> Result<Value, Status> {
    let (key, value) = (key.to_owned().into(), argument.to_string().into());
    let put = pb::PutRequest { key, value, prev_kv: true, ..Default::default() };
    let result = client.kv.clone().put(put).await?.into_inner().prev_kv.unwrap_or_default();
    Ok(serde_json::from_slice(&result.value).unwrap_or_default())
}

/// The commands of docs/applications.md, with etcd's own `etcdctl`.
pub async fn etcdctl_calls_and_queries_mounted_modules(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    let (cluster, ctl) = cluster_with_queue(&ctx, 1).await?;
    let (etcdctl, client) = (Ctl::etcdctl()?.of(&cluster.members[0]), cluster.client(0));
    let etcdctl = etcdctl.with_long_timeouts();
    for _ in 0..2 {
        let push = ["put", "/rpc/queue/push/mail?id=a", r#"{"body":1}"#, "--prev-kv"];
        let printed = etcdctl.trimmed(&push).await?;
        ensure!(printed == "OK\n/rpc/queue/push/mail?id=a\n{\"id\":1}", "{printed}");
    }
    let repeat = ["module", "call", "queue", "push/mail", r#"{"body":1}"#, "--request-id=a"];
    ensure!(ctl.trimmed(&repeat).await? == r#"{"id":1}"#);
    let txn =
        "version(\"/lock\") = \"0\"\n\nput /lock me\nput /rpc/queue/push/mail {\"body\":2}\n\n\n";
    for outcome in ["SUCCESS", "FAILURE"] {
        ensure!(etcdctl.with_input(txn).trimmed("txn").await?.starts_with(outcome));
    }
    let get = etcdctl.flags("get --print-value-only");
    for key in ["/rpc/queue/length/mail", r#"/rpc/queue/length?arg={"queue":"mail"}"#] {
        ensure!(get.trimmed(&[key]).await? == r#"{"length":2}"#);
    }
    let length = || pb::RangeRequest { key: "/rpc/queue/length/mail".into(), ..Default::default() };
    let counted = client.range(pb::RangeRequest { count_only: true, ..length() }).await?;
    ensure!(counted.count == 1 && counted.kvs.is_empty(), "{counted:?}");
    let named = client.range(pb::RangeRequest { keys_only: true, ..length() }).await?.kvs;
    ensure!(matches!(&named[..], [only] if only.key == length().key && only.value.is_empty()));
    etcdctl.fails("put /rpc/queue/ack/mail {\"id\":9,\"token\":9}", "has no job 9").await?;
    ensure!(client.range(prefix("/rpc/")).await?.count == 0);
    ensure!(client.delete("/rpc/", "/rpc0").await?.deleted == 0);
    ctl.fails("module configure queue --mount /", "has keys").await?;
    ensure!(ctl.succeeds("module list").await?.contains("mount: /rpc/queue/"));
    ensure!(
        ctl.succeeds("module describe queue").await?.contains("query  length   Counts the jobs")
    );

    deploy_probe(&ctx, &ctl).await?;
    ctl.fails("module describe probe", "does not list its procedures").await?;
    let mut key = format!("/rpc/probe/run?arg={}", json!([{"op": "page", "of": 3}]));
    for number in 0..3 {
        let page = client.get(&key).await?;
        let only = page.kvs.first().context("a page")?;
        ensure!(only.value == format!("[{number}]") && page.more == (number < 2), "{page:?}");
        key = String::from_utf8(only.key.to_vec())?;
    }
    permissions_apply_to_paths(&ctl, &client).await?;
    Ok(Verdict::Passed)
}

async fn permissions_apply_to_paths(ctl: &Ctl, client: &Client) -> Result<()> {
    for user in [ROOT.0, "app"] {
        client.add_user(user, ROOT.1).await?;
    }
    for path in ["readwrite /rpc/queue/take/empty", "read /rpc/queue/length/mail"] {
        ctl.flags("role grant-permission app").succeeds(path).await?;
    }
    let take = async |client: &Client, queue: &str| {
        call(client, &format!("/rpc/queue/take/{queue}"), json!({"wait": "20ms"})).await
    };
    ensure!(take(client, "empty").await? == json!({"jobs": []}));
    ctl.succeeds("auth enable").await?;
    let status = take(client, "empty").await.err().context("a client without a user may wait")?;
    ensure!(status.message() == "etcdserver: user name is empty", "{status}");
    let (root, app) = (client.as_user(ROOT.0, ROOT.1).await?, client.as_user("app", ROOT.1).await?);
    ensure!(app.get("/rpc/queue/length/mail?arg={}").await?.kvs.len() == 1);
    // An equal call of another user has waited before, which must not let this one wait.
    ensure!(take(&root, "other").await? == json!({"jobs": []}));
    ensure!(take(&app, "empty").await? == json!({"jobs": []}));
    let (call, query) = (take(&app, "other").await, app.get("/rpc/queue/length/other").await);
    for status in [call.err(), query.err()] {
        ensure!(status.context("it was allowed")?.message() == "etcdserver: permission denied");
    }
    Ok(())
}

pub async fn activation_hook_runs_once_for_each_version(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("clang");
    needs_program!("wasm-ld");
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (project, client) = (ctx.directory.join("migrating"), cluster.client(0));
    std::fs::create_dir(&project)?;
    let ctl = Ctl::instarctl()?.of(&cluster.members[0]).with_long_timeouts().in_directory(&project);
    for (version, steps) in [("1.0.0", 3), ("1.0.0", 3), ("2.0.0", 6)] {
        let source = include_str!("module_calls/migrating.c").replace("VERSION", version);
        std::fs::write(project.join("main.c"), source)?;
        ctl.succeeds("module deploy --grant /steps").await?;
        let last = async || anyhow::Ok(client.get("/steps").await?.kvs.pop().unwrap_or_default());
        let expected = format!("{version}+++");
        until("the hook has ended", async || Ok(last().await?.value == expected)).await?;
        ensure!(last().await?.version == steps, "{:?}", last().await?);
    }

    // The second step of this version fails until the module may write /second.
    let source = include_str!("module_calls/migrating.c").replace("VERSION", "3.0.0");
    let source = source.replace(
        r#"instar_text("/steps")"#,
        r#"instar_text(payload->len == 1 ? "/second" : "/steps")"#,
    );
    std::fs::write(project.join("main.c"), source)?;
    ctl.succeeds("module deploy --grant /steps").await?;
    let hook = async || anyhow::Ok(client.modules().await?.modules.pop().unwrap_or_default());
    until("the hook has stopped", async || {
        Ok(hook().await?.activation_failure == "the step failed")
    })
    .await?;
    ensure!(ctl.succeeds("module list").await?.contains("activation hook: stopped"));
    ctl.doctor_says("the activation hook of module migrating has stopped: the step failed").await?;
    ctl.succeeds("module activate migrating --grant /steps --grant /second").await?;
    until("the hook has ended", async || Ok(!hook().await?.activating)).await?;
    let last = client.get("/steps").await?.kvs.pop().unwrap_or_default();
    ensure!(last.value == "3.0.0+++" && last.version == 8, "{last:?}");
    ensure!(hook().await?.activation_failure.is_empty());
    Ok(Verdict::Passed)
}
