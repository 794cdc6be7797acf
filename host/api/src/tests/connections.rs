//! Tests of connection limits and lifetime.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::net::http2::PREFACE;

const PUT: &str = "/etcdserverpb.KV/Put";

/// A client can vanish without closing its connection. The server pings, and keeps only clients
/// that respond.
#[tokio::test]
async fn client_that_ignores_pings_is_disconnected() {
    let grpc = GrpcConfig {
        keepalive_interval: Duration::from_millis(50),
        keepalive_timeout: Duration::from_secs(1),
        ..SETTINGS.grpc
    };
    let running = start_with(Settings { grpc, ..SETTINGS });
    let alive = connect(running.address).await;
    let mut silent = TcpStream::connect(running.address).await.unwrap();
    let settings = b"\0\0\0\x04\0\0\0\0\0";
    silent.write_all(&[PREFACE, settings].concat()).await.unwrap();
    let mut read = Vec::new();
    let end = tokio::time::timeout(Duration::from_secs(20), silent.read_to_end(&mut read)).await;
    end.expect("the silent client is disconnected").unwrap();
    let reply = exchange(&alive, grpc_request(PUT), &[frame(&put("k", 1))]).await.unwrap();
    assert_eq!(reply.grpc(), (0, ""));
    running.server.stop(Duration::ZERO);
}

#[tokio::test]
async fn max_concurrent_streams_is_enforced() {
    let grpc = GrpcConfig { max_concurrent_streams: 2, ..SETTINGS.grpc };
    let running = start_with(Settings { grpc, ..SETTINGS });
    let sender = connect(running.address).await;
    let call = |key| {
        let sender = sender.clone();
        tokio::spawn(async move {
            exchange(&sender, grpc_request(PUT), &[frame(&put(key, 1))]).await.unwrap()
        })
    };
    // The server's SETTINGS arrive before its first response.
    assert_eq!(call("first").await.unwrap().grpc(), (0, ""));
    assert_eq!(sender.current_max_send_streams(), 2);
    let waiting = [call(KEY_THAT_WAITS), call(KEY_THAT_WAITS)];
    until("two calls wait", || running.fake.waiting.load(Ordering::SeqCst) == 2).await;
    let third = call("third");
    tokio::task::yield_now().await;
    assert!(!third.is_finished());
    running.fake.release.notify_waiters();
    for call in waiting.into_iter().chain([third]) {
        assert_eq!(call.await.unwrap().grpc(), (0, ""));
    }
    running.server.stop(Duration::ZERO);
}

/// A starting member may have no data yet. It serves its HTTP endpoints while gRPC clients use
/// other members.
#[tokio::test]
async fn calls_wait_until_the_server_is_open() {
    let running = start_closed(SETTINGS);
    let address = running.address;
    let (status, ..) = http1::get(address, "GET", "/version").await;
    assert_eq!(status, "HTTP/1.1 200 OK");
    let call = tokio::spawn(async move { call(address, PUT, &put("k", 1)).await });
    let mut client = TcpStream::connect(address).await.unwrap();
    client.write_all(PREFACE).await.unwrap();
    let mut settings = [0; 9];
    let early = client.read_exact(&mut settings);
    let early = tokio::time::timeout(Duration::from_millis(200), early).await;
    assert!(early.is_err(), "SETTINGS arrived before the server was open");
    assert!(!call.is_finished());
    running.server.open();
    assert_eq!(call.await.unwrap().grpc(), (0, ""));
    client.read_exact(&mut settings).await.unwrap();
    running.server.stop(Duration::ZERO);
}
