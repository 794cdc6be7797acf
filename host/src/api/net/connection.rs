//! One client connection, from its first bytes to its end.
//!
//! As in etcd, HTTP/2 on a client port is gRPC and nothing else, and HTTP/1.1 is what `http1` serves; with TLS, HTTP/2 is
//! both. Which of them a client speaks, its first bytes tell.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use h2::server::SendResponse;
use h2::{Ping, PingPong, RecvStream};
use http::Request;
use http::header::CONTENT_LENGTH;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use instar_config::{limits, logging};
use instar_net::tls::ServerStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::listener::{Port, Protocols, Transport};
use super::ping_policy::Guarded;
use super::rewind::Prefixed;
use super::socket::{ClientStream, begins_handshake, remote};
use super::window::Windows;
use super::write_coalescing::JoinedWrites;
use crate::api::Settings;
use crate::api::auth::identity::CommonName;
use crate::api::backend::Backend;
use crate::api::grpc::backpressure::Unread;
use crate::api::grpc::poll_gate::Doorbell;
use crate::api::grpc::{self, Service};
use crate::api::http::body::RequestBody;
use crate::api::http::gateway::Loopback;
use crate::api::http::{self as http1, http2};

/// What every HTTP/2 connection begins with.
pub(crate) const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A call that counts as open until this is dropped: among those of its connection, and of its thread.
struct Open<C> {
    calls: Arc<AtomicUsize>,
    service: Arc<Service<C>>,
}

impl<C> Open<C> {
    /// None if the connection has all that it may have.
    fn new(calls: &Arc<AtomicUsize>, service: &Arc<Service<C>>) -> Option<Open<C>> {
        let own = calls.load(Ordering::Relaxed);
        let others = service.open_calls.load(Ordering::Relaxed) - own;
        if own >= limits::fair_share(limits::OPEN_CALLS, others, limits::LEAST_CALLS) {
            return None;
        }
        calls.fetch_add(1, Ordering::Relaxed);
        service.open_calls.fetch_add(1, Ordering::Relaxed);
        Some(Open { calls: calls.clone(), service: service.clone() })
    }
}

