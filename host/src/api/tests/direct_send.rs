//! Streams that are lent.

use h2::client::ResponseFuture;
use h2::server::SendResponse;
use instar_config::limits;
use tokio::sync::mpsc;

use super::*;
use crate::api::grpc::backpressure::Unread;
use crate::api::grpc::call::{Gone, Responder};
use crate::api::grpc::streaming::Responses;
use crate::api::grpc::wire::Frame;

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
    let (response, _) = client.send_request(grpc_request("/Lend"), true).unwrap();
    (response, calls.recv().await.unwrap())
}

fn message(number: usize) -> pb::PutRequest {
    put(&format!("{number:04}"), 100)
}

fn numbered(number: usize) -> Frame {
    Frame::plain(message(number).encode_to_vec().into())
}

#[tokio::test]
async fn a_client_that_does_not_read_is_sent_one_loan_too_much_and_misses_nothing() {
    let (client, response) = call().await;
    let (unread, calls) = (Unread::new(), Calls::new(Arc::default(), 1, false));
    let mut responder = Responder::new(response, &unread, calls.begin(0, "/Lend"));
    let mut responses = Responses::new(&mut responder);
    let mut sent = 0;
    loop {
        responses.push_later(numbered(sent));
        sent += 1;
        let Some(mut loan) = responses.lend() else { break };
        assert!(responses.lend().is_none(), "a loan is renewed without a look at the window");
        while loan.send(numbered(sent)) {
            sent += 1;
            assert!(sent * numbered(0).bytes() <= WINDOW_BYTES + limits::LOAN_BYTES);
        }
        tokio::task::yield_now().await;
    }
    assert!(sent * numbered(0).bytes() > WINDOW_BYTES);

    let reading = tokio::spawn(collect(client.await.unwrap()));
    responses.flush().await.unwrap();
    let mut loan = responses.lend().expect("all is sent");
    responder.finish(Ok(()));
    assert!(!loan.send(numbered(sent)), "the call is over");
    let reply = reading.await.unwrap().unwrap();
    assert_eq!(reply.grpc(), (0, ""));
    assert_eq!(unframe::<pb::PutRequest>(&reply.body), Vec::from_iter((0..sent).map(message)));
}

#[tokio::test]
async fn the_lender_hears_that_the_client_is_gone() {
    let (client, response) = call().await;
    let (unread, calls) = (Unread::new(), Calls::new(Arc::default(), 1, false));
    let mut responder = Responder::new(response, &unread, calls.begin(0, "/Lend"));
    let mut responses = Responses::new(&mut responder);
    responses.push_later(numbered(0));
    let mut loan = responses.lend().expect("there is room");
    drop(client.await.unwrap());
    assert_eq!(responses.drive().await, Err(Gone));
    assert!(!loan.send(numbered(1)));
}
