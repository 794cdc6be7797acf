//! The parts of the API that a take-over reuses to serve the client ports while it forwards to
//! etcd, so that the same settings and checks apply.

use std::convert::Infallible;

use http::Request;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use instar_config::logging;
use tokio::io::{AsyncRead, AsyncWrite};

pub use crate::connection::secure;
pub use crate::http::body::RequestBody;
pub use crate::http::cors::check_etcd_route;
pub use crate::http::gateway::unavailable as gateway_unavailable;
use crate::http::http2;
pub use crate::http::response::{HttpResponse, JSON, TEXT, error, reply};
pub use crate::http::routes::is_grpc;
pub use crate::identity::{FROM_GATEWAY, token};
use crate::net::http2::Inspected;
pub use crate::net::listener::Port;
use crate::net::malformed::report_http1;
use crate::net::protocol;
use crate::net::rewind::Rewind;
pub use crate::net::socket::Detached;
pub use crate::workers::serve_each;

/// Serves a connection in either protocol until it closes.
pub async fn serve_connection<Reply>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    address: Option<std::net::SocketAddr>,
    respond: impl Fn(Request<RequestBody>) -> Reply,
) where
    Reply: Future<Output = Result<HttpResponse, Infallible>> + Send + 'static,
{
    let Some((prefix, is_http2)) = protocol::first_bytes(&mut stream).await else { return };
    let io = Rewind::new(prefix, stream);
    if !is_http2 {
        let handler = hyper::service::service_fn(move |request: Request<Incoming>| {
            respond(request.map(RequestBody::Http1))
        });
        if let Err(error) = protocol::http1().serve_connection(TokioIo::new(io), handler).await {
            report_http1(address, &error);
            logging::debug!(%error, "a forwarded connection failed");
        }
        return;
    }
    let handshake = protocol::handshake(Inspected::new(io, address, None), u32::MAX);
    let Some(mut connection) = handshake.await else { return };
    while let Some(accepted) = connection.accept().await {
        match accepted {
            Ok((request, response)) => {
                tokio::spawn(http2::respond(respond(request.map(RequestBody::Http2)), response));
            }
            Err(error) => return logging::debug!(%error, "a forwarded connection failed"),
        }
    }
}
