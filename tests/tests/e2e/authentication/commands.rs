//! Leases, locks, elections and watches with authentication on. Compares etcdctl against etcd with
//! etcdctl and instarctl against Instar.

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::needs_etcd;

use crate::ctl::runner::{Side, sides_with};
use crate::ctl::scenarios::{interrupt, next_lines, printed, text};

const AS_ROOT: &str = "--user=root:secret";
const AS_ALICE: &str = "--user=alice:hers";
const LEASE: &str = "LEASE";
/// Alice may read and write under `a/`, and read under `b/`.
const SETUP: [&[&str]; 10] = [
    &["user", "add", "root:secret"],
    &["user", "add", "alice:hers"],
    &["role", "add", "own"],
    &["role", "grant-permission", "own", "readwrite", "a/", "--prefix"],
    &["role", "grant-permission", "own", "read", "b/", "--prefix"],
    &["user", "grant-role", "alice", "own"],
    &["auth", "enable"],
    &["put", "a/1", "one", AS_ALICE],
    &["put", "b/1", "one", AS_ROOT],
    &["put", "c/1", "one", AS_ROOT],
];
/// Commands on Alice's lease; `LEASE` stands for its ID. She may use it until a key that she cannot
/// access is attached to it.
const LEASE_COMMANDS: [&[&str]; 12] = [
    &["put", "a/leased", "1", "--lease=LEASE", AS_ALICE],
    &["lease", "keep-alive", "--once", "LEASE", AS_ALICE],
    &["lease", "timetolive", "LEASE", "--keys", AS_ALICE],
    &["lease", "list", AS_ALICE],
    &["put", "c/leased", "1", "--lease=LEASE", AS_ROOT],
    &["put", "a/leased", "2", "--lease=LEASE", AS_ALICE],
    &["lease", "keep-alive", "--once", "LEASE", AS_ALICE],
    &["lease", "timetolive", "LEASE", "--keys", AS_ALICE],
    &["lease", "list", AS_ALICE],
    &["lease", "revoke", "LEASE", AS_ALICE],
    &["lease", "revoke", "LEASE"],
    &["lease", "revoke", "LEASE", AS_ROOT],
];
/// Commands that are rejected for Alice or for an unauthenticated client.
const REJECTED: [&[&str]; 13] = [
    &["get", "c/1", AS_ALICE],
    &["get", "", "--from-key", AS_ALICE],
    &["put", "b/1", "two", AS_ALICE],
    &["del", "a/", "b0", AS_ALICE],
    &["lock", "b/lock", AS_ALICE],
    &["elect", "b/seat", "me", AS_ALICE],
    &["watch", "c/1", AS_ALICE],
    &["watch", "c/1"],
    &["lease", "grant", "100"],
    &["user", "list", AS_ALICE],
    &["alarm", "disarm", AS_ALICE],
    &["compaction", "1"],
    &["move-leader", "1", AS_ALICE],
];

/// Runs a command and returns its output, with the lease ID replaced by `LEASE`.
async fn transcript(side: &Side, args: &[&str], lease: &str) -> Result<String> {
    let with_id: Vec<String> = args.iter().map(|word| word.replace(LEASE, lease)).collect();
    let output = side.run(&with_id.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    let transcript = text(&output).replace(side.address(), "ADDRESS").replace(lease, LEASE);
    // The remaining TTL depends on timing.
    let transcript = match transcript.split_once("remaining(") {
        Some((before, after)) => before.to_owned() + after.trim_start_matches(char::is_numeric),
        None => transcript,
    };
    Ok(format!("{args:?}: {transcript}"))
}

/// Starts a long-running command and interrupts it. Returns its first lines, with the lease ID
/// masked, and its exit code.
async fn long_running(side: &Side, args: &[&str], lines: usize) -> Result<String> {
    let mut child = side.ctl().spawn(args)?;
    let mut out = printed(&mut child)?;
    let read = next_lines(&mut out, lines).await?;
    let read = read.iter().map(|line| match line.rsplit_once('/') {
        Some((name, lease)) if lease.chars().all(|c| c.is_ascii_hexdigit()) && lease.len() > 8 => {
            format!("{name}/{LEASE}")
        }
        _ => line.clone(),
    });
    let read: Vec<String> = read.collect();
    Ok(format!("{args:?}: {read:?} {:?}", interrupt(child).await?))
}

async fn run_all(side: &Side) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for args in SETUP {
        all.push(transcript(side, args, LEASE).await?);
    }
    let granted = side.run(&["lease", "grant", "1000", AS_ALICE]).await?;
    let granted = String::from_utf8(granted.stdout)?;
    let lease = granted.split(' ').nth(1).with_context(|| format!("no lease: {granted}"))?;
    for args in LEASE_COMMANDS {
        all.push(transcript(side, args, lease).await?);
    }
    for args in REJECTED {
        all.push(transcript(side, args, LEASE).await?);
    }
    all.push(long_running(side, &["lock", "a/lock", AS_ALICE], 1).await?);
    all.push(long_running(side, &["elect", "a/seat", "me", AS_ALICE], 2).await?);
    all.push(long_running(side, &["watch", "a/", "--prefix", "--rev=1", AS_ALICE], 6).await?);
    Ok(all)
}

pub async fn cli_output_with_auth_matches_etcd(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let [etcd, subject, ours] = sides_with(ctx.subject, &ctx.directory).await?;
    let (expected, etcdctl, ours) =
        tokio::try_join!(run_all(&etcd), run_all(&subject), run_all(&ours))?;
    for ((expected, etcdctl), ours) in expected.iter().zip(&etcdctl).zip(&ours) {
        ensure!(expected == etcdctl, "etcdctl {expected}\n---\n{etcdctl}");
        ensure!(expected == ours, "etcdctl {expected}\n--- instarctl\n{ours}");
    }
    Ok(Verdict::Passed)
}
