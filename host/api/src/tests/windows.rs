//! Tests of receive windows: how much a client may send without waiting for a round trip.

use super::*;
use crate::limits;

const PUT: &str = "/etcdserverpb.KV/Put";

async fn put_bytes(sender: &Sender, bytes: usize) {
    let reply = exchange(sender, grpc_request(PUT), &[frame(&put("k", bytes))]).await.unwrap();
    assert_eq!(reply.grpc(), (0, ""));
}

/// The number of bytes that a new call may send at once.
async fn window(sender: &Sender) -> usize {
    // Its response comes after all settings and window updates that earlier requests have caused.
    put_bytes(sender, 1).await;
    let mut sender = sender.clone().ready().await.unwrap();
    let (_response, mut stream) = sender.send_request(grpc_request(PUT), false).unwrap();
    stream.reserve_capacity(64 << 20);
    until("the call has a window", || stream.capacity() > 0).await;
    stream.capacity()
}

/// A connection that has sent a large request. Its send buffer is too large to limit `window`.
async fn widened(address: SocketAddr) -> Sender {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut builder = h2::client::Builder::new();
    let (sender, connection) =
        builder.max_send_buffer_size(64 << 20).handshake(stream).await.unwrap();
    tokio::spawn(connection);
    put_bytes(&sender, 60_000).await;
    assert_eq!(window(&sender).await, limits::CALL_WINDOW_BYTES as usize);
    put_bytes(&sender, 100_000).await;
    sender
}

#[tokio::test]
async fn windows_grow_for_large_requests_on_a_limited_number_of_connections() {
    let running = start();
    let mut wide = Vec::new();
    for _ in 0..limits::WIDE_CONNECTIONS {
        let sender = widened(running.address).await;
        assert_eq!(window(&sender).await, limits::WIDE_CONNECTION_WINDOW_BYTES as usize / 2);
        wide.push(sender);
    }
    let late = widened(running.address).await;
    put_bytes(&late, 100_000).await;
    assert_eq!(window(&late).await, limits::CONNECTION_WINDOW_BYTES as usize / 2);

    // A connection that closes frees its permit for the next large request.
    wide.pop();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while window(&late).await <= limits::CONNECTION_WINDOW_BYTES as usize {
        assert!(tokio::time::Instant::now() < deadline, "the permit was not returned");
        put_bytes(&late, 100_000).await;
    }
    running.server.stop(Duration::ZERO);
}

/// The calls that wait for the budget hold more than the connection's window.
#[tokio::test]
async fn requests_that_wait_for_memory_do_not_block_their_connection() {
    let running = start_with(Settings { large_messages_bytes: 8 << 20, ..SETTINGS });
    let sender = connect(running.address).await;
    let put = async |_| exchange(&sender, grpc_request(PUT), &[frame(&put("k", 300_000))]).await;
    // Together they are within the limit for waiting requests.
    let replies = futures_util::future::join_all((0..50).map(put)).await;
    for reply in replies {
        assert_eq!(reply.unwrap().grpc(), (0, ""));
    }
    running.server.stop(Duration::ZERO);
}
