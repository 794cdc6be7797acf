//! Tests of bidirectional streams.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use h2::client::SendRequest;
use h2::{RecvStream, SendStream};

use super::*;
use crate::grpc::backpressure::SendBacklog;
use crate::grpc::call::{Disconnected, Encoding, Responder};
use crate::grpc::status::Status;
use crate::grpc::streaming::{Requests, Responses};
use crate::grpc::wire::Frame;
use crate::limits;
use crate::parsers::{ClientId, LargeMessages, MessageBudget};

/// Responds to every request with `times` copies of it.
async fn echo(
    requests: &mut Requests<'_>,
    responses: &mut Responses<'_, '_>,
    times: usize,
) -> Result<Result<(), Status>, Disconnected> {
    loop {
        tokio::select! {
            room = responses.drive() => room?,
            request = requests.next(), if responses.has_room() => match request {
                Ok(Some(request)) => (0..times).for_each(|_| responses.push(Frame::plain(request.clone()))),
                Ok(None) => break responses.flush().await.map(Ok),
                Err(status) => break Ok(Err(status)),
            }
        }
    }
}

/// A client of a server that echoes on every stream.
async fn echoing(times: usize) -> SendRequest<Bytes> {
    let (near, far) = tokio::io::duplex(1 << 20);
    tokio::spawn(async move {
        let mut builder = h2::server::Builder::new();
        builder.initial_window_size(limits::CALL_WINDOW_BYTES);
        builder.initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES);
        let mut connection = builder.handshake::<_, Bytes>(far).await.unwrap();
        while let Some(Ok((request, response))) = connection.accept().await {
            tokio::spawn(async move {
                let (backlog, large) = (SendBacklog::default(), MessageBudget::new(4 << 20));
                let calls = Calls::new(Arc::default(), 1, false);
                let meter = calls.begin(0, "/streams");
                let mut responder = Responder::new(response, &backlog, meter);
                let mut requests = Requests::new(
                    request.into_body(),
                    Encoding::Identity,
                    2 << 20,
                    LargeMessages {
                        budget: &large,
                        backlog: &backlog,
                        client: &|| ClientId::Member,
                    },
                    meter,
                );
                let mut responses = Responses::new(&mut responder);
                match echo(&mut requests, &mut responses, times).await {
                    Ok(result) => responder.finish(result),
                    Err(Disconnected) => responder.reset(),
                }
            });
        }
    });
    // One stream's unread data must not fill the connection's window.
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(1 << 20);
    let (client, connection) = builder.handshake::<_, Bytes>(near).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn open(client: &SendRequest<Bytes>) -> (SendStream<Bytes>, h2::client::ResponseFuture) {
    let mut client = client.clone().ready().await.unwrap();
    let request = Request::post("http://server/Echo").body(()).unwrap();
    let (response, stream) = client.send_request(request, false).unwrap();
    (stream, response)
}

fn message(byte: u8, bytes: usize) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(0);
    out.put_u32(bytes as u32);
    out.put_bytes(byte, bytes);
    out.freeze()
}

async fn read_exactly(body: &mut RecvStream, bytes: usize) -> Vec<u8> {
    let mut read = Vec::new();
    while read.len() < bytes {
        let chunk = body.data().await.expect("more bytes").unwrap();
        body.flow_control().release_capacity(chunk.len()).unwrap();
        read.extend_from_slice(&chunk);
    }
    assert_eq!(read.len(), bytes);
    read
}

#[tokio::test]
async fn messages_are_echoed_at_any_chunk_size() {
    let client = echoing(1).await;
    let (mut stream, response) = open(&client).await;
    let sent = [message(1, 0), message(2, 7), message(3, 300 << 10), message(4, 40)].concat();
    let sending = {
        let sent = Bytes::from(sent.clone());
        tokio::spawn(async move {
            let cuts = [1, 3, 4, 9, 70_000, sent.len()];
            for (from, to) in [0].iter().chain(&cuts).zip(&cuts) {
                stream.send_data(sent.slice(*from..*to), false).unwrap();
                tokio::task::yield_now().await;
            }
            stream
        })
    };
    let mut body = response.await.unwrap().into_body();
    assert!(read_exactly(&mut body, sent.len()).await == sent);
    let mut stream = sending.await.unwrap();
    stream.send_data(Bytes::new(), true).unwrap();
    assert!(body.data().await.is_none());
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

/// The second message fits the window only once the bytes of the first are returned to the client.
#[tokio::test(start_paused = true)]
async fn message_as_long_as_the_window_may_follow_a_short_one() {
    let client = echoing(1).await;
    let (mut stream, response) = open(&client).await;
    let (short, long) = (message(1, 100), message(2, limits::CALL_WINDOW_BYTES as usize - 50));
    stream.send_data(short.clone(), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    assert_eq!(read_exactly(&mut body, short.len()).await, short);
    stream.send_data(long.clone(), false).unwrap();
    // The clock is paused, so this expires only if no task can run.
    let echoed = tokio::time::timeout(limits::RECEIVE_STALL, read_exactly(&mut body, long.len()));
    assert!(echoed.await.expect("the call has stalled") == long);
}

#[tokio::test]
async fn invalid_message_ends_the_stream_with_grpc_status() {
    let client = echoing(1).await;
    for (sent, status, text) in [
        (
            &b"\x00\x00\x20\x00\x01"[..],
            "8",
            "grpc: received message larger than max (2097153 vs. 2097152)",
        ),
        (
            b"\x01\x00\x00\x00\x00",
            "13",
            "grpc: compressed flag set with identity or empty encoding",
        ),
        (b"\x00\x00\x00\x00\x02a", "2", "unexpected EOF"),
    ] {
        let (mut stream, response) = open(&client).await;
        stream.send_data(Bytes::from_static(sent), true).unwrap();
        let response = response.await.unwrap();
        assert_eq!(response.headers()["grpc-status"], status);
        assert_eq!(response.headers()["grpc-message"], text);
    }
}

/// The server stops reading from a stream whose client does not read, so its queue stays bounded.
/// Other streams continue.
#[tokio::test]
async fn slow_reader_blocks_only_its_own_stream() {
    let client = echoing(100).await;
    let (mut slow, _not_read) = open(&client).await;
    let flood = message(9, 1000);
    let mut taken = 0;
    let full = async {
        loop {
            slow.reserve_capacity(flood.len());
            let enough = poll_fn(|cx| {
                if slow.capacity() >= flood.len() {
                    Poll::Ready(())
                } else {
                    slow.poll_capacity(cx).map(drop)
                }
            });
            enough.await;
            if slow.capacity() >= flood.len() {
                slow.send_data(flood.clone(), false).unwrap();
                taken += flood.len();
            }
        }
    };
    let mut full = pin!(full);
    let (mut quick, response) = open(&client).await;
    quick.send_data(message(1, 10), false).unwrap();
    let mut body = tokio::select! {
        () = &mut full => unreachable!(),
        response = response => response.unwrap().into_body(),
    };
    for round in 0..50 {
        let echoed = tokio::select! {
            () = &mut full => unreachable!(),
            echoed = read_exactly(&mut body, 1500) => echoed,
        };
        assert_eq!(echoed, message(1, 10).repeat(100), "{round}");
        quick.send_data(message(1, 10), false).unwrap();
    }
    let most = 2 * limits::CALL_WINDOW_BYTES as usize + limits::STREAM_QUEUE_BYTES;
    assert!(taken <= most, "the server accepted {taken} bytes from a client that does not read");
}
