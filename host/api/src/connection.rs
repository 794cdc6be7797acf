//! Serves one client connection.
//!
//! As in etcd, plaintext HTTP/2 carries only gRPC, and HTTP/1.1 carries the HTTP endpoints. With
//! TLS, HTTP/2 carries both. The client's first bytes determine the protocol.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use h2::server::SendResponse;
use h2::{Ping, PingPong, Reason, RecvStream};
use http::Request;
use http::header::CONTENT_LENGTH;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use instar_config::logging;
use instar_net::tls::{Acceptor, ServerStream};
use instar_raft::status::ClientPolicy;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::backend::Backend;
use super::clients::ClientConnection;
use super::context::Service;
use super::grpc::backpressure::SendBacklog;
use super::grpc::poll_gate::PollGate;
use super::http::body::RequestBody;
use super::http::client::Client;
use super::http::loopback::Loopback;
use super::http::{self as endpoints, http2};
use super::identity::{CertificateName, admits_certificate};
use super::net::drain::{Draining, Shutdown};
use super::net::http2::{Inspected, Pings};
use super::net::listener::{Port, Protocols, Transport};
use super::net::malformed::{self, report_http1};
use super::net::protocol;
use super::net::rewind::Rewind;
use super::net::socket::{ClientStream, HANDSHAKE, begins_handshake, remote};
use super::net::window::Windows;
use super::net::write_coalescing::CoalescingWriter;
use super::router;
use super::settings::Settings;
use crate::limits;

/// Counts a call as in flight, on its connection, for its tenant and on its thread, until dropped.
struct InFlightCall<C> {
    calls: Arc<AtomicUsize>,
    socket: Arc<ClientConnection>,
    service: Arc<Service<C>>,
}

impl<C> InFlightCall<C> {
    /// Returns `None` if the connection or its tenant has reached its share of calls.
    fn new(
        calls: &Arc<AtomicUsize>,
        socket: &Arc<ClientConnection>,
        service: &Arc<Service<C>>,
    ) -> Option<InFlightCall<C>> {
        let own = calls.load(Ordering::Relaxed);
        let others = service.open_calls.load(Ordering::Relaxed) - own;
        if own >= limits::fair_share(limits::OPEN_CALLS, others, limits::MIN_CALLS)
            || !socket.begin_call()
        {
            return None;
        }
        calls.fetch_add(1, Ordering::Relaxed);
        service.open_calls.fetch_add(1, Ordering::Relaxed);
        Some(InFlightCall {
            calls: calls.clone(),
            socket: socket.clone(),
            service: service.clone(),
        })
    }
}

impl<C> Drop for InFlightCall<C> {
    fn drop(&mut self) {
        self.calls.fetch_sub(1, Ordering::Relaxed);
        self.service.open_calls.fetch_sub(1, Ordering::Relaxed);
        self.socket.end_call();
    }
}

/// Serves a connection until it closes. Errors concern only that client, and are logged at debug
/// level.
pub(crate) async fn serve<C: Backend>(service: Arc<Service<C>>, stream: ClientStream, port: Port) {
    let registered = service.clients.register(remote(&stream));
    let socket = &registered.connection;
    let mut closed = pin!(socket.closed());
    let mut gate = PollGate::default();
    tokio::select! {
        biased;
        () = poll_fn(|cx| gate.poll(cx, |cx| closed.as_mut().poll(cx))) => {}
        () = serve_socket(service.clone(), socket.clone(), stream, port) => {}
    }
}

