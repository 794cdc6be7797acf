//! Runs one random plan of loads and faults on etcd and on Instar, both with their default flags.
//! Whatever succeeds on etcd must succeed on Instar.
//!
//! A plan mixes writes, lists and slow readers with slow links, frozen members and snapshots. A client that etcd serves
//! in full, with no request above 3.5 s, must get no error from Instar.

mod plan;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op, within};
use tests::cluster::{Cluster, ClusterSpec, Program, Proxy, Shape};
use tests::needs_etcd;
use tests::wait::until;
use tokio::task::JoinSet;
use tonic::Status;

use self::plan::{Fault, Load, Round};

const ROUNDS: u64 = 8;
const HUGE: &str = "/huge/";
const HUGE_MEGABYTES: usize = 70;
const PODS: &str = "/pods/";
const POD_COUNT: usize = 1_000;
const DEADLINE: Duration = Duration::from_secs(30);
/// Half of the servers' request timeout. If a request took etcd longer, its success was luck.
const CLEAR_SUCCESS: Duration = Duration::from_millis(3_500);
const SLOW_BYTES_PER_SECOND: u64 = 500_000;

/// The time of a client's slowest request, or its first error.
type Outcome = Result<Duration, String>;

pub async fn whatever_succeeds_on_etcd_succeeds(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let rounds = Vec::from_iter((0..ROUNDS * ctx.scale).map(|_| Round::random(&mut random)));
    // One after the other, so that they do not compete for the host.
    let on_etcd = run(&ctx, Program::Etcd, &rounds).await.context("on etcd")?;
    let on_instar = run(&ctx, ctx.subject, &rounds).await.context("on Instar")?;
    let (mut compared, mut failures) = (0, Vec::new());
    for (round, (etcd, instar)) in rounds.iter().zip(on_etcd.iter().zip(&on_instar)) {
        ctx.note(format!("{round:?}\n      etcd {etcd:.1?}\n      Instar {instar:.1?}"));
        for (client, (etcd, instar)) in round.clients.iter().zip(etcd.iter().zip(instar)) {
            if etcd.as_ref().is_ok_and(|slowest| *slowest <= CLEAR_SUCCESS) {
                compared += 1;
                if let Err(error) = instar {
                    failures.push(format!("{client:?} in {round:?}: {error}"));
                }
            }
        }
    }
    ensure!(failures.is_empty(), "only etcd served:\n{}", failures.join("\n"));
    ensure!(compared > 0, "etcd served no client in time");
    ctx.note(format!("{compared} clients were compared"));
    Ok(Verdict::Passed)
}

/// Returns the outcome of each client of each round.
async fn run(ctx: &TestContext, program: Program, rounds: &[Round]) -> Result<Vec<Vec<Outcome>>> {
    let directory = ctx.directory.join(format!("{program:?}"));
    let spec = ClusterSpec::new(program, 3, &directory).with_server_defaults().with_links();
    let mut cluster = spec.start().await?;
    let client = cluster.client(cluster.leader().await?);
    let megabyte = "v".repeat(1_000_000);
    for number in 0..HUGE_MEGABYTES {
        client.put(&format!("{HUGE}{number}"), &megabyte).await?;
    }
    for first in (0..POD_COUNT).step_by(100) {
        let put = |number| put_op(&format!("{PODS}{number}"), &megabyte[..2_000]);
        client.txn_of((first..first + 100).map(put).collect()).await?;
    }
    let mut outcomes = Vec::new();
    for round in rounds {
        outcomes.push(run_round(&mut cluster, round).await.with_context(|| format!("{round:?}"))?);
    }
    Ok(outcomes)
}