impl<C> Drop for Open<C> {
    fn drop(&mut self) {
        self.calls.fetch_sub(1, Ordering::Relaxed);
        self.service.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Serves a connection until it ends. What goes wrong with it is its client's affair, and logged at debug level.
pub(crate) async fn serve<C: Backend>(service: Arc<Service<C>>, stream: ClientStream, port: Port) {
    let mut stopping = service.stopping.clone();
    let secured = tokio::select! {
        biased;
        secured = secure(&service, stream, port.transport) => secured,
        () = has_stopped(&mut stopping) => None,
    };
    let Some(mut stream) = secured else { return };
    let Some((prefix, is_http2)) = first_bytes(&mut stream, stopping.clone()).await else { return };
    let is_secure = stream.is_secured();
    let common_name = stream.common_name().map(|name| CommonName(name.into()));
    let io = Prefixed::new(prefix, stream);
    let client = || {
        let loopback = Loopback::new(service.clone());
        let (service, purpose) = (service.clone(), port.purpose);
        Arc::new(http1::Client { loopback, service, purpose, is_secure })
    };
    match (is_http2, port.purpose) {
        // As in etcd, what speaks the wrong protocol is hung up on.
        (true, Protocols::HttpOnly | Protocols::MetricsOnly) if !is_secure => {}
        (false, Protocols::GrpcOnly) => {}
        (true, _) => {
            let pages = is_secure.then(client);
            let windows = Windows::new(Some(service.wide_connections.clone()));
            serve_http2(service, io, (common_name, pages), windows, stopping).await;
        }
        (false, _) => serve_http1(client(), io, stopping).await,
    }
}

/// Does what the port asks for before anything is said. None if that failed.
async fn secure<C>(
    service: &Service<C>,
    stream: ClientStream,
    transport: Transport,
) -> Option<ServerStream<ClientStream>> {
    let is_secure = match transport {
        Transport::Plain => false,
        Transport::Secure => true,
        Transport::Either => {
            timeout(limits::FIRST_BYTES_TIMEOUT, begins_handshake(&stream)).await.ok()?.ok()?
        }
    };
    if !is_secure {
        return Some(ServerStream::Plain(stream));
    }
    let remote = remote(&stream);
    // In a box: connections without TLS need no room for it.
    Box::pin(service.acceptor.as_ref()?.accept(stream, remote)).await
}

/// Reads until it is clear whether this is HTTP/2. None if there is nothing to serve.
async fn first_bytes(
    stream: &mut ServerStream<ClientStream>,
    mut stopping: watch::Receiver<bool>,
) -> Option<(Bytes, bool)> {
    let read = async {
        let mut prefix = BytesMut::with_capacity(HTTP2_PREFACE.len());
        loop {
            let bytes = prefix.len();
            if prefix != HTTP2_PREFACE[..bytes.min(HTTP2_PREFACE.len())] {
                return Some((prefix.freeze(), false));
            }
            if bytes == HTTP2_PREFACE.len() {
                return Some((prefix.freeze(), true));
            }
            let mut missing = [0; HTTP2_PREFACE.len()];
            match stream.read(&mut missing[bytes..]).await {
                Ok(0) | Err(_) => return None,
                Ok(count) => prefix.extend_from_slice(&missing[bytes..bytes + count]),
            }
        }
    };
    tokio::select! {
        biased;
        read = timeout(limits::FIRST_BYTES_TIMEOUT, read) => read.ok().flatten(),
        () = has_stopped(&mut stopping) => None,
    }
}

/// Waits until calls are served. False if that takes too long, or the server stops.
async fn is_open(mut open: watch::Receiver<bool>, stopping: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        biased;
        opened = timeout(limits::FIRST_BYTES_TIMEOUT, open.wait_for(|open| *open)) => {
            matches!(opened, Ok(Ok(_)))
        }
        () = has_stopped(stopping) => false,
    }
}

/// Returns when the server stops, or is gone.
async fn has_stopped(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

async fn serve_http1<C: Backend>(
    client: Arc<http1::Client<C>>,
    io: Prefixed<ServerStream<ClientStream>>,
    mut stopping: watch::Receiver<bool>,
) {
    let handler = hyper::service::service_fn(move |request: Request<Incoming>| {
        http1::serve(client.clone(), request.map(RequestBody::Http1))
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::FIRST_BYTES_TIMEOUT)
        .max_buf_size(limits::HTTP1_BUFFER_BYTES)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(io), handler)
        .with_upgrades();
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        () = has_stopped(&mut stopping) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        logging::debug!(%error, "an HTTP/1.1 connection broke");
    }
}

/// What an HTTP/2 connection reacts to, other than a new call.
enum Interruption {
    ClientDied,
    LargeRequest,
    Stopping,
}

/// Serves gRPC, and `pages` beside it where there are any: a client's connection, or the gateway's. `common_name` is the
/// client's as its certificate has it.
pub(crate) async fn serve_http2<C: Backend>(
    service: Arc<Service<C>>,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    (common_name, pages): (Option<CommonName>, Option<Arc<http1::Client<C>>>),
    mut windows: Windows,
    mut stopping: watch::Receiver<bool>,
) {
    // Without the server's settings a client takes the connection for one that is not there yet, and calls another member.
    if !is_open(service.open.clone(), &mut stopping).await {
        return;
    }
    let settings = service.settings.clone();
    let calls = Arc::new(AtomicUsize::new(0));
    let min_time = settings.grpc.keepalive_min_time;
    let io = Guarded::new(JoinedWrites::new(io), HTTP2_PREFACE.len(), min_time, calls.clone());
    let handshake = http2_settings(&settings).handshake::<_, Bytes>(io);
    let mut connection = match timeout(limits::FIRST_BYTES_TIMEOUT, handshake).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return logging::debug!(%error, "an HTTP/2 connection did not begin"),
        Err(_) => return,
    };
    let mut client_died = pin!(client_died(connection.ping_pong(), &settings));
    let mut stopped = pin!(has_stopped(&mut stopping));
    let mut is_stopping = false;
    let mut bell = Doorbell::default();
    let unread = Arc::new(Unread::new());
    let mut large_request = pin!(unread.large_request.notified());
    loop {
        let interrupted = poll_fn(|cx| {
            bell.poll(cx, |cx| match client_died.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(Interruption::ClientDied),
                Poll::Pending if large_request.as_mut().poll(cx).is_ready() => {
                    Poll::Ready(Interruption::LargeRequest)
                }
                Poll::Pending if is_stopping => Poll::Pending,
                Poll::Pending => stopped.as_mut().poll(cx).map(|()| Interruption::Stopping),
            })
        });
        tokio::select! {
            biased;
            accepted = connection.accept() => match accepted {
                Some(Ok((request, response))) => {
                    let Some(open) = Open::new(&calls, &service) else {
                        grpc::refuse(&service, &unread, &request, response);
                        continue;
                    };
                    spawn_call(open, &unread, (&common_name, &pages), request, response);
                }
                Some(Err(error)) => return logging::debug!(%error, "an HTTP/2 connection broke"),
                None => return,
            },
            interruption = interrupted => match interruption {
                Interruption::ClientDied => {
                    return logging::debug!("a client does not answer any more");
                }
                Interruption::LargeRequest => {
                    large_request.set(unread.large_request.notified());
                    windows.widen(&mut connection);
                }
                Interruption::Stopping => {
                    is_stopping = true;
                    connection.graceful_shutdown();
                }
            },
        }
    }
}

