//! A state machine with a newer schema is activated under load, rolled back, activated again and
//! finalised.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{Cluster, ClusterSpec};
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::{eventually, until};

const WRITERS: usize = 6;
/// Keys written beforehand, enough for the migration to take several steps.
const KEYS: usize = 12_000;
const KEYS_PER_TXN: usize = 100;
/// The prefixes that are counted repeatedly.
const DIRECTORIES: [&str; 4] = ["seed/", "seed/3/", "busy/1/", "busy/"];

/// The stop flag and counters shared by the load tasks.
#[derive(Default)]
struct Load {
    stop: AtomicBool,
    writes: AtomicU64,
    counts: AtomicU64,
}

/// Puts and deletes keys in a few directories. Requests may fail while a leader is killed.
async fn write(client: Client, writer: usize, load: Arc<Load>) {
    let mut number = 0;
    while !load.stop.load(Ordering::Relaxed) {
        let directory = format!("busy/{writer}/{}/", number % 5);
        let done = match number % 11 {
            10 => client.delete_range(prefix(&directory)).await.is_ok(),
            _ => client.put(&format!("{directory}{}", number % 37), "value").await.is_ok(),
        };
        load.writes.fetch_add(u64::from(done), Ordering::Relaxed);
        number += 1;
    }
}

/// Checks that a count and a listing in one transaction agree. Returns false if the request failed.
async fn compare(client: &Client, directory: &str) -> Result<bool> {
    let range_op = |request: pb::RangeRequest| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestRange(request)),
    };
    let count = pb::RangeRequest { count_only: true, ..prefix(directory) };
    let list = pb::RangeRequest { keys_only: true, ..prefix(directory) };
    let txn =
        pb::TxnRequest { success: vec![range_op(count), range_op(list)], ..Default::default() };
    let Ok(response) = client.txn(txn).await else { return Ok(false) };
    let ranges: Vec<_> = response
        .responses
        .into_iter()
        .filter_map(|response| match response.response {
            Some(pb::response_op::Response::ResponseRange(range)) => Some(range),
            _ => None,
        })
        .collect();
    let [count, list] = ranges.as_slice() else { anyhow::bail!("expected two range responses") };
    ensure!(
        count.count == list.kvs.len() as i64,
        "{directory} has {} keys, but the count is {}",
        list.kvs.len(),
        count.count
    );
    Ok(true)
}

async fn count(client: Client, load: Arc<Load>) -> Result<()> {
    while !load.stop.load(Ordering::Relaxed) {
        for directory in DIRECTORIES {
            let done = compare(&client, directory).await?;
            load.counts.fetch_add(u64::from(done), Ordering::Relaxed);
        }
    }
    Ok(())
}

async fn seed(client: &Client) -> Result<()> {
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let put = |number: usize| put_op(&format!("seed/{}/{number}", number % 40), "");
        let success = (first..first + KEYS_PER_TXN).map(put).collect();
        client.txn_of(success).await?;
    }
    Ok(())
}

/// Upgrades, rolls back, upgrades again, and restarts a member. Returns the digest of the new state
/// machine.
async fn upgrade(cluster: &mut Cluster, load: &Load) -> Result<Bytes> {
    let client = cluster.client(0);
    let digest = client.put_machine(machines::KV_1_1).await?.digest;
    let before = client.prepare_machine(&digest).await?;
    let prepared = before
        .components
        .iter()
        .find(|it| it.digest == digest)
        .context("the component is not listed")?;
    for voter in &prepared.voters {
        let dry_run = voter.rehearsal.as_ref().context("no dry run result")?;
        let steps = (KEYS / 2_000) as u64..=(KEYS / 100) as u64;
        ensure!(dry_run.is_whole && steps.contains(&dry_run.steps), "{dry_run:?}");
        // Despite concurrent writes, all members start the dry run from the same state and write
        // the same data.
        let first_voter = prepared.voters[0].rehearsal.context("no dry run result")?;
        let is_same = (dry_run.index, dry_run.written) == (first_voter.index, first_voter.written);
        ensure!(is_same && dry_run.index > 0, "{dry_run:?} vs. {first_voter:?}");
    }

    for expected in [&digest, &before.active, &digest] {
        let after = if *expected == digest {
            client.activate_machine(&digest, None).await?
        } else {
            client.roll_back_machine(None).await?
        };
        ensure!(after.active == *expected, "the wrong machine is active");
        ensure!(after.schema_version == 1 && after.migration.is_none(), "{after:?}");
        let counts = load.counts.load(Ordering::Relaxed);
        until("more counts are compared", async || {
            Ok(load.counts.load(Ordering::Relaxed) > counts + 8)
        })
        .await?;
    }
    cluster.members[2].kill();
    cluster.members[2].start().await?;
    let restarted =
        async || Ok(cluster.client(2).machines().await.is_ok_and(|it| it.active == digest));
    until("the restarted member runs the machine", restarted).await?;
    Ok(digest)
}

