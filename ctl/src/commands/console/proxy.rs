//! Forwards a browser's requests to a member, with one upstream connection per browser connection.
//!
//! Only paths under the secret prefix and `/ui/` are forwarded. The proxy rewrites a request's
//! origin only if it is the proxy's own, so the member still rejects requests from other sites.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use futures_util::future::select;
use http_body_util::{Either, Empty, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use crate::http_client;
use crate::settings::Settings;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The member's response, or an error of the proxy.
type Reply = Response<Either<Incoming, Full<Bytes>>>;

pub struct Proxy {
    settings: Settings,
    prefix: String,
    /// The index of the endpoint that new connections try first.
    current: watch::Sender<usize>,
}

impl Proxy {
    pub fn new(settings: Settings) -> Proxy {
        Proxy {
            settings,
            prefix: format!("/{:032x}", rand::random::<u128>()),
            current: watch::Sender::new(0),
        }
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The member's address for a request. `None` if it is not passed on.
    fn target(&self, uri: &Uri) -> Option<Uri> {
        let (prefix, rest) = uri.path_and_query()?.as_str().split_at_checked(self.prefix.len())?;
        verify_slices_are_equal(prefix.as_bytes(), self.prefix.as_bytes()).ok()?;
        if rest.starts_with("/ui/") { rest.parse().ok() } else { None }
    }

    /// Moves to another member whenever the current one stops responding. The kernel of a frozen member still
    /// accepts connections, and requests cannot have a timeout, because some take minutes.
    pub async fn fail_over(&self) -> Infallible {
        let count = self.settings.endpoints.len();
        loop {
            sleep(PROBE_INTERVAL).await;
            let current = *self.current.borrow();
            for next in (1..count).map(|step| (current + step) % count) {
                if self.responds(current).await {
                    break;
                }
                // A move ends the requests in flight, so one late response is not enough.
                if self.responds(next).await && !self.responds(current).await {
                    self.current.send_replace(next);
                    let endpoints = &self.settings.endpoints;
                    err_line!("{} does not respond; using {}", endpoints[current], endpoints[next]);
                    break;
                }
            }
        }
    }

    async fn responds(&self, index: usize) -> bool {
        let probe = has_console(&self.settings, &self.settings.endpoints[index]);
        matches!(timeout(self.settings.dial_timeout, probe).await, Ok(Ok(true)))
    }

    /// Connects to the first endpoint that is up, starting with the current one.
    async fn connect(&self) -> io::Result<SendRequest<Incoming>> {
        let mut last = io::Error::from(io::ErrorKind::TimedOut);
        let endpoints = &self.settings.endpoints;
        let current = self.current.subscribe();
        let first = *current.borrow();
        for index in (first..endpoints.len()).chain(0..first) {
            let connecting =
                connect(&self.settings, &endpoints[index], moved_away(current.clone(), index));
            match timeout(self.settings.dial_timeout, connecting).await {
                Ok(Ok(sender)) => return Ok(sender),
                Ok(Err(error)) => last = error,
                Err(_) => {}
            }
        }
        Err(last)
    }
}

/// The member's side of one of the browser's connections.
#[derive(Clone)]
pub struct Upstream {
    proxy: Arc<Proxy>,
    sender: Arc<Mutex<Option<SendRequest<Incoming>>>>,
}

impl Upstream {
    pub fn new(proxy: Arc<Proxy>) -> Upstream {
        Upstream { proxy, sender: Arc::default() }
    }

    pub async fn forward(self, mut request: Request<Incoming>) -> Result<Reply, Infallible> {
        let Some(target) = self.proxy.target(request.uri()) else {
            let text = "open the address that `instarctl console` has printed";
            return Ok(error(StatusCode::NOT_FOUND, text));
        };
        *request.uri_mut() = target;
        translate_origin(request.headers_mut());
        Ok(match self.send(request).await {
            Ok(response) => response.map(Either::Left),
            Err(why) => error(StatusCode::BAD_GATEWAY, &format!("no member responds: {why}")),
        })
    }

    async fn send(&self, request: Request<Incoming>) -> io::Result<Response<Incoming>> {
        let mut kept = self.sender.lock().await;
        if let Some(sender) = kept.as_mut()
            && sender.ready().await.is_ok()
        {
            return sender.send_request(request).await.map_err(cause);
        }
        kept.insert(self.proxy.connect().await?).send_request(request).await.map_err(cause)
    }
}

/// Whether a member serves the console at this endpoint.
pub async fn has_console(settings: &Settings, endpoint: &str) -> io::Result<bool> {
    // A member without TLS accepts this name, whatever it is called in the endpoint.
    let request = Request::head("/ui/").header(HOST, "127.0.0.1").body(Empty::<Bytes>::new());
    let request = request.map_err(io::Error::other)?;
    let response =
        connect(settings, endpoint, pending()).await?.send_request(request).await.map_err(cause)?;
    Ok(response.status().is_success())
}

/// Returns when the proxy moves to an endpoint other than `index`.
async fn moved_away(mut current: watch::Receiver<usize>, index: usize) {
    while current.changed().await.is_ok() {
        if *current.borrow() != index {
            return;
        }
    }
}

/// The connection is closed when `until` completes, which fails its request.
async fn connect<B>(
    settings: &Settings,
    endpoint: &str,
    until: impl Future<Output = ()> + Send + 'static,
) -> io::Result<SendRequest<B>>
where
    B: Body<Data: Send, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    let stream = TokioIo::new(http_client::connect(settings, endpoint).await?);
    let (sender, connection) = http1::handshake(stream).await.map_err(cause)?;
    // Its errors reach the requests.
    tokio::spawn(select(Box::pin(connection), Box::pin(until)));
    Ok(sender)
}

fn cause(error: hyper::Error) -> io::Error {
    http_client::cause(&error)
}

/// Over TLS, a member rejects a page that was loaded without it.
fn translate_origin(headers: &mut HeaderMap) {
    let Some(host) = headers.get(HOST).and_then(|host| host.to_str().ok()) else { return };
    if headers.get(ORIGIN).is_some_and(|origin| *origin == format!("http://{host}"))
        && let Ok(origin) = HeaderValue::try_from(format!("https://{host}"))
    {
        headers.insert(ORIGIN, origin);
    }
}

fn error(status: StatusCode, text: &str) -> Reply {
    let mut response = Response::new(Either::Right(Full::from(format!("instarctl: {text}\n"))));
    *response.status_mut() = status;
    response
}
