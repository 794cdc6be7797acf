//! Serves one client connection of a forwarding member.
//!
//! Each client connection has its own upstream connection, so a slow client delays no other client.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CONNECTION, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use instar_api::Protocols;
use instar_api::proxying::{
    self, Detached, HttpResponse, JSON, Port, RequestBody, TEXT, check_etcd_route, error,
    gateway_unavailable, is_grpc, reply, secure,
};
use instar_config::{HttpConfig, logging};
use instar_etcd::majority::{NO_UPSTREAM, VOTERS_HEADER};
use instar_net::socket::remote;
use instar_net::tls::Acceptor;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::upstream::{EtcdCluster, FORWARDING, Sender, Target, Upstream, YES, lacks_user};
use crate::limits;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const CONNECTION_LOST: &str = "instar: the connection to the etcd member was lost";
const ONLY_CERTIFICATE: &str = "instar: this member forwards to etcd until the take-over, and \
    cannot forward the identity in a client certificate; use another member";

pub struct Proxy {
    pub acceptor: Option<Arc<Acceptor>>,
    pub http: HttpConfig,
    pub cluster: watch::Receiver<EtcdCluster>,
    pub upstream: watch::Receiver<Option<Upstream>>,
    pub stopped: watch::Receiver<bool>,
    /// The voters that this member counts.
    pub voters: HeaderValue,
}

struct Client {
    proxy: Arc<Proxy>,
    port: Port,
    is_secure: bool,
    has_certificate: bool,
    connection: Mutex<Option<(Arc<Target>, Sender)>>,
}

impl Proxy {
    /// Whether to report readiness, which lets a rolling update continue. The update must continue
    /// if etcd has no quorum, because only replacing the next member can restore one.
    fn is_ready(&self) -> bool {
        let lacks_quorum = self.cluster.borrow().has_quorum == Some(false);
        !*self.stopped.borrow() && (lacks_quorum || self.upstream.borrow().is_some())
    }

    pub async fn serve(self: Arc<Self>, stream: Detached, port: Port) {
        let mut stopped = self.stopped.clone();
        let was_stopped = *stopped.borrow_and_update();
        let Ok(stream) = stream.attach() else { return };
        let address = remote(&stream);
        let Some(stream) = secure(self.acceptor.as_ref(), stream, port.transport).await else {
            return;
        };
        let user_name = self.acceptor.as_ref().and_then(|it| it.user_name(&stream));
        let client = Arc::new(Client {
            proxy: self,
            port,
            is_secure: stream.is_secured(),
            has_certificate: user_name.is_some(),
            connection: Mutex::default(),
        });
        let respond = move |request: Request<RequestBody>| {
            let client = client.clone();
            async move {
                // `doctor` calls a service of Instar's to find out what serves an endpoint.
                let is_for_instar = request.uri().path().starts_with("/instar.");
                let mut response = client.respond(request).await;
                response.headers_mut().insert(FORWARDING, YES);
                if is_for_instar {
                    response.headers_mut().insert(VOTERS_HEADER, client.proxy.voters.clone());
                }
                Ok::<_, Infallible>(response)
            }
        };
        tokio::select! {
            () = proxying::serve_connection(stream, address, respond) => {}
            _ = stopped.changed(), if !was_stopped => {}
        }
    }
}

impl Client {
    async fn respond(&self, request: Request<RequestBody>) -> HttpResponse {
        let is_grpc = is_grpc(&request);
        let is_for_metrics = self.port.protocols == Protocols::MetricsOnly;
        let (head, body) = request.into_parts();
        // A gRPC client may use any host name.
        if (!is_grpc || head.headers.contains_key(http::header::ORIGIN))
            && let Some(rejection) =
                check_etcd_route(&self.proxy.http, self.port, self.is_secure, &head)
        {
            return rejection;
        }
        let request = Request::from_parts(head, body);
        if is_grpc && matches!(self.port.protocols, Protocols::Everything | Protocols::GrpcOnly) {
            return self.call(request).await.unwrap_or_else(|message| {
                let mut response = reply(StatusCode::OK, GRPC, "");
                response.headers_mut().extend(unavailable(message));
                response
            });
        }
        let has_upstream = self.proxy.upstream.borrow().is_some();
        // etcd redirects a path that starts with two slashes.
        let is_api =
            |path: &str| path == "/version" || path.starts_with("/v3") || path.starts_with("//");
        match request.uri().path() {
            "/health" if has_upstream => {
                reply(StatusCode::OK, JSON, r#"{"health":"true","reason":""}"#)
            }
            "/health" => {
                let body = r#"{"health":"false","reason":"RAFT NO LEADER"}"#;
                reply(StatusCode::SERVICE_UNAVAILABLE, JSON, body)
            }
            path if path.starts_with("/livez") => reply(StatusCode::OK, TEXT, "ok\n"),
            path if path.starts_with("/readyz") && self.proxy.is_ready() => {
                reply(StatusCode::OK, TEXT, "ok\n")
            }
            path if is_api(path)
                && self.port.protocols != Protocols::GrpcOnly
                && !is_for_metrics
                && !request.headers().contains_key(UPGRADE) =>
            {
                self.gateway(request).await.unwrap_or_else(gateway_unavailable)
            }
            _ => error(
                StatusCode::SERVICE_UNAVAILABLE,
                "instar: this member is taking over from etcd",
            ),
        }
    }

    /// Waits briefly for a member to forward to, so that clients do not retry in a tight loop.
    async fn upstream(&self, headers: &HeaderMap) -> Result<Upstream, &'static str> {
        // Members must not forward to each other.
        if headers.contains_key(FORWARDING) {
            return Err("it does not run etcd");
        }
        let mut upstream = self.proxy.upstream.clone();
        let found = timeout(limits::FORWARD_TIMEOUT, upstream.wait_for(Option::is_some)).await;
        found.ok().and_then(|found| found.ok()?.clone()).ok_or(NO_UPSTREAM)
    }

