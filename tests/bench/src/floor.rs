//! A single-threaded no-op gRPC server on `h2` that returns canned responses.
//!
//! Measuring it (`--program floor`) gives the load generator's own cost and maximum rate, and so
//! shows which differences the generator could hide. It stores nothing, so only puts and single-key
//! gets are meaningful.

use bytes::Bytes;
use h2::server::SendResponse;
use http::{HeaderMap, HeaderValue, Request, Response};
use proto::etcdserverpb::{PutResponse, RangeResponse, ResponseHeader, StatusResponse};
use proto::mvccpb::KeyValue;
use tokio::net::{TcpListener, TcpStream};

use crate::grpc::{PUT, RANGE, STATUS, framed};
use crate::message::{VALUE, key};

/// Serves on a port of 127.0.0.1 until the process is killed.
pub async fn serve(port: u16) -> anyhow::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        // A connection error affects only that client.
        tokio::spawn(async move { drop(serve_connection(socket).await) });
    }
}

async fn serve_connection(socket: TcpStream) -> Result<(), h2::Error> {
    let mut connection = h2::server::handshake(socket).await?;
    while let Some(accepted) = connection.accept().await {
        let (request, response) = accepted?;
        let reply = canned(request.uri().path());
        tokio::spawn(async move { drop(serve_request(request, response, reply).await) });
    }
    Ok(())
}

async fn serve_request(
    request: Request<h2::RecvStream>,
    mut response: SendResponse<Bytes>,
    reply: Option<Bytes>,
) -> Result<(), h2::Error> {
    let mut body = request.into_body();
    while let Some(chunk) = body.data().await {
        let length = chunk?.len();
        body.flow_control().release_capacity(length)?;
    }
    let status = if reply.is_some() { "0" } else { "12" };
    let mut head = Response::new(());
    let grpc = HeaderValue::from_static("application/grpc");
    head.headers_mut().insert("content-type", grpc);
    let mut stream = response.send_response(head, false)?;
    if let Some(reply) = reply {
        stream.send_data(reply, false)?;
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(status));
    stream.send_trailers(trailers)
}

/// The framed response for a method, or `None` if the method is not implemented.
fn canned(path: &str) -> Option<Bytes> {
    let header = ResponseHeader { member_id: 1, revision: 2, raft_term: 1, ..Default::default() };
    let header = Some(header);
    match path {
        PUT => Some(framed(&PutResponse { header, ..Default::default() })),
        RANGE => {
            let value = Bytes::from_static(&VALUE);
            let kvs = vec![KeyValue { key: key(0), value, ..Default::default() }];
            Some(framed(&RangeResponse { header, kvs, count: 1, ..Default::default() }))
        }
        STATUS => Some(framed(&StatusResponse { header, leader: 1, ..Default::default() })),
        _ => None,
    }
}
