//! How `instarctl` retries and reconnects when its server fails.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::case::{TestContext, Verdict};
use tests::cluster::{Cluster, ClusterSpec, Program, free_port};
use tests::ctl::Ctl;
use tests::needs_etcd;
use tests::wait::until;
use tokio::io::{AsyncBufReadExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::task::JoinSet;

use super::scenarios::{next_lines, printed};
use crate::raw::http;
use crate::restore::{AS_ROOT, enable_auth, etcdctl};

/// The timeout for giving up a lock whose TTL is two seconds.
const LOCK_LOSS_TIMEOUT: Duration = Duration::from_secs(30);

/// A TCP proxy in front of a server. Closing it drops all its connections.
struct Proxy {
    address: String,
    task: JoinSet<()>,
}

impl Proxy {
    async fn open(&mut self, to: &str) -> Result<()> {
        let listener = TcpListener::bind(&self.address).await.context("bind the proxy")?;
        let to = to.to_owned();
        self.task.spawn(async move {
            // Aborting this task aborts the connections too.
            let mut connections = JoinSet::new();
            while let Ok((mut from, _)) = listener.accept().await {
                let to = to.clone();
                connections.spawn(async move {
                    if let Ok(mut to) = TcpStream::connect(to).await {
                        drop(copy_bidirectional(&mut from, &mut to).await);
                    }
                });
            }
        });
        Ok(())
    }

    async fn close(&mut self) {
        self.task.shutdown().await;
    }
}

/// Regression test: if the server was lost before the first event, `instarctl watch` resumed at the
/// latest revision and missed the writes in between.
pub async fn watch_resumes_without_missing_events(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let server = cluster.members[0].address.clone();
    let mut proxy = Proxy { address: format!("127.0.0.1:{}", free_port()), task: JoinSet::new() };
    proxy.open(&server).await?;
    cluster.client(0).put("w", "before").await?;
    let mut watch = Ctl::instarctl()?.at(&proxy.address).spawn("watch w")?;
    let mut lines = printed(&mut watch)?;
    let one_watcher = "\netcd_debugging_mvcc_watcher_total 1\n";
    until("the watch is registered", async || {
        ensure!(watch.try_wait()?.is_none(), "the watch exited");
        Ok(http(&server, "GET", "/metrics").await?.body.contains(one_watcher))
    })
    .await?;
    // Disconnect before the first event (graceful shutdown) and after it (kill).
    for (round, value) in ["first", "second"].into_iter().enumerate() {
        match round {
            0 => {
                cluster.members[0].terminate().await?;
            }
            _ => cluster.members[0].kill(),
        }
        // Not earlier: the metric counts a watcher before the client has the response with its revision.
        proxy.close().await;
        cluster.members[0].start().await?;
        let client = cluster.client(0);
        cluster.members[0].retry_until_ok(async || client.get("w").await).await?;
        client.put("w", value).await?;
        proxy.open(&server).await?;
        let event = next_lines(&mut lines, 3).await?;
        ensure!(event == ["PUT", "w", value], "{event:?}");
    }
    watch.kill().await?;
    Ok(Verdict::Passed)
}

/// Regression test: while no server responded, `instarctl lock` kept acting as the holder long
/// after its lease had expired and another client could take the lock.
pub async fn lock_exits_when_its_lease_expires(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let mut lock = Ctl::instarctl()?.at(&cluster.members[0].address).spawn("lock door --ttl=2")?;
    let mut lines = printed(&mut lock)?;
    let key = next_lines(&mut lines, 1).await?;
    ensure!(key[0].starts_with("door/"), "{key:?}");
    cluster.members[0].pause()?;
    let exited = tokio::time::timeout(LOCK_LOSS_TIMEOUT, lock.wait_with_output()).await;
    let output = exited.context("instarctl still holds the lock")??;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(122) && error.contains("lost the lock"), "{error}");
    Ok(Verdict::Passed)
}

/// Regression test: `instarctl` failed intermittently if one endpoint was a learner. etcdctl
/// retries on another endpoint.
pub async fn learner_endpoint_is_skipped(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let learner = cluster.grow(0, true).await?;
    let [voter, learner] = [0, learner].map(|at| cluster.members[at].address.clone());
    let put = async |endpoints: &str| Ctl::instarctl()?.at(endpoints).run("put a b").await;
    // The first endpoint is chosen at random.
    for _ in 0..10 {
        let output = put(&format!("{voter},{learner}")).await?;
        ensure!(output.stdout == "OK\n", "{output:?}");
    }
    let error = put(&learner).await?.stderr;
    ensure!(error.contains("etcdserver: rpc not supported for learner"), "{error}");
    Ok(Verdict::Passed)
}