/// Serves a request in a task of its own: as a page if it is one, else as gRPC.
fn spawn_call<C: Backend>(
    open: Open<C>,
    unread: &Arc<Unread>,
    (common_name, pages): (&Option<CommonName>, &Option<Arc<http1::Client<C>>>),
    mut request: Request<RecvStream>,
    response: SendResponse<Bytes>,
) {
    if let Some(client) = pages
        && http2::are_meant(client, &request)
    {
        let length = request.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
        let length = length.and_then(|length| length.parse::<u64>().ok());
        if length.is_some_and(|length| length > limits::CALL_WINDOW_BYTES.into()) {
            unread.large_request.notify_one();
        }
        let page = http2::serve(client.clone(), request, response);
        tokio::spawn(page.map(move |()| drop(open)));
        return;
    }
    if let Some(name) = common_name {
        request.extensions_mut().insert(name.clone());
    }
    let call = grpc::serve(open.service.clone(), unread.clone(), request, response);
    // An `async` block would have room for the call twice, and copy all of it.
    tokio::spawn(call.map(move |()| drop(open)));
}

fn http2_settings(settings: &Settings) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(limits::CALL_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits::CONCURRENT_CALLS.min(settings.grpc.max_concurrent_streams))
        .max_header_list_size(limits::HEADER_LIST_BYTES)
        .max_send_buffer_size(limits::SEND_BUFFER_BYTES)
        .max_pending_accept_reset_streams(limits::CONCURRENT_CALLS as usize)
        .data_frame_budget(limits::SMALL_FRAMES_BYTES);
    builder
}

/// Returns when the client has not answered a ping in time.
async fn client_died(ping_pong: Option<PingPong>, settings: &Settings) {
    let Some(mut ping_pong) = ping_pong else { return std::future::pending().await };
    loop {
        sleep(settings.grpc.keepalive_interval).await;
        match timeout(settings.grpc.keepalive_timeout, ping_pong.ping(Ping::opaque())).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
