//! The JSON gateway: serves the gRPC services over HTTP and JSON, as grpc-gateway does for etcd.
//!
//! ```text
//! request ─> routes ─> json ─> loopback (HTTP/2 in memory) ─> grpc
//!         ─> … ─> lines ─> response, or websocket
//! ```
//!
//! The gateway has no service-specific code. Paths come from the HTTP annotations in etcd's .proto
//! files, and messages are converted by their descriptors. As in etcd, calls go to this process's
//! gRPC server over a loopback connection, so the same limits, deadlines, metrics and error texts
//! apply. The web console makes its calls through the same code, by method name.

mod call;
pub(crate) mod json;
mod routes;
mod websocket;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use self::call::{GatewayCall, Line, Source};
use self::routes::Route;
use super::body::RequestBody;
use super::client::Client;
use super::loopback::Loopback;
use super::response::{BoxedBody, HttpResponse, JSON, reply};
use crate::backend::MemberBackend;
use crate::grpc::call::{timeout_header, timeout_unit};
use crate::grpc::status::{Code, Status};

/// The timer resolution. A shorter timeout counts as already expired.
const TIMER_STEP: Duration = Duration::from_millis(1);

const GRPC_CONTENT_TYPE: (HeaderName, HeaderValue) = (
    HeaderName::from_static("grpc-metadata-content-type"),
    HeaderValue::from_static("application/grpc"),
);

/// Serves a request to a path under /v3/.
pub(crate) async fn serve<C: MemberBackend>(
    client: &Arc<Client<C>>,
    path: &str,
    mut request: Request<RequestBody>,
) -> HttpResponse {
    let Some(route) = routes::find(path) else {
        return reject(&Status::new(Code::NotFound, "Not Found"));
    };
    let max_bytes = client.service.max_json_bytes();
    if websocket::is_upgrade(&request) {
        return websocket::serve(client.clone(), route, &mut request, max_bytes);
    }
    if method(&request) != Method::POST {
        return reject(&Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let (head, body) = request.into_parts();
    let source = Source::http(body.boxed_unsync(), max_bytes);
    respond(&client.loopback, route, &head.headers, source).await.unwrap_or_else(|it| reject(&it))
}

/// Calls the method with this name, with a request and a response as under /v3/.
pub(crate) async fn call_json(
    loopback: &Loopback,
    name: &str,
    headers: &HeaderMap,
    body: BoxedBody,
    max_bytes: usize,
) -> HttpResponse {
    let source = Source::http(body, max_bytes);
    let served = async { respond(loopback, named(name)?, headers, source).await };
    served.await.unwrap_or_else(|status| reject(&status))
}

/// Calls the method with this name, without converting its request or responses.
pub(crate) async fn call_encoded(
    loopback: &Loopback,
    name: &str,
    metadata: HeaderMap,
    request: Bytes,
) -> Result<impl Stream<Item = Result<Bytes, Status>> + use<>, Status> {
    GatewayCall::open(loopback, named(name)?, metadata).await?.encoded(request).await
}

fn named(name: &str) -> Result<&'static Route, Status> {
    let unknown = || Status::new(Code::Unimplemented, format!("unknown method {name}"));
    routes::named(name).ok_or_else(unknown)
}

async fn respond(
    loopback: &Loopback,
    route: &'static Route,
    headers: &HeaderMap,
    source: Source,
) -> Result<HttpResponse, Status> {
    let call = GatewayCall::open(loopback, route, metadata(headers)?).await?;
    if route.streams_responses() {
        stream(call, source).await
    } else {
        call.unary(source).await.map(ok)
    }
}

/// The request's method. A form POST may override it with a header.
fn method(request: &Request<RequestBody>) -> Method {
    let header = |name: &str| request.headers().get(name).map_or(&b""[..], HeaderValue::as_bytes);
    let is_form = header(CONTENT_TYPE.as_str()) == b"application/x-www-form-urlencoded";
    match header("x-http-method-override") {
        b"" => request.method().clone(),
        other if is_form && request.method() == Method::POST => {
            Method::from_bytes(&other.to_ascii_uppercase()).unwrap_or(Method::POST)
        }
        _ => request.method().clone(),
    }
}

/// The request headers that are forwarded to gRPC: the token, the timeout and those marked as
/// metadata.
fn metadata(headers: &HeaderMap) -> Result<HeaderMap, Status> {
    const PREFIX: &str = "grpc-metadata-";
    /// Header names reserved by gRPC or HTTP/2.
    const RESERVED: [&str; 8] = [
        "connection",
        "content-type",
        "host",
        "keep-alive",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ];
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let Some(marked) = name.as_str().strip_prefix(PREFIX) else { continue };
        if let Ok(name) = HeaderName::from_bytes(marked.as_bytes())
            && !RESERVED.contains(&marked)
            && !marked.starts_with("grpc-")
        {
            metadata.append(name, value.clone());
        }
    }
    for name in [AUTHORIZATION, USER_AGENT] {
        if let Some(value) = headers.get(&name) {
            metadata.insert(name, value.clone());
        }
    }
    if let Some(timeout) = timeout_header(headers) {
        let deadline = parse_long_timeout(timeout).ok_or_else(|| {
            let text = String::from_utf8_lossy(timeout.as_bytes());
            Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {text}"))
        })?;
        if deadline < TIMER_STEP {
            return Err(Status::new(Code::DeadlineExceeded, "context deadline exceeded"));
        }
        metadata.insert("grpc-timeout", format_timeout(deadline));
    }
    Ok(metadata)
}

