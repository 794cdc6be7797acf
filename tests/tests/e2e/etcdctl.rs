//! The real etcdctl must print the same output against etcd and against Instar.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::{Ctl, Output};
use tests::needs_etcd;

use crate::api_compat::{start_pair, wait_cluster_version};
use crate::ctl::scenarios::{interrupt, next_lines, printed};

/// Command lines and their stdin.
const COMMANDS: [(&str, &str); 60] = [
    ("put greeting hello", ""),
    ("put greeting again --prev-kv", ""),
    ("get greeting", ""),
    ("get greeting -w json", ""),
    ("get greeting -w fields", ""),
    ("get greeting --hex", ""),
    ("get greeting --print-value-only", ""),
    ("get greeting --rev=2", ""),
    ("get greeting --rev=99", ""),
    ("get greeting --consistency=s", ""),
    ("get nothing", ""),
    ("put list/1 a", ""),
    ("put list/2 b", ""),
    ("put list/3 c", ""),
    ("get list/ --prefix", ""),
    ("get list/ --prefix --keys-only", ""),
    ("get list/ --prefix --count-only -w fields", ""),
    ("get list/ --prefix --limit=2 -w json", ""),
    ("get list/ --prefix --order=DESCEND --sort-by=MODIFY", ""),
    ("get list/1 list/3", ""),
    ("get --from-key list/2", ""),
    ("get list/ --prefix --min-mod-rev=5", ""),
    ("get list/ --prefix --stream", ""),
    ("put from-stdin", "a value from standard input"),
    ("get from-stdin", ""),
    ("put list/1 --ignore-value", ""),
    ("put missing --ignore-value", ""),
    ("put leased x --lease=7b", ""),
    (
        "txn",
        "value(\"greeting\") = \"again\"\n\nput greeting once-more\nget greeting\n\nget nothing\n\n",
    ),
    ("txn -w json", "mod(\"greeting\") = \"1\"\n\nput a b\n\ndel list/3\nget list/ --prefix\n\n"),
    ("txn", "version(\"nothing\") = \"0\"\n\nput twice 1\nput twice 2\n\n\n"),
    ("del list/2", ""),
    ("del list/ --prefix --prev-kv", ""),
    ("del nothing", ""),
    ("get greeting --rev=3 -w json", ""),
    ("compaction 5", ""),
    ("compaction 5", ""),
    ("compaction 99", ""),
    ("get greeting --rev=3", ""),
    ("compaction 7 --physical", ""),
    ("endpoint hashkv -w json", ""),
    ("endpoint hashkv --rev=8 -w json", ""),
    ("member list", ""),
    ("member list -w json", ""),
    ("lease revoke 7b", ""),
    ("lease timetolive 7b", ""),
    ("lease timetolive 7b -w json", ""),
    ("lease timetolive 7b -w fields", ""),
    ("lease keep-alive --once 7b", ""),
    ("lease list", ""),
    ("lease list -w json", ""),
    ("lease list -w fields", ""),
    ("lease grant", ""),
    ("lease grant x", ""),
    ("lease grant 9000000001", ""),
    ("lease revoke", ""),
    ("lease timetolive", ""),
    ("lease keep-alive", ""),
    ("put leased x --lease=7b", ""),
    ("put leased --ignore-lease", ""),
];
/// Commands whose output contains times and sizes. Only the exit code, line count and JSON keys are
/// compared.
const LOOSE_COMMANDS: [&str; 6] = [
    "endpoint health",
    "endpoint health -w json",
    "endpoint status",
    "endpoint status -w json",
    "endpoint status -w table",
    "member list -w table",
];

/// Every command prints the same against both servers, apart from IDs and addresses.
pub async fn output_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    let etcdctl = needs_etcd!().etcdctl.clone();
    let [etcd, subject] = start_pair(&ctx, 1, &[]).await?;
    for (command, input) in COMMANDS {
        let expected = run(&etcdctl, &etcd, command, input).await?;
        let printed = run(&etcdctl, &subject, command, input).await?;
        ensure!(
            expected == printed,
            "etcdctl {command}\n  etcd: {expected:#?}\n  here: {printed:#?}"
        );
    }
    wait_cluster_version(std::slice::from_ref(&etcd)).await?;
    for command in LOOSE_COMMANDS {
        let expected = run(&etcdctl, &etcd, command, "").await?;
        let printed = run(&etcdctl, &subject, command, "").await?;
        let is_similar = expected.code == printed.code
            && expected.stdout.lines().count() == printed.stdout.lines().count()
            && json_keys(&expected.stdout) == json_keys(&printed.stdout);
        ensure!(is_similar, "etcdctl {command}\n  etcd: {expected:#?}\n  here: {printed:#?}");
    }
    Ok(Verdict::Passed)
}

