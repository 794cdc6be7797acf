//! Tests that malicious or broken clients affect neither the server nor other connections.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::limits;
use crate::net::http2::PREFACE;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";

/// Checks that every server thread still serves.
async fn assert_alive(address: SocketAddr) {
    for _ in 0..2 {
        assert_eq!(call(address, PUT, &put("alive", 1)).await.grpc(), (0, ""));
    }
}

/// Returns true in a process that runs only this test. Otherwise starts such a process, checks that
/// the test passes there, and returns false. Other tests would distort [`resident_kib`].
fn is_own_process(test: &str) -> bool {
    const VARIABLE: &str = "INSTAR_OWN_PROCESS";
    if std::env::var_os(VARIABLE).is_some() {
        return true;
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", &format!("tests::bad_clients::{test}")]).env(VARIABLE, "1");
    let printed = String::from_utf8(child.output().unwrap().stdout).unwrap();
    assert!(printed.contains("ok. 1 passed"), "{printed}");
    false
}

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Writes bytes, half-closes, and reads until the server closes the connection.
async fn send_raw(address: SocketAddr, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // The server may close before it has read everything.
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
    let mut sink = Vec::new();
    let _ = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut sink))
        .await
        .expect("the server closes the connection");
}

#[tokio::test]
async fn garbage_closes_only_its_connection() {
    let running = start();
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    for round in 0..300 {
        let mut bytes = vec![0; random.random_range(0..600)];
        random.fill(bytes.as_mut_slice());
        let mut whole = match round % 3 {
            0 => Vec::new(),
            1 => PREFACE.to_vec(),
            _ => [PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat(),
        };
        whole.extend_from_slice(&bytes);
        send_raw(running.address, &whole).await;
    }
    for bytes in
        [&b"PRI * HTTP/2.0\r\n\r\nXX"[..], b"P", b"GET", b"GET / HTTP/1.1\r\n", &[b'A'; 100_000]]
    {
        send_raw(running.address, bytes).await;
    }
    assert_alive(running.address).await;
    running.server.stop(Duration::ZERO);
}

/// Encodes an HTTP/2 frame.
pub(super) fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn server_survives_mutated_calls() {
    let running = start();
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    // :method POST, :path by literal, content-type by literal.
    let mut headers = vec![0x83, 0x86, 0x04, RANGE.len() as u8];
    headers.extend_from_slice(RANGE.as_bytes());
    headers.extend_from_slice(&[0x0f, 0x10, 16]);
    headers.extend_from_slice(b"application/grpc");
    let call = [
        PREFACE,
        &http2_frame(4, 0, 0, &[]),
        &http2_frame(1, 4, 1, &headers),
        &http2_frame(0, 1, 1, &frame(&range("k"))),
    ]
    .concat();
    for _ in 0..500 {
        let mut mutated = call.clone();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(PREFACE.len()..mutated.len());
            mutated[at] = random.random();
        }
        mutated.truncate(random.random_range(PREFACE.len()..=mutated.len()));
        send_raw(running.address, &mutated).await;
    }
    assert_alive(running.address).await;
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn random_messages_get_a_status() {
    let running = start();
    let seed: u64 = rand::random();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let paths = [
        RANGE,
        PUT,
        "/etcdserverpb.KV/Compact",
        "/etcdserverpb.Maintenance/Status",
        "/etcdserverpb.Cluster/MemberList",
        "/grpc.health.v1.Health/Check",
    ];
    let sender = connect(running.address).await;
    for _ in 0..500 {
        let mut message = vec![0; random.random_range(0..64)];
        random.fill(message.as_mut_slice());
        let mut body = BytesMut::new();
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put_slice(&message);
        let path = paths[random.random_range(0..paths.len())];
        let body = [body.freeze()];
        let call = exchange(&sender, grpc_request(path), &body);
        // A compaction that happens to be physical blocks.
        let call = tokio::time::timeout(Duration::from_millis(500), call).await;
        if let Ok(reply) = call {
            reply.unwrap().grpc();
        }
    }
    assert_alive(running.address).await;
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn oversized_headers_are_rejected() {
    let running = start();
    let sender = connect(running.address).await;
    let mut request = grpc_request(RANGE);
    let value = "x".repeat(limits::HEADER_LIST_BYTES as usize);
    request.headers_mut().insert("large", value.parse().unwrap());
    let reply = exchange(&sender, request, &[frame(&range("k"))]).await;
    assert!(!matches!(reply, Ok(reply) if reply.status == StatusCode::OK));
    assert_alive(running.address).await;
    running.server.stop(Duration::ZERO);
}

/// Opens silent connections, connections that stop within the preface, and gRPC connections without
/// calls.
#[tokio::test]
async fn idle_connections_use_little_memory() {
    if !is_own_process("idle_connections_use_little_memory") {
        return;
    }
    let running = start();
    let before = resident_kib();
    const EACH: usize = 300;
    let mut silent = Vec::new();
    let mut grpc = Vec::new();
    for number in 0..EACH {
        silent.push(TcpStream::connect(running.address).await.unwrap());
        let mut half = TcpStream::connect(running.address).await.unwrap();
        half.write_all(&PREFACE[..number % PREFACE.len()]).await.unwrap();
        silent.push(half);
        grpc.push(connect(running.address).await);
    }
    assert_alive(running.address).await;
    // The measurement includes the client side.
    let each_kib = resident_kib().saturating_sub(before) / (3 * EACH);
    assert!(each_kib < 100, "an idle connection costs {each_kib} KiB");
    for sender in &grpc {
        assert_eq!(
            exchange(sender, grpc_request(PUT), &[frame(&put("k", 1))]).await.unwrap().grpc(),
            (0, "")
        );
    }
    running.server.stop(Duration::ZERO);
}

/// The client requests many 1 MiB responses and reads none.
#[tokio::test]
async fn client_that_does_not_read_gets_backpressure() {
    let running = start();
    const RESPONSE_BYTES: i64 = 1 << 20;
    let sender = connect(running.address).await;
    let request = pb::RangeRequest { limit: RESPONSE_BYTES, ..range(KEY_THAT_IS_LARGE) };
    let mut responses = Vec::new();
    for _ in 0..200 {
        let mut sender = sender.clone().ready().await.unwrap();
        let (response, mut stream) = sender.send_request(grpc_request(RANGE), false).unwrap();
        stream.send_data(frame(&request), true).unwrap();
        responses.push(response);
    }
    let made = || running.fake.large_responses.load(Ordering::SeqCst);
    until("the first calls complete", || made() > 0).await;
    assert_alive(running.address).await;
    // Calls that started together may all be admitted before the first one responds.
    let most = limits::UNREAD_RESPONSES_BYTES as u64 / RESPONSE_BYTES as u64 + 2;
    assert!(made() <= most, "{} responses are buffered for a client that does not read", made());
    // Once the client reads, it gets every response.
    let readers: Vec<_> = responses
        .into_iter()
        .map(|response| tokio::spawn(async { collect(response.await.unwrap()).await.unwrap() }))
        .collect();
    for reader in readers {
        let reply = reader.await.unwrap();
        assert_eq!(
            reply.message::<pb::RangeResponse>().kvs[0].value.len(),
            RESPONSE_BYTES as usize
        );
    }
    assert_eq!(made(), 200);
    running.server.stop(Duration::ZERO);
}

/// Regression test: once 4 MiB of lists were in flight, every other call on the connection waited
/// for them, which delayed puts and therefore their events (etcd's `TestWatchDelayForEvent`).
#[tokio::test]
async fn puts_and_gets_overtake_an_unread_list() {
    let running = start();
    let stream = TcpStream::connect(running.address).await.unwrap();
    // As with grpc-go, an unread stream does not exhaust the connection's window.
    let mut builder = h2::client::Builder::new();
    let handshake = builder.initial_connection_window_size(1 << 20).handshake::<_, Bytes>(stream);
    let (sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let limit = limits::UNREAD_RESPONSES_BYTES as i64 + 1;
    let list = pb::RangeRequest { limit, range_end: "m".into(), ..range(KEY_THAT_IS_LARGE) };
    let mut ready = sender.clone().ready().await.unwrap();
    let (unread, mut stream) = ready.send_request(grpc_request(RANGE), false).unwrap();
    stream.send_data(frame(&list), true).unwrap();
    let unread = unread.await.unwrap();

    for (path, request) in [(PUT, frame(&put("k", 1))), (RANGE, frame(&range("k")))] {
        let reply = exchange(&sender, grpc_request(path), &[request]).await.unwrap();
        assert_eq!(reply.grpc(), (0, ""));
    }
    // Had those calls waited, the server would have reset the list after `SEND_STALL`.
    let list = collect(unread).await.unwrap().message::<pb::RangeResponse>();
    assert_eq!(list.kvs[0].value.len(), limit as usize);
    running.server.stop(Duration::ZERO);
}

/// Messages that are announced but never sent use no memory and block no other call.
#[tokio::test]
async fn announced_messages_allocate_nothing() {
    if !is_own_process("announced_messages_allocate_nothing") {
        return;
    }
    let running = start();
    let before = resident_kib();
    let sender = connect(running.address).await;
    let mut streams = Vec::new();
    for _ in 0..1_000 {
        let mut sender = sender.clone().ready().await.unwrap();
        let (response, mut stream) = sender.send_request(grpc_request(PUT), false).unwrap();
        stream.send_data(Bytes::from_static(&[0, 0, 0x1f, 0xff, 0xff, 0]), false).unwrap();
        streams.push((response, stream));
    }
    assert_alive(running.address).await;
    assert_eq!(
        exchange(&sender, grpc_request(PUT), &[frame(&put("k", 1))]).await.unwrap().grpc(),
        (0, "")
    );
    let grown_kib = resident_kib().saturating_sub(before);
    assert!(grown_kib < 64 << 10, "1,000 announced 2 MiB messages took {grown_kib} KiB");
    running.server.stop(Duration::ZERO);
}

/// Opens and resets streams as fast as possible.
#[tokio::test]
async fn server_survives_rapid_resets() {
    let running = start();
    let sender = connect(running.address).await;
    for _ in 0..20_000 {
        let Ok(mut sender) = sender.clone().ready().await else { break };
        let Ok((_, mut stream)) = sender.send_request(grpc_request(PUT), false) else { break };
        stream.send_reset(h2::Reason::CANCEL);
    }
    assert_alive(running.address).await;
    running.server.stop(Duration::ZERO);
}