async fn serve_socket<C: Backend>(
    service: Arc<Service<C>>,
    socket: Arc<ClientConnection>,
    stream: ClientStream,
    port: Port,
) {
    let mut stopping = service.stopping.clone();
    let secured = tokio::select! {
        biased;
        secured = secure(service.acceptor.as_ref(), stream, port.transport) => secured,
        () = has_stopped(&mut stopping) => None,
    };
    let Some(mut stream) = secured else { return };
    let first = tokio::select! {
        biased;
        first = protocol::first_bytes(&mut stream) => first,
        () = has_stopped(&mut stopping) => None,
    };
    let Some((prefix, is_http2)) = first else { return };
    let is_secure = stream.is_secured();
    if !is_secure && prefix.first() == Some(&HANDSHAKE) {
        // The client reports an HTTP response in place of a handshake more clearly than a reset.
        drop(stream.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").await);
        return malformed::report(
            socket.address,
            &"a TLS handshake on a port without TLS; use http://",
        );
    }
    let user_name = service.acceptor.as_ref().and_then(|it| it.user_name(&stream));
    let certificate_name = user_name.map(|name| CertificateName(name.into()));
    let io = Rewind::new(prefix, stream);
    let (open, closed) = oneshot::channel();
    let client = || {
        Arc::new(Client {
            _open: open,
            service: service.clone(),
            port,
            has_console: port.has_console(service.settings.http.console.mode),
            is_secure,
            certificate_name: certificate_name.clone(),
            connection: socket.clone(),
            loopback: loopback(service.clone(), None, socket.clone()),
            console_loopback: loopback(service.clone(), certificate_name.clone(), socket.clone()),
        })
    };
    match (is_http2, port.protocols) {
        // As in etcd, a client that uses the wrong protocol is disconnected.
        (true, Protocols::HttpOnly | Protocols::MetricsOnly) if !is_secure => {}
        (false, Protocols::GrpcOnly) => {}
        (true, _) => {
            // A client that has other members uses them meanwhile (`router::send_away`).
            if service.backend.service_status().serving().clients == ClientPolicy::SendAway {
                sleep(limits::SEND_AWAY_DELAY).await;
            }
            let http_client = is_secure.then(client);
            let windows = Windows::new(Some(service.wide_connections.clone()));
            let client = Http2Client { certificate_name, socket, http_client };
            serve_http2(service, io, client, windows, stopping).await;
        }
        (false, _) => {
            serve_http1(client(), io, stopping).await;
            // A WebSocket continues in a task of its own, which holds the client.
            let Err(_) = closed.await;
        }
    }
}

/// A connection to the gRPC server on this thread, whose client has this certificate name and
/// socket.
fn loopback<C: Backend>(
    service: Arc<Service<C>>,
    certificate_name: Option<CertificateName>,
    socket: Arc<ClientConnection>,
) -> Loopback {
    Loopback::new(service.backend.scheduler().response_memory().clone(), move |io| {
        let client = Http2Client {
            certificate_name: certificate_name.clone(),
            socket: socket.clone(),
            http_client: None,
        };
        let stopping = service.stopping.clone();
        tokio::spawn(serve_http2(service.clone(), io, client, Windows::new(None), stopping));
    })
}

/// Performs the TLS handshake if the port calls for one. Returns `None` if that fails.
pub async fn secure(
    acceptor: Option<&Arc<Acceptor>>,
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
    // Boxed, to keep the future small for plaintext connections.
    Box::pin(acceptor?.accept(stream, remote)).await
}

/// Waits until the server accepts calls. Returns false on timeout or shutdown.
async fn is_open(mut open: watch::Receiver<bool>, stopping: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        biased;
        opened = timeout(limits::FIRST_BYTES_TIMEOUT, open.wait_for(|open| *open)) => {
            matches!(opened, Ok(Ok(_)))
        }
        () = has_stopped(stopping) => false,
    }
}

/// Waits until the server stops or is dropped.
async fn has_stopped(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

/// Waits until the server stops, or the connection is one too many or is revoked.
async fn must_close(stopping: &mut watch::Receiver<bool>, socket: &ClientConnection) {
    tokio::select! {
        biased;
        () = has_stopped(stopping) => {}
        () = socket.closing() => {}
    }
}

async fn serve_http1<C: Backend>(
    client: Arc<Client<C>>,
    io: Rewind<ServerStream<ClientStream>>,
    mut stopping: watch::Receiver<bool>,
) {
    let socket = client.connection.clone();
    // A client that only closes its sending side looks like one that has gone. The call of such a
    // client must be cancelled, because it may be a watch or wait for a lock.
    let has_only_short_calls = client.port.protocols == Protocols::MetricsOnly;
    let handler = hyper::service::service_fn(move |request: Request<Incoming>| {
        endpoints::serve(client.clone(), request.map(RequestBody::Http1))
    });
    let connection = protocol::http1()
        .half_close(has_only_short_calls)
        .serve_connection(TokioIo::new(io), handler)
        .with_upgrades();
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = &mut connection => ended,
        () = must_close(&mut stopping, &socket) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        report_http1(socket.address, &error);
        logging::debug!(%error, "HTTP/1.1 connection failed");
    }
}

/// Events of an HTTP/2 connection other than a new call.
enum Interruption {
    KeepaliveTimeout,
    LargeRequest,
    Stopping,
}

/// The client of an HTTP/2 connection.
struct Http2Client<C> {
    certificate_name: Option<CertificateName>,
    /// The client's connection. For the internal loopback connection that serves an HTTP client, this is the
    /// HTTP client's connection.
    socket: Arc<ClientConnection>,
    http_client: Option<Arc<Client<C>>>,
}

impl<C> Http2Client<C> {
    /// Wraps the connection to drain it at shutdown, to combine small writes and to inspect frames.
    fn wrap<T>(
        &self,
        io: T,
        settings: &Settings,
        shutdown: &Shutdown,
        calls: &Arc<AtomicUsize>,
    ) -> Inspected<CoalescingWriter<Draining<T>>> {
        let io = CoalescingWriter::new(Draining::new(io, shutdown.clone(), calls.clone()));
        // Where TLS carries both protocols, etcd uses Go's HTTP server, which does not limit pings.
        let limits_pings =
            self.http_client.as_ref().is_none_or(|it| it.port.protocols == Protocols::GrpcOnly);
        let pings = Pings::new(settings.grpc.keepalive_min_time, calls.clone());
        Inspected::new(io, self.socket.address, limits_pings.then_some(pings))
    }
}

