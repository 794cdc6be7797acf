//! The pages and the gateway (`http1`) by HTTP/2. With TLS, etcd has them beside gRPC on one connection: what is no gRPC
//! by its content type, is one of them.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_TYPE;
use http::{Request, Response};
use http_body::Body;
use http_body_util::BodyExt;
use instar_config::logging;

use super::Client;
use super::body::RequestBody;
use crate::api::backend::Backend;
use crate::api::grpc::call::{self, Gone};
use crate::api::net::listener::Protocols;

/// Whether a request is for these, on a connection of `client`.
pub(crate) fn are_meant<C>(client: &Client<C>, request: &Request<RecvStream>) -> bool {
    let content_type =
        request.headers().get(CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    match client.purpose {
        Protocols::Everything => !content_type.starts_with(b"application/grpc"),
        Protocols::GrpcOnly => false,
        Protocols::HttpOnly | Protocols::MetricsOnly => true,
    }
}

/// Serves one request. It is boxed because the gateway comes back to where this is called.
pub(crate) fn serve<C: Backend>(
    client: Arc<Client<C>>,
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(async move {
        let answer = tokio::select! {
            biased;
            answer = super::serve(client, request.map(RequestBody::Http2)) => answer,
            _ = poll_fn(|cx| response.poll_reset(cx)) => return,
        };
        let Ok(answer) = answer;
        if let Err(Gone) = send(answer, response).await {
            logging::debug!("a client has gone away before it had its page");
        }
    })
}

async fn send(answer: super::Answer, mut response: SendResponse<Bytes>) -> Result<(), Gone> {
    let (head, mut body) = answer.into_parts();
    let is_empty = body.is_end_stream();
    let mut stream = response.send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty {
        return Ok(());
    }
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Err(Gone),
        };
        let Some(Ok(frame)) = frame else { break };
        if let Ok(data) = frame.into_data() {
            call::send_when_there_is_room(&mut stream, data).await?;
        }
    }
    Ok(stream.send_data(Bytes::new(), true)?)
}
