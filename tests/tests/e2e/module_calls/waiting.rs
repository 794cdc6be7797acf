//! Calls that wait for rows, keys and time.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tests::case::{TestContext, Verdict};
use tests::client::Client;
use tests::cluster::Cluster;
use tests::needs_instar;
use tests::wait::until;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use super::{call, cluster_with_queue, deploy_probe};

const WORKERS: usize = 1_000;
const TAKE: &str = "/rpc/queue/take/mail";

fn spawn(client: &Client, key: &'static str, argument: Value) -> JoinHandle<Result<Value, Status>> {
    let client = client.clone();
    tokio::spawn(async move { call(&client, key, argument).await })
}

async fn index(client: &Client) -> Result<u64> {
    Ok(client.status().await?.raft_index)
}

/// Starts a call, and returns once the log has told it to wait.
async fn parked(
    client: &Client,
    key: &'static str,
    argument: Value,
) -> Result<JoinHandle<Result<Value, Status>>> {
    let before = index(client).await?;
    let call = spawn(client, key, argument);
    until("the call is in the log", async || Ok(index(client).await? > before)).await?;
    Ok(call)
}

/// One member, so that no election adds entries or fails calls.
pub async fn waiting_calls_cost_no_entries_and_are_woken(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let (mut cluster, ctl) = cluster_with_queue(&ctx, 1).await?;
    let client = cluster.client(0);
    deploy_probe(&ctx, &ctl).await?;
    idle_workers_cost_no_entries(&client).await?;
    each_job_wakes_one_worker(&client).await?;

    let long = || json!({"wait": "1h"});
    call(&client, "/rpc/queue/push/late", json!({"body": 1, "delay": "300ms"})).await?;
    ensure!(client.call_json("queue", "take/late", long()).await?["jobs"][0]["body"] == 1);
    let awaited = json!([{"op": "await", "key": "/p/a"}]);
    let reader = parked(&client, "/rpc/probe/run", awaited.clone()).await?;
    client.put("/p/ab", "a longer key").await?;
    client.put("/p/a", "there").await?;
    ensure!(reader.await?? == json!(["there"]));

    for (command, reason) in [
        ("module configure queue --unmount", "was unmounted"),
        ("module disable queue", "is disabled"),
    ] {
        ctl.succeeds("module configure queue --mount /rpc/queue/").await?;
        let worker = parked(&client, "/rpc/queue/take/none", long()).await?;
        ctl.succeeds(command).await?;
        let status = worker.await?.err().context("the call has outlived its module")?;
        ensure!(status.message().contains(reason), "{status}");
    }
    stopping_ends_the_wait(&mut cluster).await?;
    Ok(Verdict::Passed)
}

async fn idle_workers_cost_no_entries(client: &Client) -> Result<()> {
    let take = async || call(client, TAKE, json!({"wait": "300ms"})).await;
    ensure!(take().await? == json!({"jobs": []}));
    let before = index(client).await?;
    let taken = try_join_all((0..WORKERS).map(|_| take())).await?;
    ensure!(taken.iter().all(|jobs| *jobs == json!({"jobs": []})));
    let entries = index(client).await? - before;
    ensure!(entries == 0, "{WORKERS} idle workers wrote {entries} entries");
    Ok(())
}

/// A worker that has only just arrived may compete with those that wait, so the count of entries has
/// room for some.
async fn each_job_wakes_one_worker(client: &Client) -> Result<()> {
    const JOBS: usize = 50;
    let argument = json!({"wait": "1h", "timeout": "1h"});
    let first = parked(client, TAKE, argument.clone()).await?;
    let mut workers = vec![first];
    workers.extend((1..WORKERS).map(|_| spawn(client, TAKE, argument.clone())));
    // Dry runs take turns, so this one ends after those of the workers.
    call(client, TAKE, json!({"wait": "300ms"})).await?;
    let before = index(client).await?;
    let jobs = Vec::from_iter((0..JOBS).map(|body| json!({"body": body})));
    call(client, "/rpc/queue/push/mail", json!({"jobs": jobs})).await?;
    let served = || workers.iter().filter(|worker| worker.is_finished()).count();
    until("each job has a worker", async || Ok(served() >= JOBS)).await?;
    let entries = index(client).await? - before;
    ensure!(entries < WORKERS as u64 / 2, "{JOBS} jobs took {entries} entries");
    let mut bodies = BTreeSet::new();
    for worker in workers {
        if worker.is_finished() {
            ensure!(bodies.insert(worker.await??["jobs"][0]["body"].as_u64()))
        } else {
            worker.abort()
        }
    }
    ensure!(bodies == (0..JOBS as u64).map(Some).collect(), "{bodies:?}");
    Ok(())
}

async fn stopping_ends_the_wait(cluster: &mut Cluster) -> Result<()> {
    let never = json!([{"op": "await", "key": "/p/never"}]);
    let reader = parked(&cluster.client(0), "/rpc/probe/run", never).await?;
    cluster.members[0].terminate().await?;
    let status = reader.await?.err().context("the key does not exist")?;
    ensure!(status.code() == Code::Unavailable, "{status}");
    Ok(())
}
