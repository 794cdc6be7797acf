//! Runs etcd's own tools: `etcdctl watch` prints the same for both servers, and `benchmark`
//! completes without errors.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_etcd;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::api_compat::start_pair;

/// Watch commands for the changes that `write` makes. The output of each ends with a line that
/// contains `END`.
const WATCHES: [&str; 8] = [
    "watch --rev=2 --prefix k",
    "watch --rev=2 --prefix k --prev-kv",
    "watch --rev=4 k1",
    "watch --rev=2 k1 k3",
    "watch --rev=2 --prefix k -w json",
    "watch --rev=2 --prefix k --prev-kv -w fields",
    "watch --rev=2 --prefix k --hex",
    "watch --rev=2 k9",
];
const BENCHMARKS: [&str; 15] = [
    "watch --streams 10 --watch-per-stream 20 --put-total 500",
    "watch --streams 5 --watch-per-stream 100 --watched-key-total 50 --key-space-size 50 --put-total 500",
    "watch-latency --streams 4 --watchers-per-stream 5 --put-total 200 --put-rate 200 --prevkv",
    "watch-get --watchers 500 --events 8",
    "lease-keepalive --total 500",
    "put --total 500 --key-space-size 100 --val-size 64",
    "put --total 500 --sequential-keys --key-space-size 500 --check-hashkv",
    "put --total 500 --compact-interval 100ms --compact-index-delta 50",
    "txn-put --total 200 --txn-ops 5 --key-space-size 100",
    "txn-mixed --total 300 --rw-ratio 0.5 --key-space-size 100 --limit 20",
    "txn-mixed --total 300 --rw-ratio 3 --key-space-size 100 --limit 20 --consistency s",
    "stm --total 300 --keys 10 --keys-per-txn 3",
    "stm --total 100 --keys 2 --stm-locker lock-client",
    "stm --total 100 --keys 2 --stm-locker lock-rpc",
    "range foo --total 300",
];
const TOOL_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn etcd_tools_work(ctx: TestContext) -> Result<Verdict> {
    let programs = needs_etcd!();
    let [etcd, subject] = start_pair(&ctx, 1, &[]).await?;
    for cluster in [&etcd, &subject] {
        write(cluster).await?;
    }
    for arguments in WATCHES {
        let expected = watch(&programs.etcdctl, &etcd, arguments).await?;
        let printed = watch(&programs.etcdctl, &subject, arguments).await?;
        ensure!(expected == printed, "etcdctl {arguments}\n  etcd: {expected}\n  here: {printed}");
    }
    drop((etcd, subject));
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory.join("three")).start().await?;
    let benchmark = Ctl::new(&programs.benchmark).at(&cluster.addresses().join(","));
    let benchmark = benchmark.flags("--conns=3 --clients=10");
    for arguments in BENCHMARKS {
        let run = tokio::time::timeout(TOOL_TIMEOUT, benchmark.succeeds(arguments));
        let text = run.await.context(arguments)??;
        ensure!(!text.contains("Error distribution"), "benchmark {arguments}: {text}");
    }
    Ok(Verdict::Passed)
}

async fn write(cluster: &Cluster) -> Result<()> {
    let client = cluster.client(0);
    for round in 0..3 {
        for key in ["k1", "k2", "k3"] {
            client.put(key, &format!("{key} {round}")).await?;
        }
        client.delete("k2", "").await?;
    }
    client.put("k1", "END").await?;
    client.put("k9", "END").await?;
    Ok(())
}

/// Returns etcdctl's output up to the end marker, with IDs masked.
async fn watch(etcdctl: &Path, cluster: &Cluster, arguments: &str) -> Result<String> {
    let mut child = Ctl::new(etcdctl).at(&cluster.members[0].address).spawn(arguments)?;
    let mut lines = BufReader::new(child.stdout.take().context("its output")?).lines();
    let mut printed = Vec::new();
    let read = async {
        // The marker may be printed as text, hexadecimal or base64.
        let is_end =
            |line: &str| ["END", r"\x45\x4e\x44", "RU5E"].iter().any(|end| line.contains(end));
        while let Some(line) = lines.next_line().await? {
            let done = is_end(&line);
            printed.push(line);
            if done {
                return Ok(());
            }
        }
        anyhow::bail!("etcdctl exited early: {printed:?}")
    };
    let read = tokio::time::timeout(TOOL_TIMEOUT, read).await;
    read.with_context(|| format!("{arguments}: timed out waiting for the end marker"))??;
    let header = cluster.client(0).status().await?.header.unwrap_or_default();
    let text = printed.join("\n");
    Ok(text
        .replace(&header.member_id.to_string(), "MEMBER")
        .replace(&header.cluster_id.to_string(), "CLUSTER")
        .replace(&format!("\"raft_term\":{}", header.raft_term), "\"raft_term\":TERM")
        .replace(&format!("\"RaftTerm\" : {}", header.raft_term), "\"RaftTerm\" : TERM"))
}