/// Serves gRPC on a client's or a loopback connection, and the HTTP endpoints too if
/// `http_client` is set. `certificate_name` comes from the client's certificate.
async fn serve_http2<C: Backend>(
    service: Arc<Service<C>>,
    io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Http2Client<C>,
    mut windows: Windows,
    mut stopping: watch::Receiver<bool>,
) {
    // Until a client receives SETTINGS it considers the connection not ready, and uses another
    // member.
    if !is_open(service.open.clone(), &mut stopping).await {
        return;
    }
    let Http2Client { certificate_name, socket, http_client } = &client;
    if certificate_name.as_ref().is_some_and(|name| !admits_certificate(&service, socket, name)) {
        return;
    }
    let settings = service.settings.clone();
    let calls = Arc::new(AtomicUsize::new(0));
    let shutdown = Shutdown::default();
    let io = client.wrap(io, &settings, &shutdown, &calls);
    let backlog = Arc::new(SendBacklog::new(io.go_away()));
    let handshake = protocol::handshake(io, settings.grpc.max_concurrent_streams);
    let Some(mut connection) = handshake.await else { return };
    let mut keepalive_timeout = pin!(keepalive_timeout(connection.ping_pong(), &settings));
    let mut stopped = pin!(must_close(&mut stopping, socket));
    let mut gate = PollGate::default();
    let mut large_request = pin!(backlog.large_request.notified());
    loop {
        let interrupted = poll_fn(|cx| {
            gate.poll(cx, |cx| match keepalive_timeout.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(Interruption::KeepaliveTimeout),
                Poll::Pending if large_request.as_mut().poll(cx).is_ready() => {
                    Poll::Ready(Interruption::LargeRequest)
                }
                Poll::Pending if shutdown.has_begun() => Poll::Pending,
                Poll::Pending => stopped.as_mut().poll(cx).map(|()| Interruption::Stopping),
            })
        });
        tokio::select! {
            biased;
            accepted = connection.accept() => match accepted {
                Some(Ok((request, response))) => {
                    let request = with_name(request, certificate_name);
                    let Some(open) = InFlightCall::new(&calls, socket, &service) else {
                        router::reject(&service, &backlog, socket, request, response);
                        continue;
                    };
                    spawn_call(open, &backlog, http_client, request, response);
                }
                Some(Err(error)) => return logging::debug!(%error, "HTTP/2 connection failed"),
                None => return,
            },
            interruption = interrupted => match interruption {
                Interruption::KeepaliveTimeout => {
                    return logging::debug!("client keepalive timed out");
                }
                Interruption::LargeRequest => {
                    large_request.set(backlog.large_request.notified());
                    adjust_windows(&service, socket, &backlog, &mut windows, &mut connection);
                }
                Interruption::Stopping => {
                    shutdown.begin();
                    // A second GOAWAY must not admit the streams that the first has excluded.
                    if !backlog.go_away.is_requested() {
                        connection.graceful_shutdown();
                    }
                }
            },
        }
    }
}

fn adjust_windows<C: Backend>(
    service: &Service<C>,
    socket: &ClientConnection,
    backlog: &SendBacklog,
    windows: &mut Windows,
    connection: &mut h2::server::Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
) {
    windows.add_waiting(connection, backlog.waiting_bytes.load(Ordering::Relaxed));
    let may_take_permit = || socket.may_widen(service.clients.has_tenants());
    windows.widen(connection, service.large_messages.call_window_bytes(), may_take_permit);
}

fn with_name<B>(mut request: Request<B>, certificate_name: &Option<CertificateName>) -> Request<B> {
    if let Some(name) = certificate_name {
        request.extensions_mut().insert(name.clone());
    }
    request
}

/// Serves a gRPC or plain HTTP request in a new task.
fn spawn_call<C: Backend>(
    open: InFlightCall<C>,
    backlog: &Arc<SendBacklog>,
    http_client: &Option<Arc<Client<C>>>,
    request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
) {
    if let Some(client) = http_client
        && http2::is_plain_http(client, &request)
    {
        if !backlog.go_away.admit(response.stream_id()) {
            return response.send_reset(Reason::REFUSED_STREAM);
        }
        let length = request.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
        let length = length.and_then(|length| length.parse::<u64>().ok());
        if length.is_some_and(|length| length > limits::CALL_WINDOW_BYTES.into()) {
            backlog.large_request.notify_one();
        }
        let served = http2::serve(client.clone(), request, response).boxed();
        tokio::spawn(served.map(move |()| drop(open)));
        return;
    }
    let call = router::serve(
        open.service.clone(),
        backlog.clone(),
        open.socket.clone(),
        request,
        response,
    );
    // An `async` block would reserve space for the call's future twice, and copy it.
    tokio::spawn(call.map(move |()| drop(open)));
}

/// Returns when the client fails to acknowledge a ping in time.
async fn keepalive_timeout(ping_pong: Option<PingPong>, settings: &Settings) {
    let Some(mut ping_pong) = ping_pong else { return std::future::pending().await };
    loop {
        sleep(settings.grpc.keepalive_interval).await;
        match timeout(settings.grpc.keepalive_timeout, ping_pong.ping(Ping::opaque())).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
