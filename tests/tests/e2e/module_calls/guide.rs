//! The example of docs/applications.md, while members and workers are killed and the module is
//! upgraded.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::prefix;
use tests::cluster::{Cluster, Fault};
use tests::ctl::{Ctl, text};
use tests::wait::eventually;
use tests::{needs_instar, needs_program};
use tokio::process::Child;

use super::cluster_with_queue;

/// The jobs of one producer.
const JOBS: usize = 100;

fn example() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/workers")
}

/// The programs in Go and in Python.
async fn programs(directory: &Path) -> Result<[Ctl; 2]> {
    let (binary, venv) = (directory.join("workers"), directory.join("venv"));
    Ctl::new("go").in_directory(&example()).succeeds(&["build", "-o", &text(&binary)]).await?;
    Ctl::new("python3").succeeds(&["-m", "venv", &text(&venv)]).await?;
    let python = Ctl::new(venv.join("bin/python")).in_directory(&example());
    python.succeeds("-m pip install --quiet --no-compile -r requirements.txt").await?;
    Ok([Ctl::new(binary), python.flags("workers.py")])
}

/// The results, each of which must have been written once.
async fn done(cluster: &Cluster) -> Result<Vec<String>> {
    let stored = cluster.client(cluster.leader().await?).range(prefix("/done/")).await?.kvs;
    ensure!(stored.iter().all(|kv| kv.version == 1), "a job was finished twice");
    Ok(stored.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect())
}

async fn wait_done(cluster: &Cluster, jobs: usize) -> Result<()> {
    eventually("the workers make progress", async || {
        let done = done(cluster).await?.len();
        ensure!(done >= jobs, "{done} of {jobs} jobs are done");
        Ok(())
    })
    .await
}

async fn upgrade(ctx: &TestContext, ctl: &Ctl) -> Result<()> {
    let file = ctx.directory.join("queue.wasm");
    ctl.succeeds(&["module", "get", "queue", "--output", &text(&file)]).await?;
    // An empty custom section makes another version of the same code.
    std::fs::write(&file, [std::fs::read(&file)?, vec![0, 1, 0]].concat())?;
    let deploy = async || ctl.succeeds(&["module", "deploy", &text(&file)]).await;
    eventually("the new version is active", deploy).await.map(drop)
}

/// Every job is done, and none is pushed twice.
pub async fn workers_do_each_job_once(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_program!("python3");
    tests::needs_etcd!();
    let (mut cluster, ctl) = cluster_with_queue(&ctx, 3).await?;
    let endpoints = cluster.addresses().join(",");
    let programs = programs(&ctx.directory).await?.map(|program| program.flags(&[&endpoints]));
    let workers = || programs.iter().map(|it| it.spawn("work")).collect::<Result<Vec<Child>>>();
    let (mut running, mut expected) = (workers()?, Vec::new());
    for round in 0..3 {
        let batches = ["go", "python"].map(|language| format!("{language}{round}"));
        let produce = async |at: usize| {
            programs[at].succeeds(&["produce", &batches[at], &JOBS.to_string()]).await
        };
        let disturb = async {
            wait_done(&cluster, expected.len() + 10).await?;
            if round == 1 {
                return upgrade(&ctx, &ctl).await;
            }
            let leader = cluster.leader().await?;
            cluster.inject_fault(leader, Fault::Kill)?;
            cluster.recover(leader, Fault::Kill).await
        };
        tokio::try_join!(produce(0), produce(1), disturb)?;
        // A producer that has crashed starts its batch again.
        produce(round % 2).await?;
        for worker in &mut running {
            ensure!(worker.try_wait()?.is_none(), "a worker has failed");
            worker.kill().await?;
        }
        running = workers()?;
        for batch in batches {
            expected.extend((0..JOBS).map(|number| format!("{batch}-{number}").to_uppercase()));
        }
    }
    wait_done(&cluster, expected.len()).await?;
    let mut done = eventually("the queue is empty", async || {
        let length = cluster.client(0).get("/rpc/queue/length/mail").await?.kvs;
        ensure!(length.first().context("a result")?.value == r#"{"length":0}"#);
        done(&cluster).await
    })
    .await?;
    done.sort();
    expected.sort();
    ensure!(done == expected, "{} results for {} jobs", done.len(), expected.len());
    cluster.wait_equal().await?;
    Ok(Verdict::Passed)
}
