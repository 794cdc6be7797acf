//! Fills volumes of random sizes, while maintenance and another program compete for them.
//!
//! No member may exit, no acknowledged write may be lost, and deleting and compacting must bring writes back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op, within};
use tests::cluster::{Cluster, Shape};
use tests::condition::Condition;
use tests::ctl::Ctl;
use tests::needs_instar;
use tests::volume::{Filler, Volume};
use tests::wait::{Wait, eventually};
use tokio::task::JoinSet;
use tonic::Streaming;

use super::way_out::delete_on_large_conditions;
use super::{cannot_mount, is_refusal, start, value};

const ROUNDS: u64 = 2;
const WRITERS: u64 = 6;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of a value, and the number of them in a transaction.
const SHAPES: [(usize, u64); 6] =
    [(150, 128), (400, 128), (3_000, 40), (50_000, 2), (900_000, 1), (1_500_000, 1)];

#[derive(Debug, Clone, Copy)]
enum Work {
    Compact,
    SlowBackup,
    Defragment,
    /// With several members, it then needs a snapshot, because tight disks keep little of the log.
    Restart,
    Migrate,
    LargeDeletes,
    /// Its keys must be gone by the end.
    ShortLease,
    /// Until the writes end.
    SlowLink,
}

const ALL_WORK: [Work; 8] = [
    Work::Compact,
    Work::SlowBackup,
    Work::Defragment,
    Work::Restart,
    Work::Migrate,
    Work::LargeDeletes,
    Work::ShortLease,
    Work::SlowLink,
];

pub async fn random_one_member(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, None, 1).await
}

pub async fn random_three_members(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, None, 3).await
}

/// Large writes fill the leader's disk just as a smaller follower reaches its limit.
pub async fn small_follower_keeps_its_reserve(ctx: TestContext) -> Result<Verdict> {
    run(&ctx, Some((vec![32, 60, 39], (900_000, 1))), 3).await
}

/// `fixed` has the sizes of the volumes in MiB and the shape of the writes, unless those are random.
pub async fn run(
    ctx: &TestContext,
    fixed: Option<(Vec<u64>, (usize, u64))>,
    members: usize,
) -> Result<Verdict> {
    needs_instar!(ctx);
    let mut random = StdRng::seed_from_u64(ctx.seed);
    // The other file systems are larger than their free space, so the reserve has its full size.
    let range = if Condition::current().is_some() { 64..96 } else { 32..64 };
    let mut sizes = vec![random.random_range(range.clone()); members];
    if random.random() {
        sizes.fill_with(|| random.random_range(range.clone()));
    }
    let (sizes, fixed_shape) = fixed.map_or((sizes, None), |(sizes, shape)| (sizes, Some(shape)));
    let Some((mut cluster, volumes)) = start(ctx, &sizes).await? else { return cannot_mount() };
    let machine = ctx.directory.join("machine.wasm");
    std::fs::write(&machine, machines::KV_1_1)?;
    Ctl::instarctl()?.of(&cluster.members[0]).activate_machine(&machine).await?;
    for _ in 0..ROUNDS * ctx.scale {
        let shape = fixed_shape.unwrap_or(*SHAPES.choose(&mut random).context("no shapes")?);
        let clients = Vec::from_iter((0..members).map(|at| cluster.client(at)));
        let written_bytes = Arc::new(AtomicUsize::new(0));
        let mut writers = JoinSet::from_iter(
            (0..WRITERS).map(|it| write(clients.clone(), it, shape, written_bytes.clone())),
        );
        let mut acknowledged = BTreeMap::new();
        let mut backups = Vec::new();
        let filled = if random.random_ratio(2, 3) { &volumes[..] } else { &[] };
        let fill_from_bytes = random.random_range(12..28) << 20;
        let start_fillers = || filled.iter().map(Volume::keep_filling).collect::<Result<Vec<_>>>();
        let mut fillers = Vec::new();
        while !writers.is_empty() {
            tokio::time::sleep(Duration::from_millis(random.random_range(0..400))).await;
            if fillers.is_empty() && written_bytes.load(Relaxed) >= fill_from_bytes {
                fillers = start_fillers()?;
            }
            let work = *ALL_WORK.choose(&mut random).context("no work")?;
            backups.extend(begin(work, &mut cluster, &mut random).await?);
            while let Some(keys) = writers.try_join_next() {
                acknowledged.extend(keys??);
            }
        }
        ctx.note(format!("{sizes:?} MiB took {} values of {} bytes", acknowledged.len(), shape.0));
        ensure!(acknowledged.len() * shape.0 > 2 << 20, "too little was written");
        cluster.shape_all(Shape::default())?;
        let has_competed = !fillers.is_empty();
        if !has_competed {
            fillers = start_fillers()?;
        }
        eventually("no write is lost", async || check(&cluster, &acknowledged, shape.0).await)
            .await?;
        delete_all(&cluster).await?;
        if has_competed {
            // A member that was behind has lost its room to the other program, so only a majority recovers.
            eventually("writes resume", async || {
                Ok(leader(&cluster).await?.put("after", "").await?)
            })
            .await?;
            stop_and_free(std::mem::take(&mut fillers), filled)?;
        }
        each_member_serves(&cluster).await?;
        check_members(&mut cluster)?;
        cluster.wait_equal().await?;
        stop_and_free(fillers, filled)?;
    }
    Ok(Verdict::Passed)
}

async fn delete_all(cluster: &Cluster) -> Result<()> {
    eventually("the keys are deleted", async || delete_and_compact(cluster).await).await?;
    eventually("the leases expire", async || {
        let left = leader(cluster).await?.range(prefix("leased/")).await?.count;
        ensure!(left == 0, "{left} keys are left");
        Ok(())
    })
    .await?;
    Ok(())
}

async fn each_member_serves(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        let client = member.client();
        // A read first: the member must also recover in an idle cluster.
        member.retry_until_ok(async || client.get("after").await).await?;
        member.retry_until_ok(async || client.put("after", "").await).await?;
    }
    Ok(())
}

fn stop_and_free(fillers: Vec<Filler>, volumes: &[Volume]) -> Result<()> {
    for (filler, volume) in fillers.into_iter().zip(volumes) {
        filler.stop()?;
        volume.free()?;
    }
    Ok(())
}

/// Writes until it is refused. Returns the seed of the value of each key that was acknowledged.
async fn write(
    clients: Vec<Client>,
    writer: u64,
    (bytes, count): (usize, u64),
    written_bytes: Arc<AtomicUsize>,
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
                    written_bytes.fetch_add(bytes * keys.len(), Relaxed);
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
        Work::LargeDeletes => drop(tokio::spawn(delete_on_large_conditions(client, 8))),
        Work::ShortLease => {
            let lease = random.random_range(1..i64::MAX);
            drop(tokio::spawn(async move {
                client.grant(lease, 2).await?;
                let (key, value) = (format!("leased/{lease}").into(), value(0, 50_000).into());
                client.kv.put(pb::PutRequest { key, value, lease, ..Default::default() }).await
            }));
        }
        Work::SlowLink => cluster.shape_member(at, Shape::throttled(4 << 20))?,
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
