//! Tests of `DirectSender`.

use h2::client::ResponseFuture;
use h2::server::SendResponse;
use tokio::sync::mpsc;

use super::*;
use crate::grpc::backpressure::SendBacklog;
use crate::grpc::call::{Disconnected, Responder};
use crate::grpc::streaming::Responses;
use crate::grpc::wire::Frame;
use crate::limits;

const WINDOW_BYTES: usize = 20_000;

/// Both ends of one call.
async fn call() -> (ResponseFuture, SendResponse<Bytes>) {
    let (near, far) = tokio::io::duplex(1 << 20);
    let (accepted, mut calls) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(far).await.unwrap();
        while let Some(Ok((_, response))) = connection.accept().await {
            accepted.send(response).await.unwrap();
        }
    });
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES as u32);
    let (mut client, connection) = builder.handshake::<_, Bytes>(near).await.unwrap();
    tokio::spawn(connection);
    let (response, _) = client.send_request(grpc_request("/Direct"), true).unwrap();
    (response, calls.recv().await.unwrap())
}

fn message(number: usize) -> pb::PutRequest {
    put(&format!("{number:04}"), 100)
}

fn numbered(number: usize) -> Frame {
    Frame::plain(message(number).encode_to_vec().into())
}

#[tokio::test]
async fn direct_sends_exceed_the_window_by_a_bounded_amount() {
    let (client, response) = call().await;
    let (backlog, calls) = (SendBacklog::default(), Calls::new(Arc::default(), 1, false));
    let mut responder = Responder::new(response, &backlog, calls.begin(0, "/Direct"));
    let mut responses = Responses::new(&mut responder);
    let mut sent = 0;
    loop {
        responses.push_later(numbered(sent));
        sent += 1;
        let Some(mut sender) = responses.direct_sender() else { break };
        assert!(responses.direct_sender().is_none(), "a new sender requires a window check");
        while sender.send(numbered(sent)) {
            sent += 1;
            assert!(sent * numbered(0).bytes() <= WINDOW_BYTES + limits::DIRECT_SEND_BYTES);
        }
        tokio::task::yield_now().await;
    }
    assert!(sent * numbered(0).bytes() > WINDOW_BYTES);

    let reading = tokio::spawn(collect(client.await.unwrap()));
    responses.flush().await.unwrap();
    let mut sender = responses.direct_sender().expect("all is sent");
    responder.finish(Ok(()));
    assert!(!sender.send(numbered(sent)), "the call has ended");
    let reply = reading.await.unwrap().unwrap();
    assert_eq!(reply.grpc(), (0, ""));
    assert_eq!(unframe::<pb::PutRequest>(&reply.body), Vec::from_iter((0..sent).map(message)));
}

#[tokio::test]
async fn disconnect_is_detected_while_the_stream_is_shared() {
    let (client, response) = call().await;
    let (backlog, calls) = (SendBacklog::default(), Calls::new(Arc::default(), 1, false));
    let mut responder = Responder::new(response, &backlog, calls.begin(0, "/Direct"));
    let mut responses = Responses::new(&mut responder);
    responses.push_later(numbered(0));
    let mut sender = responses.direct_sender().expect("there is room");
    drop(client.await.unwrap());
    assert_eq!(responses.drive().await, Err(Disconnected));
    assert!(!sender.send(numbered(1)));
}
