//! `history` and `undo`, against Instar and against etcd.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{Cluster, ClusterSpec, Program};
use tests::ctl::Ctl;
use tests::needs_etcd;
use tests::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Child;

use super::support::{revision, values};

async fn start(ctx: &TestContext, program: Program) -> Result<(Cluster, Client, Ctl)> {
    let directory = ctx.directory.join(format!("{program:?}"));
    let cluster = ClusterSpec::new(program, 1, &directory).start().await?;
    let (client, ctl) = (cluster.client(0), Ctl::instarctl()?.of(&cluster.members[0]));
    Ok((cluster, client, ctl.in_directory(&directory)))
}

async fn fill(client: &Client, keys: usize, value: &str) -> Result<()> {
    for first in (0..keys).step_by(128) {
        let put = |number| put_op(&format!("/app/{number:07}"), value);
        client.txn_of((first..keys.min(first + 128)).map(put).collect()).await?;
    }
    Ok(())
}

/// Starts an undo, and waits until it asks.
async fn asking(ctl: &Ctl, command: &str) -> Result<Child> {
    let mut child = ctl.spawn(command)?;
    let (stderr, mut printed) = (child.stderr.as_mut().context("no stderr")?, Vec::new());
    while !printed.ends_with(b"Write these changes?") {
        let byte = stderr.read_u8().await;
        printed.push(byte.with_context(|| String::from_utf8_lossy(&printed).into_owned())?);
    }
    Ok(child)
}

async fn agree(child: &mut Child) -> Result<()> {
    Ok(child.stdin.take().context("no stdin")?.write_all(b"y\n").await?)
}

pub async fn revision_is_found_and_reverted(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    for program in [Program::Instar, Program::Etcd] {
        let (_cluster, client, ctl) = start(&ctx, program).await?;
        revert_a_delete(&client, &ctl, program).await.with_context(|| format!("{program:?}"))?;
        revert_a_transaction(&client, &ctl).await.with_context(|| format!("{program:?}"))?;
    }
    Ok(Verdict::Passed)
}

async fn revert_a_delete(client: &Client, ctl: &Ctl, program: Program) -> Result<()> {
    fill(client, 300, "old").await?;
    for lease in 1..=3 {
        client.grant(lease, 3_600).await?;
        client.put_leased(&format!("/app/leased{lease}"), lease).await?;
    }
    let mut expected = values(client, "/app/", 0).await?;
    let mistake = revision(client.delete("/app/", "/app0").await?.header);
    client.put("/app/0000001", "new").await?;
    client.put("/app/0000002", "new").await?;
    client.delete("/app/0000002", "").await?;
    client.revoke(2).await?;
    // More revisions than the first window of `history` has.
    client.put_concurrently("/apple", 30, 40).await?;

    let mut found = ctl.json("history /app/ --min-deletes 2 -w json").await?["revisions"].take();
    found[0].as_object_mut().context("no revision")?.remove("time_ms");
    let keys = ["L2FwcC8wMDAwMDAw", "L2FwcC8wMDAwMDAx", "L2FwcC8wMDAwMDAy"];
    ensure!(
        found == json!([{ "revision": mistake, "puts": 0, "deletes": 303, "keys": keys }]),
        "{found}"
    );
    let listed = ctl.succeeds("history /app/ --limit 4").await?;
    let older = format!("/app/0000002, ...\nFor older revisions, add --before-rev {mistake}.\n");
    ensure!(listed.lines().count() == 6 && listed.ends_with(&older), "{listed}");

    let refused = ctl
        .fails(&format!("undo --rev {mistake} --yes"), "3 keys would have to be skipped")
        .await?;
    ensure!(refused.stdout.matches("skip     /app/").count() == 3, "{refused:?}");
    let undo = format!("undo --rev {mistake} --skip-conflicts");
    ctl.fails(&undo, "pass --yes").await?;
    ctl.with_input("n\n").fails(&undo, "nothing was written").await?;
    let plan = ctl.succeeds(&format!("{undo} --dry-run")).await?;
    ensure!(plan.matches("restore  /app/").count() == 300, "{plan}");
    ensure!(plan.contains("not atomic") == (program == Program::Etcd), "{plan}");

    let mut child = asking(ctl, &undo).await?;
    client.put("/app/0000003", "new").await?;
    client.revoke(3).await?;
    agree(&mut child).await?;
    let stopped = String::from_utf8(child.wait_with_output().await?.stderr)?;
    ensure!(stopped.contains("/app/0000003 has changed after the plan"), "{stopped}");
    ensure!(values(client, "/app/", 0).await?.len() == 2, "a plan has written");
    let printed = ctl.succeeds(&format!("{undo} --yes")).await?;
    for line in [
        "skip     /app/0000001 (it has changed since)",
        "skip     /app/0000002 (it has changed since)",
        "skip     /app/leased2 (its lease 0000000000000002 is gone)",
        "Plan: restore 298 keys, revert 0, delete 0; 5 skipped, 0 already as wanted.",
        "Done: 298 keys written, 5 skipped.",
    ] {
        ensure!(printed.lines().any(|it| it == line), "no {line:?} in: {printed}");
    }
    expected.truncate(301);
    (expected[1].1, expected[3].1) = ("new".into(), "new".into());
    expected.remove(2);
    ensure!(values(client, "/app/", 0).await? == expected, "other keys after the undo");
    let again = ctl.succeeds(&undo).await?;
    ensure!(again.ends_with("Nothing to undo: 5 skipped, 298 already as wanted.\n"), "{again}");
    Ok(())
}