async fn run(etcdctl: &Path, cluster: &Cluster, command: &str, input: &str) -> Result<Output> {
    let address = &cluster.members[0].address;
    let output = Ctl::new(etcdctl).at(address).with_input(input).run(command).await?;
    let header = cluster.client(0).status().await?.header.unwrap_or_default();
    let peer = cluster.members[0]
        .flags
        .iter()
        .find_map(|flag| flag.strip_prefix("--listen-peer-urls="))
        .context("no --listen-peer-urls flag")?;
    let text = |printed: &str| {
        printed
            .replace(address.as_str(), "ADDRESS")
            .replace(peer, "PEER")
            .replace(&header.member_id.to_string(), "MEMBER")
            .replace(&format!("{:x}", header.member_id), "MEMBER")
            .replace(&header.cluster_id.to_string(), "CLUSTER")
            .replace(&format!("{:x}", header.cluster_id), "CLUSTER")
            .replace(&format!("\"raft_term\":{}", header.raft_term), "\"raft_term\":TERM")
            .replace(&format!("\"RaftTerm\" : {}", header.raft_term), "\"RaftTerm\" : TERM")
    };
    let error = text(&output.stderr);
    // etcdctl's log lines contain timestamps, so keep only the last line.
    let error = match error.find("\"msg\"").or_else(|| error.find("\"level\"")) {
        Some(_) => error.lines().last().unwrap_or_default().to_owned(),
        None => error,
    };
    Ok(Output { code: output.code, stdout: text(&output.stdout), stderr: error })
}

/// Runs etcdctl's lease, lock and election commands, and etcd's `benchmark` tool, against three
/// members.
pub async fn leases_locks_and_elections_work(ctx: TestContext) -> Result<Verdict> {
    let programs = needs_etcd!();
    let cluster = ClusterSpec::new(ctx.subject, 3, &ctx.directory).start().await?;
    let etcdctl = async |command: &str| {
        let printed = run(&programs.etcdctl, &cluster, command, "").await?;
        ensure!(printed.code == Some(0), "etcdctl {command}: {printed:?}");
        Ok(printed.stdout)
    };
    let granted = etcdctl("lease grant 100").await?;
    let id = granted.split(' ').nth(1).context("no lease ID")?.to_owned();
    ensure!(granted == format!("lease {id} granted with TTL(100s)\n"), "{granted}");
    etcdctl(&format!("put leased x --lease={id}")).await?;
    let left = etcdctl(&format!("lease timetolive {id} --keys")).await?;
    ensure!(left.contains("granted with TTL(100s)"), "{left}");
    ensure!(left.ends_with("attached keys([leased])\n"), "{left}");
    let renewed = etcdctl(&format!("lease keep-alive --once {id}")).await?;
    ensure!(renewed == format!("lease {id} keepalived with TTL(100)\n"), "{renewed}");
    ensure!(etcdctl("lease list").await?.contains(&id), "the lease is not listed");
    let revoked = etcdctl(&format!("lease revoke {id}")).await?;
    ensure!(revoked == format!("lease {id} revoked\n"), "{revoked}");
    ensure!(etcdctl("get leased").await?.is_empty(), "a key outlived its lease");
    let locked = etcdctl("lock door echo inside").await?;
    ensure!(locked == "inside\n", "{locked}");
    check_across_members(&programs.etcdctl, &cluster).await?;

    let benchmark = Ctl::new(&programs.benchmark).at(&cluster.addresses().join(","));
    let out = benchmark.succeeds("--clients=10 --conns=5 lease-keepalive --total=3000").await?;
    ensure!(!out.contains("Error distribution"), "{out}");
    ensure!(out.contains("Requests/sec"), "{out}");
    Ok(Verdict::Passed)
}

/// Changes made through one member are visible through the others.
async fn check_across_members(etcdctl: &Path, cluster: &Cluster) -> Result<()> {
    let start =
        |at: usize, args: &[&str]| Ctl::new(etcdctl).at(&cluster.members[at].address).spawn(args);
    // Watch from revision 1, so that it does not matter when the watch is registered.
    let mut watch = start(1, &["watch", "watched", "--rev=1"])?;
    let mut events = printed(&mut watch)?;
    let mut first = start(1, &["elect", "seat", "first"])?;
    let elected = next_lines(&mut printed(&mut first)?, 2).await?;
    let mut second = start(2, &["elect", "seat", "second"])?;
    let mut observer = start(0, &["elect", "seat", "--listen"])?;
    let mut observed = printed(&mut observer)?;
    let seen = next_lines(&mut observed, 2).await?;
    ensure!(seen == elected && elected[1] == "first", "{elected:?}, seen as {seen:?}");
    ensure!(interrupt(first).await? == Some(0), "the leader did not exit with 0");
    let elected = next_lines(&mut printed(&mut second)?, 2).await?;
    let seen = next_lines(&mut observed, 2).await?;
    ensure!(seen == elected && elected[1] == "second", "{elected:?}, seen as {seen:?}");
    let txn = "version(\"watched\") = \"0\"\n\nput watched yes\nget watched\n\n\n";
    let done = run(etcdctl, cluster, "txn", txn).await?;
    ensure!(done.stdout == "SUCCESS\n\nOK\n\nwatched\nyes\n", "{done:?}");
    let event = next_lines(&mut events, 3).await?;
    ensure!(event == ["PUT", "watched", "yes"], "{event:?}");
    Ok(())
}

/// Returns the sorted keys of JSON output.
fn json_keys(out: &str) -> Vec<String> {
    let Ok(value) = serde_json::from_str::<serde_json::Value>(out) else { return Vec::new() };
    let mut keys = Vec::new();
    let mut open = vec![&value];
    while let Some(value) = open.pop() {
        match value {
            serde_json::Value::Object(map) => {
                keys.extend(map.keys().cloned());
                open.extend(map.values());
            }
            serde_json::Value::Array(list) => open.extend(list),
            _ => {}
        }
    }
    keys.sort();
    keys
}
