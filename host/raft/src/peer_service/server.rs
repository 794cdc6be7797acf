//! The HTTP server on the peer ports, and its routes other than those of gRPC services.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use axum::routing::{any, get};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{Method, StatusCode};
use instar_config::versions;
use instar_env::tunable;
use instar_net::socket::{Accepting, Listening};
use instar_net::tls::Acceptor;
use proto::instar::peer as pb;
use tokio::io::DuplexStream;
use tokio::sync::Semaphore;
use tonic::codec::Codec;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use super::listener;
use crate::limits;
use crate::status::MemberStatus;

/// Where an etcd follower forwards requests to its leader, which this member may have been before a
/// take-over. The follower would take 404 to mean that the lease or the member does not exist.
const ETCD_LEADER_PATHS: [&str; 3] = ["/leases", "/leases/internal", "/members/promote/{id}"];

/// A socket that peers connect to.
#[derive(Debug)]
pub struct PeerListener {
    pub socket: Listening,
    /// `None` without TLS.
    pub acceptor: Option<Arc<Acceptor>>,
}

/// Adds the response of a member that has not started Raft to all of Raft's requests. Peers would
/// take a missing route for an older version, which counts as a response.
pub(crate) fn without_peer_service(
    routes: Routes,
    called: impl Fn(pb::Identity) + Clone + Send + Sync + 'static,
) -> Routes {
    let unavailable = move |request: axum::extract::Request| async move {
        // Nearly every request has the sender's identity in the same field as this one.
        let decoder = ProstCodec::<(), pb::DescribeRequest>::default().decoder();
        let mut messages = Streaming::new_request(decoder, request.into_body(), None, None);
        let first = tokio::time::timeout(limits::PEER_PROBE_TIMEOUT, messages.message()).await;
        if let Ok(Ok(Some(pb::DescribeRequest { identity: Some(identity) }))) = first {
            called(identity);
        }
        let status = Status::unavailable("it has not joined the cluster yet");
        status.into_http::<axum::body::Body>()
    };
    let router = routes.into_axum_router();
    router.route("/instar.peer.Peer/{method}", any(unavailable)).into()
}

/// Serves these routes, and no browser, on the peer ports. Calls `failed` if the server stops.
///
/// # Errors
/// A listener cannot be made non-blocking.
pub fn serve_routes(
    routes: Routes,
    listeners: Vec<PeerListener>,
    failed: impl FnOnce(String) + Send + 'static,
) -> io::Result<()> {
    serve_with_tunnels(routes, listeners, stream::pending().boxed(), Box::new(failed))
}

pub(super) fn serve_with_tunnels(
    routes: Routes,
    listeners: Vec<PeerListener>,
    tunnels: BoxStream<'static, DuplexStream>,
    failed: Box<dyn FnOnce(String) + Send>,
) -> io::Result<()> {
    let not_found = || async { (StatusCode::NOT_FOUND, "404 page not found\n") };
    let not_leader = || async { (StatusCode::SERVICE_UNAVAILABLE, "not etcd's leader\n") };
    let add = |routes: axum::Router, path| routes.route(path, any(not_leader));
    let routes = ETCD_LEADER_PATHS.into_iter().fold(routes.into_axum_router(), add);
    let routes = Routes::from(routes.fallback(not_found).layer(from_fn(reject_browsers)));
    let slots = Arc::new(Semaphore::new(limits::PEER_CONNECTIONS));
    let mut incoming = vec![tunnels.map(listener::tunnelled).boxed()];
    for PeerListener { socket, acceptor } in listeners {
        incoming.push(listener::accept(Accepting::new(socket)?, acceptor, slots.clone()).boxed());
    }
    let router = Server::builder()
        .max_concurrent_streams(limits::PEER_STREAMS)
        .max_frame_size(limits::PEER_FRAME_BYTES)
        .initial_stream_window_size(tunable!(limits::PEER_STREAM_WINDOW_BYTES))
        .initial_connection_window_size(limits::PEER_STREAM_WINDOW_BYTES * 2)
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(limits::PEER_PING_TIMEOUT))
        .accept_http1(true)
        .add_routes(routes);
    tokio::spawn(async move {
        let ended = router.serve_with_incoming(stream::select_all(incoming)).await;
        let reason = ended.err().map(|error| format!(": {error}")).unwrap_or_default();
        failed(format!("the peer listener stopped{reason}"));
    });
    Ok(())
}

/// Adds `/version`, which etcd also serves on its peer port.
pub(super) fn with_version(services: Routes, status: Arc<MemberStatus>) -> Routes {
    let version = move || {
        let body = versions(status.indices.applied());
        async move { ([(CONTENT_TYPE, "application/json")], body) }
    };
    services.into_axum_router().route("/version", get(version)).into()
}

/// A web page can POST to any address without a preflight, and tonic would treat that as a call.
/// Peers never send `Origin`.
async fn reject_browsers(request: axum::extract::Request, next: Next) -> axum::response::Response {
    if request.method() != Method::GET && request.headers().contains_key(ORIGIN) {
        return (StatusCode::FORBIDDEN, "the peer port does not serve browsers\n").into_response();
    }
    next.run(request).await
}
