//! Fills volumes of random sizes, while maintenance competes for them.
//!
//! No member may exit, no acknowledged write may be lost, and deleting and compacting must bring writes back.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op, within};
use tests::cluster::Cluster;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::wait::{Wait, eventually};
use tokio::task::JoinSet;
use tonic::Streaming;

use super::{cannot_mount, is_refusal, start, value};

const ROUNDS: u64 = 2;
const WRITERS: u64 = 6;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of a value, and the number of them in a transaction.
const SHAPES: [(usize, u64); 5] = [(150, 128), (400, 128), (3_000, 40), (50_000, 2), (900_000, 1)];

#[derive(Debug, Clone, Copy)]
enum Work {
    Compact,
    SlowBackup,
    Defragment,
    /// With several members, it then needs a snapshot, because tight disks keep little of the log.
    Restart,
    Migrate,
}

pub async fn random_one_member(ctx: TestContext) -> Result<Verdict> {
    run(ctx, 1).await
}

pub async fn random_three_members(ctx: TestContext) -> Result<Verdict> {
    run(ctx, 3).await
}

/// With this seed, large writes fill the leader's disk just as a smaller follower reaches its limit.
pub async fn small_follower_keeps_its_reserve(mut ctx: TestContext) -> Result<Verdict> {
    ctx.seed = 12_885_252_626_756_236_188;
    run(ctx, 3).await
}

async fn run(ctx: TestContext, members: usize) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let mut sizes = vec![random.random_range(32..64); members];
    if random.random() {
        sizes.fill_with(|| random.random_range(32..64));
    }
    let Some((mut cluster, _volumes)) = start(&ctx, &sizes).await? else { return cannot_mount() };
    let machine = ctx.directory.join("machine.wasm");
    std::fs::write(&machine, machines::KV_1_1)?;
    Ctl::instarctl()?.of(&cluster.members[0]).activate_machine(&machine).await?;
    for _ in 0..ROUNDS * ctx.scale {
        let shape = *SHAPES.choose(&mut random).context("no shapes")?;
        let clients = Vec::from_iter((0..members).map(|at| cluster.client(at)));
        let mut writers =
            JoinSet::from_iter((0..WRITERS).map(|it| write(clients.clone(), it, shape)));
        let mut acknowledged = BTreeMap::new();
        let mut backups = Vec::new();
        while !writers.is_empty() {
            tokio::time::sleep(Duration::from_millis(random.random_range(0..400))).await;
            let all =
                [Work::Compact, Work::SlowBackup, Work::Defragment, Work::Restart, Work::Migrate];
            let work = *all.choose(&mut random).context("no work")?;
            backups.extend(begin(work, &mut cluster, &mut random).await?);
            while let Some(written) = writers.try_join_next() {
                acknowledged.extend(written??);
            }
        }
        ctx.note(format!("{sizes:?} MiB took {} values of {} bytes", acknowledged.len(), shape.0));
        ensure!(acknowledged.len() * shape.0 > 2 << 20, "too little was written");
        eventually("no write is lost", async || check(&cluster, &acknowledged, shape.0).await)
            .await?;
        eventually("the keys are deleted", async || delete_and_compact(&cluster).await).await?;
        for member in &cluster.members {
            let client = member.client();
            // A read first: the member must also recover in an idle cluster.
            member.retry_until_ok(async || client.get("after").await).await?;
            member.retry_until_ok(async || client.put("after", "").await).await?;
        }
        check_members(&mut cluster)?;
        cluster.wait_equal().await?;
    }
    Ok(Verdict::Passed)
}