    async fn call(&self, request: Request<RequestBody>) -> Result<HttpResponse, &'static str> {
        let upstream = self.upstream(request.headers()).await?;
        let has_only_certificate =
            self.has_certificate && proxying::token(request.headers()).is_none();
        // These calls need no identity.
        let is_open = ["/etcdserverpb.Auth/Authenticate", "/grpc.health.v1.Health/Check"]
            .contains(&request.uri().path());
        if has_only_certificate && upstream.requires_user && !is_open {
            return Err(ONLY_CERTIFICATE);
        }
        let response = relayed(&upstream.target, self.send(&upstream.target, request)).await?;
        if !has_only_certificate {
            return Ok(response);
        }
        // Authentication may have been turned on since the last probe. etcd's status is in the
        // headers, or with TLS in the trailers.
        if lacks_user(response.headers()) {
            return Err(ONLY_CERTIFICATE);
        }
        Ok(response.map(|body| body.map_frame(explain_missing_user).boxed_unsync()))
    }

    async fn gateway(&self, request: Request<RequestBody>) -> Result<HttpResponse, &'static str> {
        let Upstream { target, .. } = self.upstream(request.headers()).await?;
        if target.is_secure() {
            relayed(&target, self.send(&target, request)).await
        } else {
            relayed(&target, target.send_http1(request.map(BodyExt::boxed_unsync))).await
        }
    }

    async fn send(
        &self,
        target: &Arc<Target>,
        request: Request<RequestBody>,
    ) -> io::Result<Response<Incoming>> {
        let mut connection = self.connection.lock().await;
        let mut sender = match &*connection {
            Some((known, sender)) if Arc::ptr_eq(known, target) && !sender.is_closed() => {
                sender.clone()
            }
            _ => connection.insert((target.clone(), target.connect().await?)).1.clone(),
        };
        drop(connection);
        target.send(&mut sender, request.map(BodyExt::boxed_unsync)).await
    }
}

fn lost(error: io::Error) -> &'static str {
    logging::debug!(%error, "cannot forward a call");
    CONNECTION_LOST
}

/// Awaits a response. If its body breaks off or its target is abandoned, ends the call with
/// `Unavailable`, after which clients retry.
async fn relayed(
    target: &Arc<Target>,
    response: impl Future<Output = io::Result<Response<Incoming>>>,
) -> Result<HttpResponse, &'static str> {
    let mut abandoned = Box::pin(target.clone().abandoned());
    let mut response = tokio::select! {
        response = response => response.map_err(lost)?,
        () = &mut abandoned => return Err(CONNECTION_LOST),
    };
    // These concern only the upstream connection, and HTTP/2 forbids them.
    for name in [CONNECTION, TRANSFER_ENCODING] {
        response.headers_mut().remove(name);
    }
    Ok(response.map(|body| {
        if body.is_end_stream() {
            return Default::default();
        }
        let frames = stream::unfold(Some((body, abandoned)), async |open| {
            let (mut body, mut abandoned) = open?;
            let frame = tokio::select! {
                biased;
                frame = body.frame() => frame?.ok(),
                () = &mut abandoned => None,
            };
            Some(match frame {
                Some(frame) => (frame, Some((body, abandoned))),
                None => (Frame::trailers(unavailable(CONNECTION_LOST)), None),
            })
        });
        StreamBody::new(frames.map(Ok)).boxed_unsync()
    }))
}

fn explain_missing_user(frame: Frame<Bytes>) -> Frame<Bytes> {
    if frame.trailers_ref().is_some_and(lacks_user) {
        Frame::trailers(unavailable(ONLY_CERTIFICATE))
    } else {
        frame
    }
}

fn unavailable(message: &'static str) -> HeaderMap {
    let mut status = HeaderMap::new();
    status.insert("grpc-status", HeaderValue::from_static("14"));
    status.insert("grpc-message", HeaderValue::from_static(message));
    status
}