/// Unlike gRPC, the gateway accepts a plus sign and any number of digits.
fn parse_long_timeout(value: &HeaderValue) -> Option<Duration> {
    let (unit, amount) = value.as_bytes().split_last()?;
    Some(timeout_unit(*unit)?(str::from_utf8(amount).ok()?.parse().ok()?))
}

/// In gRPC's eight digits, which hold a day in milliseconds and three years in seconds.
fn format_timeout(timeout: Duration) -> HeaderValue {
    const AMOUNT_MAX: u64 = 99_999_999;
    let text = match u64::try_from(timeout.as_millis()) {
        Ok(milliseconds @ ..=AMOUNT_MAX) => format!("{milliseconds}m"),
        _ => format!("{}S", timeout.as_secs().min(AMOUNT_MAX)),
    };
    HeaderValue::try_from(text).expect("digits and a letter")
}

fn ok(body: Bytes) -> HttpResponse {
    let mut reply = reply(StatusCode::OK, JSON, body);
    reply.headers_mut().extend([GRPC_CONTENT_TYPE]);
    reply
}

/// An error response in grpc-gateway's format.
pub(crate) fn reject(status: &Status) -> HttpResponse {
    let mut reply = reply(http_status(status.code), JSON, json::status(status).to_string());
    add_challenge(&mut reply, status);
    reply
}

/// The response of a member that cannot serve the gateway yet. Its clients parse errors too.
pub fn unavailable(message: &str) -> HttpResponse {
    reject(&Status::new(Code::Unavailable, message))
}

/// Adds `WWW-Authenticate` to an authentication failure.
fn add_challenge(reply: &mut HttpResponse, status: &Status) {
    if status.code == Code::Unauthenticated as u32
        && let Ok(challenge) = HeaderValue::from_str(&status.message)
    {
        reply.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
}

/// Responds with one line of JSON per message. The first line determines the HTTP status.
async fn stream(call: GatewayCall, source: Source) -> Result<HttpResponse, Status> {
    let mut lines = call.stream(source).await?;
    let first = match lines.recv().await {
        None => return Ok(ok(Bytes::new())),
        Some(Line::Error(status)) => {
            let mut reply = reply(http_status(status.code), JSON, json::error_line(&status));
            reply.headers_mut().extend([GRPC_CONTENT_TYPE]);
            add_challenge(&mut reply, &status);
            return Ok(reply);
        }
        Some(Line::Result(line)) => line,
    };
    let rest = ReceiverStream::new(lines).map(|line| match line {
        Line::Result(line) => line,
        Line::Error(status) => Bytes::from(json::error_line(&status)),
    });
    let frames = tokio_stream::once(first).chain(rest).map(|line| Ok(Frame::data(line)));
    let mut reply = ok(Bytes::new());
    *reply.body_mut() = StreamBody::new(frames).boxed_unsync();
    Ok(reply)
}

/// grpc-gateway's `HTTPStatusFromCode`.
pub(crate) fn http_status(code: u32) -> StatusCode {
    let number = match code {
        0 => 200,
        1 => 499,
        3 | 9 | 11 => 400,
        4 => 504,
        5 => 404,
        6 | 10 => 409,
        7 => 403,
        8 => 429,
        12 => 501,
        14 => 503,
        16 => 401,
        _ => 500,
    };
    StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}
