//! Plain HTTP on the client ports: who may ask, and who answers. Paths, texts and headers are etcd's
//! (server/embed/serve.go, server/etcdserver/api/etcdhttp).

pub(crate) mod body;
pub(crate) mod gateway;
pub(crate) mod health;
pub(crate) mod http2;
pub(crate) mod metrics;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use instar_config::versions;

use super::auth::cors::{add_cors, allowed_origin, check_host, check_origin, is_browser};
use super::backend::Backend;
use super::grpc::Service;
use super::http::metrics as debug;
use super::net::listener::Protocols;
use super::services::module;
use body::RequestBody;
use gateway::Loopback;
use health::Check;

pub(crate) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

pub(crate) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// A client's connection.
pub(crate) struct Client<C> {
    pub(crate) service: Arc<Service<C>>,
    pub(crate) purpose: Protocols,
    /// Whether it is one of TLS.
    pub(crate) is_secure: bool,
    /// The gateway's way to the gRPC server.
    pub(crate) loopback: Loopback<C>,
}

/// Serves one request.
pub(crate) async fn serve<C: Backend>(
    client: Arc<Client<C>>,
    request: Request<RequestBody>,
) -> Result<Answer, Infallible> {
    let (http, headers) = (&client.service.settings.http, request.headers());
    let is_for_metrics = client.purpose == Protocols::MetricsOnly;
    // A forged DNS answer gets nobody a certificate. Probes and scrapers address a metrics port by any name, as in etcd.
    let checks_host = !client.is_secure && (!is_for_metrics || is_browser(headers));
    let refusal = if checks_host { check_host(http, headers) } else { None };
    if let Some(refusal) = refusal.or_else(|| check_origin(http, request.method(), headers)) {
        return Ok(refusal);
    }
    if is_for_metrics {
        return Ok(route(&client, request).await);
    }
    let origin = allowed_origin(http, headers);
    let mut answer = match request.method() == Method::OPTIONS {
        // A browser that asks whether it may ask.
        true => Answer::default(),
        false => route(&client, request).await,
    };
    if let Some(origin) = origin {
        add_cors(answer.headers_mut(), origin);
    }
    Ok(answer)
}

async fn route<C: Backend>(client: &Arc<Client<C>>, request: Request<RequestBody>) -> Answer {
    let service = &client.service;
    let path = request.uri().path();
    let is_for_metrics = client.purpose == Protocols::MetricsOnly;
    if !is_for_metrics && service.settings.http.gateway {
        // What etcd 3.3 called them.
        let current = path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}"));
        let path = current.as_deref().unwrap_or(path);
        if path == "/v3" {
            return redirect(request.method(), "/v3/");
        }
        if path.starts_with("/v3/") {
            let path = path.to_owned();
            return gateway::serve(client, &path, request).await;
        }
    }
    if !is_for_metrics && let Some(path) = path.strip_prefix("/instar/v1/modules/") {
        let path = path.to_owned();
        return module::serve_http(service, &path, request).await;
    }
    let checks = Check::under(path);
    match path {
        "/metrics" => return debug::metrics(service),
        "/debug/vars" if !is_for_metrics => return debug::vars(service),
        "/health" => {}
        "/version" if !is_for_metrics => {}
        _ if checks.is_empty() => return error(StatusCode::NOT_FOUND, "404 page not found"),
        _ => {}
    }
    if request.method() != Method::GET {
        let mut answer = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return answer;
    }
    let query = Query::parse(request.uri().query().unwrap_or_default());
    match path {
        "/health" => health::health(service, &query).await,
        "/version" => {
            answer(StatusCode::OK, JSON, versions(service.coordinator.status().raft_applied_index))
        }
        _ => health::run_checks(service, path, checks, &query).await,
    }
}

pub(crate) fn answer(
    status: StatusCode,
    content_type: HeaderValue,
    body: impl Into<Bytes>,
) -> Answer {
    let mut answer = Response::new(Full::new(body.into()).boxed_unsync());
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    answer
}

/// As Go's `http.Redirect`, which has a page for those who look.
fn redirect(method: &Method, to: &'static str) -> Answer {
    let mut answer = match method == Method::GET || method == Method::HEAD {
        true => {
            let html = HeaderValue::from_static("text/html; charset=utf-8");
            let page = format!("<a href=\"{to}\">Temporary Redirect</a>.\n\n");
            answer(StatusCode::TEMPORARY_REDIRECT, html, page)
        }
        false => Answer::default(),
    };
    *answer.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    answer.headers_mut().insert(LOCATION, HeaderValue::from_static(to));
    answer
}

pub(crate) fn text_without_sniffing(status: StatusCode, body: String) -> Answer {
    let mut answer = answer(status, TEXT, body);
    answer.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// As Go's `http.Error` gives it: with a line break.
pub(crate) fn error(status: StatusCode, body: &str) -> Answer {
    text_without_sniffing(status, format!("{body}\n"))
}

/// The parameters of a URL, as Go reads them: what cannot be decoded is left out.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: &str) -> Query {
        let pairs = text.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';'));
        let decoded = pairs.filter_map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((decode_percent(name)?, decode_percent(value)?))
        });
        Query(decoded.collect())
    }

    pub(crate) fn first(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn has(&self, name: &str, value: &str) -> bool {
        self.0.iter().any(|pair| pair.0 == name && pair.1 == value)
    }
}

fn decode_percent(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'+' => b' ',
            b'%' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                (digit()? << 4 | digit()?) as u8
            }
            plain => plain,
        });
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_decoded() {
        let query = Query::parse("exclude=A&exclude=%42&a;b=1&verbose&%zz=1&c=d+e%20f&=");
        assert!(query.has("exclude", "A") && query.has("exclude", "B") && query.has("c", "d e f"));
        assert_eq!(query.first("verbose"), Some(""));
        assert_eq!(query.0.len(), 5);
    }
}
