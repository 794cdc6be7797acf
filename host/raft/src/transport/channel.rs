//! One open HTTP/2 connection to a peer, for gRPC clients.
//!
//! Unlike tonic's channel, it never reconnects: a new connection could lead to another member.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::rt::{Executor, Sleep, Timer};
use hyper_util::rt::TokioIo;
use instar_config::{Url, logging};
use proto::instar::peer::peer_client::PeerClient;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tonic::Code;
use tonic::body::Body;

use crate::limits;

/// Clones share the connection, which closes after the last of them and the last call.
#[derive(Debug, Clone)]
pub struct Channel {
    sender: SendRequest<Body>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// `None` for a tunnel.
    url: Option<Url>,
    is_misrouted: AtomicBool,
    tasks: Tasks,
}

/// Runs hyper's tasks, and remembers the first, which owns the socket.
#[derive(Debug, Clone, Default)]
struct Tasks(Arc<OnceLock<AbortHandle>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Tasks {
    fn execute(&self, future: F) {
        let task = tokio::spawn(future);
        self.0.get_or_init(|| task.abort_handle());
    }
}

impl Channel {
    /// Does not wait for the peer. Pings begin once the sender of `is_starting` is dropped, and the
    /// connection closes if one has no response for `ping_timeout`.
    pub(super) async fn new(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        url: Option<&Url>,
        ping_timeout: Duration,
        is_starting: watch::Receiver<()>,
    ) -> hyper::Result<Self> {
        let tasks = Tasks::default();
        let (sender, connection) = Builder::new(tasks.clone())
            .timer(PingTimer(is_starting))
            .initial_stream_window_size(limits::PEER_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(limits::PEER_STREAM_WINDOW_BYTES * 2)
            .keep_alive_interval(ping_timeout / 2)
            .keep_alive_timeout(ping_timeout)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                logging::debug!(%error, "a connection to a peer failed");
            }
        });
        let shared = Shared { url: url.cloned(), is_misrouted: false.into(), tasks };
        Ok(Self { sender, shared: Arc::new(shared) })
    }

    pub(super) fn url(&self) -> Option<&Url> {
        self.shared.url.as_ref()
    }

    /// Fails all calls in flight.
    pub(super) fn close(&self) {
        if let Some(task) = self.shared.tasks.0.get() {
            task.abort();
        }
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    pub(super) fn is_usable(&self) -> bool {
        !self.sender.is_closed() && !self.shared.is_misrouted.load(Ordering::Relaxed)
    }

    pub(crate) fn peer_client(self) -> PeerClient<Self> {
        PeerClient::new(self)
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES)
            .max_encoding_message_size(limits::PEER_MESSAGE_BYTES)
    }
}

/// hyper's clock for pings. A peer answers none while it looks up the names in a certificate.
struct PingTimer(watch::Receiver<()>);

struct Pause(Pin<Box<dyn Future<Output = ()> + Send + Sync>>);

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let mut is_starting = self.0.clone();
        Box::pin(Pause(Box::pin(async move {
            while is_starting.changed().await.is_ok() {}
            tokio::time::sleep_until(deadline.into()).await;
        })))
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

impl Sleep for Pause {}

impl Future for Pause {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx)
    }
}

/// A proxy may route by it. A Unix socket has none.
fn authority(url: Option<&Url>) -> Authority {
    if let Some(url) = url
        && !url.host().is_empty()
        && let Some((_, rest)) = url.as_str().split_once("://")
        && let Ok(authority) = rest.parse()
    {
        return authority;
    }
    Authority::from_static("localhost")
}

/// A proxy keeps a connection open after it has lost the member, or has found another in its place.
fn shows_wrong_route<B>(response: &Response<B>) -> bool {
    let code = response.headers().get("grpc-status").map(|it| Code::from_bytes(it.as_bytes()));
    response.status().is_server_error()
        || matches!(code, Some(Code::PermissionDenied | Code::Unavailable))
}

impl tower::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = tower::BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    /// A closed connection fails the call, where tonic keeps the cause.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Self { mut sender, shared } = self.clone();
        Box::pin(async move {
            let mut uri = std::mem::take(request.uri_mut()).into_parts();
            uri.scheme = Some(Scheme::HTTP);
            uri.authority = Some(authority(shared.url.as_ref()));
            *request.uri_mut() = Uri::from_parts(uri)?;
            let response = sender.send_request(request).await?;
            if shared.url.is_some() && shows_wrong_route(&response) {
                shared.is_misrouted.store(true, Ordering::Relaxed);
            }
            Ok(response.map(Body::new))
        })
    }
}
