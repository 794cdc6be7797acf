//! HTTP responses in the formats of Go's `net/http`.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};

/// The body of a response, or of a gateway request. If a response's body fails, it is aborted.
pub(crate) type BoxedBody = UnsyncBoxBody<Bytes, std::io::Error>;
pub type HttpResponse = Response<BoxedBody>;

pub const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub fn reply(
    status: StatusCode,
    content_type: HeaderValue,
    body: impl Into<Bytes>,
) -> HttpResponse {
    let mut reply =
        Response::new(Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, content_type);
    reply
}

/// Like Go's `http.Redirect`, which adds an HTML body for GET and HEAD.
pub(crate) fn redirect(method: &Method, to: HeaderValue) -> HttpResponse {
    let mut reply = if method == Method::GET || method == Method::HEAD {
        let html = HeaderValue::from_static("text/html; charset=utf-8");
        // A URI has no angle brackets.
        let link =
            String::from_utf8_lossy(to.as_bytes()).replace('&', "&amp;").replace('"', "&#34;");
        let page = format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n");
        reply(StatusCode::TEMPORARY_REDIRECT, html, page)
    } else {
        HttpResponse::default()
    };
    *reply.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    reply.headers_mut().insert(LOCATION, to);
    reply
}

pub(crate) fn text_without_sniffing(status: StatusCode, body: String) -> HttpResponse {
    let mut reply = reply(status, TEXT, body);
    reply.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    reply
}

/// Like Go's `http.Error`, which appends a newline.
pub fn error(status: StatusCode, body: &str) -> HttpResponse {
    text_without_sniffing(status, format!("{body}\n"))
}
