//! Passes a browser's requests to a member, with one connection for each of the browser's.
//!
//! Only paths under the secret prefix and `/ui/` are passed on. The member still checks each
//! request's origin, so only this proxy's own origin is translated.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use http_body_util::{Either, Empty, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{HOST, HeaderMap, HeaderValue, ORIGIN};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::sync::Mutex;

use crate::http_client;
use crate::settings::Settings;

/// The member's response, or an error of the proxy.
type Reply = Response<Either<Incoming, Full<Bytes>>>;

pub struct Proxy {
    settings: Settings,
    prefix: String,
}

impl Proxy {
    pub fn new(settings: Settings) -> Proxy {
        Proxy { settings, prefix: format!("/{:032x}", rand::random::<u128>()) }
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

    /// Connects to the first endpoint that is up.
    async fn connect(&self) -> io::Result<SendRequest<Incoming>> {
        let mut last = io::Error::from(io::ErrorKind::TimedOut);
        for endpoint in &self.settings.endpoints {
            let connecting = connect(&self.settings, endpoint);
            match tokio::time::timeout(self.settings.dial_timeout, connecting).await {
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
    let response = connect(settings, endpoint).await?.send_request(request).await.map_err(cause)?;
    Ok(response.status().is_success())
}

async fn connect<B>(settings: &Settings, endpoint: &str) -> io::Result<SendRequest<B>>
where
    B: Body<Data: Send, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    let stream = TokioIo::new(http_client::connect(settings, endpoint).await?);
    let (sender, connection) = http1::handshake(stream).await.map_err(cause)?;
    // Its errors reach the requests.
    tokio::spawn(connection);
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