/// Migrates the schema and kills the leader during the migration.
async fn finalise(cluster: &mut Cluster) -> Result<u64> {
    let leader = cluster.leader().await?;
    let through = &cluster.members[(leader + 1) % 3].address;
    let text = Ctl::instarctl()?.at(through).succeeds("machine finalise").await?;
    ensure!(text.contains("schema: 2"), "unexpected output: {text}");
    let steps = cluster
        .client((leader + 1) % 3)
        .machines()
        .await?
        .migration
        .map_or(u64::MAX, |it| it.steps);
    cluster.members[leader].kill();
    cluster.members[leader].start().await?;
    Ctl::instarctl()?
        .at(&cluster.members[leader].address)
        .succeeds("machine finalise --wait")
        .await?;
    for at in 0..3 {
        eventually("the migration ends", async || {
            let machines = cluster.client(at).machines().await?;
            ensure!(machines.schema_version == 2 && machines.migration.is_none(), "{machines:?}");
            Ok(())
        })
        .await?;
    }
    Ok(steps)
}

/// Checks that digests, hashes and counts are equal on all members.
async fn compare_members(cluster: &Cluster) -> Result<i64> {
    let revision = cluster.wait_equal().await?;
    let mut hashes = Vec::new();
    for member in &cluster.members {
        let client = member.client();
        for directory in DIRECTORIES {
            ensure!(compare(&client, directory).await?, "a request to an idle cluster failed");
        }
        // The hash covers all durable tables, including those with the counts.
        let response = client.maintenance.clone().hash(pb::HashRequest {}).await?;
        hashes.push(response.into_inner().hash);
        ensure!(client.status().await?.errors.is_empty(), "an alarm was raised");
    }
    ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "table hashes differ: {hashes:?}");
    Ok(revision)
}

pub async fn schema_migrates_under_load(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let plan = ClusterSpec::new(ctx.subject, 3, &ctx.directory).flag("snapshot-count", 500);
    let mut cluster = plan.start().await?;
    seed(&cluster.client(0)).await?;
    let load = Arc::new(Load::default());
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| tokio::spawn(write(cluster.client(writer % 2), writer, load.clone())))
        .collect();
    let counting = tokio::spawn(count(cluster.client(1), load.clone()));
    let digest = upgrade(&mut cluster, &load).await?;
    let begun = Instant::now();
    let steps = finalise(&mut cluster).await?;
    let took = begun.elapsed();
    let counts = load.counts.load(Ordering::Relaxed);
    until(
        "more counts are compared",
        async || Ok(load.counts.load(Ordering::Relaxed) > counts + 8),
    )
    .await?;
    load.stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await?;
    }
    counting.await?.context("counting under load")?;
    let revision = compare_members(&cluster).await?;
    let (writes, counts) =
        (load.writes.load(Ordering::Relaxed), load.counts.load(Ordering::Relaxed));
    ctx.note(format!("{writes} writes, {counts} counts, equal at {revision}"));
    let leader_killed = match steps {
        u64::MAX => "after the last step".to_owned(),
        steps => format!("after step {steps}"),
    };
    ctx.note(format!("migrated in {took:?}, with the leader killed {leader_killed}"));

    let client = cluster.client(1);
    let rejected = client.roll_back_machine(None).await;
    let status = rejected.expect_err("rollback must fail after finalise");
    ensure!(status.message().contains("no previous machine"), "{status}");
    eventually("the previous machine is removed", async || {
        let components = cluster.client(1).machines().await?.components;
        ensure!(components.iter().all(|it| it.digest == digest), "{components:?}");
        Ok(())
    })
    .await?;
    let built_in = client.put_machine(&[]).await?.digest;
    let status =
        client.prepare_machine(&built_in).await.expect_err("the old schema must be rejected");
    ensure!(status.message().contains("there is no way back"), "{status}");

    // The log is purged 1,000 entries at a time, and a slow host may not have written that many
    // yet.
    cluster.client(1).put_concurrently("busy/0/filling", 10, 150).await?;
    let new_member = cluster.grow(0, false).await?;
    let log = cluster.members[new_member].log();
    ensure!(log.contains("applied a snapshot"), "the new member got no snapshot");
    ensure!(
        cluster.client(new_member).machines().await?.active == digest,
        "the new member runs the wrong machine"
    );
    cluster.client(new_member).put("busy/1/after", "all").await?;
    compare_members(&cluster).await?;
    Ok(Verdict::Passed)
}
