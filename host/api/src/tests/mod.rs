//! Tests of the whole API over real sockets, against a fake backend.

mod auth;
mod bad_clients;
mod connections;
mod direct_send;
mod fake;
mod gateway;
mod grpc;
mod guards;
mod http1;
mod keep_alive;
mod reflection;
mod resources;
mod scheduling;
mod streaming;
mod tonic_clients;
mod windows;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Method, Request, StatusCode};
use instar_apply::TokenKey;
use instar_config::{
    AuthConfig, AuthToken, ConsoleConfig, ConsoleMode, Cors, GrpcConfig, HttpConfig, Url,
};
use instar_metrics::Calls;
use instar_runtime::Rejection;
use prost::Message;
use proto::instar::kv;
use proto::{Alarm, etcdserverpb as pb};
use tokio::net::TcpStream;

use self::fake::{Fake, KEY_THAT_IS_LARGE, KEY_THAT_WAITS};
use super::backend::RequestError;
use super::{Listeners, Server, Settings};
use crate::workers::serve_with;

pub(super) const SETTINGS: Settings = Settings {
    certificate_files: Vec::new(),
    cluster_id: 0xc1,
    member_id: 0xa1,
    max_request_bytes: 1_572_864,
    large_messages_bytes: crate::limits::IN_FLIGHT_BYTES,
    election_timeout: Duration::from_millis(20),
    http: HttpConfig {
        listen_http_urls: Vec::new(),
        listen_metrics_urls: Vec::new(),
        gateway: true,
        cors: Cors::Listed(Vec::new()),
        host_whitelist: Vec::new(),
        console: ConsoleConfig {
            mode: ConsoleMode::Auto,
            read_only: false,
            host_names: Vec::new(),
        },
    },
    grpc: GrpcConfig {
        max_concurrent_streams: u32::MAX,
        keepalive_min_time: Duration::from_secs(5),
        keepalive_interval: Duration::from_secs(7_200),
        keepalive_timeout: Duration::from_secs(20),
        extensive_metrics: true,
        names_tenants: false,
        names_items: false,
        warning_duration: Duration::from_millis(300),
        request_log: None,
        watch_progress_notify_interval: Duration::from_secs(600),
        tracing: None,
    },
    auth: AuthConfig {
        is_required: false,
        token: AuthToken::Simple,
        token_ttl: Duration::from_secs(300),
        bcrypt_cost: 4,
    },
    minimum_lease_ttl_s: 2,
    machine_upgrades: true,
    build: crate::Build { commit: "unknown", console_files: Vec::new() },
};

/// A server with two threads that share one backend.
pub(super) struct Running {
    pub(super) server: Server,
    fake: Arc<Fake>,
    pub(super) address: SocketAddr,
}

pub(super) fn start() -> Running {
    start_with(SETTINGS)
}

pub(super) fn start_with(settings: Settings) -> Running {
    let running = start_closed(settings);
    running.server.open();
    running
}

/// Starts a server that does not accept calls yet.
pub(super) fn start_closed(settings: Settings) -> Running {
    let url = Url::parse("http://127.0.0.1:0").unwrap();
    let listeners = Listeners::bind(&[url], "listen-client-urls").unwrap();
    let fake = Arc::new(Fake::default());
    let server = serve_with(listeners, vec![fake.clone(), fake.clone()], settings).unwrap();
    let address = server.addresses()[0];
    Running { server, fake, address }
}

/// Polls a condition for up to ten seconds.
pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// The complete response to a call.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The headers, if the response was trailers-only.
    pub(super) trailers: HeaderMap,
}

impl Reply {
    pub(super) fn grpc(&self) -> (u32, &str) {
        let text = |name| self.trailers.get(name).map_or("", |value| value.to_str().unwrap());
        (text("grpc-status").parse().unwrap(), text("grpc-message"))
    }

    /// The message of a successful unary call.
    pub(super) fn message<M: Message + Default>(&self) -> M {
        assert_eq!(self.grpc(), (0, ""), "{self:?}");
        let mut messages = unframe::<M>(&self.body);
        assert_eq!(messages.len(), 1);
        messages.remove(0)
    }
}

pub(super) fn unframe<M: Message + Default>(mut body: &[u8]) -> Vec<M> {
    let mut messages = Vec::new();
    while !body.is_empty() {
        assert_eq!(body[0], 0);
        let length = u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize;
        messages.push(M::decode(&body[5..5 + length]).unwrap());
        body = &body[5 + length..];
    }
    messages
}

pub(super) fn frame(message: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(0);
    out.put_u32(message.encoded_len() as u32);
    message.encode(&mut out).unwrap();
    out.freeze()
}

pub(super) type Sender = h2::client::SendRequest<Bytes>;

/// Opens a raw HTTP/2 connection.
pub(super) async fn connect(address: SocketAddr) -> Sender {
    handshake(TcpStream::connect(address).await.unwrap()).await
}

async fn handshake(stream: TcpStream) -> Sender {
    // By default, h2 closes a connection on which about 130 small frames are unread. That many can
    // arrive while a busy host delays the test's thread.
    let mut builder = h2::client::Builder::new();
    builder.data_frame_budget(usize::MAX / 2);
    let (sender, connection) = builder.handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

pub(super) fn grpc_request(path: &str) -> Request<()> {
    Request::builder()
        .method(Method::POST)
        .uri(format!("http://server{path}"))
        .header("content-type", "application/grpc")
        .body(())
        .unwrap()
}

/// Sends a request with these body chunks and collects the response.
pub(super) async fn exchange(
    sender: &Sender,
    request: Request<()>,
    body: &[Bytes],
) -> Result<Reply, h2::Error> {
    let mut sender = sender.clone().ready().await?;
    let (response, mut stream) = sender.send_request(request, body.is_empty())?;
    for (number, part) in body.iter().enumerate() {
        stream.reserve_capacity(part.len());
        let is_last = number + 1 == body.len();
        // The server may respond before it has read the whole request.
        if stream.send_data(part.clone(), is_last).is_err() {
            break;
        }
    }
    collect(response.await?).await
}

pub(super) async fn collect(
    response: ::http::Response<h2::RecvStream>,
) -> Result<Reply, h2::Error> {
    let (head, mut body) = response.into_parts();
    let mut bytes = BytesMut::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        body.flow_control().release_capacity(chunk.len())?;
        bytes.extend_from_slice(&chunk);
    }
    let trailers = body.trailers().await?.unwrap_or_else(|| head.headers.clone());
    Ok(Reply { status: head.status, headers: head.headers, body: bytes.freeze(), trailers })
}

/// Makes one unary call on a new connection.
pub(super) async fn call(address: SocketAddr, path: &str, message: &impl Message) -> Reply {
    call_with(address, path, message, &[]).await
}

pub(super) async fn call_with(
    address: SocketAddr,
    path: &str,
    message: &impl Message,
    headers: &[(&'static str, &str)],
) -> Reply {
    let mut request = grpc_request(path);
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    exchange(&connect(address).await, request, &[frame(message)]).await.unwrap()
}

pub(super) fn put(key: &str, value_bytes: usize) -> pb::PutRequest {
    let value = vec![b'v'; value_bytes].into();
    pb::PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value, ..Default::default() }
}

pub(super) fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..Default::default() }
}
