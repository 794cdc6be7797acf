//! Real clients beside a member that does not serve.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::instar::v1::ServingState;
use tests::case::{TestContext, Verdict};
use tests::cluster::{PEER_PORT, Packets, READY_TIMEOUT, etcd_programs, outside};
use tests::ctl::Ctl;
use tests::etcd::Release;
use tests::{needs_etcd, needs_instar};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::states::Scene;
use super::{roles, spec, wait_for_state, with_all_endpoints};
use crate::old_clients::c_core;

/// A load balancer whose first connection leads to one member, and all later ones to another.
struct Balancer {
    address: String,
    connections: Arc<AtomicUsize>,
    _task: JoinSet<Result<()>>,
}

impl Balancer {
    async fn start(first: &str, later: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let (targets, connections) =
            ([first, later].map(str::to_owned), Arc::<AtomicUsize>::default());
        let (mut task, counted) = (JoinSet::new(), connections.clone());
        task.spawn(async move {
            let mut relays = JoinSet::new();
            loop {
                let mut client = listener.accept().await?.0;
                let target = &targets[counted.fetch_add(1, Ordering::Relaxed).min(1)];
                let mut server = TcpStream::connect(target).await?;
                relays.spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        Ok(Self { address, connections, _task: task })
    }

    async fn of(scene: &Scene) -> Result<Self> {
        let address = |at: usize| &scene.cluster.members[at].address;
        Self::start(address(scene.subject), address(scene.leader)).await
    }
}

async fn expect_line(output: &mut BufReader<impl AsyncRead + Unpin>, part: &str) -> Result<()> {
    let mut line = String::new();
    while !line.contains(part) {
        line.clear();
        let read = timeout(READY_TIMEOUT, output.read_line(&mut line)).await;
        ensure!(
            read.with_context(|| format!("no line has {part:?}"))?? > 0,
            "the command has ended"
        );
    }
    Ok(())
}

/// The client's first write reaches the member, and it retries that by itself.
async fn must_retry_a_write(scene: &Scene, ctl: &Ctl, words: &[String]) -> Result<()> {
    let observer = scene.cluster.client(scene.leader);
    observer.delete("retried", "").await?;
    let balancer = Balancer::of(scene).await?;
    ctl.at(&balancer.address).succeeds(words).await?;
    let stored = observer.get("retried").await?.kvs;
    ensure!(matches!(&stored[..], [it] if it.version == 1), "{stored:?}");
    ensure!(
        balancer.connections.load(Ordering::Relaxed) == 2,
        "the client has not reconnected once"
    );
    // With only that member, the client fails long before its timeout.
    let alone = ctl.at(&scene.cluster.members[scene.subject].address);
    let output =
        timeout(READY_TIMEOUT / 2, alone.run(words)).await.context("the client hangs")??;
    ensure!(
        !output.succeeded() && output.stderr.to_lowercase().contains("unavailable"),
        "{output:?}"
    );
    Ok(())
}

fn put_words() -> Vec<String> {
    ["--command-timeout=60s", "--dial-timeout=20s", "put", "retried", "1"].map(str::to_owned).into()
}

pub async fn etcd_client_leaves_a_full_follower(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    needs_etcd!();
    let mut scene = Scene::start(&ctx, ServingState::DiskFull).await?;
    let (etcdctl, client) = (Ctl::etcdctl()?, scene.cluster.client(scene.leader));
    client.grant(1, 600).await?;
    let held = client.lock("name", 1).await?.key;
    // The waiter's watch and its keep-alives are on the member that will stop.
    let balancer = Balancer::of(&scene).await?;
    let mut waiter = etcdctl.at(&balancer.address).spawn("lock --ttl=20 name")?;
    let is_queued = async || Ok(client.range(tests::client::prefix("name/")).await?.count == 2);
    tests::wait::until("the waiter is in the queue", is_queued).await?;

    scene.enter(ServingState::DiskFull).await?;
    client.unlock(&held).await?;
    expect_line(&mut BufReader::new(waiter.stdout.take().context("no output")?), "name/").await?;
    must_retry_a_write(&scene, &etcdctl, &put_words()).await?;
    let benchmark = Ctl::new(&etcd_programs().map_err(anyhow::Error::msg)?.benchmark);
    let endpoints = with_all_endpoints(&benchmark, &scene.cluster);
    let report = endpoints.succeeds("put --total=600 --rate=200 --conns=3 --clients=12").await?;
    ensure!(report.contains("Requests/sec") && !report.contains("Error distribution"), "{report}");

    let own = etcdctl.of(&scene.cluster.members[scene.subject]);
    ensure!(own.trimmed("get key --consistency=s --print-value-only").await? == "before");
    ensure!(own.succeeds("endpoint status -w json").await?.contains("more free space"));
    Ok(Verdict::Passed)
}

pub async fn older_clients_retry_a_refused_write(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let releases = [Release::V3_4, Release::V3_5_0, Release::V3_5, Release::V3_6];
    let built = outside(|| Ok(releases.into_iter().map(Release::etcdctl).collect()))?;
    let (etcdctls, python): (Vec<_>, _) = match (built, outside(c_core)?) {
        (Ok(etcdctls), Ok(python)) => (etcdctls, python),
        (Err(reason), _) | (_, Err(reason)) => return Ok(Verdict::Skipped(reason)),
    };
    let mut scene = Scene::start(&ctx, ServingState::DiskFull).await?;
    scene.enter(ServingState::DiskFull).await?;
    for etcdctl in etcdctls {
        let retried = must_retry_a_write(&scene, &Ctl::new(&etcdctl), &put_words()).await;
        retried.with_context(|| etcdctl.display().to_string())?;
    }
    let put = pb::PutRequest { key: "retried".into(), ..Default::default() };
    let words = ["/etcdserverpb.KV/Put".to_owned(), STANDARD.encode(put.encode_to_vec())];
    must_retry_a_write(&scene, &python, &words).await.context("gRPC's C core")?;
    Ok(Verdict::Passed)
}

/// The member cannot know that the others have a quorum, so the client must try them.
pub async fn instarctl_leaves_a_member_without_a_quorum(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = spec(&ctx, ctx.subject, 3).start().await?;
    let [leader, cut_off, _] = roles(&cluster).await?;
    let (own, all) = (cluster.hosts(&[cut_off])?, cluster.hosts(&[0, 1, 2])?);
    let isolation = Packets::between(&own, &all).on_port(PEER_PORT);
    cluster.drop_packets(&isolation)?;
    wait_for_state(&cluster.members[cut_off], ServingState::NoLeader).await?;

    // At first, only the member that is cut off accepts a connection.
    let later = format!("127.0.0.1:{}", tests::cluster::free_port());
    let endpoints = format!("{},{later}", cluster.members[cut_off].address);
    let ctl = Ctl::instarctl()?.at(&endpoints).flags("--debug --command-timeout=60s");
    let mut put = ctl.spawn("put key value")?;
    let mut log = BufReader::new(put.stderr.take().context("no stderr")?);
    expect_line(&mut log, "\"connected\"").await?;
    let _proxy = tests::cluster::Proxy::start_at(later.parse()?, &cluster.members[leader].address)?;
    expect_line(&mut log, "request not proposed").await?;
    ensure!(put.wait().await?.success(), "the put has failed");
    ensure!(cluster.client(leader).get("key").await?.kvs[0].version == 1);
    Ok(Verdict::Passed)
}
