//! Finds a member that can serve forwarded calls, and connects to it.
//!
//! The probe is a linearizable read without credentials. It shows whether the member has a quorum,
//! and whether authentication is on.
//!
//! New calls move to another member as soon as a probe fails. Calls in flight are ended only if their member fails
//! a probe while another member passes one. A leader election, in which all probes fail, therefore ends no call.

use std::io;
use std::sync::{Arc, Weak};

use bytes::{BufMut, Bytes};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use instar_api::proxying::FROM_GATEWAY;
use instar_config::{AllowedNames, Security, TransportSecurity, Url, logging};
use instar_net::tls::{CertificateError, Connector};
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::limits;

/// Marks a forwarded request, and the response of a member that forwards.
pub const FORWARDING: HeaderName = HeaderName::from_static("instar-forwarding");
pub const YES: HeaderValue = HeaderValue::from_static("true");
/// etcd's response to a caller without an identity.
const NO_USER: &str = "etcdserver: user name is empty";
/// Far above the response to a probe, which holds no key.
const PROBE_RESPONSE_BYTES: usize = 4_096;

pub type Body = UnsyncBoxBody<Bytes, io::Error>;
pub type Sender = http2::SendRequest<Body>;

/// What is known of the members that run etcd.
pub struct EtcdCluster {
    pub client_urls: Vec<Url>,
    /// Whether the members that run etcd have a quorum. `None` until they have been asked.
    pub has_quorum: Option<bool>,
}

/// A client URL of another member, and the certificate to present there.
pub struct Target {
    url: Url,
    connector: Arc<Connector>,
    /// Set when the calls that are still open on this target must end.
    abandoned: SetOnce<()>,
}

/// The member that calls are forwarded to.
#[derive(Clone)]
pub struct Upstream {
    pub target: Arc<Target>,
    pub requires_user: bool,
}

pub struct Upstreams {
    cluster: watch::Receiver<EtcdCluster>,
    /// Two connectors: the first uses the TLS settings for clients, and the second those for peers.
    connectors: [Arc<Connector>; 2],
    cluster_id: u64,
}

impl Upstreams {
    pub fn new(
        cluster: watch::Receiver<EtcdCluster>,
        cluster_id: u64,
        security: &Security,
    ) -> Result<Self, CertificateError> {
        let connector = |security: &TransportSecurity| {
            // The allowed names restrict incoming connections, so they do not apply here.
            let allowed_names = AllowedNames::default();
            Connector::new(&TransportSecurity { allowed_names, ..security.clone() }).map(Arc::new)
        };
        let connectors = [connector(&security.clients)?, connector(&security.peers)?];
        Ok(Self { cluster, connectors, cluster_id })
    }

    /// The certificate for clients is tried first, and then the one for peers: either may lack the
    /// key usage or the CA that the other member requires.
    fn targets(&self) -> Vec<Arc<Target>> {
        let cluster = self.cluster.borrow();
        let mut targets = Vec::new();
        for (number, connector) in self.connectors.iter().enumerate() {
            let urls = cluster.client_urls.iter().filter(|url| number == 0 || url.is_secure());
            let target = |url: &Url| Target {
                url: url.clone(),
                connector: connector.clone(),
                abandoned: SetOnce::new(),
            };
            targets.extend(urls.map(target).map(Arc::new));
        }
        targets
    }

