//! Misbehaving clients. Whatever they send, other clients are still served and memory stays
//! bounded.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use prost::Message;
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tests::case::{TestContext, Verdict};
use tests::client::{everything, within};
use tests::cluster::{Cluster, ClusterSpec};
use tests::needs_instar;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tonic::Code;

use crate::raw;

const H2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the server to react to a misbehaving connection.
const SHORT_TIMEOUT: Duration = Duration::from_millis(100);
const GARBAGE_ROUNDS: usize = 60;
const MIB: u64 = 1 << 20;
const CLIENT_METHODS: [&str; 11] = [
    "etcdserverpb.KV/Range",
    "etcdserverpb.KV/Put",
    "etcdserverpb.KV/Txn",
    "etcdserverpb.KV/DeleteRange",
    "etcdserverpb.KV/Compact",
    "etcdserverpb.Maintenance/HashKV",
    "etcdserverpb.Lease/LeaseGrant",
    "etcdserverpb.Lease/LeaseKeepAlive",
    "etcdserverpb.Lease/LeaseTimeToLive",
    "v3lockpb.Lock/Unlock",
    "v3electionpb.Election/Proclaim",
];
const PEER_METHODS: [&str; 14] = [
    "instar.peer.Peer/Members",
    "instar.peer.Peer/Append",
    "instar.peer.Peer/Vote",
    "instar.peer.Peer/PreVote",
    "instar.peer.Peer/Snapshot",
    "instar.peer.Peer/TransferLeader",
    "instar.peer.Peer/Propose",
    "instar.peer.Peer/ReadIndex",
    "instar.peer.Peer/Publish",
    "instar.peer.Peer/LeaseTimes",
    "instar.peer.Peer/Digests",
    "instar.peer.Peer/Query",
    "instar.peer.Peer/FetchSnapshot",
    "instar.peer.Peer/ChangeMembership",
];

/// Checks that a well-behaved client is served promptly and that the member has not panicked.
async fn check_still_serving(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.client(0);
    let started = Instant::now();
    within(REQUEST_TIMEOUT, client.put("still", "here")).await.context("a put afterwards")?;
    within(REQUEST_TIMEOUT, client.get("still")).await.context("a get afterwards")?;
    let exit = cluster.members[0].ended()?;
    ensure!(exit.is_none(), "the member exited: {exit:?}");
    ensure!(started.elapsed() < REQUEST_TIMEOUT, "other clients are served too slowly");
    let log = cluster.members[0].log();
    let panic = log.lines().find(|line| line.contains("panicked at"));
    ensure!(panic.is_none(), "the member panicked: {panic:?}");
    Ok(())
}