async fn revert_a_transaction(client: &Client, ctl: &Ctl) -> Result<()> {
    let before = values(client, "/app/", 0).await?;
    let puts = ["/app/0000000", "/app/created", "/other"].map(|key| put_op(key, "wrong"));
    let mistake = revision(client.txn_of(puts.into()).await?.header);
    let printed = ctl.succeeds(&format!("undo --rev {mistake} --prefix /app/ --yes")).await?;
    ensure!(printed.contains("revert 1, delete 1;") && !printed.contains("atomic"), "{printed}");
    let other = client.get("/other").await?;
    ensure!(other.count == 1 && revision(other.header) == mistake + 1, "not one revision");
    ensure!(values(client, "/app/", 0).await? == before, "other keys after the undo");

    client.compact(mistake).await?;
    ctl.fails(&format!("undo --rev {mistake}"), "--from-backup").await?;
    ctl.fails("undo --rev 999999", "future revision").await?;
    ctl.fails("undo --to-rev 5", "need --prefix").await?;
    let listed = ctl.succeeds("history /app/").await?;
    ensure!(listed.lines().count() == 3 && listed.ends_with("are compacted.\n"), "{listed}");
    Ok(())
}

pub async fn undo_is_limited_and_says_when_it_did_nothing(ctx: TestContext) -> Result<Verdict> {
    let (_cluster, client, ctl) = start(&ctx, ctx.subject).await?;
    fill(&client, 30, "old").await?;
    client.grant(1, 3_600).await?;
    client.put("/app/000000", "short").await?;
    let then = revision(client.put_leased("/app/leased", 1).await?.header);
    let revoked = revision(client.revoke(1).await?.header);
    ctl.fails(&format!("undo --rev {revoked} -y"), "--drop-lost-leases").await?;
    ctl.fails(&format!("undo --prefix /app/ --to-rev {then} -y"), "nothing was written").await?;
    let undo = format!("undo --rev {revoked} -y --drop-lost-leases");
    ctl.succeeds(&undo).await?;
    ensure!(client.get("/app/leased").await?.kvs[0].lease == 0);
    ensure!(ctl.succeeds(&undo).await?.contains("0 skipped, 1 already as wanted"));

    client.delete("/app/0", "/app/1").await?;
    client.put("/app/0000029", "new").await?;
    client.put("/app/later", "new").await?;
    let undo = format!("undo --to-rev {then} --drop-lost-leases");
    let prompt = ctl.fails(&format!("{undo} --prefix /app/"), "pass --yes").await?.stdout;
    for line in ["delete   /app/later\n", "revert   /app/0000029\n", "and 10 more to restore"] {
        ensure!(prompt.contains(line), "no {line:?} in: {prompt}");
    }
    let printed = ctl.succeeds(&format!("{undo} --only-key /app/000000 -y")).await?;
    ensure!(printed.ends_with("Done: 1 key written, 0 skipped.\n"), "{printed}");
    let printed = ctl.succeeds(&format!("{undo} --prefix /app/ --only-missing -y")).await?;
    ensure!(printed.contains("restore 29 keys, revert 0, delete 0"), "{printed}");
    ensure!(client.get("/app/0000029").await?.kvs[0].value == "new");
    Ok(Verdict::Passed)
}

/// Returns the last revision.
async fn write_randomly(client: &Client, random: &mut StdRng) -> Result<i64> {
    for _ in 0..60 {
        let key = format!("/app/{:07}", random.random_range(0..700));
        match random.random_range(0..10) {
            0 => drop(
                client.delete(&key, &format!("/app/{:07}", random.random_range(0..700))).await?,
            ),
            1 => drop(client.put(&key, &"v".repeat(random.random_range(0..1 << 20))).await?),
            2 => drop(client.put(&key, "").await?),
            _ => drop(client.put(&key, &random.random::<u64>().to_string()).await?),
        }
    }
    Ok(revision(client.put("/app0", &random.random::<u64>().to_string()).await?.header))
}