async fn run_round(cluster: &mut Cluster, round: &Round) -> Result<Vec<Outcome>> {
    let used = inject(cluster, round).await?;
    let mut slow_readers = JoinSet::new();
    for _ in 0..round.slow_readers {
        let address = &cluster.members[used[round.slow_readers_at]].address;
        let link = Proxy::start(address, Shape::throttled(SLOW_BYTES_PER_SECOND))?;
        // It is cancelled at the end of the round, long before its list has arrived.
        slow_readers.spawn(async move {
            let list = pb::RangeRequest { serializable: true, ..prefix(HUGE) };
            Client::new(&link.address).range(list).await.map(drop)
        });
    }
    let clients = round.clients.iter().map(|(at, load)| send(cluster.client(used[*at]), *load));
    let outcomes = join_all(clients).await;
    slow_readers.shutdown().await;
    cluster.shape_all(Shape::default())?;
    for member in &mut cluster.members {
        member.resume()?;
    }
    // Every member must return, and the next round begins with none behind.
    for member in &cluster.members {
        let client = member.client();
        member.retry_until_ok(async || client.put("settled", "").await).await?;
    }
    Ok(outcomes)
}

/// Shapes the links and injects the fault. Returns the two members that clients use.
async fn inject(cluster: &mut Cluster, round: &Round) -> Result<[usize; 2]> {
    let leader = cluster.leader().await?;
    let [follower, other] = [1, 2].map(|offset| (leader + offset) % 3);
    let shape = Shape::round_trip(Duration::from_millis(round.round_trip_ms));
    let slow = Shape { bytes_per_second: Some(SLOW_BYTES_PER_SECOND), ..shape };
    if round.fault == Fault::Return {
        cluster.members[follower].terminate().await?;
        // More than either server keeps of its log.
        cluster.client(leader).put_concurrently("/missed/", 200, 100).await?;
    }
    cluster.shape_all(shape)?;
    match round.fault {
        Fault::None => {}
        Fault::SlowFollower => cluster.shape_member(other, slow)?,
        Fault::FrozenFollower => cluster.members[other].pause()?,
        Fault::FrozenLeader => {
            cluster.members[leader].pause()?;
            until("another member leads", async || Ok(cluster.leader().await? != leader)).await?;
            return Ok([follower, other]);
        }
        Fault::Return => {
            // A far member is no source for its snapshot. Without the delay, which would only make
            // the snapshot of either server slow.
            cluster.shape_all(Shape::default())?;
            cluster.shape_member(other, slow)?;
            cluster.members[follower].start().await?;
            let client = cluster.client(follower);
            cluster.members[follower].retry_until_ok(async || client.get("any").await).await?;
        }
    }
    Ok([leader, follower])
}

async fn timed<T>(request: impl Future<Output = Result<T, Status>>) -> Outcome {
    let began = Instant::now();
    within(DEADLINE, request).await.map_err(|status| status.to_string())?;
    Ok(began.elapsed())
}

/// Sends a load on one connection.
async fn send(client: Client, load: Load) -> Outcome {
    let client = &client;
    let times = match load {
        Load::Puts { count, bytes } => {
            let value = &"v".repeat(bytes);
            let put = async |number| timed(client.put(&format!("/put/{number}"), value)).await;
            try_join_all((0..count).map(put)).await?
        }
        Load::Lists { count } => {
            try_join_all((0..count).map(|_| timed(client.range(prefix(HUGE))))).await?
        }
        Load::Pages { count } => {
            let page = || pb::RangeRequest { limit: 500, ..prefix(PODS) };
            try_join_all((0..count).map(|_| timed(client.range(page())))).await?
        }
        Load::ReadingTransactions { count } => {
            let read = || pb::RequestOp { request: Some(Request::RequestRange(prefix(PODS))) };
            let txn = |_| timed(client.txn_of(vec![read(), put_op("/seen", "yes")]));
            try_join_all((0..count).map(txn)).await?
        }
        Load::Election { renewals } => {
            let mut times = Vec::new();
            for _ in 0..renewals {
                times.push(timed(client.get("/leader")).await?);
                times.push(timed(client.put("/leader", "me")).await?);
            }
            times
        }
    };
    Ok(times.into_iter().max().unwrap_or_default())
}