/// Sends garbage at every layer: TCP, HTTP/2 frames, gRPC frames and protobuf.
pub async fn garbage_is_rejected(ctx: TestContext) -> Result<Verdict> {
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let address = cluster.members[0].address.clone();
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let mut garbage = |length| {
        let mut bytes = vec![0; length];
        random.fill_bytes(&mut bytes);
        bytes
    };
    send_garbage(&address, &CLIENT_METHODS, &mut garbage).await?;
    check_still_serving(&mut cluster).await?;
    if ctx.is_instar() {
        let url = cluster.members[0].peer_url();
        let peers = url.trim_start_matches("http://");
        send_garbage(peers, &PEER_METHODS, &mut garbage).await.context("the peer port")?;
        check_still_serving(&mut cluster).await?;
    }
    let depth = deep_txn(5_000);
    let response = raw::grpc_status(&address, "/etcdserverpb.KV/Txn", raw::framed(&depth)).await?;
    ctx.note(format!("transaction nested 5,000 deep: {response}"));
    ensure!(!response.starts_with("0 "), "a transaction nested 5,000 deep was accepted");
    check_still_serving(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Opens connections with garbage, then calls each method with garbage.
async fn send_garbage(
    address: &str,
    methods: &[&str],
    garbage: &mut impl FnMut(usize) -> Vec<u8>,
) -> Result<()> {
    let mut exchanges = tokio::task::JoinSet::new();
    for bytes in bad_prefaces(garbage) {
        let address = address.to_owned();
        exchanges.spawn(async move { raw::exchange(&address, &bytes, SHORT_TIMEOUT).await });
    }
    while let Some(exchanged) = exchanges.join_next().await {
        exchanged??;
    }
    for round in 0..GARBAGE_ROUNDS {
        for method in methods {
            let mut body = raw::framed(&garbage(1 + round)).to_vec();
            match round % 4 {
                0 => {}
                // Corrupt the frame's length, or set its compressed flag.
                1 => body[4] ^= 0x15,
                2 => body[1] = 0xff,
                _ => body[0] = 1,
            }
            let path = format!("/{method}");
            let response = raw::grpc_status(address, &path, body.into());
            let response = response.await.with_context(|| format!("{path}, round {round}"))?;
            ensure!(
                round % 4 != 2 || !response.starts_with("0 "),
                "{path} accepted a 4 GiB message"
            );
        }
    }
    Ok(())
}

/// Returns invalid first bytes of a connection: nothing, TLS, malformed HTTP, and random data.
fn bad_prefaces(garbage: &mut impl FnMut(usize) -> Vec<u8>) -> Vec<Vec<u8>> {
    let mut sent = vec![
        b"".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        b"GET / HTTP/9.9\r\n\r\n".to_vec(),
        b"GET /health HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n".to_vec(),
        [b"GET /".as_slice(), &[b'a'; 100_000], b" HTTP/1.1\r\n\r\n"].concat(),
        b"POST /health HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n".to_vec(),
        H2_PREFACE.to_vec(),
        H2_PREFACE[..10].to_vec(),
    ];
    for _ in 0..GARBAGE_ROUNDS {
        sent.push(garbage(200));
        sent.push([H2_PREFACE, &garbage(300)].concat());
        // A SETTINGS frame, then a frame of a random type with a random payload.
        let mut frame = [H2_PREFACE, b"\0\0\0\x04\0\0\0\0\0"].concat();
        let payload = garbage(64);
        frame.extend([0, 0, 64, payload[0] % 12, payload[1], 0, 0, 0, payload[2] | 1]);
        frame.extend(payload);
        sent.push(frame);
    }
    sent
}

/// Encodes a transaction nested `depth` levels deep, starting from the innermost.
fn deep_txn(depth: usize) -> Vec<u8> {
    let mut inner = Vec::new();
    for _ in 0..depth {
        // RequestOp { request_txn: inner } in TxnRequest { success }.
        for tag in [0x22, 0x12] {
            let mut outer = vec![tag];
            prost::encoding::encode_varint(inner.len() as u64, &mut outer);
            outer.extend(&inner);
            inner = outer;
        }
    }
    inner
}

/// Many concurrent oversized requests are rejected with etcd's status codes, and memory stays
/// bounded.
pub async fn oversized_requests_are_rejected(ctx: TestContext) -> Result<Verdict> {
    const CONCURRENCY: usize = 64;
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let mut rejected = tokio::task::JoinSet::new();
    for at in 0..CONCURRENCY {
        let client = cluster.client(0);
        let length = if at % 2 == 0 { 1_600_000 } else { 40_000_000 };
        rejected.spawn(async move { client.put("big", &"v".repeat(length)).await.err() });
    }
    while let Some(status) = rejected.join_next().await {
        let status = status?.context("an oversized put was accepted")?;
        // A request far above the limit may have its stream reset while it is still being sent.
        let allowed =
            [Code::InvalidArgument, Code::ResourceExhausted, Code::Internal, Code::Unknown];
        ensure!(allowed.contains(&status.code()), "unexpected status: {status}");
    }
    let resident = cluster.members[0].resident_bytes()?;
    ctx.note(format!("{} MiB resident after {CONCURRENCY} oversized puts", resident / MIB));
    ensure!(!ctx.is_instar() || resident < 600 * MIB, "memory is not bounded");
    check_still_serving(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Holds many idle connections. Half send nothing, and half send only the HTTP/2 preface.
pub async fn idle_connections_use_little_memory(ctx: TestContext) -> Result<Verdict> {
    const WANTED: u64 = 10_000;
    /// Headroom for the other open files of this process.
    const OTHER_FILES: u64 = 200;
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).context("read the open file limit")?;
    let raised = hard.min(soft.max(WANTED + OTHER_FILES));
    setrlimit(Resource::RLIMIT_NOFILE, raised, hard).context("raise the open file limit")?;
    if raised < WANTED + OTHER_FILES {
        let reason = format!("the limit on open files is {raised}, too low for {WANTED} clients");
        return Ok(Verdict::Skipped(reason));
    }
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    check_still_serving(&mut cluster).await?;
    let before = cluster.members[0].resident_bytes()?;
    let mut idle = Vec::new();
    for at in 0..WANTED {
        let connected = TcpStream::connect(&cluster.members[0].address).await;
        let mut stream = connected.with_context(|| format!("connection {at}"))?;
        if at % 2 == 0 {
            stream.write_all(&[H2_PREFACE, b"\0\0\0\x04\0\0\0\0\0"].concat()).await?;
        }
        idle.push(stream);
    }
    check_still_serving(&mut cluster).await?;
    let after = cluster.members[0].resident_bytes()?;
    let per_connection = after.saturating_sub(before) / WANTED;
    ctx.note(format!("{WANTED} idle connections, {} KiB each", per_connection / 1024));
    ensure!(
        !ctx.is_instar() || per_connection < 64 * 1024,
        "{per_connection} bytes per idle connection"
    );
    drop(idle);
    check_still_serving(&mut cluster).await?;
    Ok(Verdict::Passed)
}

/// Clients that request large responses and never read them.
pub async fn unread_responses_use_bounded_memory(ctx: TestContext) -> Result<Verdict> {
    const VALUE_BYTES: usize = 1_000_000;
    const VALUES: usize = 16;
    const CONNECTIONS: usize = 8;
    /// Requests per connection. Each response is 16 MB.
    const REQUESTS: usize = 50;
    let mut cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let client = cluster.client(0);
    for at in 0..VALUES {
        client.put(&format!("big/{at}"), &"v".repeat(VALUE_BYTES)).await?;
    }
    let before = cluster.members[0].resident_bytes()?;
    let address = cluster.members[0].address.clone();
    let body = raw::framed(&tests::client::prefix("big/").encode_to_vec());
    let mut held = Vec::new();
    for connection in 0..CONNECTIONS {
        let stream = connection % 2 == 0;
        let path = if stream { "/etcdserverpb.KV/RangeStream" } else { "/etcdserverpb.KV/Range" };
        let mut sender = raw::h2_connect(&address).await?.ready().await?;
        for _ in 0..REQUESTS {
            let Ok((response, mut body_stream)) =
                sender.send_request(raw::grpc_request(&address, path)?, false)
            else {
                break;
            };
            // The server may reject further streams. Those it accepted are enough.
            if body_stream.send_data(body.clone(), true).is_err() {
                break;
            }
            held.push((response, body_stream));
            sender = match with_short_timeout(sender.ready()).await {
                Some(Ok(sender)) => sender,
                _ => break,
            };
        }
    }
    let request_count = held.len();
    // Add a client that does not even read from its socket.
    let mut non_reader = TcpStream::connect(&address).await?;
    let mut random = StdRng::seed_from_u64(ctx.seed);
    let request =
        format!("GET /health HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", random.random::<u64>());
    let flood = Bytes::from(request.repeat(20_000));
    drop(tokio::time::timeout(Duration::from_secs(2), non_reader.write_all(&flood)).await);

    for _ in 0..20 {
        check_still_serving(&mut cluster).await?;
    }
    let after = cluster.members[0].resident_bytes()?;
    ctx.note(format!(
        "{request_count} unread responses of 16 MB: {} MiB resident, {} before",
        after / MIB,
        before / MIB
    ));
    ensure!(!ctx.is_instar() || after < before + 1500 * MIB, "memory is not bounded");
    drop(held);
    check_still_serving(&mut cluster).await?;
    Ok(Verdict::Passed)
}

async fn with_short_timeout<T>(future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(SHORT_TIMEOUT, future).await.ok()
}

/// A read whose response is too large fails with a code that clients do not retry, and says what to
/// do.
pub async fn oversized_response_is_not_retried(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx, "etcd does not limit responses");
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let (client, value) = (cluster.client(0), "v".repeat(MIB as usize));
    for key in ["a", "b", "c", "d", "e"] {
        client.put(key, &value).await?;
    }
    // Reading the same 5 MiB 128 times spares the test a large store.
    let range =
        pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(everything())) };
    let read = client.txn(pb::TxnRequest { success: vec![range; 128], ..Default::default() }).await;
    let status = read.err().context("a response of 640 MiB was sent")?;
    let has_advice = status.message().ends_with("read in pages, or use RangeStream");
    ensure!(status.code() == Code::ResourceExhausted && has_advice, "{status}");
    ensure!(client.range(everything()).await?.kvs.len() == 5, "a smaller read is incomplete");
    Ok(Verdict::Passed)
}