/// Regression test: `instarctl` timed out whenever it chose the endpoint of a frozen member. etcdctl
/// uses only endpoints that have responded.
pub async fn frozen_endpoint_is_skipped(ctx: TestContext) -> Result<Verdict> {
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    // The kernel accepts connections, as it does for a frozen process.
    let frozen = TcpListener::bind("127.0.0.1:0").await?;
    let endpoints = format!("{},{}", frozen.local_addr()?, cluster.members[0].address);
    // The first endpoint is chosen at random.
    for _ in 0..10 {
        let output = Ctl::instarctl()?.at(&endpoints).run("put a b").await?;
        ensure!(output.stdout == "OK\n", "{output:?}");
    }
    Ok(Verdict::Passed)
}

/// Regression test: with a client certificate and no password there is no token to renew, and
/// `instarctl` failed if users changed while its request was in flight. etcd's own test hits this
/// only occasionally; this mock server always returns the error once.
pub async fn old_auth_revision_is_retried(_: TestContext) -> Result<Verdict> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let mut server = JoinSet::new();
    server.spawn(async move {
        let (socket, _) = listener.accept().await?;
        let mut connection = h2::server::handshake(socket).await?;
        let closed = "the connection closed";
        let (_, mut first) = connection.accept().await.context(closed)??;
        let rejection = http::Response::builder()
            .header("content-type", "application/grpc")
            .header("grpc-status", "3")
            .header("grpc-message", "etcdserver: revision of auth store is old");
        first.send_response(rejection.body(())?, true)?;
        let (_, mut second) = connection.accept().await.context(closed)??;
        let head = http::Response::builder().header("content-type", "application/grpc");
        let mut body = second.send_response(head.body(())?, false)?;
        // An empty message: only the five-byte gRPC frame header.
        body.send_data(vec![0; 5].into(), false)?;
        body.send_trailers([("grpc-status".parse()?, "0".parse()?)].into_iter().collect())?;
        while connection.accept().await.is_some() {}
        anyhow::Ok(())
    });
    let output = Ctl::instarctl()?.at(&address).run("put a b").await?;
    ensure!(output.stdout == "OK\n", "{output:?}");
    Ok(Verdict::Passed)
}

/// Regression test: `instarctl make-mirror` exited if the destination was restarting during a
/// write, and never renewed an invalid token.
pub async fn mirror_survives_restarts_and_token_loss(ctx: TestContext) -> Result<Verdict> {
    needs_etcd!();
    let etcd = |name: &str| ClusterSpec::new(Program::Etcd, 1, &ctx.directory.join(name)).start();
    let (mut source, mut target) = tokio::try_join!(etcd("source"), etcd("target"))?;
    for cluster in [&source, &target] {
        enable_auth(cluster).await?;
    }
    let mirror = ["make-mirror", &target.members[0].address, "--dest-user=root:secret", AS_ROOT];
    let mut mirror = Ctl::instarctl()?.at(&source.members[0].address).spawn(&mirror)?;
    put(&source, "first").await?;
    wait_mirrored(&mut mirror, &target, "first").await?;
    for cluster in [&source, &target] {
        // This invalidates all tokens.
        etcdctl(cluster, &["auth", "disable", AS_ROOT]).await?;
        etcdctl(cluster, &["auth", "enable"]).await?;
    }
    put(&source, "second").await?;
    wait_mirrored(&mut mirror, &target, "second").await?;
    target.members[0].kill();
    put(&source, "third").await?;
    target.members[0].start().await?;
    wait_mirrored(&mut mirror, &target, "third").await?;
    // The watch is re-created, at first with the original token.
    source.members[0].kill();
    source.members[0].start().await?;
    put(&source, "fourth").await?;
    wait_mirrored(&mut mirror, &target, "fourth").await?;
    mirror.kill().await?;
    Ok(Verdict::Passed)
}

async fn put(cluster: &Cluster, value: &str) -> Result<()> {
    etcdctl(cluster, &["put", "mirrored", value, AS_ROOT]).await.map(drop)
}

async fn wait_mirrored(mirror: &mut Child, target: &Cluster, value: &str) -> Result<()> {
    let get = ["get", "mirrored", "--print-value-only", AS_ROOT];
    until(&format!("{value} is mirrored"), async || {
        ensure!(mirror.try_wait()?.is_none(), "the mirror exited before it copied {value}");
        Ok(etcdctl(target, &get).await?.trim_end() == value)
    })
    .await
}

/// Regression test: commands without a timeout waited silently for an unreachable server.
pub async fn unreachable_server_is_reported(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).prepare()?;
    let address = cluster.members[0].address.clone();
    let mut list = Ctl::instarctl()?.at(&address).spawn("lease list --dial-timeout=300ms")?;
    let error = list.stderr.take().context("standard error")?;
    let hint = next_lines(&mut BufReader::new(error).lines(), 1).await?;
    ensure!(hint[0].starts_with(&format!("Hint: cannot connect to {address}: ")), "{hint:?}");
    cluster.start_all().await?;
    let output = list.wait_with_output().await?;
    ensure!(output.status.success() && output.stdout == b"found 0 leases\n", "{output:?}");
    Ok(Verdict::Passed)
}
