//! A member that gets SIGTERM answers the calls that it has accepted.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::client::{Client, prefix, put_op};
use tests::cluster::{Cluster, ClusterSpec, Fsync, Program, Proxy, Shape};
use tests::wait::until;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::{plan, roles};
use crate::metrics::metric;

const PUTS: usize = 50;
/// How long a put takes, at least.
const DELAY: Duration = Duration::from_millis(600);
const LISTED_KEYS: i64 = 20;
const LISTED_VALUE_BYTES: usize = 100_000;

/// The number of requests for a method that a member has received.
async fn received(address: &str, method: &str) -> Result<f64> {
    metric(address, &format!(r#"grpc_server_msg_received_total{{grpc_method="{method}""#)).await
}

/// Starts puts, and waits until the member has received them.
async fn puts_in_flight(cluster: &Cluster, at: usize) -> Result<JoinSet<Result<(), Status>>> {
    let client = cluster.client(at);
    let put = |number| {
        let client = client.clone();
        async move { client.put(&format!("put/{at}/{number}"), "v").await.map(drop) }
    };
    let puts: JoinSet<_> = (0..PUTS).map(put).collect();
    let address = &cluster.members[at].address;
    until("the puts have arrived", async || Ok(received(address, "Put").await? >= PUTS as f64))
        .await?;
    Ok(puts)
}

async fn stop_with_puts_in_flight(cluster: &mut Cluster, at: usize) -> Result<()> {
    let puts = puts_in_flight(cluster, at).await?;
    ensure!(cluster.members[at].terminate().await?.status.success());
    puts.join_all().await.into_iter().try_for_each(|put| put.context("a put in flight"))
}

pub async fn follower_and_leader_answer_their_puts(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = plan(&ctx).with_links().start().await?;
    let [leader, follower, other] = roles(&cluster).await?;
    for at in [follower, leader] {
        cluster.shape_all(Shape::round_trip(DELAY))?;
        stop_with_puts_in_flight(&mut cluster, at).await?;
        cluster.shape_all(Shape::default())?;
        cluster.members[at].start().await?;
    }
    let client = cluster.client(other);
    let stored = cluster.members[other].retry_until_ok(async || client.range(prefix("put/")).await);
    ensure!(stored.await?.count == 2 * PUTS as i64, "an acknowledged put is missing");
    Ok(Verdict::Passed)
}

/// The puts end at the request timeout, with its error.
pub async fn member_without_a_quorum_answers_and_exits(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(Program::Instar, 2, &ctx.directory).start().await?;
    let leader = cluster.leader().await?;
    cluster.members[1 - leader].kill();
    let puts = puts_in_flight(&cluster, leader).await?;
    ensure!(cluster.members[leader].terminate().await?.status.success());
    for put in puts.join_all().await {
        let status = put.err().context("a put succeeded without a quorum")?;
        ensure!(status.message().starts_with("etcdserver: "), "not the member's answer: {status}");
    }
    Ok(Verdict::Passed)
}

pub async fn single_member_answers_puts_lists_and_waiters(ctx: TestContext) -> Result<Verdict> {
    let mut cluster =
        ClusterSpec::new(Program::Instar, 1, &ctx.directory).with_disks().start().await?;
    let (client, address) = (cluster.client(0), cluster.members[0].address.clone());
    let value = "v".repeat(LISTED_VALUE_BYTES);
    for number in 0..LISTED_KEYS {
        // Not with `put`, whose calls are counted.
        client.txn_of(vec![put_op(&format!("list/{number}"), &value)]).await?;
    }
    let lock = async |client: Client, lease| {
        client.grant(lease, 600).await?;
        client.lock("lock", lease).await
    };
    lock(client.clone(), 1).await?;
    let waiter = tokio::spawn(lock(client.clone(), 2));
    let lock_keys = async || anyhow::Ok(client.range(prefix("lock/")).await?.count);
    until("the second client waits", async || Ok(lock_keys().await? == 2)).await?;

    let proxy = Proxy::start(&address, Shape::throttled(1_000_000))?;
    let reader = Client::new(&proxy.address);
    let before = received(&address, "Range").await?;
    let list = tokio::spawn(async move { reader.range(prefix("list/")).await });
    until("the list has arrived", async || Ok(received(&address, "Range").await? > before)).await?;
    cluster.members[0].set_fsync(Fsync::Slow(DELAY))?;
    stop_with_puts_in_flight(&mut cluster, 0).await?;

    ensure!(list.await?.context("the list")?.kvs.len() == LISTED_KEYS as usize);
    let status = waiter.await?.err().context("the lock has two holders")?;
    ensure!(
        (status.code(), status.message()) == (Code::Unavailable, "etcdserver: server stopped"),
        "{status}"
    );
    // The waiter keeps its place, for a retry.
    cluster.members[0].set_fsync(Fsync::Normal)?;
    cluster.members[0].start().await?;
    ensure!(cluster.client(0).range(prefix("lock/")).await?.count == 2);
    Ok(Verdict::Passed)
}