    /// Keeps the returned value up to date, and sets it to `None` for good once `stopped` is set.
    pub fn start(self, mut stopped: watch::Receiver<bool>) -> watch::Receiver<Option<Upstream>> {
        let (current, receiver) = watch::channel(None);
        let upstreams = Arc::new(self);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stopped| *stopped) => {}
                () = upstreams.follow(&current) => {}
            }
            current.send_replace(None);
            current.closed().await;
        });
        receiver
    }

    async fn follow(self: &Arc<Self>, current: &watch::Sender<Option<Upstream>>) {
        let mut next_warning = Instant::now();
        loop {
            // Until etcd has been asked, the URLs may be incomplete.
            let is_complete = self.cluster.borrow().has_quorum.is_some();
            let mut failures = Vec::new();
            for target in self.targets() {
                let error = self.follow_target(&target, current).await;
                if current.send_replace(None).is_some() {
                    next_warning = Instant::now();
                    let former = Arc::downgrade(&target);
                    tokio::spawn(self.clone().watch_former(former, current.subscribe()));
                }
                failures.push(format!("{}: {error}", target.url));
            }
            if is_complete && next_warning <= Instant::now() {
                next_warning = Instant::now() + limits::TAKEOVER_NOTICE_INTERVAL;
                let errors = if failures.is_empty() {
                    "no other voter has a client URL".to_owned()
                } else {
                    failures.join("; ")
                };
                tracing::warn!(errors, "cannot forward clients to any etcd member");
            }
            sleep(limits::FORWARD_PROBE_INTERVAL).await;
        }
    }

    /// Uses a target for as long as its probes succeed.
    async fn follow_target(
        &self,
        target: &Arc<Target>,
        current: &watch::Sender<Option<Upstream>>,
    ) -> io::Error {
        let publish = |requires_user| {
            let upstream = Upstream { target: target.clone(), requires_user };
            if current.send_replace(Some(upstream)).is_none() {
                tracing::info!(url = %target.url, "forwarding clients");
            }
            true
        };
        let ended = self.probe_while(target, publish).await;
        ended.expect_err("only a failure ends the probes")
    }

    /// Ends the calls on a target that is no longer used for new ones, if it fails while another works.
    async fn watch_former(
        self: Arc<Self>,
        former: Weak<Target>,
        mut current: watch::Receiver<Option<Upstream>>,
    ) {
        while current.wait_for(Option::is_some).await.is_ok()
            && let Some(target) = former.upgrade()
        {
            let is_in_use = |_| former.strong_count() > 1;
            let Err(error) = self.probe_while(&target, is_in_use).await else { return };
            // The other member's probe may be about to fail too.
            current.mark_unchanged();
            if current.changed().await.is_ok() && current.borrow().is_some() {
                tracing::warn!(url = %target.url, %error, "ending the calls that were forwarded here");
                // Only this task sets it.
                return drop(target.abandoned.set(()));
            }
        }
    }

    /// Probes a target until that fails, or `go_on` returns false. `go_on` gets each probe's result.
    async fn probe_while(&self, target: &Target, go_on: impl Fn(bool) -> bool) -> io::Result<()> {
        let began = Instant::now();
        let mut sender = target.connect().await?;
        // A linearizable read through a follower takes three round trips.
        let limit = limits::FORWARD_TIMEOUT + began.elapsed() * 3;
        while go_on(timeout(limit, self.probe(target, &mut sender)).await??) {
            sleep(limits::FORWARD_PROBE_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns whether authentication is on.
    async fn probe(&self, target: &Target, sender: &mut Sender) -> io::Result<bool> {
        let key = Bytes::from_static(b"health");
        let range = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let mut frame = vec![0];
        frame.put_u32(range.encoded_len() as u32);
        frame.extend(range.encode_to_vec());
        let request = Request::post("/etcdserverpb.KV/Range")
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .header("hasleader", YES)
            .body(Full::from(frame).map_err(|never| match never {}).boxed_unsync());
        let response = target.send(sender, request.map_err(io::Error::other)?).await?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, PROBE_RESPONSE_BYTES).collect().await;
        let body = body.map_err(io::Error::other)?;
        let status = body.trailers().unwrap_or(&head.headers);
        if lacks_user(status) {
            return Ok(true);
        }
        let message = status.get("grpc-message").and_then(|message| message.to_str().ok());
        let message = message.unwrap_or("it sent no response").to_owned();
        let response = body.to_bytes().get(5..).map(RangeResponse::decode);
        match response.and_then(|response| response.ok()?.header) {
            Some(header) if header.cluster_id == self.cluster_id => Ok(false),
            Some(_) => Err(io::Error::other("it belongs to another cluster")),
            None => Err(io::Error::other(message)),
        }
    }
}

/// Whether a gRPC status says that the caller has no identity.
pub fn lacks_user(status: &HeaderMap) -> bool {
    let message = status.get("grpc-message").map(HeaderValue::as_bytes).unwrap_or_default();
    percent_encoding::percent_decode(message).eq(NO_USER.bytes())
}

impl Target {
    pub fn is_secure(&self) -> bool {
        self.url.is_secure()
    }

    /// Waits until the calls on this target must end.
    pub async fn abandoned(self: Arc<Self>) {
        self.abandoned.wait().await;
    }

    async fn dial(&self) -> io::Result<impl hyper::rt::Read + hyper::rt::Write + Unpin + use<>> {
        self.connector.dial(&self.url, None, limits::FORWARD_TIMEOUT).await.map(TokioIo::new)
    }

    /// Opens an HTTP/2 connection, which lasts as long as the sender or one of its calls.
    pub async fn connect(&self) -> io::Result<Sender> {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(limits::CALL_WINDOW_BYTES)
            .initial_connection_window_size(limits::FORWARD_WINDOW_BYTES);
        let (sender, connection) =
            builder.handshake(self.dial().await?).await.map_err(io::Error::other)?;
        tokio::spawn(drive(connection));
        Ok(sender)
    }

    pub async fn send(
        &self,
        sender: &mut Sender,
        mut request: Request<Body>,
    ) -> io::Result<Response<Incoming>> {
        let scheme = if self.is_secure() { "https" } else { "http" };
        let uri =
            Uri::builder().scheme(scheme).authority("localhost").path_and_query(path(&request));
        *request.uri_mut() = uri.build().map_err(io::Error::other)?;
        *request.version_mut() = Version::HTTP_2;
        request.headers_mut().remove(http::header::HOST);
        sender.ready().await.map_err(io::Error::other)?;
        sender.send_request(marked(request)).await.map_err(io::Error::other)
    }

    /// Sends a request on a connection of its own. Without TLS, etcd takes HTTP/2 to be gRPC.
    pub async fn send_http1(&self, mut request: Request<Body>) -> io::Result<Response<Incoming>> {
        let (mut sender, connection) =
            http1::handshake(self.dial().await?).await.map_err(io::Error::other)?;
        tokio::spawn(drive(connection));
        *request.uri_mut() = path(&request).parse().map_err(io::Error::other)?;
        *request.version_mut() = Version::HTTP_11;
        request
            .headers_mut()
            .entry(http::header::HOST)
            .or_insert(HeaderValue::from_static("localhost"));
        sender.send_request(marked(request)).await.map_err(io::Error::other)
    }
}

fn path(request: &Request<Body>) -> String {
    request.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned()
}

fn marked(mut request: Request<Body>) -> Request<Body> {
    request.headers_mut().insert(FORWARDING, YES);
    request.headers_mut().insert(FROM_GATEWAY, HeaderValue::from_static("*/*"));
    request
}

pub async fn drive(connection: impl Future<Output = hyper::Result<()>>) {
    if let Err(error) = connection.await {
        logging::debug!(%error, "a forwarding connection failed");
    }
}
