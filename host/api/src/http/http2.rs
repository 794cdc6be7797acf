//! The HTTP endpoints and the gateway over HTTP/2. With TLS, etcd serves them on the same
//! connection as gRPC, and tells the two apart by content type.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{Request, Response};
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use instar_config::logging;

use super::body::RequestBody;
use super::client::Client;
use super::response::HttpResponse;
use super::router;
use super::routes::is_grpc;
use crate::backend::Backend;
use crate::grpc::call::{self, Disconnected};
use crate::net::listener::Protocols;

/// Whether a request on this connection is plain HTTP and not gRPC.
pub(crate) fn is_plain_http<C>(client: &Client<C>, request: &Request<RecvStream>) -> bool {
    match client.port.protocols {
        Protocols::Everything => !is_grpc(request),
        Protocols::GrpcOnly => false,
        Protocols::HttpOnly | Protocols::MetricsOnly => true,
    }
}

/// Serves one request.
pub(crate) async fn serve<C: Backend>(
    client: Arc<Client<C>>,
    request: Request<RecvStream>,
    response: SendResponse<Bytes>,
) {
    respond(router::serve(client, request.map(RequestBody::Http2)), response).await;
}

/// Sends a reply once it is ready, unless the client cancels the request first.
pub(crate) async fn respond(
    reply: impl Future<Output = Result<HttpResponse, Infallible>>,
    mut response: SendResponse<Bytes>,
) {
    let Ok(reply) = tokio::select! {
        biased;
        reply = reply => reply,
        _ = poll_fn(|cx| response.poll_reset(cx)) => return,
    };
    if let Err(Disconnected) = send(reply, response).await {
        logging::debug!("client disconnected before the HTTP response was sent");
    }
}

async fn send(reply: HttpResponse, mut response: SendResponse<Bytes>) -> Result<(), Disconnected> {
    let (head, mut body) = reply.into_parts();
    let is_empty = body.is_end_stream();
    let mut stream = response.send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty {
        return Ok(());
    }
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Err(Disconnected),
        };
        let frame = match frame {
            None => break,
            Some(Ok(frame)) => frame,
            Some(Err(error)) => {
                logging::debug!(%error, "aborting an HTTP response");
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
        };
        match frame.into_data().map_err(Frame::into_trailers) {
            Ok(data) => call::send_with_flow_control(&mut stream, data).await?,
            Err(trailers) => return Ok(stream.send_trailers(trailers.unwrap_or_default())?),
        }
    }
    Ok(stream.send_data(Bytes::new(), true)?)
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test]
    async fn failed_body_resets_the_stream() {
        let (near, far) = tokio::io::duplex(1 << 10);
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            while let Some(Ok((_, response))) = server.accept().await {
                let frames =
                    [Ok(Frame::data(Bytes::from("part"))), Err(std::io::Error::other("failed"))];
                let body = StreamBody::new(tokio_stream::iter(frames)).boxed_unsync();
                tokio::spawn(async { send(Response::new(body), response).await.is_ok() });
            }
        });
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get("http://server/").body(()).unwrap();
        let (response, _) = client.send_request(request, true).unwrap();
        let received = async {
            let mut body = response.await?.into_body();
            while body.data().await.transpose()?.is_some() {}
            Ok::<_, h2::Error>(())
        };
        assert_eq!(received.await.unwrap_err().reason(), Some(Reason::INTERNAL_ERROR));
    }
}