pub async fn prefix_returns_to_a_revision_or_a_backup(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let random = &mut StdRng::seed_from_u64(ctx.seed);
    for program in [Program::Instar, Program::Etcd] {
        let (_cluster, client, ctl) = start(&ctx, program).await?;
        write_randomly(&client, random).await?;
        fill(&client, 600, "old").await?;
        client.delete("/app/0000010", "/app/0000020").await?;
        let then = revision(client.put("/app/large", &"v".repeat(1 << 20)).await?.header);
        let expected = values(&client, "/app/", then).await?;
        ctl.succeeds("snapshot save backup.db").await?;

        for source in [format!("--to-rev {then}"), "--from-backup backup.db".to_owned()] {
            client.delete("/app/large", "").await?;
            let last = write_randomly(&client, random).await?;
            if source.contains("backup") {
                client.compact(last).await?;
                ctl.fails(&format!("undo --prefix /app/ --to-rev {then}"), "compacted").await?;
            }
            ctl.succeeds(&format!("undo --prefix /app/0 --prefix /app/ {source} -y")).await?;
            ensure!(values(&client, "/app/", 0).await? == expected, "{program:?} {source}");
            ensure!(
                client.get("/app0").await?.kvs[0].mod_revision == last,
                "another prefix changed"
            );
        }

        let backup = ctx.directory.join(format!("{program:?}/backup.db"));
        let mut bytes = fs::read(&backup)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&backup, &bytes)?;
        ctl.fails("undo --prefix /app/ --from-backup backup.db -y", "expected sha256").await?;
        fs::write(&backup, &bytes[..middle / 512 * 512 / 2])?;
        let undo = "undo --prefix /app/ --from-backup backup.db -y";
        ctl.fails(undo, "snapshot missing hash").await?;
        ctl.fails(&format!("{undo} --skip-hash-check"), "cannot read the backup").await?;
    }
    Ok(Verdict::Passed)
}

fn peak_bytes(child: &Child) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id().context("it ended")?))?;
    let peak = status.split_once("VmHWM:").and_then(|(_, rest)| rest.split_whitespace().next());
    Ok(peak.context("no VmHWM")?.parse::<u64>()? << 10)
}

pub async fn million_keys_return_from_a_revision(ctx: TestContext) -> Result<Verdict> {
    undo_a_million(ctx, |mistake| format!("--rev {mistake}")).await
}

pub async fn million_keys_return_to_a_revision(ctx: TestContext) -> Result<Verdict> {
    undo_a_million(ctx, |mistake| format!("--to-rev {}", mistake - 1)).await
}

pub async fn million_keys_return_from_a_backup(ctx: TestContext) -> Result<Verdict> {
    undo_a_million(ctx, |_| "--from-backup backup.db".to_owned()).await
}

/// The values take more memory than the command may. It is interrupted, and run again. A test build
/// is too slow for a million keys.
async fn undo_a_million(ctx: TestContext, source: fn(i64) -> String) -> Result<Verdict> {
    let is_test_build = Program::Instar.binary()?.parent().is_some_and(|it| it.ends_with("debug"));
    let (keys, value_bytes) = if is_test_build { (100_000, 3_000) } else { (1_000_000, 300) };
    let (_cluster, client, ctl) = start(&ctx, ctx.subject).await?;
    fill(&client, keys, &"v".repeat(value_bytes)).await?;
    ctl.succeeds("snapshot save backup.db").await?;
    let undo =
        format!("undo --prefix /app/ {}", source(revision(client.get("any").await?.header) + 1));
    // It may take longer than the request timeout.
    let deleted = client.delete("/app/", "/app0").await;
    let count = async || {
        let counted = client.range(pb::RangeRequest { count_only: true, ..prefix("/app/") }).await;
        counted.map(|range| range.count as usize)
    };
    let is_deleted = async || Ok(count().await.is_ok_and(|count| count == 0));
    until("the keys are deleted", is_deleted).await.with_context(|| format!("{deleted:?}"))?;

    let began = Instant::now();
    let mut child = asking(&ctl, &undo).await?;
    let planned = began.elapsed();
    agree(&mut child).await?;
    until("half of the keys are written", async || Ok(count().await? > keys / 2)).await?;
    let (peak, half) = (peak_bytes(&child)?, began.elapsed() - planned);
    ctx.note(format!(
        "{keys} keys: plan {planned:.1?}, half written in {half:.1?}, {} MiB",
        peak >> 20
    ));
    ensure!(peak < 256 << 20, "it takes {peak} bytes");
    child.kill().await?;
    let printed = ctl.succeeds(&format!("{undo} --yes")).await?;
    ensure!(printed.ends_with("written, 0 skipped.\n") && count().await? == keys, "{printed}");
    Ok(Verdict::Passed)
}