/// Writes until it is refused. Returns the seed of the value of each key that was acknowledged.
async fn write(
    clients: Vec<Client>,
    writer: u64,
    (bytes, count): (usize, u64),
) -> Result<Vec<(String, u64)>> {
    let mut acknowledged = Vec::new();
    let mut at = writer as usize;
    let next_response = || Wait::new("a write succeeds or is refused");
    let mut wait = next_response();
    for first in (writer << 32..).step_by(count as usize) {
        let keys =
            Vec::from_iter((first..first + count).map(|seed| (format!("data/{seed:x}"), seed)));
        let mut puts =
            Vec::from_iter(keys.iter().map(|(key, seed)| put_op(key, &value(*seed, bytes))));
        // These leave history for the compactions.
        let is_overwrite = first / count % 4 == 0;
        if is_overwrite {
            puts = Vec::from_iter(
                (0..count).map(|it| put_op(&format!("data/hot{it}"), &value(it, bytes))),
            );
        }
        match within(REQUEST_TIMEOUT, clients[at % clients.len()].txn_of(puts)).await {
            Ok(_) => {
                wait = next_response();
                if !is_overwrite {
                    acknowledged.extend(keys);
                }
            }
            Err(status) if is_refusal(&status) => break,
            Err(status) => {
                at += 1;
                wait.pause(&status.to_string()).await?;
            }
        }
    }
    Ok(acknowledged)
}

fn check_members(cluster: &mut Cluster) -> Result<()> {
    for member in &mut cluster.members {
        ensure!(member.ended()?.is_none(), "{} has exited", member.name);
        ensure!(
            !member.log().contains("the reserve is used up"),
            "{} has used its reserve",
            member.name
        );
    }
    Ok(())
}

/// Starts some work, which may fail. Returns a backup that is not read.
async fn begin(
    work: Work,
    cluster: &mut Cluster,
    random: &mut StdRng,
) -> Result<Option<Streaming<pb::SnapshotResponse>>> {
    check_members(cluster)?;
    let at = random.random_range(0..cluster.members.len());
    let mut client = cluster.client(at);
    match work {
        Work::Compact => drop(tokio::spawn(async move {
            let header = client.get("any").await?.header.unwrap_or_default();
            client.compact(header.revision).await
        })),
        Work::SlowBackup => {
            let backup =
                within(Duration::from_secs(1), client.maintenance.snapshot(pb::SnapshotRequest {}));
            return Ok(backup.await.ok().map(tonic::Response::into_inner));
        }
        Work::Defragment => drop(tokio::spawn(async move {
            client.maintenance.defragment(pb::DefragmentRequest {}).await
        })),
        Work::Restart => {
            cluster.members[at].kill();
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1_500))).await;
            cluster.members[at].spawn()?;
            if cluster.members.len() == 1 {
                // Otherwise, on a slow host, each restart could be killed while it replays the log.
                cluster.members[at].wait_ready().await?;
            }
            // Long enough for a write to be refused.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        Work::Migrate => drop(tokio::spawn(async move {
            client.machine().finalise(proto::instar::v1::FinaliseRequest::default()).await
        })),
    }
    Ok(None)
}

/// A client of the leader. A member that has fallen behind does not know it.
async fn leader(cluster: &Cluster) -> Result<Client> {
    for client in cluster.members.iter().map(|member| member.client()) {
        if let Ok(status) = within(REQUEST_TIMEOUT, client.status()).await
            && status.header.is_some_and(|header| header.member_id == status.leader)
        {
            return Ok(client);
        }
    }
    anyhow::bail!("there is no leader")
}

async fn check(
    cluster: &Cluster,
    acknowledged: &BTreeMap<String, u64>,
    bytes: usize,
) -> Result<()> {
    let stored = leader(cluster).await?.range(prefix("data/")).await?.kvs;
    let stored = BTreeMap::from_iter(stored.into_iter().map(|kv| (kv.key, kv.value)));
    for (key, seed) in acknowledged {
        ensure!(
            stored.get(key.as_bytes()).is_some_and(|it| *it == value(*seed, bytes)),
            "{key} is lost"
        );
    }
    Ok(())
}

async fn delete_and_compact(cluster: &Cluster) -> Result<()> {
    let client = leader(cluster).await?;
    let deleted = client.delete_range(prefix("data/")).await?;
    match client.compact(deleted.header.context("no header")?.revision).await {
        // An earlier attempt has done that.
        Err(status) if status.code() == tonic::Code::OutOfRange => Ok(()),
        compacted => Ok(compacted?),
    }
}
